"""The drop-in `websocket_transport` and the listener under it, against the `websockets` package."""

import asyncio
import contextlib
import json
import socket
from unittest import mock
from urllib.parse import urlsplit

import pytest
from waiting import until
from websockets.asyncio.client import connect
from websockets.asyncio.server import basic_auth, serve
from websockets.exceptions import ConnectionClosed, InvalidStatus

from peercore import Identity, Node, compat
from peercore.services import websocket_transport
from peercore.services.websocket_transport import (
    WebSocketClient,
    WebSocketServer,
    WSConnectionConfig,
    WSConnectionState,
    WSMessage,
    create_websocket_client,
    create_websocket_server,
)
from peercore.wire import websocket_listener

JUNK = ["no JSON", "{}", "[]", "1", '{"type": "x"}', '{"type": "x", "payload": 1, "timestamp": 1}', b"\xff", "[" * 9999]


def text(kind, payload):
    return json.dumps({"type": kind, "payload": payload})


@pytest.fixture
async def server():
    async def handle(entity_id, message):
        made.got.append((entity_id, message.message_type))
        if message.message_type == "fail":
            raise RuntimeError("the handler's")

    made = await create_websocket_server("127.0.0.1", 0, handle)
    made.got, made.url = [], f"ws://127.0.0.1:{made.port}/any/path?x=1"
    yield made
    await made.stop()


async def identified(server, entity_id, **options):
    client = await connect(server.url, **options)
    await client.send(text("identify", {"entity_id": entity_id}))
    response = json.loads(await client.recv())
    assert (response["type"], response["payload"]) == ("identified", {"status": "ok", "entity_id": entity_id})
    return client


def url_of(server):
    return f"ws://127.0.0.1:{server.sockets[0].getsockname()[1]}"


def test_a_message_is_the_json_of_v1_2():
    message = WSMessage("task", {"a": "é"})
    fields = {"type": "task", "payload": {"a": "é"}, "sender_id": None, "timestamp": message.timestamp.isoformat()}
    assert message.to_json() == json.dumps(fields)
    assert WSMessage.from_json(message.to_json()) == message
    with pytest.raises(json.JSONDecodeError):
        WSMessage.from_json("{")
    with pytest.raises(KeyError):
        WSMessage.from_json('{"type": "x"}')


async def test_the_server_delivers_in_order_past_junk_and_failing_handlers(server):
    async with await identified(server, "a", subprotocols=["x", "ai-collaboration-v1"]) as client:
        assert client.subprotocol == "ai-collaboration-v1"
        for frame in [*JUNK, text("fail", {}), text("ping", {}).encode(), ['{"type": "last",', '"payload": {}}']]:
            await client.send(frame)
        await (await client.ping())
        await until(lambda: len(server.got) == 3)
    assert server.got == [("a", "fail"), ("a", "ping"), ("a", "last")]
    await until(lambda: not server._connections)
    assert server.get_connected_clients() == set()


async def handshake_status(server, origin):
    try:
        async with connect(f"ws://127.0.0.1:{server.port}", origin=origin) as client:
            return client.response.status_code
    except InvalidStatus as error:
        return error.response.status_code


@pytest.mark.parametrize("origin", ["http://page", "null", "", "http://127.0.0.1:1", "http://127.0.0.1.page:{port}"])
async def test_another_sites_page_is_refused(server, origin, caplog):
    origin = origin.format(port=server.port)
    assert await handshake_status(server, origin) == 403
    assert f"{origin!r}: allow it with allowed_origins=" in caplog.text


@pytest.mark.parametrize(
    ("allowed", "origin"),
    [(["HTTPS://App.example:443/"], "https://app.example"), ("http://page:81", "http://page:81"), (["null"], "null")],
)
async def test_listed_origins_and_the_servers_own_are_accepted(allowed, origin):
    async with await create_websocket_server("127.0.0.1", 0, allowed_origins=allowed) as server:
        origins = [origin, f"http://127.0.0.1:{server.port}", None, "http://app.example"]
        assert [await handshake_status(server, each) for each in origins] == [101, 101, 101, 403]


