"""Who a request comes from and which bucket it belongs to."""

from __future__ import annotations

import pytest
from asgi_client import http_scope

from peercore.ratelimit.clients import MAX_KEY_LENGTH, TrustedProxies, bounded_key, client_host, client_id
from peercore.ratelimit.paths import request_paths


def forwarded(*fields: str, peer: str = "10.0.0.1") -> dict:
    headers = [(b"x-forwarded-for", field.encode("latin-1")) for field in fields]
    return http_scope(headers=headers, client=(peer, 1))


def test_client_is_the_peer_address():
    assert client_host(http_scope()) == "10.0.0.1"


def test_clients_without_an_address_are_one_client():
    assert client_host(http_scope(client=None)) == "unknown"
    without = http_scope()
    del without["client"]
    assert client_host(without) == "unknown"


def test_forwarded_header_of_a_stranger_is_ignored():
    scope = forwarded("1.2.3.4")
    assert TrustedProxies().client(scope) == "10.0.0.1"
    assert TrustedProxies(["192.0.2.1"]).client(scope) == "10.0.0.1"


def test_right_most_untrusted_hop_behind_trusted_proxies():
    proxies = TrustedProxies(["10.0.0.0/8", "192.0.2.7"])
    assert proxies.client(forwarded("6.6.6.6, 203.0.113.5, 192.0.2.7, 10.1.1.1")) == "203.0.113.5"
    assert proxies.client(forwarded("6.6.6.6", "203.0.113.5", "10.1.1.1")) == "203.0.113.5", (
        "several fields are one list"
    )


def test_random_values_give_no_fresh_identity():
    proxies = TrustedProxies("10.0.0.1")
    clients = {proxies.client(forwarded(f"{value}.example, 203.0.113.5")) for value in range(100)}
    assert clients == {"203.0.113.5"}
    assert {proxies.client(forwarded(f"made-up-{value}")) for value in range(100)} == {"10.0.0.1"}


def test_all_hops_trusted_gives_the_left_most():
    assert TrustedProxies("10.0.0.0/8").client(forwarded("10.0.0.9, 10.0.0.8")) == "10.0.0.9"


def test_trusted_proxy_without_the_header_is_itself_the_client():
    assert TrustedProxies("10.0.0.1").client(http_scope()) == "10.0.0.1"


@pytest.mark.parametrize(
    ("hop", "client"),
    [
        ("203.0.113.5:8080", "203.0.113.5"),
        ("[2001:db8::1]:443", "2001:db8::1"),
        ('"[2001:DB8:0::1]"', "2001:db8::1"),
        ("2001:db8::1", "2001:db8::1"),
        ("::ffff:203.0.113.5", "203.0.113.5"),
    ],
)
def test_one_client_has_one_spelling(hop, client):
    assert TrustedProxies("10.0.0.1").client(forwarded(hop)) == client


def test_ipv6_peer_in_a_trusted_network():
    proxies = TrustedProxies(["2001:db8::/32"])
    assert proxies.client(forwarded("203.0.113.5", peer="2001:db8::9")) == "203.0.113.5"
    assert proxies.client(forwarded("203.0.113.5", peer="testclient")) == "testclient"


def test_decision_x_forwarded_for_default():
    assert TrustedProxies().client(forwarded("a, b")) == "10.0.0.1"


def test_decision_x_forwarded_for_v1_2():
    everybody = TrustedProxies("*")
    assert everybody.client(forwarded(" a , b")) == "a"
    assert everybody.client(forwarded("")) == "10.0.0.1"
    assert everybody.client(http_scope()) == "10.0.0.1"


@pytest.mark.parametrize(
    "value", ["," * 65536, "1.2.3.4, " * 8000, "\xff" * 65536, "\x00\r\n\x1b[31m", " ", "[", "[]:", '"']
)
def test_hostile_header_is_only_text(value):
    client = TrustedProxies("10.0.0.1").client(forwarded(value))
    assert client in ("10.0.0.1", "1.2.3.4")
    assert len(bounded_key(TrustedProxies("*").client(forwarded(value)))) <= MAX_KEY_LENGTH


def test_only_so_many_hops_are_looked_at():
    """Every hop trusted: the walk ends, instead of reading a list of any length."""
    chain = ", ".join(f"10.0.{n // 250}.{n % 250}" for n in range(1000))
    assert TrustedProxies("10.0.0.0/8").client(forwarded(chain)) == "10.0.3.218"


@pytest.mark.parametrize("proxies", ["nonsense", ["10.0.0.1", "10.0.0.0/33"], ""])
def test_bad_proxies_are_named(proxies):
    with pytest.raises(ValueError, match="trusted_proxies"):
        TrustedProxies(proxies)


@pytest.mark.parametrize("proxies", [7, [7], None])
def test_proxies_of_a_wrong_type(proxies):
    with pytest.raises(TypeError, match="trusted_proxies"):
        TrustedProxies(proxies)


def test_long_keys_are_bounded_and_stay_different():
    short = "10.0.0.1:/" + "a" * (MAX_KEY_LENGTH - 10)
    assert bounded_key(short) == short
    keys = {bounded_key(f"10.0.0.1:/{'a' * 65536}{n}") for n in range(100)}
    assert len(keys) == 100
    assert all(len(key) <= MAX_KEY_LENGTH and key.startswith("10.0.0.1:/aaa") for key in keys)
    assert len(bounded_key("\udcff" * 65536)) <= MAX_KEY_LENGTH


@pytest.mark.parametrize(
    ("host", "client"),
    [
        ("2001:DB8:0:1:2:3:4:5", "2001:db8:0:1::/64"),
        ("[2001:db8::1]:443", "2001:db8::/64"),
        ("fe80::1%eth0", "fe80::/64"),
        ("::1", "::1"),
        ("::ffff:203.0.113.5", "203.0.113.5"),
        ("64:ff9b::203.0.113.5", "203.0.113.5"),
        ("203.0.113.5:8080", "203.0.113.5"),
        ("did:key:abc", "did:key:abc"),
    ],
)
def test_what_stands_for_a_host_in_a_key(host, client):
    assert client_id(host) == client


@pytest.mark.parametrize("proxies", ["192.0.2.7, 10.0.0.1", ["192.0.2.7,10.0.0.0/8\n"], "::ffff:10.0.0.0/104", " * "])
def test_proxies_as_they_are_typed(proxies):
    assert TrustedProxies(proxies).client(forwarded("203.0.113.5")) == "203.0.113.5"


@pytest.mark.parametrize(
    ("scope", "paths"),
    [
        (http_scope("/a?b"), ("/a?b",)),
        (http_scope("/api/a", root_path="/api"), ("/api/a", "/a", "/a")),
        (http_scope("/apiary", root_path="/api"), ("/api/apiary", "/apiary", "/apiary")),
        (http_scope("/api/v1/a", root_path="/api/v1", app_root_path="/api"), ("/api/v1/a", "/v1/a", "/a")),
    ],
)
def test_paths_of_a_request(scope, paths):
    assert request_paths(scope) == paths
