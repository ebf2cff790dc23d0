"""WebSocketConnectionPool with accepted sockets."""

import asyncio
import gc
import inspect
import json
import logging
import weakref
from unittest.mock import AsyncMock

import pytest
from manual_clock import ManualClock
from websocket_fakes import FakeWebSocket, connected, make_pool

from peercore.services import connection_pool as service
from peercore.services.connection_pool import WebSocketConnectionPool, WebSocketState

ASYNC = {
    *("start", "stop", "accept_connection", "disconnect", "send_message", "broadcast", "receive_message"),
    *("get_metrics", "get_circuit_states", "_heartbeat_loop"),
}


def test_needs_no_loop_to_be_made_and_to_register():
    pool = WebSocketConnectionPool(1.0, 2, 3.0)
    config = pool.register_peer("p", "ws://h/ws")
    assert (config.peer_id, config.endpoint_url) == ("p", "ws://h/ws")
    assert (config.reconnect_interval, config.max_reconnect_attempts, config.heartbeat_interval) == (1.0, 2, 3.0)
    assert (config.connection_timeout, config.max_messages_per_minute) == (10.0, 120)
    assert pool._configs["p"] is config
    assert "p" in pool._configs
    assert len(pool._configs) == 1
    assert pool.get_connection_state("p") is None
    assert pool.get_connected_peers() == []
    assert pool
    assert weakref.ref(pool)() is pool
    assert repr(pool) == "<WebSocketConnectionPool peers=1 connected=0>"


def test_which_methods_are_coroutine_functions():
    for name, member in inspect.getmembers(WebSocketConnectionPool, inspect.isfunction):
        if name in ASYNC:
            assert inspect.iscoroutinefunction(member), name
        elif not name.startswith("_"):
            assert not inspect.iscoroutinefunction(member) or name == "connect", name


async def test_accepts_sends_and_receives():
    got = []

    async def handler(message):
        got.append(message)

    pool = make_pool()
    pool.register_peer("p", "ws://h/ws", handler)
    websocket = await connected(pool)
    assert websocket.accepted == 1
    assert pool._connections["p"] is websocket
    assert pool.is_connected("p") is True
    assert pool.get_connection_state("p") is WebSocketState.CONNECTED
    assert await pool.send_message("p", {"n": 1}) is True
    assert websocket.sent == [{"n": 1}]
    websocket.incoming.put_nowait({"n": 2})
    assert await pool.receive_message("p") == {"n": 2}
    assert got == [{"n": 2}]
    assert await pool.get_metrics("p") == {
        "peer_id": "p",
        "connections_established": 1,
        "connections_failed": 0,
        "messages_sent": 1,
        "messages_received": 1,
        "reconnections": 0,
        "last_heartbeat": None,
        "avg_latency_ms": 0.0,
        "state": "connected",
    }
    await pool.disconnect("p")
    assert websocket.closed == 1
    assert pool.get_connection_state("p") is WebSocketState.DISCONNECTED
    assert await pool.receive_message("p") is None
    assert (await pool.get_metrics())["p"]["state"] == "disconnected"
    assert await pool.get_metrics("nobody") == {}
    await pool.stop()


async def test_any_object_with_the_four_methods_is_a_websocket():
    pool, websocket = make_pool(), AsyncMock()
    assert await pool.accept_connection("p", websocket) is True
    assert await pool.send_message("p", {"n": 1}) is True
    websocket.send_json.assert_awaited_once_with({"n": 1})
    await pool.stop()
    websocket.close.assert_awaited_once_with()


async def test_a_heartbeat_interval_of_none_sends_no_pings():
    async with WebSocketConnectionPool() as pool:
        pool.register_peer("p", "ws://there", heartbeat_interval=None)
        await connected(pool, "p")
        assert pool.is_connected("p")
        assert pool._heartbeat_tasks == {}


async def test_ids_that_are_not_registered_are_accepted_without_metrics_and_heartbeat():
    pool = WebSocketConnectionPool(default_heartbeat_interval=0.001)
    websocket = await connected(pool, "guest")
    await asyncio.sleep(0.01)
    assert await pool.send_message("guest", {"n": 1}) is True
    assert websocket.sent == [{"n": 1}]
    assert pool._heartbeat_tasks == {}
    assert pool._metrics == {}
    assert pool.get_connected_peers() == ["guest"]
    await pool.stop()


async def test_a_breaker_that_is_open_refuses_without_touching_the_socket():
    pool, websocket = make_pool(peer={"failure_threshold": 1}), FakeWebSocket()
    await pool._circuit_breakers["p"].record_failure()
    assert await pool.accept_connection("p", websocket) is False
    assert (websocket.accepted, websocket.closed) == (0, 0)
    assert (await pool.get_metrics("p"))["connections_failed"] == 1
    assert await pool.get_circuit_states() == {"p": "open"}
    await pool.stop()


async def test_disconnect_of_an_unknown_id_sets_its_state():
    pool = WebSocketConnectionPool()
    await pool.disconnect("nobody")
    assert pool.get_connection_state("nobody") is WebSocketState.DISCONNECTED
    assert pool.get_connected_peers() == []