@pytest.mark.parametrize("origin", ["*", "app.example", "https://app.example/page", None])
def test_a_malformed_allowed_origin_is_an_error(origin):
    with pytest.raises(ValueError, match="an origin must look like"):
        WebSocketServer(allowed_origins=[origin])


@pytest.mark.parametrize(("allowed", "status"), [(None, 101), ([], 403)])
async def test_compatibility_mode_accepts_any_origin_unless_there_is_a_list(monkeypatch, allowed, status):
    monkeypatch.setattr(compat, "_process_has_v1_2", True)
    async with WebSocketServer("127.0.0.1", 0, allowed_origins=allowed) as server:
        assert await handshake_status(server, "http://page") == status


async def test_a_client_that_does_not_identify_is_none(server):
    async with connect(server.url) as client:
        await client.send(text("first", {}))
        await until(lambda: server.got == [(None, "first")])


async def test_a_silent_client_is_closed(server, monkeypatch):
    monkeypatch.setattr(websocket_transport, "_FIRST_MESSAGE_TIMEOUT_S", 0.01)
    async with connect(server.url) as client:
        await client.wait_closed()
    assert client.close_code == 1008


async def test_an_old_connection_does_not_unregister_the_new_one(server):
    old = await identified(server, "a")
    async with await identified(server, "a") as new, await identified(server, "b") as other:
        await old.close()
        await until(lambda: len(server._connections) == 2)
        await server.broadcast(WSMessage("all", {}), exclude={"b"})
        assert [await server.send_to(each, WSMessage("one", {})) for each in "bc"] == [True, False]
        assert [json.loads(await each.recv())["type"] for each in (new, other)] == ["all", "one"]


@pytest.mark.parametrize("size", [2**20 + 1, 2**24])
async def test_more_than_a_mebibyte_is_closed_with_1009(server, size):
    client = await identified(server, "a")
    await client.send(text("large", "").ljust(2**20))
    with contextlib.suppress(ConnectionClosed):
        await client.send("x" * size)
    await client.wait_closed()
    assert client.close_code == 1009
    await until(lambda: server.got == [("a", "large")])


async def test_stop_closes_clients_and_the_port_also_from_a_handler(server):
    server.message_handler = lambda *_: server.stop()
    async with await identified(server, "a") as client:
        await client.send(text("stop", {}))
        await client.wait_closed()
    assert client.close_code == 1001
    with pytest.raises(ConnectionRefusedError):
        await connect(server.url)


@pytest.mark.parametrize(
    ("sent", "status"), [(b"GET / HTTP/1.1\r\n\r\n", b"426"), (b"\x16\3\1", b"400"), (b"GET /".ljust(16384), b"431")]
)
async def test_what_is_no_handshake_gets_a_response(server, sent, status):
    reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
    writer.write(sent)
    assert (await reader.read()).split()[1] == status
    writer.close()


@pytest.mark.parametrize(("limit", "value"), [("MAX_PENDING_HANDSHAKES", 1), ("HANDSHAKE_TIMEOUT_S", 0.01)])
async def test_unfinished_handshakes_are_cut(server, monkeypatch, limit, value):
    monkeypatch.setattr(websocket_listener, limit, value)
    (reader, first), (_, second) = [await asyncio.open_connection("127.0.0.1", server.port) for _ in range(2)]
    assert await reader.read() == b""
    first.close()
    second.close()


async def test_unfinished_tls_handshakes_are_cut_by_newer_ones_and_at_the_end(monkeypatch):
    monkeypatch.setattr(websocket_listener, "MAX_PENDING_HANDSHAKES", 1)
    monkeypatch.setattr(websocket_listener, "HANDSHAKE_TIMEOUT_S", 1000)
    async with Node(Identity.create(), "wss://127.0.0.1:0") as node:
        port = urlsplit(node.addresses[0]).port
        (oldest, first), (newest, second) = [await asyncio.open_connection("127.0.0.1", port) for _ in range(2)]
        assert await oldest.read() == b""
    assert await newest.read() == b""
    first.close()
    second.close()


