"""Faults of v1.2's HTTP pool that this one has not."""

from __future__ import annotations

import asyncio
import json
import threading
from collections.abc import Callable
from contextlib import closing
from typing import Any

import aiohttp
import pytest
from pool_managers import OK, PEER, Delays, busy, make_manager, manager_for, outcome

from peercore.pool.error_import import import_errors
from peercore.services.connection_pool import (
    CircuitBreakerOpenError,
    CircuitState,
    PeerNotRegisteredError,
    PooledConnectionManager,
)
from tests.servers.misbehaviour import FLAWLESS, MISBEHAVIOURS, WHOLE
from tests.servers.scripted import (
    ScriptedServer,
    Step,
    answer,
    forever,
    hang,
    json_answer,
    pause,
    request,
    reset,
    send,
    tell,
    wait_for,
)

# -- what the caller gets


async def test_decision_read_response_is_open_until_its_caller_releases_it() -> None:
    go = threading.Event()
    half = [request(), send(WHOLE[:-5]), wait_for(go), send(WHOLE[-5:])]
    with ScriptedServer([*half, request(), send(WHOLE[:-5]), hang()], FLAWLESS) as server:
        async with manager_for(server.url, max_connections=1, connect_timeout=0.05) as manager:
            response = await manager.get(PEER, "/", read_response=False)
            assert (response.status, response.closed) == (200, False)
            assert await outcome(manager.get(PEER, "/")) == "PoolSaturated"  # the connection is the caller's
            go.set()
            assert await response.json() == OK
            assert response.closed
            async with await manager.get(PEER, "/", read_response=False) as unread:
                assert not unread.closed
            assert unread.closed
            assert await manager.get(PEER, "/") == OK
            # What was read is used again, what was not is ended.
            assert [len(each.requests) for each in server.connections] == [2, 1]


async def test_decision_result_with_the_status() -> None:
    refused = json_answer(b'{"detail": "no"}', 404, {"X-Reason": "none"})
    with ScriptedServer([forever(request(), send(refused))]) as server:
        async with manager_for(server.url) as manager:
            whole = await manager.request_full(PEER, "GET", "/")
            assert (whole.status, whole.ok, whole.headers["x-reason"]) == (404, False, "none")
            assert whole.body == whole.json() == {"detail": "no"}
            with pytest.raises(aiohttp.ClientResponseError) as raised:
                await manager.get(PEER, "/", raise_for_status=True)
            assert raised.value.status == 404
            async with await manager.get(PEER, "/", read_response=False, raise_for_status=False) as response:
                assert response.status == 404


# -- what is tried again, and when


async def test_an_idempotent_request_that_took_too_long_is_tried_again(delays: Delays) -> None:
    with ScriptedServer([request(), hang()], FLAWLESS) as server:
        async with manager_for(server.url, max_retries=3, total_timeout=0.5) as manager:
            assert await manager.get(PEER, "/") == OK
            assert len(delays.waited) == 1
            assert (await manager.get_metrics(PEER))["retry_count"] == 1
    with ScriptedServer([request(), hang()], FLAWLESS) as server:
        async with manager_for(server.url, max_retries=3, total_timeout=0.5) as manager:
            with pytest.raises(asyncio.TimeoutError):
                await manager.post(PEER, "/")
            assert (len(delays.waited), len(server.requests)) == (1, 1)


@pytest.mark.parametrize("failing", [[request(), send(answer(status=503))], [request(), reset()]])
async def test_a_post_is_sent_again_only_when_that_does_no_harm(delays: Delays, failing: list[Step]) -> None:
    ways: list[dict[str, Any]] = [{}, {"headers": {"Idempotency-Key": "k"}}, {"retry": True}]
    for options, expected in zip(ways, (1, 2, 2), strict=True):
        with ScriptedServer(failing, FLAWLESS) as server:
            async with manager_for(server.url, max_retries=3) as manager:
                await outcome(manager.post(PEER, "/", json={"n": 1}, **options))
                assert len(server.requests) == expected
                assert {each.body for each in server.requests} == {b'{"n": 1}'}


@pytest.mark.usefixtures("both_paths")
async def test_a_post_that_was_never_sent_is_tried_again(delays: Delays) -> None:
    with ScriptedServer(FLAWLESS) as server:
        url = server.url
    async with manager_for(url, max_retries=3) as manager:
        with pytest.raises(aiohttp.ClientConnectorError):
            await manager.post(PEER, "/", json={})
    assert len(delays.waited) == 2


