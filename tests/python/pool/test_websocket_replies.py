"""A WebSocket pool that mainly sends: the replies that nobody reads, and the guide's recipe for a worker."""

import ast
import asyncio
import contextlib
import json
import logging
import socket
from pathlib import Path

import pytest
from waiting import until
from websockets.asyncio.server import serve

from peercore.pool.websocket import replies
from peercore.services.connection_pool import WebSocketConnectionPool
from peercore.services.persistent_offline_queue import DeliveryWorker, PersistentOfflineQueue


@contextlib.asynccontextmanager
async def pool_of(behave, **peer):
    """A connected pool. Its peer "p" is a server that does this on each connection."""
    async with serve(behave, "127.0.0.1", 0, compression=None) as server, WebSocketConnectionPool(0.001) as pool:
        pool.register_peer("p", f"ws://127.0.0.1:{server.sockets[0].getsockname()[1]}/", **peer)
        await pool.connect("p")
        yield pool


def push_then_ping(count, ponged, text=""):
    """A server that sends numbered messages, and then adds to `ponged` once the client has read past them."""

    async def behave(connection):
        for number in range(count):
            await connection.send(json.dumps({"n": number, "text": text}))
        await (await connection.ping())
        ponged.append(connection)
        await connection.wait_closed()

    return behave


def is_paused(pool):
    return pool._connections["p"].reading_paused


def warnings_in(caplog):
    return [each.getMessage() for each in caplog.records if each.levelno == logging.WARNING]


async def test_pings_and_the_close_are_seen_behind_unread_replies(caplog):
    ponged = []
    async with pool_of(push_then_ping(2000, ponged)) as pool:
        await until(lambda: ponged)
        assert warnings_in(caplog) == []
        await ponged[0].close()
        await until(lambda: len(ponged) == 2)
        assert [(await pool.receive_message("p"))["n"] for _ in range(4000)] == [*range(2000)] * 2


async def test_at_16_mib_reading_pauses_with_a_warning_and_nothing_is_lost(caplog):
    async with pool_of(push_then_ping(40, [], "x" * 500_000)) as pool:
        await until(lambda: is_paused(pool))
        assert 16 << 20 <= pool._connections["p"].unread_bytes < 17 << 20
        assert [(await pool.receive_message("p"))["n"] for _ in range(40)] == [*range(40)]
    (warning,) = warnings_in(caplog)
    assert "discard_replies=True" in warning


async def test_empty_messages_count_towards_the_limit(monkeypatch):
    monkeypatch.setattr(replies, "MAX_UNREAD_BYTES", 16_000)

    async def behave(connection):
        for _ in range(1000):
            await connection.send("")
        await connection.wait_closed()

    async with pool_of(behave) as pool:
        await until(lambda: is_paused(pool))


async def test_closed_connections_count_towards_the_limit(monkeypatch, caplog):
    monkeypatch.setattr(replies, "MAX_UNREAD_BYTES", 30_000)
    ponged = []
    async with pool_of(push_then_ping(1000, ponged)) as pool:
        await until(lambda: ponged)
        await ponged[0].close()
        await until(lambda: any("discard_replies" in each for each in warnings_in(caplog)))
        assert is_paused(pool)


async def test_a_receiver_gets_the_usual_backpressure_and_is_warned_if_it_stops(caplog):
    async def behave(connection):
        await connection.send("{}")
        await connection.recv()
        await push_then_ping(300, [])(connection)

    async with pool_of(behave, heartbeat_interval=0.01) as pool:
        await pool.receive_message("p")
        await pool.send_message("p", {})
        await until(lambda: is_paused(pool))
        pool._configs["p"].connection_timeout = 0.01
        await until(lambda: warnings_in(caplog))
        assert "discard_replies=True" in warnings_in(caplog)[0]


