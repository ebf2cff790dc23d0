"""Links through Redis as it is deployed: with TLS, on a Unix socket, in a cluster, and with failovers."""

import asyncio
import contextlib
import re

import pytest
import redis
from limiter_stores import cluster, command, name_with_address, replicated, sentinel
from node_pairs import identity
from stream_proxy import Ledger, proxy_to
from waiting import until

from benchmarks import servers
from peercore import Node
from peercore.base import redis_url
from peercore.node import Protocol
from peercore.transports.brokers import connection
from peercore.transports.brokers.address import parse

pytestmark = pytest.mark.integration


@pytest.fixture
def server():
    with servers.redis() as server:
        yield server


@pytest.fixture(autouse=True)
def _quick_checks(monkeypatch):
    monkeypatch.setattr(redis_url, "CHECK_INTERVAL_S", 0.2)


@contextlib.asynccontextmanager
async def pair(address, dialled=None):
    async with Node(identity(2), address) as right, Node(identity(1), None) as left:
        right.on("echo", lambda message: message.payload)
        left.add_peer(right.peer_id, dialled or address)
        yield left, right


async def echoes(left, right):
    return await left.request(right.peer_id, "echo", 1, timeout=60) == 1


async def test_options_stay_on_this_node_and_serve_the_addresses_that_it_learns(authority):
    certificate, port = authority.issue("redis"), servers.free_port()
    tls = ["--tls-port", port, "--tls-cert-file", certificate.certificate_file, "--tls-key-file", certificate.key_file]
    user = "--user default off --user a@b on >s3cr@t +publish +subscribe &peercore.*"
    options = f"?username=a@b&password=s3cr@t&ssl_ca_certs={authority.ca_file}&db=3&max_connections=2&socket_timeout=9"
    url = f"rediss://127.0.0.1:{port}"
    with servers.redis(*map(str, tls), "--tls-auth-clients", "no", *user.split()) as server:
        async with (
            Node(identity(1), f"valkeys://127.0.0.1:{port}/left{options}") as left,
            Node(identity(2), f"{url}/right{options}") as right,
            Node(identity(3), None) as stranger,
            Protocol(left) as finder,
        ):
            right.on("echo", lambda message: message.payload)
            assert right.addresses == [f"{url}/right"]
            finder.learn_addresses(right.peer_id, [f"{url}/right?ssl_ca_certs=/nowhere"])
            assert await echoes(left, right)
            with pytest.raises(OSError, match="certificate verify failed"):
                await stranger.dial(f"{url}/right")
            server.kill()
            await until(lambda: right.get_stats()["broker_disconnects"])
            server.start()
            assert await echoes(left, right)
            server.freeze()
            await asyncio.gather(left.stop(0.05), right.stop(0.05))


async def test_a_health_check_finds_a_forgotten_connection_and_needs_no_permission(monkeypatch, caplog):
    monkeypatch.setattr(connection, "HEARTBEAT_INTERVAL_S", 3600)
    monkeypatch.setattr(redis_url, "CHECK_INTERVAL_S", 3600)
    user = "--user node on >pw +publish +subscribe &peercore.*"
    with servers.redis(*user.split()) as server:
        async with proxy_to(server.url) as proxy:
            options = "username=node&password=pw&health_check_interval=1&socket_timeout=0.9"
            async with pair(f"{proxy.address}/a?{options}", f"{server.url}/a") as (left, right):
                await until(lambda: re.search(rb"NOPERM:count=([4-9]|\d\d)", command(server, "INFO", "errorstats")))
                assert (right.get_stats()["broker_disconnects"], caplog.messages) == (0, [])
                proxy.forget()
                await until(lambda: "no response within 0.9 s" in caplog.text)
                assert await echoes(left, right)


@pytest.mark.parametrize(("option", "attempts"), [("retry_on_timeout=no", 1), ("retry_on_timeout=yes", 2)])
async def test_the_timeout_and_the_retry_of_the_url_apply_while_connecting(server, option, attempts):
    if redis.VERSION < (7,):  # its own client does not repeat a handshake either
        attempts = 1
    async with proxy_to(server.url) as proxy:
        proxy.silent, query = True, f"?socket_timeout=0.1&{option}"
        with redis.Redis.from_url(proxy.address + query) as control, pytest.raises(redis.TimeoutError):
            await asyncio.to_thread(control.ping)
        await until(lambda: len(proxy._tasks) == attempts)
        with pytest.raises(ConnectionError, match="Timeout reading"):
            await Node(identity(1), f"{proxy.address}/a{query}").start()
        await until(lambda: len(proxy._tasks) == 2 * attempts)