async def test_delays_double_and_are_spread_out(delays: Delays) -> None:
    with ScriptedServer(busy()) as server:
        async with manager_for(server.url, max_retries=4, failure_threshold=100) as manager:
            await asyncio.gather(*(outcome(manager.get(PEER, "/")) for _ in range(10)))
    assert len(delays.waited) == 30
    for plain in (1.0, 2.0, 4.0):
        near = [each for each in delays.waited if plain * 0.8 <= each <= plain * 1.2]
        assert len(near) == len(set(near)) == 10


@pytest.mark.parametrize(("asked", "least", "most"), [("7", 7.0, 8.4), ("0", 0.8, 1.2), ("soon", 0.8, 1.2)])
async def test_retry_after_is_honoured(delays: Delays, asked: str, least: float, most: float) -> None:
    told = answer(status=503, headers={"Retry-After": asked})
    with ScriptedServer([request(), send(told), *FLAWLESS]) as server:
        async with manager_for(server.url, max_retries=2) as manager:
            assert await manager.get(PEER, "/") == OK
    assert len(delays.waited) == 1
    assert least <= delays.waited[0] <= most


async def test_a_retry_after_beyond_all_patience_is_the_callers_to_see(delays: Delays) -> None:
    with ScriptedServer(busy({"Retry-After": "3600"})) as server:
        async with manager_for(server.url, max_retries=3) as manager:
            with pytest.raises(aiohttp.ClientError) as raised:
                await manager.get(PEER, "/")
            error: Any = raised.value
            assert (error.status, error.headers["retry-after"], delays.waited) == (503, "3600", [])


async def test_a_deadline_bounds_the_delays(delays: Delays) -> None:
    with ScriptedServer(busy()) as server:
        async with manager_for(server.url, max_retries=9) as manager:
            assert await outcome(manager.get(PEER, "/", deadline=0.5)) == "ServerError"
            assert (delays.waited, len(server.requests)) == ([], 1)


async def test_a_deadline_bounds_each_attempt() -> None:
    with ScriptedServer([request(), hang()]) as server:
        async with manager_for(server.url, max_retries=9) as manager:
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(manager.get(PEER, "/", deadline=0.1), 5)
            with pytest.raises(asyncio.TimeoutError):  # the way through aiohttp
                await asyncio.wait_for(manager.get(PEER, "/", deadline=0.1, cookies={"a": "b"}), 5)
            assert (await manager.get_metrics(PEER))["failed_requests"] == 2


async def test_redirects_are_part_of_their_attempt() -> None:
    moved = answer(status=302, headers={"Location": "/"})
    with ScriptedServer([forever(request(), pause(0.04), send(moved))]) as server:
        async with manager_for(server.url, total_timeout=0.1) as manager:
            with pytest.raises(asyncio.TimeoutError):
                await manager.get(PEER, "/")
            assert len(server.requests) <= 3


# -- what is counted


async def test_a_request_is_one_failure_however_often_it_was_tried(delays: Delays) -> None:
    with ScriptedServer(busy()) as server:
        async with manager_for(server.url, max_retries=3, failure_threshold=3) as manager:
            breaker = manager._circuit_breakers[PEER]
            for failures in (1, 2, 3):
                assert breaker.state is CircuitState.CLOSED
                await outcome(manager.get(PEER, "/"))
                assert breaker.failure_count == failures
            assert breaker.state is CircuitState.OPEN
            with pytest.raises(CircuitBreakerOpenError):
                await manager.get(PEER, "/")
            assert len(server.requests) == 9


async def test_no_more_attempts_once_the_breaker_has_opened(delays: Delays) -> None:
    with ScriptedServer(busy()) as server:
        async with manager_for(server.url, max_retries=3, failure_threshold=1) as manager:
            delays.meanwhile = manager._circuit_breakers[PEER].record_failure_now  # of another request
            assert await outcome(manager.get(PEER, "/")) == "ServerError"
            assert len(server.requests) == 1
            metrics = await manager.get_metrics(PEER)
            assert (metrics["failed_requests"], metrics["retry_count"]) == (1, 0)


BAD_BODIES = [
    (json_answer(b"{"), json.JSONDecodeError),
    (answer(b"\xff", headers={"Content-Type": "text/plain"}), UnicodeDecodeError),
]


@pytest.mark.parametrize(("sent", "raised"), BAD_BODIES)
async def test_a_body_that_does_not_decode_is_one_failure(sent: bytes, raised: type[Exception]) -> None:
    with ScriptedServer([forever(request(), send(sent))]) as server:
        async with manager_for(server.url, max_retries=3) as manager:
            with pytest.raises(raised):
                await manager.get(PEER, "/")
            metrics = await manager.get_metrics(PEER)
            counted = [metrics[name] for name in ("total_requests", "successful_requests", "failed_requests")]
            assert (counted, len(server.requests)) == ([1, 0, 1], 1)
            assert manager._circuit_breakers[PEER].failure_count == 1


