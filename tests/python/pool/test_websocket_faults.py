"""Faults of v1.2's WebSocket pool that are gone."""

import asyncio
import contextlib
from datetime import datetime

import pytest
import virtual_time
from manual_clock import ManualClock
from waiting import until
from websocket_fakes import FakeWebSocket, connected, make_pool

from peercore.pool.websocket import table
from peercore.services.connection_pool import WebSocketConnectionPool, WebSocketState
from peercore.services.rate_limiter import RateLimitExceeded


def in_virtual_time(**options):
    """Decorator: the test runs in virtual time with a pool made of these options."""

    def decorate(test):
        def run():
            async def main(_now):
                pool = make_pool(**{"clock": asyncio.get_running_loop().time, **options})
                await pool.start()
                await test(pool)
                await pool.stop()

            virtual_time.run(main)

        run.__name__ = test.__name__
        return run

    return decorate


@in_virtual_time(peer={"connection_timeout": None})
async def test_a_socket_without_a_timeout_is_closed(pool):
    replaced, websocket = await connected(pool), await connected(pool)
    await pool.disconnect("p")
    await until(lambda: replaced.closed)
    assert websocket.closed == 1


@in_virtual_time()
async def test_a_refused_registration_changes_nothing(pool):
    before = dict(pool._configs)
    for peer_id in ("p", "new"):
        with pytest.raises(TypeError):
            pool.register_peer(peer_id, "ws://127.0.0.1:2/ws", failure_threshold="5")
    assert pool._configs == before


@in_virtual_time(peer={"heartbeat_interval": 30.0})
async def test_pings_flow(pool):
    websocket = await connected(pool)
    await asyncio.sleep(95)
    assert [message["type"] for message in websocket.sent] == ["ping"] * 3
    assert all(datetime.fromisoformat(message["timestamp"]).tzinfo is not None for message in websocket.sent)
    assert (await pool.get_metrics("p"))["last_heartbeat"] is not None


@in_virtual_time(peer={"heartbeat_interval": 0})
async def test_connections_without_traffic_are_closed(pool):
    websocket = await connected(pool)
    await asyncio.sleep(290)
    assert pool.is_connected("p")
    await pool.send_message("p", {})  # traffic: another 300 s
    await asyncio.sleep(290)
    pool._metrics.get("p").record_message(sent=False)  # as a caller that reads the socket itself
    await asyncio.sleep(290)
    assert pool.is_connected("p")
    await asyncio.sleep(130)
    assert not pool.is_connected("p")
    assert websocket.closed == 1


@in_virtual_time(peer={"heartbeat_interval": 0})
async def test_a_peer_that_is_registered_before_each_check_keeps_its_busy_connection(pool):
    websocket = await connected(pool)
    for _ in range(10):
        pool._metrics["p"].record_message(sent=False)  # as a caller that reads the socket itself
        pool.register_peer("p", pool._configs["p"].endpoint_url, heartbeat_interval=0)
        await asyncio.sleep(60)
    assert (pool.is_connected("p"), websocket.closed) == (True, 0)


@in_virtual_time()
async def test_a_socket_that_takes_no_more_pings_is_idle(pool):
    websocket = await connected(pool)
    await asyncio.sleep(200)
    assert pool.is_connected("p")
    websocket.hold = asyncio.Event()  # its buffers are full
    await asyncio.sleep(400)
    assert not pool.is_connected("p")
    websocket.hold.set()


async def test_too_many_messages_raise_rate_limit_exceeded_and_heartbeats_go_on():
    clock = ManualClock()
    pool = make_pool(clock=clock, peer={"heartbeat_interval": 0.001})
    websocket = await connected(pool)
    for number in range(120):
        assert await pool.send_message("p", {"n": number}) is True
    with pytest.raises(RateLimitExceeded, match="p: 120 messages"):
        await pool.send_message("p", {"n": 120})
    before = len(websocket.sent)
    while len(websocket.sent) < before + 2:
        await asyncio.sleep(0.001)
    assert websocket.sent[-1]["type"] == "ping"
    clock.advance(60)
    assert await pool.send_message("p", {"n": 121}) is True
    await pool.stop()


