"""Outgoing connections of the WebSocket pool: connect, reconnect, heartbeat."""

import asyncio
import contextlib
import json
import ssl

import pytest
from starlette.websockets import WebSocketDisconnect
from waiting import until
from websocket_fakes import FakeWebSocket, Raw
from websockets.asyncio.server import serve

from benchmarks.servers import free_port
from peercore.services.connection_pool import (
    CircuitBreakerOpenError,
    PeerNotRegisteredError,
    WebSocketConnectionPool,
    WebSocketState,
)


class Server:
    """Echoes JSON on one port, can be stopped and started again. Records what it got."""

    def __init__(self):
        self.got = []
        self.connections = set()
        self.port = free_port()
        self.url = f"ws://127.0.0.1:{self.port}/ws"

    async def _serve(self, connection):
        self.connections.add(connection)
        async for message in connection:
            self.got.append(json.loads(message))
            await connection.send(message)

    async def start(self):
        self._server = await serve(self._serve, "127.0.0.1", self.port, compression=None)

    async def kill(self):
        """No close frames: as if the process had died."""
        for connection in self.connections:
            connection.transport.abort()
        self.connections.clear()
        self._server.close()
        await self._server.wait_closed()

    async def stop(self):
        self._server.close()
        await self._server.wait_closed()


@pytest.fixture
async def server():
    made = Server()
    await made.start()
    yield made
    await made.stop()


async def connected_pool(server, *, handler=None, peer=None, **options):
    pool = WebSocketConnectionPool(0.01, 10, **{"random": lambda: 0.5, **options})
    pool.register_peer("p", server.url, handler, **(peer or {}))
    await pool.connect("p")
    return pool


