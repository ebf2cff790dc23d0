"""Connections that the WebSocket pool opened, while something else happens: what is received, what goes on."""

import asyncio
import contextlib
import gc
import json

import pytest
from manual_clock import ManualClock
from waiting import until
from websocket_fakes import Raw, connected, make_pool
from websockets.asyncio.server import serve

from peercore.pool.errors import PeerDisconnected
from peercore.pool.websocket import pool as websocket_pool
from peercore.services.connection_pool import WebSocketConnectionPool, WebSocketState


@contextlib.asynccontextmanager
async def pool_of(behave, handler=None, *, interval=60.0, **peer):
    """A pool that reconnects after `interval` seconds. Its peer "p" is a server that does this on each connection."""
    async with serve(behave, "127.0.0.1", 0, compression=None) as server:
        pool = WebSocketConnectionPool(interval)
        pool.register_peer("p", f"ws://127.0.0.1:{server.sockets[0].getsockname()[1]}/", handler, **peer)
        yield pool
        await pool.stop()


async def send_numbers(connection, numbers):
    for number in numbers:
        await connection.send(json.dumps({"n": number}))


async def test_messages_that_came_before_the_end_are_received_after_it():
    async with pool_of(lambda connection: send_numbers(connection, range(5))) as pool:
        await pool.connect("p")
        await until(lambda: not pool.is_connected("p"))
        assert [(await pool.receive_message("p"))["n"] for _ in range(5)] == list(range(5))
        assert await pool.receive_message("p") is None


async def test_a_slow_handler_gets_the_messages_of_all_connections_in_order():
    got, connections = [], []

    async def leave_twice(connection):
        connections.append(connection)
        await send_numbers(connection, range(len(connections) * 10 - 10, len(connections) * 10))
        if len(connections) == 3:
            await connection.wait_closed()

    async def handler(message):
        await asyncio.sleep(0.01)
        got.append(message["n"])

    async with pool_of(leave_twice, handler, interval=0.001) as pool:
        await pool.connect("p")
        await until(lambda: len(got) == 30)
        assert got == list(range(30))


@pytest.mark.slow
async def test_messages_that_wait_for_a_slow_handler_are_no_sign_that_the_server_is_lost():
    got, connections = [], []

    async def flood(connection):
        connections.append(connection)
        await send_numbers(connection, range(600))
        await connection.wait_closed()

    async def handler(message):
        await asyncio.sleep(0.001)
        got.append(message["n"])

    async with pool_of(flood, handler, interval=0.001, heartbeat_interval=0.02) as pool:
        await pool.connect("p")
        pool._configs["p"].connection_timeout = 0.3
        await until(lambda: len(got) == 600)
        assert len(connections) == 1


async def test_the_handler_gets_messages_while_the_queue_still_goes_out():
    got, over = [], asyncio.Event()

    async def send_and_read_nothing(answer, reader, writer):
        writer.transport.pause_reading()
        writer.write(answer + b'\x81\x07{"n":1}')
        await over.wait()

    async def handler(message):
        got.append(message)

    async with Raw(send_and_read_nothing) as url:
        pool = WebSocketConnectionPool(max_queued_per_peer=1)
        pool.register_peer("p", url, handler)
        await pool.send_message("p", {"text": "x" * 20_000_000})
        connecting = asyncio.create_task(pool.connect("p"))
        try:
            await until(lambda: got)
            assert not connecting.done()
            connecting.cancel()
            await asyncio.wait([connecting])
            assert pool.is_connected("p")
        finally:
            over.set()
        await pool.stop()


async def test_handlers_may_stop_the_pool():
    begun, stopped, connected_both = [], [], asyncio.Event()

    async def handler(message):
        begun.append(message)
        await until(lambda: len(begun) == 2)  # a pool that has stopped begins no other
        await asyncio.wait_for(pool.stop(), 5)
        stopped.append(message["n"])

    async def ask_to_stop(connection):
        await connected_both.wait()
        await send_numbers(connection, [1])
        await connection.wait_closed()

    async with pool_of(ask_to_stop, handler) as pool:
        pool.register_peer("q", pool._configs["p"].endpoint_url, handler)
        await asyncio.gather(pool.connect("p"), pool.connect("q"))
        connected_both.set()
        await until(lambda: len(stopped) == 2)


async def test_a_handler_that_waits_for_ever_does_not_keep_the_pool_from_stopping(monkeypatch):
    monkeypatch.setattr(websocket_pool, "STOP_TIMEOUT_S", 0.05)
    begun = asyncio.Event()

    async def handler(message):
        begun.set()
        await asyncio.Event().wait()

    async with pool_of(lambda connection: send_numbers(connection, [1]), handler) as pool:
        await pool.connect("p")
        await begun.wait()
        await asyncio.wait_for(pool.stop(), 5)
        assert pool._peers_by_id == {}


