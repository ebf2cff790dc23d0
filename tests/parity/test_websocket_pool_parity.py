"""The connection pool's WebSocket side does as v1.2 does: the same test on the baseline and on ours.

What differs on purpose is in connection_pool_differences.py and nowhere else.
"""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from connection_pool_sides import Side, Socket
from fastapi import WebSocketDisconnect

KEYS = [
    *("peer_id", "connections_established", "connections_failed", "messages_sent", "messages_received"),
    *("reconnections", "last_heartbeat", "avg_latency_ms", "state"),
]


async def connected(side: Side, *peer_ids: str, **options: Any) -> tuple[Any, list[Socket]]:
    """A pool where these peers are registered and have a socket."""
    pool = side.sockets(*peer_ids, **options)
    sockets = [Socket() for _ in peer_ids]
    for peer_id, socket in zip(peer_ids, sockets, strict=True):
        assert await pool.accept_connection(peer_id, socket) is True
    return pool, sockets


# -- peers


def test_a_new_pool(connection_pool: Side) -> None:
    pool = connection_pool.sockets()
    assert (pool.default_reconnect_interval, pool.default_max_reconnect_attempts) == (5.0, 10)
    assert pool.default_heartbeat_interval == 30.0
    assert len(pool._configs) == len(pool._connections) == len(pool._states) == len(pool._metrics) == 0
    assert pool.get_connected_peers() == []
    assert (pool.is_connected("p"), pool.get_connection_state("p")) == (False, None)
    assert pool


def test_registering(connection_pool: Side) -> None:
    pool = connection_pool.module.WebSocketConnectionPool(1.0, 2, default_heartbeat_interval=3.0)
    config = pool.register_peer("p", "ws://p", None, failure_threshold=7, half_open_max_calls=2)
    assert isinstance(config, connection_pool.module.WebSocketConnectionConfig)
    assert (config.peer_id, config.endpoint_url, config.reconnect_interval) == ("p", "ws://p", 1.0)
    assert (config.max_reconnect_attempts, config.heartbeat_interval, config.failure_threshold) == (2, 3.0, 7)
    assert (config.half_open_max_calls, config.max_messages_per_minute, config.connection_timeout) == (2, 120, 10.0)
    assert "p" in pool._configs
    assert len(pool._configs) == 1
    assert pool._circuit_breakers["p"].half_open_max_calls == 2
    pool.unregister_peer("p")
    pool.unregister_peer("p")
    assert (len(pool._configs), pool._metrics.get("p")) == (0, None)


# -- connections


async def test_accepting(connection_pool: Side) -> None:
    states = connection_pool.module.WebSocketState
    pool, (socket,) = await connected(connection_pool, "p")
    assert socket.calls == ["accept"]
    assert pool.get_connection_state("p") is states.CONNECTED
    assert pool.is_connected("p") is True
    assert pool.get_connected_peers() == ["p"]
    assert pool._connections["p"] is socket
    metrics = await pool.get_metrics("p")
    assert list(metrics) == KEYS
    assert (metrics["connections_established"], metrics["state"]) == (1, "connected")
    assert await pool.get_circuit_states() == {"p": "closed"}
    await pool.disconnect("p")
    assert socket.calls == ["accept", "close"]
    assert pool.get_connection_state("p") is states.DISCONNECTED
    assert (pool.get_connected_peers(), pool.is_connected("p"), len(pool._connections)) == ([], False, 0)
    assert (await pool.get_metrics("p"))["state"] == "disconnected"


async def test_a_second_socket_replaces_the_first(connection_pool: Side) -> None:
    pool, (first,) = await connected(connection_pool, "p")
    second = Socket()
    assert await pool.accept_connection(peer_id="p", websocket=second) is True
    for _ in range(10):  # the native pool does not wait for the first one's end
        await asyncio.sleep(0)
    assert (first.calls, second.calls) == (["accept", "close"], ["accept"])
    assert pool._connections["p"] is second
    assert (await pool.get_metrics("p"))["connections_established"] == 2


async def test_unregistered_peers_are_accepted(connection_pool: Side) -> None:
    pool, socket = connection_pool.sockets(), Socket()
    assert await pool.accept_connection("stranger", socket) is True
    assert pool.get_connected_peers() == ["stranger"]
    assert await pool.get_metrics("stranger") == await pool.get_metrics() == {}
    assert await pool.send_message("stranger", {"n": 1}) is True
    assert socket.sent == [{"n": 1}]


async def test_disconnecting_the_unknown(connection_pool: Side) -> None:
    pool = connection_pool.sockets()
    await pool.disconnect("nobody")
    assert pool.get_connection_state("nobody") is connection_pool.module.WebSocketState.DISCONNECTED


async def test_exceptions_of_accept_are_passed_on(connection_pool: Side) -> None:
    pool = connection_pool.sockets("p")
    with pytest.raises(ConnectionResetError, match="accept failed"):
        await pool.accept_connection("p", Socket(failing=("accept",)))
    assert pool.is_connected("p") is False


async def test_sockets_that_cannot_be_closed(connection_pool: Side) -> None:
    pool = connection_pool.sockets("p")
    await pool.accept_connection("p", Socket(failing=("close",)))
    await pool.disconnect("p")
    assert pool.is_connected("p") is False