async def _unregistered(manager: PooledConnectionManager) -> None:
    asking = asyncio.create_task(manager.get(PEER, "/"))
    await asyncio.sleep(0.02)
    manager.unregister_peer(PEER)
    with pytest.raises(PeerNotRegisteredError):
        await asking


async def _cancelled(manager: PooledConnectionManager) -> None:
    asking = asyncio.create_task(manager.get(PEER, "/"))
    await asyncio.sleep(0.02)
    asking.cancel()
    await asyncio.wait([asking])


async def _never_sent(manager: PooledConnectionManager) -> None:
    for options in ({"no_such_option": 1}, {"headers": {"X": "a\r\nb"}}, {"json": object()}):
        with pytest.raises((TypeError, ValueError)):
            await manager.get(PEER, "/", **options)


@pytest.mark.parametrize("ending", [_unregistered, _cancelled, _never_sent])
async def test_a_probe_that_comes_to_nothing_gives_its_slot_back(ending: Callable[..., Any]) -> None:
    with ScriptedServer([request(), hang()]) as server:
        async with manager_for(server.url, half_open_max_calls=1) as manager:
            breaker = manager._circuit_breakers[PEER]
            breaker.state = CircuitState.HALF_OPEN
            await ending(manager)
            assert (breaker.state, breaker._in_flight) == (CircuitState.HALF_OPEN, 0)
            assert await breaker.can_execute()


async def test_no_retries_are_one_attempt() -> None:
    with ScriptedServer(FLAWLESS) as server:
        async with manager_for(server.url, max_retries=0, half_open_max_calls=1) as manager:
            breaker = manager._circuit_breakers[PEER]
            breaker.state = CircuitState.HALF_OPEN
            assert await manager.get(PEER, "/") == OK
            assert breaker.state is CircuitState.CLOSED


@pytest.mark.usefixtures("both_paths")
async def test_waiting_for_a_local_slot_is_no_failure_of_the_peer(delays: Delays) -> None:
    go = threading.Event()
    with ScriptedServer([request(), wait_for(go), send(WHOLE), *FLAWLESS]) as server:
        options = {"max_connections": 1, "connect_timeout": 0.02, "failure_threshold": 1, "max_retries": 2}
        async with manager_for(server.url, **options) as manager:
            first = asyncio.create_task(manager.get(PEER, "/"))
            found = await asyncio.gather(*(outcome(manager.get(PEER, "/")) for _ in range(5)))
            assert found == ["PoolSaturated"] * 5
            assert manager._circuit_breakers[PEER].failure_count == 0
            go.set()
            assert await first == OK
            assert await manager.get(PEER, "/") == OK


@pytest.mark.usefixtures("both_paths")
async def test_failures_do_not_dilute_the_average() -> None:
    with ScriptedServer([request(), send(answer(status=503)), request(), pause(0.05), send(WHOLE)]) as server:
        async with manager_for(server.url) as manager:
            assert await outcome(manager.get(PEER, "/")) == "ServerError"
            assert await manager.get(PEER, "/") == OK
            assert (await manager.get_metrics(PEER))["avg_response_time_ms"] >= 50.0


# -- settings


async def test_every_setting_is_honoured_and_no_other_is_taken() -> None:
    async with make_manager() as manager:
        assert manager.register_peer(PEER, "http://h", half_open_max_calls=7).half_open_max_calls == 7
        assert manager._circuit_breakers[PEER].half_open_max_calls == 7
        with pytest.raises(TypeError, match="max_connection"):
            manager.register_peer("other", "http://h", max_connection=1)
        assert "other" not in manager._pools


@pytest.mark.slow
async def test_no_more_idle_connections_than_max_keepalive() -> None:
    with ScriptedServer([forever(request(), pause(0.02), send(WHOLE))]) as server:
        async with manager_for(server.url, max_connections=6, max_keepalive=2) as manager:
            assert await asyncio.gather(*(manager.get(PEER, "/") for _ in range(6))) == [OK] * 6
            assert len(server.connections) == 6
            await asyncio.to_thread(  # after their grace period
                server.wait_until, lambda: sum(each.client_gone for each in server.connections) == 4
            )
            assert manager._sessions[PEER].connections == 2


