"""Both sides of every decision about WebSockets."""

import pytest
from websocket_fakes import FakeWebSocket, connected, make_pool

from peercore.services.connection_pool import WebSocketConnectionPool
from peercore.services.rate_limiter import RateLimitExceeded


async def test_decision_rate_limit():
    pool = make_pool(max_messages_per_minute=None)
    await connected(pool)
    assert all([await pool.send_message("p", {}) for _ in range(200)])
    assert len(pool._message_counters) == 0
    pool.register_peer("q", "ws://h/", max_messages_per_minute=1)
    await connected(pool, "q")
    await pool.send_message("q", {})
    with pytest.raises(RateLimitExceeded):
        await pool.send_message("q", {})
    await pool.stop()


@pytest.mark.parametrize(("options", "sent"), [({}, [{"n": 1}]), ({"flush_on_accept": False}, [])])
async def test_decision_waiting_messages_flushed_on_accept(options, sent):
    pool = make_pool(**options)
    await pool.send_message("p", {"n": 1})
    websocket = await connected(pool)
    assert websocket.sent == sent
    assert [*websocket.sent, *pool._message_queues["p"]] == [{"n": 1}]
    await pool.stop()


async def test_by_default_a_message_reported_as_unsent_is_never_sent(caplog):
    async with WebSocketConnectionPool() as pool:
        pool.register_peer("p", "ws://127.0.0.1:1/ws")
        assert await pool.send_message("p", {"n": 1}) is False
        assert (await connected(pool)).sent == []
        assert pool.snapshot()["p"]["dropped"] == 0
    assert [record for record in caplog.records if record.levelname == "WARNING"] == []


async def test_decision_waiting_messages_are_so_many():
    pool = make_pool()
    for number in range(1005):
        await pool.send_message("p", {"n": number})
    assert len(pool._message_queues["p"]) == 1000
    assert pool._message_queues["p"][0] == {"n": 5}
    assert pool._message_queues.dropped == 5
    unbounded = make_pool(max_queued_per_peer=None)
    for number in range(1005):
        await unbounded.send_message("p", {"n": number})
    assert len(unbounded._message_queues["p"]) == 1005
    none = make_pool(max_queued_per_peer=0)
    await none.send_message("p", {})
    assert none._message_queues["p"] == []


@pytest.mark.parametrize(("options", "sent"), [({}, []), ({"queue_unknown_peers": True}, [{"n": 1}])])
async def test_decision_unregistered_peers(options, sent):
    pool = make_pool(**options)
    await pool.send_message("guest", {"n": 1})
    websocket = await connected(pool, "guest")
    assert websocket.sent == sent
    await pool.stop()


def test_decision_unknown_keywords():
    with pytest.raises(TypeError, match="speed"):
        make_pool().register_peer("q", "ws://h/", speed=1)
    pool = make_pool(ignore_unknown_options=True)
    assert pool.register_peer("q", "ws://h/", speed=1).endpoint_url == "ws://h/"


async def test_decision_options_v1_2_takes_every_other_side():
    pool = WebSocketConnectionPool(compat="v1.2", max_messages_per_minute=None)
    pool.register_peer("p", "ws://h/")
    pool.register_peer("q", "ws://h/", speed=1)
    await pool.send_message("guest", {"n": 1})
    assert pool._message_queues["guest"] == [{"n": 1}]
    for _ in range(1005):
        await pool.send_message("p", {})
    assert len(pool._message_queues["p"]) == 1005
    websocket = await connected(pool)
    assert websocket.sent == []
    assert all([await pool.send_message("p", {}) for _ in range(200)])
    await pool.stop()


async def test_decision_the_rate_limit_of_v1_2_holds_with_compat():
    async with WebSocketConnectionPool(compat="v1.2") as pool:
        pool.register_peer("p", "ws://h/")
        await connected(pool)
        assert all([await pool.send_message("p", {}) for _ in range(120)])
        with pytest.raises(RateLimitExceeded):
            await pool.send_message("p", {})


async def test_decision_half_open_admission_of_v1_2_recovers_too():
    pool = make_pool(compat="v1.2", peer={"failure_threshold": 1, "recovery_timeout": 0.0, "half_open_max_calls": 3})
    await pool._circuit_breakers["p"].record_failure()
    for _ in range(10):
        await pool.accept_connection("p", FakeWebSocket())
    assert await pool.get_circuit_states() == {"p": "closed"}
    await pool.stop()


@pytest.mark.parametrize(
    ("options", "error", "text"),
    [
        ({"compat": "v1.1"}, ValueError, "compat"),
        ({"max_queued_per_peer": -1}, ValueError, "max_queued_per_peer"),
        ({"max_queued_per_peer": 1.5}, TypeError, "max_queued_per_peer"),
        ({"max_messages_per_minute": 0}, ValueError, "max_messages_per_minute"),
        ({"max_message_bytes": None}, TypeError, "max_message_bytes"),
        ({"queue_ttl": 0}, ValueError, "queue_ttl"),
        ({"queue_ttl": float("nan")}, ValueError, "queue_ttl"),
        ({"idle_timeout": float("inf")}, ValueError, "idle_timeout"),
        ({"clock": 3}, TypeError, "clock"),
        ({"random": None}, TypeError, "random"),
        ({"heartbeats": 3}, TypeError, "heartbeats"),
    ],
)
def test_decision_options_out_of_range(options, error, text):
    with pytest.raises(error, match=text):
        WebSocketConnectionPool(**options)