async def test_queued_messages_go_out_in_order_before_live_ones():
    pool = make_pool()
    for number in range(300):  # more than a minute's worth: outside the rate limit
        assert await pool.send_message("p", {"n": number}) is False
    websocket = FakeWebSocket()
    websocket.hold = asyncio.Event()
    accepting = asyncio.create_task(pool.accept_connection("p", websocket))
    websocket.hold.set()
    await asyncio.sleep(0)
    live = asyncio.create_task(pool.send_message("p", {"n": 300}))
    assert await accepting is True
    assert await live is True
    assert [message["n"] for message in websocket.sent] == list(range(301))
    assert len(pool._message_counters["p"]) == 1
    assert pool._message_queues["p"] == []
    await pool.stop()


async def test_the_queue_is_bounded_expires_and_keeps_copies():
    clock = ManualClock()
    pool = make_pool(clock=clock, max_queued_per_peer=3, queue_ttl=60.0)
    message = {"n": [0]}
    await pool.send_message("p", message)
    message["n"].append(1)
    assert pool._message_queues["p"] == [{"n": [0]}]
    for number in range(1, 4):
        clock.advance(20)
        await pool.send_message("p", {"n": number})
    assert (pool._message_queues.dropped, pool._message_queues["p"].waiting) == (1, 3)
    clock.advance(25)
    websocket = await connected(pool)
    assert websocket.sent == [{"n": 2}, {"n": 3}]
    assert (pool._message_queues.dropped, pool._message_queues["p"].expired) == (1, 1)
    await pool.stop()


async def test_every_message_that_the_queue_loses_is_counted_and_logged(caplog):
    def logged():
        return [each.args[0] for each in caplog.records if each.msg.startswith("Dropped")]

    clock = ManualClock()
    pool = make_pool(clock=clock, max_queued_per_peer=10, queue_ttl=30.0)
    for number in range(15):
        await pool.send_message("p", {"n": number})
    assert (pool.snapshot()["p"]["dropped"], logged()) == (5, [1])
    clock.advance(30)
    assert pool.snapshot()["p"]["dropped"] == 15
    await connected(pool)
    await pool.disconnect("p")
    await pool.send_message("p", {})
    assert pool.snapshot()["p"]["dropped"] == 15
    await pool.stop()
    assert logged() == [1, 4, 10, 1]


async def test_a_socket_that_dies_amid_the_flush_keeps_the_rest_for_the_next():
    pool, sent = make_pool(), []
    for number in range(5):
        await pool.send_message("p", {"n": number})

    class Dying(FakeWebSocket):
        async def send_json(self, message):
            if len(sent) == 2:
                raise OSError("gone")
            sent.append(message["n"])

    assert await pool.accept_connection("p", Dying()) is False
    assert not pool.is_connected("p")
    assert sent == [0, 1]
    websocket = await connected(pool)
    assert [message["n"] for message in websocket.sent] == [2, 3, 4]
    await pool.stop()


async def test_a_queued_message_that_is_not_json_is_dropped_not_tried_for_ever():
    class Json(FakeWebSocket):
        async def send_json(self, message):
            if "set" in message:
                raise TypeError("Object of type set is not JSON serializable")
            self.sent.append(message)

    pool, websocket = make_pool(), Json()
    await pool.send_message("p", {"set": {1}})
    await pool.send_message("p", {"n": 1})
    assert await pool.accept_connection("p", websocket) is True
    assert websocket.sent == [{"n": 1}]
    assert pool._message_queues.dropped == 1
    await pool.stop()