def test_a_handler_is_served_on_the_next_loop_too():
    pool, got = WebSocketConnectionPool(), []

    async def handler(message):
        got.append(message)
        await asyncio.Event().wait()

    async def use(pool):
        await pool.stop()
        async with serve(lambda connection: send_numbers(connection, [1]), "127.0.0.1", 0) as server:
            pool.register_peer("p", f"ws://127.0.0.1:{server.sockets[0].getsockname()[1]}/", handler)
            await pool.connect("p")
            await until(lambda: got)
            got.clear()

    for _ in range(2):
        loop = asyncio.new_event_loop()
        loop.run_until_complete(use(pool))
        loop.close()  # amid the handler
    asyncio.run(pool.stop())
    del pool
    gc.collect()  # what asyncio logs of Tasks that did not end is not for the next test


async def test_a_receive_loop_beside_a_handler_leaves_the_connection_alone():
    got, received, connections = [], [], []

    async def count(connection):
        connections.append(connection)
        for number in range(20):
            await send_numbers(connection, [number])
            await asyncio.sleep(0.001)
        await connection.wait_closed()

    async def handler(message):
        got.append(message["n"])

    async def receive(pool):
        while (message := await pool.receive_message("p")) is not None:
            received.append(message["n"])

    async with pool_of(count, handler, interval=0.001) as pool:
        await pool.connect("p")
        receiving = asyncio.create_task(receive(pool))
        await until(lambda: len(got) == 20)
        assert got == list(range(20))
        assert received
        assert len(connections) == 1
        await pool.disconnect("p")
        await asyncio.wait([receiving])


async def test_a_peer_that_connects_by_itself_ends_the_reconnecting():
    async with pool_of(lambda connection: connection.close(), interval=0.2) as pool:
        await pool.connect("p")
        await until(lambda: "p" in pool._reconnect_tasks)
        reconnecting, websocket = pool._reconnect_tasks["p"], await connected(pool)
        await asyncio.wait([reconnecting])
        assert pool._connections["p"] is websocket
        assert await pool.send_message("p", {}) is True


async def test_a_peer_that_connects_by_itself_while_it_is_connected_to_keeps_that_connection():
    asked, agreed = [], asyncio.Event()

    async def hesitate(connection, request):
        asked.append(connection)
        if len(asked) == 2:
            await agreed.wait()

    async with serve(lambda connection: connection.close(), "127.0.0.1", 0, process_request=hesitate) as server:
        pool = make_pool()
        pool.register_peer("p", f"ws://127.0.0.1:{server.sockets[0].getsockname()[1]}/", reconnect_interval=0.001)
        await pool.connect("p")
        await until(lambda: len(asked) == 2)
        reconnecting, websocket = pool._reconnect_tasks["p"], await connected(pool)
        agreed.set()
        await asyncio.wait([reconnecting])
        assert pool._connections["p"] is websocket
        await pool.stop()


async def test_reconnecting_goes_on_when_that_connection_is_lost_too():
    connections = []

    async def leave_once(connection):
        connections.append(connection)
        if len(connections) > 1:
            await connection.wait_closed()

    async with pool_of(leave_once, interval=0.2) as pool:
        await pool.connect("p")
        await until(lambda: "p" in pool._reconnect_tasks)
        (await connected(pool)).send_error = OSError("gone")
        assert await pool.send_message("p", {}) is False
        await until(lambda: pool.is_connected("p"))
        assert len(connections) == 2


@pytest.mark.parametrize("how", ["fails", "is idle"])
async def test_connecting_goes_on_when_the_connection_that_is_there(how, monkeypatch):
    monkeypatch.setattr(websocket_pool, "CLEANUP_INTERVAL_S", 0.001)
    clock = ManualClock()
    asked, agreed = asyncio.Event(), asyncio.Event()

    async def hesitate(connection, request):
        asked.set()
        await agreed.wait()

    async with serve(lambda connection: connection.wait_closed(), "127.0.0.1", 0, process_request=hesitate) as server:
        pool = make_pool(clock=clock)
        pool.register_peer("p", f"ws://127.0.0.1:{server.sockets[0].getsockname()[1]}/")
        websocket = await connected(pool)
        connecting = asyncio.create_task(pool.connect("p"))
        await asked.wait()
        if how == "fails":
            websocket.incoming.put_nowait(OSError("gone"))
            assert await pool.receive_message("p") is None
        else:
            await pool.start()
            clock.advance(301)
            await until(lambda: websocket.closed)
        agreed.set()
        await connecting
        assert pool.is_connected("p")
        await pool.stop()


async def test_connecting_in_vain_leaves_the_connection_that_is_there():
    pool = make_pool()
    websocket = await connected(pool)
    with pytest.raises(OSError, match="ws://127"):
        await pool.connect("p")
    assert pool.is_connected("p")
    assert await pool.send_message("p", {"n": 1}) is True
    assert (websocket.sent, websocket.closed) == ([{"n": 1}], 0)
    await pool.stop()