async def test_a_peer_that_is_registered_again_has_its_new_settings_and_its_old_statistics() -> None:
    with ScriptedServer(FLAWLESS) as first, ScriptedServer([request(), hang()]) as second:
        async with manager_for(first.url) as manager:
            assert await manager.get(PEER, "/") == OK
            breaker, metrics = manager._circuit_breakers[PEER], manager._metrics[PEER]
            manager.register_peer(PEER, second.url, max_retries=1, total_timeout=0.5, failure_threshold=9)
            with pytest.raises(asyncio.TimeoutError):
                await manager.get(PEER, "/")
            assert (len(first.requests), len(second.requests)) == (1, 1)
            assert (manager._circuit_breakers[PEER], manager._metrics[PEER]) == (breaker, metrics)
            assert (breaker.failure_threshold, breaker.failure_count, metrics.total_requests) == (9, 1, 2)
            await asyncio.to_thread(first.connections[0].done.wait, 10)  # the connection of the old settings ends
            assert first.connections[0].client_gone


async def test_connections_of_earlier_settings_stay_in_the_statistics() -> None:
    def counted() -> tuple[int, int, int]:
        figures = manager.snapshot()[PEER]
        return figures["connections"]["requests"], figures["latency"]["count"], figures["connections"]["in_use"]

    go = threading.Event()
    with ScriptedServer(FLAWLESS) as other, ScriptedServer([request(), wait_for(go), send(WHOLE)]) as slow:
        moved = answer(status=302, headers={"Location": other.url})
        with ScriptedServer([request(), send(moved)]) as first:
            async with manager_for(first.url) as manager:
                assert await manager.get(PEER, "/") == OK
                assert counted() == (2, 2, 0)
                manager.register_peer(PEER, slow.url)
                asking = asyncio.ensure_future(manager.get(PEER, "/"))
                await asyncio.to_thread(slow.wait_until, lambda: len(slow.requests) == 1)
                for _ in range(5):
                    manager.register_peer(PEER, other.url)
                assert counted() == (3, 2, 1)
                go.set()
                assert await asking == OK
                for _ in range(5):
                    manager.register_peer(PEER, other.url)
                assert await manager.get(PEER, "/") == OK
                assert counted() == (4, 4, 0)
                assert len(manager._peer(PEER)._retired) == 1


async def test_a_peer_at_another_address_is_asked_at_once() -> None:
    with ScriptedServer(FLAWLESS) as server:
        async with manager_for("http://127.0.0.1:9", max_retries=1, failure_threshold=1) as manager:
            await outcome(manager.get(PEER, "/"))
            manager.register_peer(PEER, "http://127.0.0.1:9")
            assert await manager.get_circuit_states() == {PEER: "open"}
            manager.register_peer(PEER, server.url)
            assert await manager.get(PEER, "/") == OK


# -- lives of peers and of loops


def test_a_peer_is_unregistered_without_a_running_loop() -> None:
    with ScriptedServer(FLAWLESS) as server, closing(asyncio.new_event_loop()) as loop:
        manager = PooledConnectionManager()
        manager.register_peer(PEER, server.url)
        assert loop.run_until_complete(manager.get(PEER, "/")) == OK
        manager.unregister_peer(PEER)
        assert (len(manager._pools), len(manager._sessions), len(manager._circuit_breakers)) == (0, 0, 0)
        loop.run_until_complete(manager.stop())
        assert server.connections[0].done.wait(10)
        assert server.connections[0].client_gone


async def test_unregistered_while_it_waits_to_try_again(delays: Delays) -> None:
    with ScriptedServer(busy()) as server:
        async with manager_for(server.url, max_retries=3) as manager:
            delays.meanwhile = lambda: manager.unregister_peer(PEER)
            with pytest.raises(PeerNotRegisteredError, match=f"Peer {PEER} not registered"):
                await manager.get(PEER, "/")
            assert len(server.requests) == 1


@pytest.mark.parametrize("stopped", [False, True])
async def test_the_end_of_a_peer_wakes_who_waits_to_try_again(stopped: bool) -> None:
    with ScriptedServer(busy({"Retry-After": "30"})) as server:
        async with manager_for(server.url, max_retries=3) as manager:
            asking = asyncio.create_task(manager.get(PEER, "/"))
            while not manager._peer(PEER).pauses:
                await asyncio.sleep(0.001)
            if stopped:
                await manager.stop()
            else:
                manager.unregister_peer(PEER)
            with pytest.raises(PeerNotRegisteredError):
                await asyncio.wait_for(asking, 5)