async def test_messages_to_unknown_ids_leave_nothing(monkeypatch):
    monkeypatch.setattr(table, "MAX_UNKNOWN_PEERS", 10)
    pool = make_pool()
    for number in range(100):
        assert await pool.send_message(f"x{number}", {}) is False
        await pool.disconnect(f"y{number}")
    assert (len(pool._message_queues), len(pool._message_counters)) == (0, 0)
    assert list(pool._peers_by_id) == ["p", *pool._states]
    assert list(pool._states) == [f"y{number}" for number in range(90, 100)]
    asked = make_pool(queue_unknown_peers=True)
    for number in range(100):
        await asked.send_message(f"x{number}", {})
    assert list(asked._message_queues) == [f"x{number}" for number in range(90, 100)]
    assert asked._message_queues.dropped == 90


async def test_a_breaker_that_recovers_admits_again_and_again():
    pool = make_pool(peer={"failure_threshold": 1, "recovery_timeout": 0.0, "half_open_max_calls": 3})
    await pool._circuit_breakers["p"].record_failure()
    await asyncio.sleep(0.01)
    for _ in range(10):
        await connected(pool)
    assert await pool.get_circuit_states() == {"p": "closed"}
    await pool.stop()


async def test_an_accept_that_fails_or_is_cancelled_gives_its_slot_back():
    pool = make_pool(peer={"failure_threshold": 1, "recovery_timeout": 0.0, "half_open_max_calls": 1})
    breaker = pool._circuit_breakers["p"]
    await breaker.record_failure()
    for _ in range(3):
        await asyncio.sleep(0.01)
        websocket = FakeWebSocket()
        websocket.hold = asyncio.Event()
        accepting = asyncio.create_task(pool.accept_connection("p", websocket))
        await asyncio.sleep(0)
        accepting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await accepting
    failing = FakeWebSocket()
    failing.accept_error = RuntimeError("no")
    with pytest.raises(RuntimeError, match="no"):
        await pool.accept_connection("p", failing)
    await asyncio.sleep(0.01)
    await connected(pool)
    assert await pool.get_circuit_states() == {"p": "closed"}
    await pool.stop()


async def test_latency_is_the_round_trip_of_answered_pings():
    clock = ManualClock()
    pool = make_pool(clock=clock, peer={"heartbeat_interval": 0.001})
    websocket = await connected(pool)
    for _ in range(50):
        await pool.send_message("p", {})  # messages have no weight in it
    for wait in (0.25, 0.75):
        del websocket.sent[:]
        while not websocket.sent:
            await asyncio.sleep(0.001)
        clock.advance(wait)
        websocket.incoming.put_nowait({"type": "pong", "timestamp": websocket.sent[0]["timestamp"]})
        assert (await pool.receive_message("p"))["type"] == "pong"
    websocket.incoming.put_nowait({"type": "pong", "timestamp": "never sent"})
    await pool.receive_message("p")
    assert (await pool.get_metrics("p"))["avg_latency_ms"] == 500.0
    await pool.stop()


async def test_the_heartbeat_ends_with_its_socket():
    pool = make_pool(peer={"heartbeat_interval": 0.001})
    await connected(pool)
    first = pool._heartbeat_tasks["p"]
    await connected(pool)
    second = pool._heartbeat_tasks["p"]
    assert second is not first
    await asyncio.sleep(0)
    assert first.cancelled()
    await pool.disconnect("p")
    await asyncio.sleep(0)
    assert second.cancelled()
    assert pool._heartbeat_tasks == {}
    await pool.stop()


async def test_a_failing_accept_leaves_the_old_connection():
    pool = make_pool()
    old, new = await connected(pool), FakeWebSocket()
    new.accept_error = RuntimeError("handshake")
    with pytest.raises(RuntimeError, match="handshake"):
        await pool.accept_connection("p", new)
    assert old.closed == 0
    assert pool._connections["p"] is old
    assert await pool.send_message("p", {}) is True
    new.accept_error = None
    assert await pool.accept_connection("p", new) is True
    assert pool._connections["p"] is new
    await until(lambda: old.closed == 1)
    await pool.stop()