async def test_a_unix_socket_and_valkey_reach_the_same_server():
    with servers.redis("--unixsocket", "redis.sock", "--requirepass", "s3cret") as server:
        address = f"redis+unix://:s3cret@{server.folder}/redis.sock/right"
        async with pair(address, f"valkey://s3cret@127.0.0.1:{server.port}/right") as (left, right):
            assert await echoes(left, right)
            assert right.addresses == [address.replace(":s3cret@", "")]
            may_learn = right._connector.transports.may_learn
            assert may_learn(f"redis+unix://{server.folder}/redis.sock/other")
            assert not may_learn(f"redis+unix://{server.folder}/another.sock/other")


@pytest.mark.parametrize(
    ("address", "cause"),
    [
        ("redis://h/a?password=s3cret&colour=red", "colour"),
        ("redis+sentinel://:s3cret@a,b/main", "/SERVICE/NAME"),
        ("redis+sentinel://a,b:x/main/a?sentinel_password=s3cret", "sentinels as HOST"),
        ("redis+sentinel://:s3cret@a,:s3cret@b/main/a", "one login"),
        ("redis://h:1,password=s3cret,ssl=True", "/NAME"),
        ("redis://h/a?auth=s3cret", "auth"),
        ("redis://h/a?password=x9&s3cret&colour=red", "colour"),
        ("redis://h/a&password=s3cret", "seems to hold a password"),
        ("redis://h/a?ssl&pwd=s3cret", "seems to hold a password"),
        ("redis://h/a?max_connections=1", "needs 2"),
        ("redis://h/a?socket_timeout=-1", "socket_timeout"),
        ("redis://h/a?port=7000", "not in an option"),
        ("redis+unix://:s3cret@h/a", "/SOCKET/NAME"),
    ],
)
def test_a_bad_address_is_refused_with_the_cause(address, cause):
    with pytest.raises(ValueError, match=f"is not a node address: .*{cause}") as caught:
        Node(identity(1), None).add_peer(identity(2).peer_id, address)
    assert "s3cret" not in str(caught.value)


def test_the_same_sentinels_in_another_order_get_the_same_login():
    assert parse("redis+sentinel://a,b:1/main/x")[0] == parse("valkey+sentinel://b:1,a:26379/main/y")[0]


async def test_a_password_that_the_server_quotes_is_not_shown():
    with servers.redis("--rename-command", "AUTH", "OTHER") as server, pytest.raises(PermissionError) as caught:
        await Node(identity(1), f"{server.url}/a?password=s3cret").start()
    assert "s3cret" not in str(caught.value)


async def test_any_nodes_of_a_cluster_will_do():
    with cluster() as nodes:
        async with pair(f"{nodes[0].url}/right", f"{nodes[1].url}/right") as (left, right):
            assert await echoes(left, right)


async def test_a_server_that_is_out_of_memory_carries_links_again_afterwards(server):
    async with pair(f"{server.url}/right") as (left, right), Ledger(left, right) as ledger:
        command(server, "CONFIG", "SET", "maxmemory", 1)
        command(server, "CLIENT", "KILL", "TYPE", "pubsub")
        await until(lambda: right.get_stats()["broker_disconnects"])
        command(server, "CONFIG", "SET", "maxmemory", 0)
        await ledger.advances()


async def test_a_listener_leaves_a_demoted_server_once_its_address_leads_to_the_primary(server, caplog):
    with servers.redis() as successor:
        async with proxy_to(server.url) as proxy, pair(f"{proxy.address}/a", f"{successor.url}/a") as (left, right):
            await asyncio.to_thread(command, server, "REPLICAOF", "127.0.0.1", successor.port)
            await until(lambda: "is a replica" in caplog.text)
            assert right.get_stats()["broker_disconnects"] == 0
            proxy._target = successor.url
            assert await echoes(left, right)


async def test_a_name_is_followed_though_its_old_server_still_works(server, monkeypatch):
    current = name_with_address(monkeypatch, server)
    with servers.redis() as successor:
        async with pair(f"redis://redis.test:{server.port}/a", f"{successor.url}/a") as (left, right):
            current[0] = successor
            assert await echoes(left, right)


async def test_start_names_what_is_wrong_with_a_sentinel(server):
    with sentinel(server, "requirepass s3cret") as guarded:
        async with Node(identity(1), f"{guarded.url}/a?sentinel_password=s3cret") as node:
            assert node.addresses == [f"{guarded.url}/a"]
        for address, error, cause in [
            (f"{guarded.url}/a", PermissionError, "sentinel_password"),
            (f"{guarded.url}2/a?sentinel_password=s3cret", ConnectionError, "No such master"),
            (f"redis://s3cret@127.0.0.1:{guarded.port}/a", ConnectionError, "it is a sentinel"),
        ]:
            with pytest.raises(error, match=cause):
                await Node(identity(1), address).start()


@pytest.mark.slow
@pytest.mark.parametrize("mishap", ["kill", "freeze"])
async def test_nothing_is_lost_in_a_failover_by_sentinels(mishap):
    with replicated() as (primary, _, url):
        async with pair(f"{url}/right") as (left, right), Ledger(left, right) as ledger:
            getattr(primary, mishap)()
            await ledger.advances()