async def test_an_open_breaker_refuses(connection_pool: Side) -> None:
    pool = connection_pool.sockets("p", failure_threshold=1)
    await pool._circuit_breakers["p"].record_failure()
    socket = Socket()
    assert await pool.accept_connection("p", socket) is False
    assert socket.calls == []
    assert (await pool.get_metrics("p"))["connections_failed"] == 1
    assert await pool.get_circuit_states() == {"p": "open"}


async def test_peers_are_listed_in_the_order_of_their_first_change(connection_pool: Side) -> None:
    pool, _ = await connected(connection_pool, "c", "a", "b")
    await pool.disconnect("c")
    assert pool.get_connected_peers() == ["a", "b"]
    await pool.accept_connection("c", Socket())
    assert pool.get_connected_peers() == ["c", "a", "b"]


async def test_unregistering_closes_the_socket(connection_pool: Side) -> None:
    pool, (socket,) = await connected(connection_pool, "p")
    pool.unregister_peer("p")
    await asyncio.sleep(0.01)
    assert socket.calls == ["accept", "close"]
    assert (pool.is_connected("p"), await pool.get_metrics("p")) == (False, {})


async def test_stopping_closes_everything(connection_pool: Side) -> None:
    pool, sockets = await connected(connection_pool, "a", "b")
    await pool.start()
    await pool.stop()
    assert [socket.calls for socket in sockets] == [["accept", "close"]] * 2
    assert (len(pool._connections), len(pool._states), pool.get_connected_peers()) == (0, 0, [])


# -- messages


async def test_sending(connection_pool: Side) -> None:
    pool, (socket,) = await connected(connection_pool, "p")
    for number in range(3):
        assert await pool.send_message("p", {"n": number}) is True
    assert socket.sent == [{"n": 0}, {"n": 1}, {"n": 2}]
    assert (await pool.get_metrics("p"))["messages_sent"] == 3


async def test_sending_to_an_offline_peer(connection_pool: Side) -> None:
    pool = connection_pool.sockets("p")
    assert await pool.send_message("p", {"n": 1}) is False
    assert (await pool.get_metrics("p"))["messages_sent"] == 0


async def test_a_send_that_fails(connection_pool: Side) -> None:
    pool = connection_pool.sockets("p", failure_threshold=1)
    await pool.accept_connection("p", Socket(failing=("send_json",)))
    assert await pool.send_message("p", {"n": 1}) is False
    metrics = await pool.get_metrics("p")
    assert (metrics["connections_failed"], metrics["messages_sent"]) == (1, 0)
    assert await pool.get_circuit_states() == {"p": "open"}


async def test_broadcast(connection_pool: Side) -> None:
    pool, (first, second, third) = await connected(connection_pool, "a", "b", "c")
    assert await pool.broadcast({"n": 1}, exclude="a") == {"b": True, "c": True}
    second.failing = ("send_json",)
    assert await pool.broadcast({"n": 2}) == {"a": True, "b": False, "c": True}
    assert (first.sent, third.sent) == ([{"n": 2}], [{"n": 1}, {"n": 2}])


async def test_nobody_to_broadcast_to(connection_pool: Side) -> None:
    assert await connection_pool.sockets("p").broadcast({}) == {}


async def test_receiving(connection_pool: Side) -> None:
    handled = []

    async def handler(message: dict[str, Any]) -> None:
        handled.append(message)

    pool = connection_pool.sockets("quiet")
    pool.register_peer("p", "ws://p", handler)
    await pool.accept_connection("p", Socket({"n": 1}, {"n": 2}))
    assert await pool.receive_message("p") == {"n": 1}
    assert handled == [{"n": 1}]
    assert (await pool.get_metrics("p"))["messages_received"] == 1
    assert await pool.receive_message("quiet") is None
    pool._metrics.get("p").record_message(sent=False)
    assert (await pool.get_metrics())["p"]["messages_received"] == 2


async def test_the_end_of_a_socket(connection_pool: Side) -> None:
    pool = connection_pool.sockets("p")
    await pool.accept_connection("p", Socket(WebSocketDisconnect(1001)))
    assert await pool.receive_message("p") is None
    assert pool.is_connected("p") is False
    assert await pool.receive_message("p") is None


# -- overrides, and the functions of the module


async def test_overrides_are_honoured(connection_pool: Side) -> None:
    seen = []

    class Watched(connection_pool.module.WebSocketConnectionPool):  # type: ignore[name-defined,misc]
        async def send_message(self, peer_id: str, message: dict[str, Any]) -> bool:
            seen.append(("send", peer_id))
            return await super().send_message(peer_id, message)

        async def disconnect(self, peer_id: str, *arguments: Any, **options: Any) -> None:
            seen.append(("disconnect", peer_id))
            await super().disconnect(peer_id, *arguments, **options)

    pool = Watched(**connection_pool.compat)
    await pool.accept_connection("a", Socket(WebSocketDisconnect(1000)))
    assert await pool.broadcast({}) == {"a": True}
    assert await pool.receive_message("a") is None
    await pool.stop()
    assert seen == [("send", "a"), ("disconnect", "a")]


async def test_the_pool_of_the_process(connection_pool: Side) -> None:
    module = connection_pool.module
    first = module.get_websocket_pool()
    try:
        assert module.get_websocket_pool() is first is module._ws_pool
        assert await module.init_websocket_pool() is first
    finally:
        await module.shutdown_websocket_pool()
    assert module._ws_pool is None
    assert module.get_websocket_pool() is not first
    await module.shutdown_websocket_pool()