async def test_a_slow_peer_holds_up_nobody():
    pool, slow = make_pool(), FakeWebSocket()
    slow.hold = asyncio.Event()
    accepting = asyncio.create_task(pool.accept_connection("p", slow))
    await asyncio.sleep(0)
    await connected(pool, "q")
    slow.hold.set()
    await accepting
    slow.hold.clear()
    closing = asyncio.create_task(pool.disconnect("p"))
    await asyncio.sleep(0)
    await connected(pool, "q")
    await pool.disconnect("q")
    assert not closing.done()
    slow.hold.set()
    await closing
    await pool.stop()


async def test_a_lost_peer_that_comes_back_does_not_wait_for_its_old_socket():
    pool, old = make_pool(), FakeWebSocket()
    assert await pool.accept_connection("p", old) is True
    old.hold = asyncio.Event()
    assert await asyncio.wait_for(pool.accept_connection("p", FakeWebSocket()), 5) is True
    old.hold.set()
    await pool.stop()


async def test_decision_disconnect_of_a_socket_that_is_not_the_current_one_does_nothing():
    pool = make_pool()
    first = await connected(pool)
    await pool.disconnect("p", FakeWebSocket())
    assert pool.is_connected("p")
    second = await connected(pool)
    await pool.disconnect("p", first)
    assert pool._connections["p"] is second
    await pool.disconnect("p", websocket=second)
    assert (second.closed, pool.is_connected("p")) == (1, False)
    await pool.stop()


async def test_a_late_error_of_a_replaced_socket_leaves_the_new_one():
    pool = make_pool()
    first = await connected(pool)
    receiving = asyncio.create_task(pool.receive_message("p"))
    await asyncio.sleep(0)
    second = await connected(pool)
    first.incoming.put_nowait(OSError("closed"))
    assert await receiving is None
    assert pool._connections["p"] is second
    assert pool.is_connected("p")
    await pool.stop()


async def test_a_failed_send_ends_the_connection():
    pool = make_pool()
    websocket = await connected(pool)
    websocket.send_error = OSError("broken pipe")
    assert await pool.send_message("p", {"n": 1}) is False
    assert pool.get_connection_state("p") is WebSocketState.DISCONNECTED
    assert "p" not in pool._connections
    assert pool._message_queues["p"] == [{"n": 1}]
    assert pool._circuit_breakers["p"].failure_count == 1
    assert (await pool.get_metrics("p"))["connections_failed"] == 1
    await asyncio.sleep(0)
    await asyncio.sleep(0)
    assert websocket.closed == 1
    await pool.stop()


async def test_errors_of_the_handler_are_raised_and_those_of_the_socket_disconnect():
    async def handler(message):
        raise LookupError(f"no {message['n']}")

    pool = WebSocketConnectionPool()
    pool.register_peer("p", "ws://h/", handler)
    websocket = await connected(pool)
    websocket.incoming.put_nowait({"n": 1})
    with pytest.raises(LookupError, match="no 1"):
        await pool.receive_message("p")
    assert pool.is_connected("p")
    websocket.incoming.put_nowait(RuntimeError('WebSocket is not connected. Need to call "accept" first.'))
    assert await pool.receive_message("p") is None
    assert pool.get_connection_state("p") is WebSocketState.DISCONNECTED
    await pool.stop()


async def test_every_option_is_honoured_and_unknown_ones_are_named():
    pool = WebSocketConnectionPool()
    config = pool.register_peer("p", "ws://h/", max_messages_per_minute=2, half_open_max_calls=7)
    assert (config.max_messages_per_minute, config.half_open_max_calls) == (2, 7)
    assert pool._circuit_breakers["p"].half_open_max_calls == 7
    await connected(pool)
    assert [await pool.send_message("p", {}) for _ in range(2)] == [True, True]
    with pytest.raises(RateLimitExceeded):
        await pool.send_message("p", {})
    with pytest.raises(TypeError, match="colour, speed"):
        pool.register_peer("q", "ws://h/", speed=1, colour=2)
    assert "q" not in pool._configs
    await pool.stop()