async def test_attempts_to_reconnect_have_no_end_of_their_own():
    pool = make_pool(peer={"reconnect_interval": 0.0, "max_reconnect_attempts": 1100})
    pool._reconnect_tasks["p"] = asyncio.create_task(pool._reconnect_loop("p"))
    await pool._reconnect_tasks["p"]
    assert pool.get_connection_state("p") is WebSocketState.ERROR
    await pool.stop()


@pytest.mark.parametrize("how", ["disconnected", "disconnected from another", "registered anew"])
async def test_a_connection_that_is_no_longer_wanted_is_not_kept(how):
    asked, agreed = asyncio.Event(), asyncio.Event()

    async def hesitate(answer, reader, writer):
        asked.set()
        await agreed.wait()
        writer.write(answer)
        await reader.read()

    async with Raw(hesitate) as url:
        pool = make_pool()
        pool.register_peer("p", url)
        connecting = asyncio.create_task(pool.connect("p"))
        await asked.wait()
        if how == "registered anew":
            pool.register_peer("p", "ws://127.0.0.1:1/other")
        else:
            if how == "disconnected from another":
                await connected(pool)
            await pool.disconnect("p")
        agreed.set()
        with pytest.raises(PeerDisconnected, match="Peer p was disconnected"):
            await connecting
        assert pool.get_connection_state("p") is WebSocketState.DISCONNECTED
        await pool.stop()


@pytest.mark.parametrize(("code", "messages"), [(1008, 0), (4001, 1), (1000, 0), (1011, 1)])
async def test_a_server_that_accepts_and_then_closes_opens_the_breaker_and_is_given_up(code, messages):
    visits = []

    async def turn_away(connection):
        visits.append(connection)
        await send_numbers(connection, range(messages))
        await connection.close(code)

    async with pool_of(turn_away, interval=0.001, max_reconnect_attempts=5, failure_threshold=3) as pool:
        await pool.connect("p")
        await until(lambda: pool.get_connection_state("p") is WebSocketState.ERROR)
        assert len(visits) == (4 if code == 1000 else 3)  # one orderly close is no failure
        assert await pool.get_circuit_states() == {"p": "open"}


async def test_short_connections_that_bring_messages_back_off_but_go_on():
    async with pool_of(lambda each: send_numbers(each, [1]), interval=0.001, max_reconnect_attempts=2) as pool:
        await pool.connect("p")
        await until(lambda: pool._metrics["p"].reconnections >= 5)
        assert pool._peers_by_id["p"].redial.delays >= 5
        assert await pool.get_circuit_states() == {"p": "closed"}


async def test_a_connection_that_lasts_ends_the_back_off_and_is_a_success(monkeypatch):
    visits = []

    async def admit_the_third(connection):
        visits.append(connection)
        if len(visits) == 3:
            monkeypatch.setattr(websocket_pool, "STABLE_AFTER_S", 0.01)
        await (connection.close(1013) if len(visits) < 3 else connection.wait_closed())

    async with pool_of(admit_the_third, interval=0.001) as pool:
        await pool.connect("p")
        await until(lambda: len(visits) == 3 and pool._circuit_breakers["p"].failure_count == 0)
        redial = pool._peers_by_id["p"].redial
        assert (redial.delays, redial.attempts) == (0, 0)


@pytest.mark.slow
async def test_a_server_that_still_reads_a_backlog_is_not_lost_for_a_late_pong():
    async def read_slowly(answer, reader, writer):
        writer.write(answer)
        while await reader.read(1 << 17):
            await asyncio.sleep(0.004)

    async with Raw(read_slowly) as url:
        pool = WebSocketConnectionPool(60.0)
        pool.register_peer("p", url, heartbeat_interval=0.05, connection_timeout=0.4)
        await pool.connect("p")
        assert await pool.send_message("p", {"text": "x" * 20_000_000})
        assert pool.is_connected("p")
        pool._connections["p"].abort()
        await pool.stop()


async def test_a_server_that_closes_and_reads_no_more_is_cut_off(monkeypatch):
    monkeypatch.setattr("peercore.wire.websocket_connection.CLOSE_TIMEOUT_S", 0.01)
    over = asyncio.Event()

    async def close_unread(answer, reader, writer):
        writer.write(answer)
        await reader.readexactly(1)
        writer.write(b"\x88\x02\x03\xf0")
        await over.wait()

    async with Raw(close_unread) as url:
        pool = WebSocketConnectionPool(60.0)
        pool.register_peer("p", url)
        await pool.connect("p")
        try:
            assert await asyncio.wait_for(pool.send_message("p", {"text": "x" * 20_000_000}), 10) is False
        finally:
            over.set()
            await pool.stop()