async def test_the_client_identifies_answers_pings_and_skips_junk():
    seen, got = [], []

    async def peer(connection):
        seen.extend([connection.subprotocol, json.loads(await connection.recv())])
        for frame in [*JUNK, text("fail", {}), text("ping", {"n": 1}), text("last", {})]:
            await connection.send(frame)
        seen.append(json.loads(await connection.recv()))
        await connection.wait_closed()
        seen.append(connection.close_code)

    async def handle(message):
        got.append(message.message_type)
        if message.message_type == "fail":
            raise RuntimeError("the handler's")
        await client.disconnect()

    async with serve(peer, "127.0.0.1", 0, subprotocols=["ai-collaboration-v1"]) as theirs:
        client = WebSocketClient(url_of(theirs), "a", message_handler=handle)
        assert await asyncio.gather(client.connect(), client.connect()) == [True, True]
        assert not await client.send(WSMessage("no JSON", {"x": object()}))
        await until(lambda: len(seen) == 4)
    common = {"sender_id": None, "timestamp": mock.ANY}
    identify = {"type": "identify", "payload": {"entity_id": "a", "version": "1.2"}, **common}
    assert seen == ["ai-collaboration-v1", identify, {"type": "pong", "payload": {"n": 1}, **common}, 1000]
    assert (got, client.state) == (["fail", "last"], WSConnectionState.DISCONNECTED)
    assert not await client.send(WSMessage("late", {}))


async def test_a_password_in_the_url_is_sent_and_not_shown(caplog):
    async with serve(
        lambda each: each.wait_closed(), "127.0.0.1", 0, process_request=basic_auth("", ("a", "p@ss"))
    ) as theirs:
        for password, accepted in (("p%40ss", True), ("wrong", False)):
            client = await create_websocket_client(url_of(theirs).replace("//", f"//a:{password}@"), "a")
            assert client.is_connected is accepted
            assert password not in repr(client) + caplog.text
            await client.disconnect()


async def test_connecting_fails_without_raising():
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"ws://127.0.0.1:{silent.getsockname()[1]}"
        slow = WebSocketClient(url, "a", WSConnectionConfig(connection_timeout=0.01))
        assert not await slow.connect()
    for client in (slow, await create_websocket_client(url, "a"), await create_websocket_client("no URL", "a")):
        assert (client.state, client.is_connected) == (WSConnectionState.ERROR, False)


@pytest.mark.parametrize(("refusals", "state"), [(2, WSConnectionState.CONNECTED), (3, WSConnectionState.ERROR)])
async def test_every_attempt_to_reconnect_is_made(refusals, state):
    requests = []

    def refuse(connection, request):
        requests.append(request)
        return connection.respond(503, "") if 1 < len(requests) <= 1 + refusals else None

    async def peer(connection):
        if len(requests) > 1:
            await connection.wait_closed()

    async with serve(peer, "127.0.0.1", 0, process_request=refuse) as theirs:
        config = WSConnectionConfig(reconnect_interval=0.001, max_reconnect_attempts=3)
        client = WebSocketClient(url_of(theirs), "a", config)
        await client.connect()
        await until(lambda: len(requests) == 4 and client.state is state)
        await client.disconnect()


async def test_disconnect_while_reconnecting_is_final(server):
    client = await create_websocket_client(server.url, "a")
    await server.stop()
    await until(lambda: client.state is WSConnectionState.RECONNECTING)
    await client.disconnect()
    assert (client.state, asyncio.all_tasks()) == (WSConnectionState.DISCONNECTED, {asyncio.current_task()})


async def test_a_server_that_sends_no_pong_is_left():
    connections = []

    async def peer(connection):
        connections.append(connection)
        connection.transport.pause_reading()
        await connection.wait_closed()

    async with serve(peer, "127.0.0.1", 0) as theirs:
        client = WebSocketClient(url_of(theirs), "a", WSConnectionConfig(heartbeat_interval=0.01, ping_timeout=0.01))
        await client.connect()
        await until(lambda: connections and client.state is WSConnectionState.RECONNECTING)
        await client.disconnect()
        connections[0].transport.abort()