async def test_discarded_replies_are_counted_on_every_connection(monkeypatch):
    monkeypatch.setattr(replies, "MAX_UNREAD_BYTES", 1)
    ponged = []
    async with pool_of(push_then_ping(1000, ponged), discard_replies=True) as pool:
        await until(lambda: ponged)
        await ponged[0].close()
        await until(lambda: len(ponged) == 2)
        assert pool.snapshot()["p"]["messages_received"] == 2000
        with pytest.raises(RuntimeError, match="discard_replies"):
            await pool.receive_message("p")


async def test_registering_again_switches_discarding_on_and_off(monkeypatch):
    monkeypatch.setattr(replies, "MAX_UNREAD_BYTES", 1)
    ponged = []
    async with pool_of(push_then_ping(1000, ponged)) as pool:
        await until(lambda: is_paused(pool))
        url = pool._configs["p"].endpoint_url
        pool.register_peer("p", url, discard_replies=True)
        await until(lambda: ponged)
        pool.register_peer("p", url)
        await ponged[0].send('{"n": "later"}')
        assert await pool.receive_message("p") == {"n": "later"}


async def test_discard_replies_is_checked():
    pool = WebSocketConnectionPool()
    with pytest.raises(TypeError, match="'false'"):
        pool.register_peer("p", "ws://127.0.0.1:1/", discard_replies="false")
    with pytest.raises(ValueError, match="handler"):
        pool.register_peer("p", "ws://127.0.0.1:1/", asyncio.sleep, discard_replies=True)
    pool.register_peer("p", "ws://127.0.0.1:1/", asyncio.sleep)
    with pytest.raises(ValueError, match="handler"):
        pool.register_peer("p", "ws://127.0.0.1:1/", discard_replies=True)


@pytest.mark.parametrize(("headers", "expected"), [({}, "peercore"), ({"user-agent": "shop"}, "shop")])
async def test_the_handshake_has_one_user_agent(headers, expected):
    seen = []

    async def behave(connection):
        seen.append(connection.request.headers.get_all("User-Agent"))
        await connection.wait_closed()

    async with pool_of(behave) as pool:
        await pool.connect("p", headers=headers)
        await until(lambda: len(seen) == 2)
    assert [each.partition("/")[0] for each in seen[1]] == [expected]


@pytest.fixture
async def queue(tmp_path):
    """A queue on the real clock, so that retries become due."""
    async with PersistentOfflineQueue(tmp_path / "queue.db") as opened:
        yield opened


@pytest.mark.integration
async def test_the_manuals_recipe_loses_nothing_and_repeats_only_what_was_not_acknowledged(queue):
    page = (Path(__file__).parents[3] / "docs/reference/services.md").read_text()
    (source,) = [block.partition("```")[0] for block in page.split("```py\n") if '"ack"' in block]
    source = source.replace("await worker.idle()", "await finished.wait()").replace("send_timeout=30", "send_timeout=1")
    faults = {3: "crash", 6: "stall", 9: "restart"}
    arrived = []

    async def receive(connection):
        async for text in connection:
            message = json.loads(text)
            arrived.append(message["payload"]["n"])
            fault = faults.pop(arrived[-1], None)
            if fault == "crash":
                return connection.transport.abort()
            if fault != "stall":
                await connection.send('{"unrelated": true}')
                await connection.send(json.dumps({"ack": message["id"]}))
            if fault == "restart":
                return await connection.close(1012)

    for number in range(12):
        await queue.enqueue("shop", "bob", "order", {"n": number})
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))  # connections are refused until the server starts
        source = source.replace("8001", str(listener.getsockname()[1]))
        names = {"queue": queue, "DeliveryWorker": DeliveryWorker, "finished": asyncio.Event()}
        recipe = asyncio.create_task(eval(compile(source, "<guide>", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), names))
        await until(lambda: "worker" in names and names["sockets"].snapshot()["bob"]["connections_failed"])
        async with serve(receive, sock=listener):
            await until(lambda: 11 in arrived)
            names["finished"].set()
            await recipe
    assert arrived == sorted([*range(12), 3, 6])
    assert (await queue.get_stats()).delivered == 12