@pytest.mark.parametrize("anew", [False, True])
@pytest.mark.usefixtures("both_paths")
async def test_unregistered_while_it_is_answered(anew: bool) -> None:
    here = threading.Event()
    with ScriptedServer([request(), tell(here), hang()]) as server:
        async with manager_for(server.url, max_retries=3) as manager:
            asking = [asyncio.create_task(manager.get(PEER, "/")) for _ in range(3)]
            await asyncio.to_thread(here.wait, 10)
            manager.unregister_peer(PEER)
            if anew:
                manager.register_peer(PEER, server.url)
            found = await asyncio.gather(*asking, return_exceptions=True)
            assert [type(each) for each in found] == [PeerNotRegisteredError] * 3
            assert len(server.requests) <= 3


def test_a_manager_serves_several_loops() -> None:
    with ScriptedServer([forever(request(), pause(0.01), send(WHOLE))]) as server:
        manager = PooledConnectionManager()
        manager.register_peer(PEER, server.url)
        found: list[Any] = []

        async def several() -> None:
            found.extend(await asyncio.gather(*(manager.get(PEER, "/") for _ in range(5))))

        for _ in range(2):
            asyncio.run(several())
        threads = [threading.Thread(target=asyncio.run, args=(several(),)) for _ in range(3)]
        for each in threads:
            each.start()
        for each in threads:
            each.join(30)
        assert found == [OK] * 25
        asyncio.run(manager.stop())


# -- life of the manager


async def test_start_twice_starts_nothing_twice() -> None:
    async with make_manager() as manager:
        before = asyncio.all_tasks()
        await manager.start()
        await manager.start()
        assert asyncio.all_tasks() == before


async def test_stop_is_complete_and_no_end() -> None:
    await import_errors()  # or the first request that fails would wait for that, and for nothing else
    here = threading.Event()
    with ScriptedServer(FLAWLESS, [request(), tell(here), hang()], FLAWLESS) as server:
        async with manager_for(server.url) as manager:
            assert await manager.get(PEER, "/") == OK
            manager.register_peer("other", server.url)
            asking = asyncio.create_task(manager.get("other", "/"))
            await asyncio.to_thread(here.wait, 10)
            before = asyncio.all_tasks()
            await manager.stop()
            assert asking.done()
            assert await outcome(asking) == "PeerNotRegisteredError"
            kept = (manager._sessions, manager._pools, manager._circuit_breakers, manager._metrics, manager._natives)
            assert [len(each) for each in kept] == [0] * 5
            assert asyncio.all_tasks() <= before
            await asyncio.to_thread(server.connections[0].done.wait, 10)
            assert server.connections[0].client_gone
            await manager.stop()
            await manager.start()
            manager.register_peer(PEER, server.url)
            assert await manager.get(PEER, "/") == OK
            assert (await manager.get_metrics(PEER))["total_requests"] == 1


# -- PeerService, and unsolicited bytes


async def test_what_a_peer_service_needs_of_the_pool() -> None:
    """That service builds the pool from its own parameters and then sends through it: as far as the pool goes."""
    with ScriptedServer(FLAWLESS) as server:
        manager = PooledConnectionManager(4, 2, 15)
        assert manager
        assert (manager.default_max_connections, manager.default_max_keepalive) == (4, 2)
        assert manager.default_keepalive_timeout == 15
        config = manager.register_peer(PEER, server.url)
        assert (config.max_connections, config.max_keepalive, config.keepalive_timeout) == (4, 2, 15)
        for _ in range(5):
            assert await manager.post(PEER, "/message", json={"n": 1}) == OK
        assert len(server.connections) == 1  # one connection for all sends, not one each
        await manager.stop()


async def test_bytes_on_an_idle_connection_are_nobodys_answer() -> None:
    with ScriptedServer(MISBEHAVIOURS["bytes on an idle connection"].script, FLAWLESS) as server:
        async with manager_for(server.url) as manager:
            assert await manager.get(PEER, "/") == OK
            await asyncio.to_thread(server.connections[0].done.wait, 10)
            assert await manager.get(PEER, "/") == OK
            assert [len(each.requests) for each in server.connections] == [1, 1]


@pytest.mark.usefixtures("both_paths")
async def test_json_that_is_nested_too_deeply_is_a_value_error() -> None:
    nested: list[Any] = []
    for _ in range(200_000):
        nested = [nested]
    deep = answer(b"[" * 200_000, headers={"Content-Type": "application/json"})
    with ScriptedServer([forever(request(), send(deep))]) as server:
        async with manager_for(server.url) as manager:
            with pytest.raises(ValueError, match="nested too deeply"):
                await manager.post(PEER, "/", json=nested)
            assert server.requests == []
            with pytest.raises(json.JSONDecodeError, match="nested too deeply"):
                await manager.get(PEER, "/")
