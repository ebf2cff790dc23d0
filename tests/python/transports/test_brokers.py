"""Links through Debian's Redis, NATS and RabbitMQ."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import json
import logging
import os
import sys
import traceback
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from urllib.parse import quote

import pytest
from node_pairs import identity
from stream_proxy import OUTAGE_S, Ledger, proxy_to
from waiting import until

from benchmarks import servers
from peercore import Node
from peercore.node import Protocol
from peercore.transports.brokers import connection
from peercore.transports.brokers.address import Broker, Login, parse

pytestmark = pytest.mark.integration

PASSWORD = "s3cr/t@:%x"
LOGIN = f"agent:{quote(PASSWORD, safe='')}@"
AMQP = pytest.param("amqp", marks=pytest.mark.slow)
every_broker = pytest.mark.parametrize("scheme", ["redis", "nats", AMQP])


@pytest.fixture(scope="module")
def running() -> Iterator[tuple[dict[str, servers.Server], contextlib.ExitStack]]:
    with contextlib.ExitStack() as stack:
        yield {}, stack


@pytest.fixture
def broker(scheme: str, running: tuple[dict[str, servers.Server], contextlib.ExitStack]) -> Iterator[servers.Server]:
    """A broker with a password and tight limits, shared by the tests."""
    started, stack = running
    if scheme not in started:
        with stack.enter_context(servers.temporary_folder()).joinpath("nats.conf").open("w") as settings:
            settings.write("max_payload: 2000\n")
        users = (
            "--user",
            "default",
            "off",
            "--user",
            "agent",
            "on",
            f">{PASSWORD}",
            "+publish",
            "+subscribe",
            "&peercore.*",
        )
        started[scheme] = stack.enter_context(
            {
                "redis": servers.redis(*users, "--client-output-buffer-limit", "pubsub 1mb 0 0"),
                "nats": servers.nats("--user", "agent", "--pass", PASSWORD, "--config", settings.name),
                "amqp": servers.rabbitmq(
                    "default_user = agent", f"default_pass = {PASSWORD}", "max_message_size = 4000"
                ),
            }[scheme]
        )
    yield started[scheme]
    started[scheme].thaw()
    started[scheme].start()


@pytest.fixture(autouse=True)
async def _no_task_or_password_is_left(caplog: pytest.LogCaptureFixture) -> AsyncIterator[None]:
    caplog.set_level(logging.DEBUG)
    yield
    assert asyncio.all_tasks() == {asyncio.current_task()}
    gc.collect(1)
    records = caplog.get_records("call")
    assert "s3cr" not in "".join(map(logging.Formatter().format, records))
    assert [record for record in records if record.name == "asyncio" and record.levelno > logging.INFO] == []


def at(url: str, name: str = "right", login: str = LOGIN) -> str:
    return f"{url.replace('://', '://' + login).rstrip('/')}/{name}"


@contextlib.asynccontextmanager
async def echoing(number: int, address: str, **options: float) -> AsyncIterator[Node]:
    async with Node(identity(number), address, **options) as node:
        node.on("echo", lambda message: message.payload)
        yield node


@contextlib.asynccontextmanager
async def pair(address: str, **options: float) -> AsyncIterator[tuple[Node, Node]]:
    async with echoing(2, address, **options) as right, Node(identity(1), None, **options) as left:
        left.add_peer(right.peer_id, address)
        yield left, right


@pytest.mark.parametrize("scheme", ["redis", "nats", "amqp"])
async def test_a_message_above_the_brokers_limit_arrives(
    broker: servers.Server, caplog: pytest.LogCaptureFixture
) -> None:
    async with pair(at(broker.url)) as (left, right):
        payload = os.urandom(1_200_000)
        assert await left.request(right.peer_id, "echo", payload, timeout=60) == payload
        assert right.addresses == list(left.peers.values()) == [f"{broker.url}/right"]
        assert right.get_stats()["broker_foreign_messages"] == 0
        before_stop = len(caplog.records)
    assert [record for record in caplog.records[before_stop:] if record.levelno > logging.INFO] == []


@every_broker
@pytest.mark.parametrize("login", ["agent:s3cr-other@", "s3cr-token@", ""])
async def test_start_names_a_wrong_password_and_does_not_show_it(broker: servers.Server, login: str) -> None:
    with pytest.raises(PermissionError, match="authentication failed, check the user and password") as caught:
        await Node(identity(1), at(broker.url, login=login)).start()
    assert "s3cr" not in "".join(traceback.format_exception(caught.value))
    assert caught.value.__context__ is None


@pytest.mark.parametrize("scheme", ["redis"])
async def test_a_peers_wrong_password_is_logged_while_messages_still_wait(
    broker: servers.Server, caplog: pytest.LogCaptureFixture
) -> None:
    async with Node(identity(1), None, give_up_after=3600) as node:
        node.add_peer(identity(2).peer_id, at(broker.url, login="agent:s3cr-other@"))
        node.post(identity(2).peer_id, "echo", 1)
        await until(lambda: "authentication failed" in caplog.text)


@pytest.mark.parametrize("scheme", ["amqp"])
async def test_start_names_a_wrong_virtual_host(broker: servers.Server) -> None:
    with pytest.raises(PermissionError, match='the virtual host "other" does not exist'):
        await Node(identity(1), at(broker.url) + "?vhost=other").start()


@pytest.mark.parametrize("scheme", ["redis", "nats", "amqp"])
async def test_start_names_a_broker_that_is_away(scheme: str) -> None:
    url = f"{scheme}://127.0.0.1:{servers.free_port()}"
    with pytest.raises(ConnectionError, match=f"the broker {url} is unavailable: .*onnect"):
        await Node(identity(1), at(url)).start()


@pytest.mark.parametrize(("scheme", "library"), [("redis", "redis"), ("nats", "nats"), ("amqp", "aio_pika")])
async def test_start_names_a_missing_extra(scheme: str, library: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(sys.modules, f"peercore.transports.brokers.{scheme}", raising=False)
    for name in [library, *(name for name in sys.modules if name.startswith(f"{library}."))]:
        monkeypatch.setitem(sys.modules, name, None)
    with pytest.raises(ImportError, match=rf"peercore\[{scheme}]"):
        await Node(identity(1), f"{scheme}://127.0.0.1:1/name").start()


async def test_start_names_a_missing_permission() -> None:
    with (
        servers.redis("--user", "default", "on", "nopass", "+@all", "resetchannels") as server,
        pytest.raises(PermissionError, match=r"refused: .*permissions"),
    ):
        await Node(identity(1), f"{server.url}/right").start()


async def test_the_documented_permissions_are_enough_on_nats(tmp_path: Path) -> None:
    rights = '{publish: "peercore.>", subscribe: "peercore.>"}'
    users = f'{{user: agent, password: "{PASSWORD}", permissions: {rights}}}'
    users += ', {user: deaf, password: s3cr, permissions: {subscribe: "other"}}'
    (tmp_path / "nats.conf").write_text(f"authorization {{users: [{users}]}}\n")
    with servers.nats("--config", str(tmp_path / "nats.conf")) as server:
        async with pair(at(server.url)) as (left, right):
            assert await left.request(right.peer_id, "echo", 1) == 1
        with pytest.raises(PermissionError, match=r'a user needs to publish and subscribe to "peercore\.>"'):
            await Node(identity(1), at(server.url, login="deaf:s3cr@")).start()


@pytest.mark.slow
async def test_rabbitmq_needs_exactly_the_documented_permissions(tmp_path: Path) -> None:
    both = r"^amq\.(gen-|direct$)"
    enough = {"configure": r"^amq\.gen-", "write": both, "read": both}
    users = {"agent": enough, "other": dict.fromkeys(enough, r"^peercore\.")}
    users |= {f"no-{right}": enough | {right: r"^amq\.gen-"} for right in ("write", "read")}
    users |= {f"no-own-{right}": enough | {right: r"^amq\.direct$"} for right in ("write", "read")}
    definitions = {
        "vhosts": [{"name": "/"}],
        "users": [{"name": user, "password": PASSWORD, "tags": ""} for user in users],
        "permissions": [{"user": user, "vhost": "/", **rights} for user, rights in users.items()],
    }
    (tmp_path / "users.json").write_text(json.dumps(definitions))
    with servers.rabbitmq(f"load_definitions = {tmp_path}/users.json") as server:
        async with pair(at(server.url)) as (left, right):
            assert await left.request(right.peer_id, "echo", 1) == 1
        for user in users.keys() - {"agent"}:
            with pytest.raises(PermissionError, match=r"refused: .*ACCESS_REFUSED.*; a user needs to configure"):
                await Node(identity(1), at(server.url, login=LOGIN.replace("agent", user))).start()


@every_broker
async def test_a_name_is_never_a_pattern_and_may_be_shared(broker: servers.Server) -> None:
    names = ["a.b", "a.*", "a.>", "a.#", "a b/ü?", "a.b"]
    async with contextlib.AsyncExitStack() as stack:
        nodes = [await stack.enter_async_context(echoing(n, at(broker.url, name))) for n, name in enumerate(names, 2)]
        left = await stack.enter_async_context(Node(identity(1), None))
        for node, name in zip(nodes, names, strict=True):
            wanted = node.peer_id if name == "a.b" else None
            assert await left.dial(at(broker.url, name), wanted) == node.peer_id
        await until(lambda: [node.get_stats()["links_opened"] for node in nodes] == [1] * len(nodes))


@pytest.mark.parametrize("scheme", ["redis"])
async def test_a_login_serves_all_links_on_its_broker_and_no_other_host(broker: servers.Server) -> None:
    overheard = bytearray()

    async def overhear(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        overheard.extend(await reader.read(1000))
        writer.close()

    async with (
        proxy_to(broker.url) as proxy,
        await asyncio.start_server(overhear, "127.0.0.1", 0) as other,
        echoing(2, at(broker.url, "two")) as two,
        echoing(3, at(broker.url, "three")) as three,
        Node(identity(1), None) as left,
        Protocol(left) as finder,
    ):
        left.add_peer(two.peer_id, at(proxy.address, "two"))
        finder.learn_addresses(three.peer_id, [f"{proxy.address}/three"])
        for node in (three, two):
            assert await left.request(node.peer_id, "echo", 1) == 1
        assert len(proxy._tasks) == 2  # one to publish and one to subscribe
        with pytest.raises(OSError, match="unavailable"):
            await left.dial(f"redis://127.0.0.1:{other.sockets[0].getsockname()[1]}/two")
        assert overheard
        assert b"s3cr" not in overheard


@every_broker
async def test_nothing_is_lost_when_the_broker_restarts_or_freezes(broker: servers.Server) -> None:
    async with pair(at(broker.url), give_up_after=OUTAGE_S) as (left, right), Ledger(left, right) as ledger:
        broker.kill()
        await until(lambda: right.get_stats()["broker_disconnects"])
        await asyncio.to_thread(broker.start)
        await ledger.advances()
        broker.freeze()
        await asyncio.sleep(0.3)  # beyond the first polls
        broker.thaw()
        await ledger.advances()


@every_broker
async def test_a_listener_replaces_a_connection_that_went_silent(
    broker: servers.Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "HEARTBEAT_INTERVAL_S", 0.1)
    async with proxy_to(broker.url) as proxy, echoing(2, at(proxy.address)) as right, Node(identity(1), None) as left:
        proxy.silent = True
        await until(lambda: right.get_stats()["broker_disconnects"])
        proxy.silent = False
        monkeypatch.undo()
        left.add_peer(right.peer_id, at(broker.url))
        assert await left.request(right.peer_id, "echo", 1, timeout=60) == 1


@every_broker
async def test_a_dialer_is_told_that_its_listener_lost_the_broker(broker: servers.Server) -> None:
    async with proxy_to(broker.url) as proxy, echoing(2, at(proxy.address)) as right, Node(identity(1), None) as left:

        def cut_while_responding(message: object) -> bytes:
            proxy.cut()
            return os.urandom(1000)

        right.on("cut", cut_while_responding)
        left.add_peer(right.peer_id, at(broker.url))
        assert len(await left.request(right.peer_id, "cut", timeout=connection.HEARTBEAT_INTERVAL_S - 1)) == 1000


@pytest.mark.parametrize("scheme", ["nats"])
async def test_a_connection_that_nothing_uses_ends(broker: servers.Server, monkeypatch: pytest.MonkeyPatch) -> None:
    async with proxy_to(broker.url) as proxy, Node(identity(1), None) as left:
        for _ in range(2):
            async with echoing(2, at(broker.url)):
                monkeypatch.setattr(connection, "HEARTBEAT_INTERVAL_S", 0.5)
                left.remove_peer(await left.dial(at(proxy.address)))
            await until(lambda: all(task.done() for task in proxy._tasks))


@every_broker
async def test_stop_does_not_wait_for_a_frozen_broker(broker: servers.Server) -> None:
    async with pair(at(broker.url)) as (left, right):
        await left.request(right.peer_id, "echo", bytes(600_000), timeout=60)
        broker.freeze()
        left.post(right.peer_id, "echo", os.urandom(3_000_000))
        await asyncio.gather(left.stop(0.05), right.stop(0.05))


@every_broker
async def test_foreign_messages_are_counted_and_end_no_link(scheme: str, broker: servers.Server) -> None:
    junk, subject = [b"", b"pc\x01", os.urandom(1500)], "peercore.name.right"
    async with pair(at(broker.url)) as (left, right), Ledger(left, right) as ledger:
        if scheme == "amqp":
            import aio_pika

            async with await aio_pika.connect(at(broker.url, "")) as client:
                exchange = await (await client.channel()).get_exchange("amq.direct")
                for message in junk:
                    await exchange.publish(aio_pika.Message(message), subject)
        elif scheme == "redis":
            import redis

            with redis.Redis(port=broker.port, host="127.0.0.1", username="agent", password=PASSWORD) as client:
                for message in junk:
                    client.publish(subject, message)
        else:  # with a reply subject and headers that nats-py cannot read
            reader, writer = await asyncio.open_connection("127.0.0.1", broker.port)
            writer.write(b'CONNECT {"user":"agent","pass":"%b","headers":true}\r\n' % PASSWORD.encode())
            for message in junk:
                writer.write(b"HPUB %b \xff 2 %d\r\nxx%b\r\n" % (subject.encode(), len(message) + 2, message))
            writer.write(b"PING\r\n")
            await reader.readuntil(b"PONG")
            writer.close()
        await until(lambda: right.get_stats()["broker_foreign_messages"] == len(junk))
        await ledger.advances()
        assert right.get_stats()["links_lost"] == 0


def test_an_address_has_defaults_and_escapes() -> None:
    assert parse("redis://:p%2F@w@Host/a.b") == (
        Broker("redis", "host", 6379, "/"),
        Login("", "p/@w"),
        "peercore.name.a%2Eb",
    )
    assert parse("nats://token@[::1]/a b")[:2] == (Broker("nats", "::1", 4222, "/"), Login("", "token"))
    assert parse("amqp://h:1/a%20b?vhost=x%2Fy") == (Broker("amqp", "h", 1, "x/y"), Login(), "peercore.name.a%20b")


@pytest.mark.parametrize(
    "rest", ["h", "h/", "/name", "h:99999/name", "h/" + "." * 90, "u:s3cr@h/a@b/c", "h/a?password=s3cr", "h/a\nb"]
)
def test_a_malformed_address_is_refused(rest: str) -> None:
    with pytest.raises(ValueError, match="is not a node address") as caught:
        Node(identity(1), None).add_peer(identity(2).peer_id, f"nats://{rest}")
    assert "s3cr" not in str(caught.value)
