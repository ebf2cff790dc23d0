"""A broadcast is encoded once for Starlette's sockets, and nobody can tell."""

import functools
import json
from unittest.mock import patch

import pytest
import pytest_asyncio
from starlette.websockets import WebSocket
from websocket_fakes import connected

from peercore.services.connection_pool import WebSocketConnectionPool

MESSAGE = {"text": "grüße ☃", "numbers": [1, 1e20, float("inf")], 7: None}


class RecordingSocket(WebSocket):
    """A Starlette WebSocket whose ASGI server keeps the texts, or fails if it is `broken`."""

    def __init__(self):
        async def receive():
            return {"type": "websocket.connect"}

        async def send(event):
            if self.broken:
                raise ConnectionResetError
            if "text" in event:
                self.texts.append(event.pop("text"))  # middleware may modify an event

        super().__init__({"type": "websocket"}, receive, send)
        self.texts = []
        self.broken = False


@pytest_asyncio.fixture
async def pool():
    made = WebSocketConnectionPool()
    yield made
    await made.stop()


@pytest_asyncio.fixture
async def sockets(pool):
    made = {peer: RecordingSocket() for peer in "abc"}
    for peer, socket in made.items():
        pool.register_peer(peer, "ws://127.0.0.1:1/ws")
        await pool.accept_connection(peer, socket)
    return made


async def test_peers_get_the_text_of_send_json_from_one_encoding(pool, sockets):
    with patch("json.dumps", wraps=json.dumps) as dumps:
        assert await pool.broadcast(MESSAGE) == dict.fromkeys(sockets, True)
    assert dumps.call_count == 1
    for socket in sockets.values():
        await socket.send_json(MESSAGE)
        broadcast, direct = socket.texts
        assert broadcast == direct


@pytest.mark.parametrize("owner", [WebSocket, RecordingSocket, None], ids=["class", "subclass", "instance"])
async def test_a_socket_with_its_own_send_json_is_called_through_it(pool, sockets, owner):
    @functools.wraps(WebSocket.send_json)
    async def send_json(self, message):
        await self.send({"type": "websocket.send", "text": (id(self), message)})

    socket = sockets["b"]
    with patch.object(owner or socket, "send_json", send_json if owner else send_json.__get__(socket)):
        await pool.broadcast(MESSAGE)
    assert socket.texts == [(id(socket), MESSAGE)]


async def test_an_override_of_send_message_may_change_the_message_for_each_peer(pool, sockets):
    original = pool.send_message

    async def send_message(peer_id, message):
        message["to"] = peer_id
        return await original(peer_id, message)

    with patch.object(pool, "send_message", send_message):
        await pool.broadcast({})
    assert [json.loads(socket.texts[0])["to"] for socket in sockets.values()] == list(sockets)


async def test_the_message_is_queued_for_a_socket_that_fails(pool, sockets):
    sockets["a"].broken = True
    assert await pool.broadcast({"n": 1}) == {"a": False, "b": True, "c": True}
    assert (await connected(pool, "a")).sent == [{"n": 1}]


async def test_a_message_that_is_not_json_disconnects_nobody(pool, sockets):
    assert await pool.broadcast({"set": {1}}) == dict.fromkeys(sockets, False)
    assert all(map(pool.is_connected, sockets))
