"""Which certificates the limiter accepts from the nodes of a Redis cluster."""

from contextlib import ExitStack

import pytest
import redis
from limiter_stores import command, limiter_on, wait_for

from benchmarks import servers
from peercore.base.redis_url import RedisUrl
from peercore.bench.certificates import Authority

pytestmark = pytest.mark.integration


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    return Authority(tmp_path_factory.mktemp("authority"))


@pytest.fixture(scope="module")
def nodes(authority):
    """Two nodes with a certificate for "localhost". The first redirects every key to the second's IP address."""
    certificate = authority.issue("cluster", ("localhost",))
    with ExitStack() as stack:
        nodes = []
        for _ in range(2):
            tls_port = servers.free_port()
            bus_port = servers.free_port()
            settings = {
                "--cluster-enabled": "yes",
                "--cluster-port": bus_port,
                "--tls-cluster": "yes",
                "--tls-port": tls_port,
                "--tls-auth-clients": "no",
                "--tls-ca-cert-file": authority.ca_file,
                "--tls-cert-file": certificate.certificate_file,
                "--tls-key-file": certificate.key_file,
            }
            node = stack.enter_context(servers.redis(*(str(word) for pair in settings.items() for word in pair)))
            node.tls_port = tls_port
            node.bus_port = bus_port
            nodes.append(node)
        entry, owner = nodes
        command(owner, "CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        command(entry, "CLUSTER", "MEET", "127.0.0.1", owner.tls_port, owner.bus_port)
        wait_for(lambda: all(b"cluster_state:ok" in command(node, "CLUSTER", "INFO") for node in nodes))
        yield nodes


def install(node, certificate):
    files = ("tls-cert-file", str(certificate.certificate_file), "tls-key-file", str(certificate.key_file))
    command(node, "CONFIG", "SET", *files)


@pytest.fixture
def limiter(nodes, authority, tmp_path):
    # Limiters with the same URL share their connections, but each test needs a new handshake.
    options = f"ssl_ca_certs={authority.ca_file}&client_name={tmp_path.name}"
    return limiter_on(f"rediss://localhost:{nodes[0].tls_port}?{options}", 5, on_store_error="deny")


@pytest.mark.parametrize("name", ["localhost", "127.0.0.1"])
async def test_a_certificate_may_name_the_host_of_the_url_or_the_node(nodes, authority, limiter, name):
    install(nodes[1], authority.issue("node", (name,)))
    assert sum(await limiter.check_many(["a"] * 10)) == 5
    assert (await limiter.get_stats())["active_buckets"] == 1


async def test_a_certificate_for_another_name_is_rejected(nodes, authority, limiter):
    install(nodes[1], authority.issue("node", ("other.test",)))
    assert not await limiter.allow("a")
    assert "neither '127.0.0.1' nor 'localhost'" in limiter._remote.error


async def test_an_expired_certificate_is_rejected(nodes, authority, limiter):
    install(nodes[1], authority.issue("node", ("localhost",), expired=True))
    assert not await limiter.allow("a")
    assert "certificate has expired" in limiter._remote.error


async def test_an_unknown_authority_is_rejected(nodes, limiter, tmp_path):
    install(nodes[1], Authority(tmp_path).issue("node", ("localhost",)))
    assert not await limiter.allow("a")
    assert "certificate verify failed" in limiter._remote.error


def test_the_host_of_the_url_is_verified_but_not_dialled(nodes, authority):
    install(nodes[1], authority.issue("node", ("127.0.0.2",)))
    url = RedisUrl(f"rediss://127.0.0.2?ssl_ca_certs={authority.ca_file}")
    connection = url.connection(("127.0.0.1", nodes[1].tls_port))
    try:
        connection.send_command("PING")
        assert connection.read_response() == b"PONG"
    finally:
        connection.disconnect()


def test_a_primary_behind_sentinels_must_have_its_own_name(nodes, authority):
    install(nodes[1], authority.issue("node", ("localhost",)))
    url = RedisUrl(f"rediss+sentinel://127.0.0.1/main?ssl_ca_certs={authority.ca_file}")
    with pytest.raises(redis.ConnectionError, match="IP address mismatch"):
        url.connection(("127.0.0.1", nodes[1].tls_port)).connect()