async def test_a_context_for_a_plain_url_is_warned_of(server, caplog):
    pool = WebSocketConnectionPool()
    pool.register_peer("p", server.url)
    await pool.connect("p")
    assert "not encrypted" not in caplog.text
    await pool.connect("p", ssl=ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
    assert "Peer p has a ws:// URL, which is not encrypted" in caplog.text
    await pool.disconnect("p")


async def test_connects_sends_and_receives(server):
    pool = await connected_pool(server)
    assert pool.get_connection_state("p") is WebSocketState.CONNECTED
    assert await pool.send_message("p", {"n": 1}) is True
    assert await pool.receive_message("p") == {"n": 1}
    assert await pool.broadcast({"n": 2}) == {"p": True}
    metrics = await pool.get_metrics("p")
    assert (metrics["connections_established"], metrics["messages_sent"], metrics["messages_received"]) == (1, 2, 1)
    await pool.disconnect("p")
    assert pool.get_connection_state("p") is WebSocketState.DISCONNECTED
    await asyncio.sleep(0.05)
    assert pool._reconnect_tasks == {}
    await pool.stop()


async def test_the_handler_gets_what_comes_without_receive_message(server):
    got = []

    async def handler(message):
        got.append(message["n"])
        if message["n"] == 1:
            raise LookupError("of the user")

    pool = await connected_pool(server, handler=handler)
    for number in range(5):
        await pool.send_message("p", {"n": number})
    await until(lambda: got == [0, 1, 2, 3, 4])
    await pool.stop()


async def test_a_killed_server_is_connected_to_again_and_gets_what_waited(server):
    pool = await connected_pool(
        server, peer={"failure_threshold": 100, "max_reconnect_attempts": 100}, max_queued_per_peer=3
    )
    await server.kill()
    await until(lambda: pool.get_connection_state("p") is WebSocketState.RECONNECTING)
    assert await pool.receive_message("p") is None
    for number in range(3):
        assert await pool.send_message("p", {"n": number}) is False
    await asyncio.sleep(0.03)
    await server.start()
    await until(lambda: pool.is_connected("p") and len(server.got) == 3)
    assert [message["n"] for message in server.got] == [0, 1, 2]
    assert await pool.receive_message("p") == {"n": 0}
    metrics = await pool.get_metrics("p")
    assert metrics["reconnections"] == 1
    assert metrics["connections_failed"] >= 1
    assert pool._reconnect_tasks == {}
    await pool.stop()


async def test_an_orderly_close_is_no_failure_and_connected_again(server):
    pool = await connected_pool(server, peer={"failure_threshold": 1})
    for connection in list(server.connections):
        await connection.close(1001)
    await until(lambda: pool._metrics["p"].reconnections == 1)
    assert pool.is_connected("p")
    metrics = await pool.get_metrics("p")
    assert (metrics["connections_established"], metrics["connections_failed"]) == (2, 0)
    await pool.stop()


async def test_attempts_and_delays_are_as_configured(server, monkeypatch):
    slept, sleep = [], asyncio.sleep
    random = iter([0.0, 0.5, 1.0, 0.5])
    peer = {"max_reconnect_attempts": 4, "reconnect_interval": 16.0, "failure_threshold": 100, "heartbeat_interval": 0}
    pool = await connected_pool(server, peer=peer, random=lambda: next(random))

    async def no_sleep(seconds):
        slept.append(seconds)
        await sleep(0)

    monkeypatch.setattr("peercore.pool.websocket.pool.asyncio.sleep", no_sleep)
    await server.kill()
    while pool.get_connection_state("p") is not WebSocketState.ERROR:
        await sleep(0.002)
    monkeypatch.undo()
    delays = [seconds for seconds in slept if seconds > 1]
    assert delays == [pytest.approx(value) for value in (16 * 0.8, 32, 60 * 1.2, 60)]
    assert (await pool.get_metrics("p"))["state"] == "error"
    await server.start()
    await pool.connect("p")  # asked again, it tries again
    assert pool.is_connected("p")
    await pool.stop()


async def test_the_first_attempt_raises_what_is_wrong(server):
    pool = WebSocketConnectionPool()
    with pytest.raises(PeerNotRegisteredError, match="Peer q not registered"):
        await pool.connect("q")
    pool.register_peer("q", "http://127.0.0.1/")
    with pytest.raises(ValueError, match="ws://"):
        await pool.connect("q")
    await server.stop()
    pool.register_peer("p", server.url, failure_threshold=2)
    for _ in range(2):
        with pytest.raises(OSError, match=str(server.port)):
            await pool.connect("p")
    with pytest.raises(CircuitBreakerOpenError, match="Circuit breaker is OPEN for peer p"):
        await pool.connect("p")
    assert pool.get_connection_state("p") is WebSocketState.DISCONNECTED
    assert (await pool.get_metrics("p"))["connections_failed"] == 3
    await pool.stop()


async def test_a_cancelled_connect_gives_its_slot_back():
    async def silent(answer, reader, writer):
        with contextlib.suppress(OSError):
            await reader.read()

    pool = WebSocketConnectionPool()
    async with Raw(silent) as url:
        pool.register_peer("p", url, failure_threshold=1, recovery_timeout=0.0, half_open_max_calls=1)
        await pool._circuit_breakers["p"].record_failure()
        for _ in range(3):
            await asyncio.sleep(0.01)
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(pool.connect("p"), 0.05)
        assert pool._circuit_breakers["p"]._in_flight == 0
        await pool.stop()


async def test_heartbeats_are_pings_of_the_protocol_and_measure_the_round_trip(server):
    pool = await connected_pool(server, peer={"heartbeat_interval": 0.01})
    await until(lambda: pool._metrics["p"].last_heartbeat is not None)
    assert 0 < (await pool.get_metrics("p"))["avg_latency_ms"] < 5000
    assert server.got == []
    await pool.stop()


@pytest.mark.parametrize("greeting", [b"", b"\x81\x02{}"])
async def test_a_server_that_answers_no_ping_is_lost(greeting):
    async def deaf(answer, reader, writer):
        writer.write(answer + greeting)
        with contextlib.suppress(OSError):
            while await reader.read(100):
                pass

    async with Raw(deaf) as url:
        pool = WebSocketConnectionPool(60.0)
        pool.register_peer("p", url, heartbeat_interval=0.01, connection_timeout=0.2)
        await pool.connect("p")
        await until(lambda: pool.get_connection_state("p") is WebSocketState.RECONNECTING)
        await pool.stop()


async def test_a_socket_that_comes_in_takes_the_place_of_one_that_went_out(server):
    pool = await connected_pool(server)
    websocket = FakeWebSocket()
    assert await pool.accept_connection("p", websocket) is True
    await asyncio.sleep(0.05)
    assert pool._connections["p"] is websocket
    assert pool._reconnect_tasks == {}
    await pool.stop()


async def test_against_uvicorn_and_fastapi(asgi_server):
    pool = WebSocketConnectionPool(0.01, 2)
    pool.register_peer("p", f"{asgi_server.ws_url}/ws")
    await pool.connect("p")
    for number in range(50):
        await pool.send_message("p", {"n": number, "text": "ü" * 500})
        assert (await pool.receive_message("p"))["n"] == number
    pool.register_peer("closed", f"{asgi_server.ws_url}/ws/close/1013")
    await pool.connect("closed")
    await until(lambda: pool._metrics["closed"].connections_failed > 0)
    pool.register_peer("refused", f"{asgi_server.ws_url}/ws/refuse")
    with pytest.raises(Exception, match="403"):
        await pool.connect("refused")
    await pool.stop()


async def test_both_ends_are_pools():
    inside, done = WebSocketConnectionPool(max_queued_per_peer=1000), asyncio.Event()
    inside.register_peer("client", "")

    class Accepted:
        """A connection of the `websockets` package with the methods of FastAPI's."""

        def __init__(self, connection):
            self._connection = connection

        async def accept(self):
            pass

        async def send_json(self, message):
            await self._connection.send(json.dumps(message))

        async def receive_json(self):
            from websockets.exceptions import ConnectionClosed

            try:
                return json.loads(await self._connection.recv())
            except ConnectionClosed as error:
                raise WebSocketDisconnect(1000) from error

        async def close(self):
            await self._connection.close()

    async def handle(connection):
        await inside.accept_connection("client", Accepted(connection))
        while (message := await inside.receive_message("client")) is not None:
            await inside.send_message("client", {"got": message["n"]})
        done.set()

    await inside.send_message("client", {"got": "while away"})
    async with serve(handle, "127.0.0.1", 0) as listening:
        outside = WebSocketConnectionPool()
        outside.register_peer("server", f"ws://127.0.0.1:{listening.sockets[0].getsockname()[1]}/")
        await outside.connect("server")
        assert await outside.receive_message("server") == {"got": "while away"}
        for number in range(20):
            await outside.send_message("server", {"n": number})
            assert await outside.receive_message("server") == {"got": number}
        await outside.stop()
        await done.wait()
        assert not inside.is_connected("client")
        await inside.stop()