async def test_connected_peers_and_broadcasts_are_in_order():
    pool = WebSocketConnectionPool()
    sockets = {peer_id: await connected(pool, peer_id) for peer_id in "cab"}
    assert pool.get_connected_peers() == ["c", "a", "b"]
    json.dumps(pool.get_connected_peers())
    sockets["a"].send_error = OSError("gone")
    assert await pool.broadcast({"n": 1}, exclude="b") == {"c": True, "a": False}
    assert list(await pool.broadcast({"n": 2})) == ["c", "b"]
    assert [sockets[peer_id].sent for peer_id in "cab"] == [[{"n": 1}, {"n": 2}], [], [{"n": 2}]]
    await pool.stop()


async def test_decision_private_maps_are_live():
    pool = make_pool()
    pool._metrics.get("p").record_message(sent=False)
    assert (await pool.get_metrics("p"))["messages_received"] == 1
    websocket = FakeWebSocket()
    pool._connections["q"], pool._states["q"] = websocket, WebSocketState.CONNECTED
    assert await pool.send_message("q", {}) is True
    await pool.send_message("p", {"n": 1})
    assert pool._message_queues["p"] == [{"n": 1}]
    assert (len(pool._message_queues["p"]), pool._message_queues["p"][0]) == (1, {"n": 1})
    pool._message_queues["p"].append({"n": 2})
    assert list(pool._message_queues["p"]) == [{"n": 1}, {"n": 2}]
    assert pool._message_queues["other"] == []
    await connected(pool)
    await pool.send_message("p", {})
    assert len(pool._message_counters["p"]) == 1
    pool._configs["p"].max_messages_per_minute = 1
    with pytest.raises(Exception, match="Rate limit exceeded"):
        await pool.send_message("p", {})
    await pool.stop()
    assert websocket.closed == 1


async def test_overridden_methods_are_called():
    calls = []

    class Logged(WebSocketConnectionPool):
        async def send_message(self, peer_id, message):
            calls.append(("send", peer_id))
            return await super().send_message(peer_id, message)

        async def disconnect(self, peer_id):
            calls.append(("disconnect", peer_id))
            await super().disconnect(peer_id)

        async def _heartbeat_loop(self, peer_id):
            calls.append(("heartbeat", peer_id))

    pool = Logged()
    pool.register_peer("p", "ws://h/")
    websocket = await connected(pool)
    await pool.broadcast({})
    websocket.incoming.put_nowait(OSError("gone"))
    assert await pool.receive_message("p") is None
    assert calls == [("heartbeat", "p"), ("send", "p"), ("disconnect", "p")]
    await pool.stop()


async def test_a_message_that_is_not_json_is_the_callers_mistake():
    pool = make_pool()
    websocket = await connected(pool)
    websocket.send_error = TypeError("Object of type set is not JSON serializable")
    with pytest.raises(TypeError, match="JSON"):
        await pool.send_message("p", {"set": {1}})
    assert pool.is_connected("p")
    assert len(pool._message_counters["p"]) == 0
    await pool.stop()


async def test_unreadable_messages_are_passed_over_but_not_for_ever(caplog):
    pool = make_pool()
    websocket = await connected(pool)
    for _ in range(3):
        websocket.incoming.put_nowait(json.JSONDecodeError("Expecting value", "", 0))
    websocket.incoming.put_nowait({"n": 1})
    assert await pool.receive_message("p") == {"n": 1}
    for _ in range(16):
        websocket.incoming.put_nowait(KeyError("text"))
    assert await pool.receive_message("p") is None
    assert not pool.is_connected("p")
    assert websocket.closed == 1
    await pool.stop()


async def test_a_cancelled_send_leaves_the_connection_and_the_rate_alone():
    pool = make_pool()
    websocket = await connected(pool)
    websocket.hold = asyncio.Event()
    sending = asyncio.create_task(pool.send_message("p", {"n": 1}))
    await asyncio.sleep(0)
    sending.cancel()
    with pytest.raises(asyncio.CancelledError):
        await sending
    assert pool.is_connected("p")
    assert len(pool._message_counters["p"]) == 0
    websocket.hold.set()
    assert await pool.send_message("p", {"n": 2}) is True
    assert pool._message_queues["p"].waiting == 0
    await pool.stop()


async def test_nothing_is_left_behind(caplog):
    caplog.set_level(logging.WARNING)
    pool = make_pool(peer={"heartbeat_interval": 0.001})
    await pool.start()
    for _ in range(5):
        await connected(pool)
        await asyncio.sleep(0.002)
    await pool.stop()
    assert len(asyncio.all_tasks()) == 1
    found = weakref.ref(pool)
    del pool
    gc.collect()
    assert found() is None
    assert caplog.records == []


async def test_the_process_has_one_pool_until_it_is_shut_down(monkeypatch):
    monkeypatch.setattr(service, "_ws_pool", None)
    pool = service.get_websocket_pool()
    assert await service.init_websocket_pool() is pool
    assert service._ws_pool is pool
    assert pool._cleanup_task is not None
    await service.shutdown_websocket_pool()
    assert pool._cleanup_task is None
    assert service.get_websocket_pool() is not pool
    await service.shutdown_websocket_pool()
    await service.shutdown_websocket_pool()


async def test_who_asks_how_many_messages_wait_changes_none():
    """A health check does so in a thread, while the loop may be taking them out."""
    clock = ManualClock()
    pool = make_pool(clock=clock, queue_ttl=10.0)
    await pool.send_message("p", {"n": 0})
    clock.advance(20.0)
    await pool.send_message("p", {"n": 1})
    assert pool.snapshot()["p"]["queued"] == 1
    assert pool._message_queues["p"].expired == 0
    assert list(pool._message_queues["p"]) == [{"n": 1}]
