"""Reading Redis URLs. Nothing here connects."""

import traceback

import pytest

from peercore.base.redis_url import RedisUrl

OURS = {"protocol": 2, "decode_responses": False}


@pytest.mark.parametrize(
    ("url", "kind", "address", "options"),
    [
        ("redis://", "Connection", ("localhost", 6379), {}),
        ("VALKEY://u:p%2F@w@[::1]:1/2", "Connection", ("::1", 1), {"username": "u", "password": "p/@w", "db": 2}),
        ("valkeys://h/?ssl_cert_reqs=none", "SSLConnection", ("h", 6379), {"ssl_cert_reqs": "none"}),
        ("rediss://h/1#insecure", "SSLConnection", ("h", 6379), {"db": 1}),
        ("redis://?host=h&port=1&password=a@b", "Connection", ("h", 1), {"password": "a@b"}),
        ("redis://h/1?db=2&max_connections=5&timeout=1&protocol=3", "Connection", ("h", 6379), {"db": 2}),
        ("unix://:p@/run/a@b?db=1", "UnixDomainSocketConnection", ("localhost", 6379), {"password": "p", "db": 1}),
    ],
)
def test_a_url_means_what_it_means_to_redis_py(url, kind, address, options):
    read = RedisUrl(url)
    assert (type(read.connection(read.address)).__name__, read.address, read.options) == (kind, address, options | OURS)


def test_sentinels_have_their_own_login_and_share_the_tls_options():
    url = RedisUrl("rediss+sentinel://u:data@a,[::1]:2/my%20main/3?sentinel_password=own&ssl_ca_certs=ca.pem")
    assert (url.sentinels, url._service) == ([("a", 26379), ("::1", 2)], "my main")
    assert url.options == {"username": "u", "password": "data", "db": 3, "ssl_ca_certs": "ca.pem", **OURS}
    assert url._sentinel_options == {"password": "own", "ssl_ca_certs": "ca.pem", **OURS}


def test_sentinels_share_the_socket_options_unless_they_have_their_own():
    url = RedisUrl("redis+sentinel://a,b/main?socket_timeout=3&socket_connect_timeout=2&sentinel_socket_timeout=1")
    assert url._sentinel_options == {"socket_timeout": 1, "socket_connect_timeout": 2, **OURS}


@pytest.mark.parametrize(
    ("url", "cause"),
    [
        ("redis://:s3cret@a:1,b:2", r"HOST\[:PORT]\[/DB]"),
        ("redis://a,b/0", r"HOST\[:PORT]\[/DB]"),
        ("redis://user:s3cret", r"HOST\[:PORT]"),
        ("redis://:s3cret@h?db=one", "'db'"),
        ("redis://:s3cret@h?max_connections=-1", "max_connections"),
        ("redis://:s3cret@h?retry=3", "retry, which takes a Python object"),
        ("redis://:s3cret@h?connection_class=SSLConnection", "connection_class, which takes"),
        ("redis://:s3cret@h?socket_keepalive_options=1", "socket_keepalive_options, which takes"),
        ("redis://:s3cret@h?ssl_ca_certs=ca.pem", "ssl_ca_certs"),
        ("rediss://:s3cret@h?ssl_cert_reqs=maybe", "maybe"),
        ("unix://run/redis.sock?password=s3cret", "/PATH"),
        ("redis+sentinel://:s3cret@a,b", "/SERVICE"),
        ("redis+sentinel://user:1/s3cret@a/main", "percent-encoded"),
        ("redis+sentinel://user:s3cret/main", "sentinels as HOST"),
        ("redis+sentinel://:s3cret@a,:s3cret@b/main", r"PASSWORD@]HOST\[:PORT]\[,HOST"),
        ("redis+sentinel://a,,b/main", "sentinels as HOST"),
        (f"redis+sentinel://{'a,' * 16}a/main", "1 to 16 sentinels"),
        ("redis+sentinel://a/main?sentinel_pasword=s3cret", "pasword"),
    ],
)
def test_a_bad_url_is_refused_with_the_cause_and_without_its_password(url, cause):
    with pytest.raises(ValueError, match=cause) as caught:
        RedisUrl(url)
    assert "s3cret" not in "".join(traceback.format_exception(caught.value)) + str(caught.value.__context__)


def test_a_tls_file_may_be_in_the_home_folder_and_is_named_while_it_is_missing(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    url = RedisUrl("rediss://h?ssl_ca_certs=~/ca.pem")
    with pytest.raises(FileNotFoundError, match=f"ssl_ca_certs= names {tmp_path}/ca.pem"):
        url.connection(url.address)
    (tmp_path / "ca.pem").touch()
    assert url.connection(url.address).ca_certs == f"{tmp_path}/ca.pem"
