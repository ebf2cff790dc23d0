"""v1.2's private maps are views of the peers, and a peer that is gone leaves nothing behind."""

import asyncio
import copy
import gc
import pickle
import weakref
from unittest import mock

import pytest
from websocket_fakes import FakeWebSocket, connected, make_pool
from websockets.asyncio.server import serve

from peercore.base.waiting import poll_until
from peercore.services.connection_pool import WebSocketConnectionPool, WebSocketState

MAPS = pytest.mark.parametrize(
    "name",
    [
        *("_connections", "_states", "_configs", "_circuit_breakers", "_metrics", "_message_queues"),
        *("_heartbeat_tasks", "_reconnect_tasks", "_message_handlers", "_message_counters"),
    ],
)


def held_ids(pool):
    table = pool._peer_table
    return {*table.by_id, *table.with_config, *table.with_state, *table.with_socket, *table.unregistered}


@MAPS
def test_a_map_is_written_and_read_as_a_dict(name):
    view = getattr(WebSocketConnectionPool(), name)
    view.update(b=1, a=2, c=3)
    del view["c"]
    assert view == view.copy() == {"a": 2, "b": 1}
    assert (list(view), len(view), repr(view)) == (["b", "a"], 2, "{'b': 1, 'a': 2}")
    assert (view.get("c"), view.pop("c", 7), "c" in view, view.pop("b")) == (None, 7, False, 1)
    with pytest.raises(KeyError):
        del view["c"]
    view.clear()
    assert not view


@MAPS
def test_a_deleted_entry_leaves_nothing(name):
    pool = WebSocketConnectionPool()
    getattr(pool, name)["a"] = object()
    assert held_ids(pool) == {"a"}
    del getattr(pool, name)["a"]
    getattr(pool, name).pop("b", None)
    assert not held_ids(pool)


COPIES = pytest.mark.parametrize("clone", [copy.copy, copy.deepcopy, lambda each: pickle.loads(pickle.dumps(each))])


@COPIES
async def test_a_copy_of_a_map_keeps_its_entries(clone):
    pool = make_pool()
    await connected(pool)
    states, metrics = clone(pool._states), clone(pool._metrics)
    await pool.stop()
    assert states == {"p": WebSocketState.CONNECTED}
    assert metrics["p"].connections_established == 1


@COPIES
def test_the_maps_of_a_copied_pool_follow_its_peers(clone):
    pool = WebSocketConnectionPool()
    pool.register_peer("a", "ws://127.0.0.1:1/")
    other = clone(pool)
    other.register_peer("b", "ws://127.0.0.1:1/")
    assert list(other._configs) == ["a", "b"]
    assert list(pool._configs) == list(pool.snapshot())


def test_the_maps_follow_a_pool_that_is_initialized_again():
    pool = make_pool()
    pool.__init__()  # as each call of a singleton's class does
    config = pool.register_peer("a", "ws://127.0.0.1:1/")
    assert pool._configs == {"a": config}


async def test_a_list_can_be_assigned_as_a_queue():
    pool = make_pool()
    pool._message_queues["p"] = pool._message_queues["unknown"] = [{"n": 1}]
    await pool.send_message("p", {"n": 2})
    assert (await connected(pool)).sent == [{"n": 1}, {"n": 2}]
    await pool.stop()
    assert not held_ids(pool)


async def test_a_subclass_can_keep_its_own_peers():
    class Room(WebSocketConnectionPool):
        def __init__(self):
            super().__init__()
            self._peers = {}

    async with Room() as room:
        await connected(room)
        assert await room.broadcast({}) == {"p": True}


def patch_entries(pool, name, entries):
    return mock.patch.dict(getattr(pool, name), entries, clear=True)


@pytest.mark.parametrize("patch", [mock.patch.object, patch_entries])
async def test_a_patch_takes_effect_and_is_undone(patch):
    pool, fake = make_pool(), FakeWebSocket()
    real = await connected(pool)
    with patch(pool, "_connections", {"q": fake}), patch(pool, "_states", {"q": WebSocketState.CONNECTED}):
        assert pool.get_connected_peers() == ["q"]
        assert await pool.broadcast({"n": 1}) == {"q": True}
    assert await pool.broadcast({"n": 2}) == {"p": True}
    assert (fake.sent, real.sent, pool._connections) == ([{"n": 1}], [{"n": 2}], {"p": real})
    await pool.stop()
    assert (real.closed, fake.closed) == (1, 0)


async def test_the_pool_uses_what_a_caller_has_put_in():
    pool, handler, breaker = make_pool(), mock.AsyncMock(), mock.AsyncMock()
    pool._message_handlers = {"p": handler}
    pool._circuit_breakers["p"] = breaker
    (await connected(pool)).incoming.put_nowait({"n": 1})
    await pool.receive_message("p")
    handler.assert_awaited_once_with({"n": 1})
    breaker.record_success.assert_awaited_once()
    await pool.stop()


async def test_metrics_states_and_connections_each_have_their_own_order():
    pool = WebSocketConnectionPool()
    await pool.disconnect("c")
    for peer_id in "abc":
        pool.register_peer(peer_id, "ws://127.0.0.1:1/")
    for peer_id in "bacb":
        await connected(pool, peer_id)
    orders = await pool.get_metrics(), pool.get_connected_peers(), await pool.broadcast({})
    assert ["".join(each) for each in orders] == ["abc", "cba", "bac"]
    await pool.stop()


async def test_a_send_that_outlasts_its_peer_reaches_the_peer_that_was_registered_anew():
    pool = make_pool()
    old = await connected(pool)
    old.hold, old.send_error = asyncio.Event(), OSError("reset")
    sending = asyncio.create_task(pool.send_message("p", {"n": 1}))
    await asyncio.sleep(0)
    pool.unregister_peer("p")
    pool.register_peer("p", "ws://127.0.0.1:1/")
    new = await connected(pool)
    old.hold.set()
    assert (await sending, new.sent) == (True, [{"n": 1}])
    await pool.stop()


async def test_a_peer_that_is_unregistered_while_it_reconnects_and_handles_leaves_nothing():
    async def send_and_close(connection):
        await connection.send("{}")

    pool, may_return = WebSocketConnectionPool(default_reconnect_interval=600), asyncio.Event()
    async with serve(send_and_close, "127.0.0.1", 0) as server:
        pool.register_peer("p", f"ws://127.0.0.1:{server.sockets[0].getsockname()[1]}/", lambda _: may_return.wait())
        await pool.connect("p")
        await poll_until(lambda: "p" in pool._reconnect_tasks and pool._metrics["p"].messages_received, 30)
    assert await pool.send_message("p", {}) is False
    tasks = [pool._reconnect_tasks["p"], *pool._background_tasks]
    pool.unregister_peer("p")
    may_return.set()
    await asyncio.wait(tasks)
    assert not held_ids(pool)


async def test_a_dropped_pool_needs_no_garbage_collector():
    pool = make_pool(peer={"heartbeat_interval": 0})
    references = weakref.ref(pool), weakref.ref(await connected(pool))
    gc.disable()
    try:
        del pool
        assert [each() for each in references] == [None, None]
    finally:
        gc.enable()