def test_a_peer_is_unregistered_outside_its_loop():
    loop, pool = asyncio.new_event_loop(), make_pool()
    websocket = loop.run_until_complete(connected(pool))
    pool.unregister_peer("p")
    assert pool._connections == {}
    for _ in range(3):
        loop.run_until_complete(asyncio.sleep(0))
    assert websocket.closed == 1
    loop.run_until_complete(pool.stop())
    loop.close()


def test_and_one_whose_loop_is_closed_is_closed_by_the_next():
    pool, websockets = make_pool(), []

    async def accept():
        websockets.append(await connected(pool))

    asyncio.run(accept())
    pool.unregister_peer("p")
    asyncio.run(pool.stop())
    assert websockets[0].closed == 1


async def test_starting_twice_is_starting_once():
    pool = make_pool()
    await pool.start()
    task = pool._cleanup_task
    await pool.start()
    assert pool._cleanup_task is task
    await pool.stop()
    assert task.cancelled()
    await pool.start()
    assert pool._cleanup_task is not task
    await pool.stop()


def test_stop_leaves_nothing_and_the_pool_goes_on_afterwards():
    pool = make_pool(peer={"heartbeat_interval": 60.0})

    async def use():
        await pool.start()
        pool.register_peer("p", "ws://h/")
        websocket = await connected(pool)
        await pool.send_message("p", {})
        pool.register_peer("q", "ws://h/")
        await pool.send_message("q", {})
        tasks = [pool._cleanup_task, *pool._heartbeat_tasks.values()]
        await pool.stop()
        assert all(task.done() for task in tasks)
        assert websocket.closed == 1
        maps = ["connections", "states", "configs", "circuit_breakers", "metrics", "message_queues", "heartbeat_tasks"]
        maps += ["reconnect_tasks", "message_handlers", "message_counters", "links_to_close", "background_tasks"]
        assert pool._peers_by_id == pool._peer_table.unregistered == {}
        assert [name for name in maps if getattr(pool, f"_{name}")] == []
        assert await pool.get_metrics() == {}

    for _ in range(2):
        asyncio.run(use())


async def test_the_clock_on_the_wall_plays_no_part(monkeypatch):
    pool = make_pool(peer={"max_messages_per_minute": 2})
    await connected(pool)
    await pool.send_message("p", {})
    monkeypatch.setattr("time.time", lambda: 0.0)
    await pool.send_message("p", {})
    monkeypatch.setattr("time.time", lambda: 1e12)
    with pytest.raises(RateLimitExceeded):
        await pool.send_message("p", {})
    monkeypatch.undo()
    await pool.stop()


async def test_a_cancelled_send_cancels_the_broadcast():
    class Cancelled(FakeWebSocket):
        async def send_json(self, message):
            raise asyncio.CancelledError

    pool = make_pool()
    await connected(pool, "q")
    assert await pool.accept_connection("p", Cancelled()) is True
    with pytest.raises(asyncio.CancelledError):
        await pool.broadcast({})
    await pool.stop()


async def test_only_what_is_sent_counts_and_the_count_goes_with_the_peer():
    pool = make_pool(peer={"max_messages_per_minute": 2})
    for number in range(5):
        await pool.send_message("p", {"n": number})
    assert len(pool._message_counters) == 0
    websocket = await connected(pool)
    assert len(websocket.sent) == 5
    assert [await pool.send_message("p", {}) for _ in range(2)] == [True, True]
    pool.unregister_peer("p")
    assert "p" not in pool._message_counters
    with contextlib.suppress(RateLimitExceeded):
        await pool.send_message("p", {})
    assert "p" not in pool._message_counters
    await pool.stop()
