"""A broadcast is encoded once and needs few tasks, and nobody can tell."""

import asyncio
import contextvars
import functools
import json
from unittest.mock import patch

import pytest
import pytest_asyncio
from starlette.websockets import WebSocket
from websocket_fakes import FakeWebSocket, connected
from websockets.asyncio.server import serve

from peercore import _core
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
    made = WebSocketConnectionPool(max_queued_per_peer=1000)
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


@pytest.mark.parametrize("message", [{"text": "grüße ☃"}, MESSAGE], ids=["plain", "left to json.dumps"])
async def test_dialled_peers_get_the_text_of_send_message_from_one_encoding(pool, message):
    received = asyncio.Queue()

    async def handler(websocket):
        async for text in websocket:
            received.put_nowait(text)

    async with serve(handler, "127.0.0.1", 0) as server:
        for peer in "abc":
            pool.register_peer(peer, f"ws://127.0.0.1:{server.sockets[0].getsockname()[1]}/")
            await pool.connect(peer)
        with patch("peercore._core.plain_json", wraps=_core.plain_json) as encode:
            assert await pool.broadcast(message) == dict.fromkeys("abc", True)
        assert encode.call_count == 1
        assert await pool.broadcast({"set": {1}}) == dict.fromkeys("abc", False)
        assert await pool.send_message("a", message)
        assert len({await received.get() for _ in range(4)}) == 1
        assert [(await pool.get_metrics(peer))["messages_sent"] for peer in "abc"] == [2, 1, 1]
        await pool.stop()


async def accepted(pool, peers, slow=""):
    """Connect fake sockets. Those in `slow` send nothing until the returned event is set."""
    sockets = {peer: await connected(pool, peer) for peer in peers}
    release = asyncio.Event()
    for peer in slow:
        sockets[peer].hold = release
    return sockets, release


async def turns_of_the_loop():
    for _ in range(5):
        await asyncio.sleep(0)


@pytest.mark.parametrize("factory", [None, lambda loop, work, **options: asyncio.Task(work, loop=loop, **options)])
async def test_slow_peers_delay_nobody_else(pool, factory):
    sockets, release = await accepted(pool, "abcde", slow="ac")
    asyncio.get_running_loop().set_task_factory(factory)
    broadcast = asyncio.create_task(pool.broadcast({"n": 1}))
    await turns_of_the_loop()
    assert [peer for peer, socket in sockets.items() if socket.sent] == list("bde")
    assert not broadcast.done()
    release.set()
    assert list((await broadcast).items()) == [(peer, True) for peer in "abcde"]
    assert all(socket.sent == [{"n": 1}] for socket in sockets.values())


async def test_thousands_of_peers_may_be_slow(pool):
    peers = list(map(str, range(3000)))
    _, release = await accepted(pool, peers, slow=peers)
    broadcast = asyncio.create_task(pool.broadcast({}))
    await turns_of_the_loop()
    release.set()
    assert await broadcast == dict.fromkeys(peers, True)


async def test_messages_keep_the_order_of_their_tasks_beside_a_slow_peer(pool):
    sockets, release = await accepted(pool, "ab", slow="a")
    both = asyncio.gather(pool.broadcast({"n": 1}), pool.broadcast({"n": 2}, exclude="a"))
    await turns_of_the_loop()
    earlier = asyncio.create_task(pool.send_message("b", {"n": 3}))
    await pool.broadcast({"n": 4}, exclude="a")
    release.set()
    await asyncio.gather(both, earlier)
    assert [message["n"] for message in sockets["b"].sent] == [1, 2, 3, 4]


async def test_cancelling_a_broadcast_cancels_the_sends_that_wait(pool):
    sockets, release = await accepted(pool, "abc", slow="ac")
    broadcast = asyncio.create_task(pool.broadcast({}))
    await turns_of_the_loop()
    broadcast.cancel()
    with pytest.raises(asyncio.CancelledError):
        await broadcast
    release.set()
    await turns_of_the_loop()
    assert [len(socket.sent) for socket in sockets.values()] == [0, 1, 0]


async def test_a_peer_at_its_rate_limit_does_not_stop_the_others(pool):
    pool.register_peer("a", "ws://127.0.0.1:1/ws", max_messages_per_minute=1)
    await accepted(pool, "ab")
    assert [await pool.broadcast({}) for _ in range(2)] == [{"a": True, "b": True}, {"a": False, "b": True}]


async def test_a_send_runs_outside_the_callers_task_and_context(pool):
    variable, tasks = contextvars.ContextVar("variable", default="caller"), []

    class Socket(FakeWebSocket):
        async def send_json(self, message):
            variable.set("socket")
            tasks.append(asyncio.current_task())
            await asyncio.sleep(0)
            tasks.append(asyncio.current_task())

    await pool.accept_connection("a", Socket())
    assert await pool.broadcast({}) == {"a": True}
    assert tasks[0] is tasks[1] is not asyncio.current_task()
    assert variable.get() == "caller"
