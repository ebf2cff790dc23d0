"""Where the native connection pool differs from v1.2 over HTTP on purpose: what each gives, and why.

Everything not listed here or in websocket_pool_differences.py is the same on both sides; the parity tests hold the two
to that. Each entry is a scenario that runs on the baseline, the native pool and the native one with ``compat="v1.2"``.
"""

from __future__ import annotations

import asyncio
import gc
import warnings
from collections.abc import Callable
from contextlib import closing
from typing import Any

from connection_pool_sides import BASELINE, PEER, Side, outcome
from difference import Difference

from tests.servers.misbehaviour import BODY, FLAWLESS, WHOLE
from tests.servers.scripted import ScriptedServer, Step, answer, forever, hang, json_answer, pause, request, send

_BUSY: list[Step] = [forever(request(), send(answer(status=503)))]


async def _requests_seen(side: Side, script: list[Step], method: str, **options: Any) -> int:
    """How often a server with this script is asked by one request with two attempts."""
    with ScriptedServer(script) as server:
        manager = side.manager(server.url, **{"max_retries": 2, **options})
        await outcome(manager.request(PEER, method, "/"))
        return len(server.requests)


async def _post_again(side: Side) -> Any:
    return await _requests_seen(side, _BUSY, "POST")


async def _rejection(side: Side) -> Any:
    with ScriptedServer([request(), send(json_answer(b'"no"', 401))]) as server:
        return await outcome(side.manager(server.url).get(PEER, "/"))


async def _timeout_again(side: Side) -> Any:
    return await _requests_seen(side, [request(), hang()], "GET", total_timeout=0.5)


async def _timeout_text(side: Side) -> Any:
    with ScriptedServer([request(), hang()]) as server:
        try:
            await side.manager(server.url, total_timeout=0.05).post(PEER, "/")
        except TimeoutError as error:
            return str(error)


async def _breaker_of_one_request(side: Side) -> Any:
    with ScriptedServer(_BUSY) as server:
        manager = side.manager(server.url, max_retries=2)
        await outcome(manager.get(PEER, "/"))
        return manager._circuit_breakers[PEER].failure_count


async def _retry_after(side: Side) -> Any:
    script = [request(), send(answer(status=503, headers={"Retry-After": "2"})), forever(request(), send(WHOLE))]
    with ScriptedServer(script) as server:
        manager = side.manager(server.url, max_retries=2)
        await manager.get(PEER, "/")
        return round(sum(side.delays))


async def _server_error_status(side: Side) -> Any:
    with ScriptedServer(_BUSY) as server:
        try:
            await side.manager(server.url).get(PEER, "/")
        except Exception as error:
            return getattr(error, "status", None)


async def _bad_body_counted(side: Side) -> Any:
    with ScriptedServer([forever(request(), send(json_answer(b"{")))]) as server:
        manager = side.manager(server.url)
        await outcome(manager.get(PEER, "/"))
        found = await manager.get_metrics(PEER)
        return found["total_requests"], found["successful_requests"], found["failed_requests"]


async def _average(side: Side) -> Any:
    metrics = side.module.ConnectionMetrics()
    metrics.record_failure()
    metrics.record_success(100.0)
    return metrics.avg_response_time_ms


async def _probes(side: Side) -> Any:
    breaker = side.breaker(failure_threshold=1, recovery_timeout=0.02)
    await breaker.record_failure()
    await asyncio.sleep(0.05)
    first = await breaker.can_execute()
    breaker.recovery_timeout = 30.0
    return [first, *[await breaker.can_execute() for _ in range(6)]].count(True)


async def _late_failure(side: Side) -> Any:
    breaker = side.breaker(failure_threshold=1, recovery_timeout=0.2)
    await breaker.record_failure()
    await asyncio.sleep(0.15)
    await breaker.record_failure()
    await asyncio.sleep(0.1)
    return await breaker.can_execute()


async def _no_attempts(side: Side) -> Any:
    with ScriptedServer(FLAWLESS) as server:
        return await outcome(side.manager(server.url, max_retries=0).get(PEER, "/"))


async def _no_slash(side: Side) -> Any:
    with ScriptedServer(FLAWLESS) as server:
        found = await outcome(side.manager(server.url).get(PEER, "path"))
        return found if isinstance(found, str) else server.requests[0].target


async def _unknown_keyword(side: Side) -> Any:
    try:
        return side.manager().register_peer("p", "http://p", no_such_option=1).peer_id
    except TypeError:
        return "TypeError"


async def _half_open_calls(side: Side) -> Any:
    return side.manager().register_peer("p", "http://p", half_open_max_calls=7).half_open_max_calls


async def _refusal_class(side: Side) -> Any:
    return issubclass(side.module.CircuitBreakerOpenError, side.module.ConnectionPoolError)


async def _unread_response(side: Side) -> Any:
    with ScriptedServer(FLAWLESS) as server:
        response = await side.manager(server.url).get(PEER, "/", read_response=False)
        found = await outcome(response.read())
        response.release()
        return response.status, found


async def _saturation(side: Side) -> Any:
    with ScriptedServer([request(), hang()]) as server:
        manager = side.manager(server.url, max_connections=1, connect_timeout=0.03)
        first = asyncio.create_task(manager.get(PEER, "/"))
        await asyncio.to_thread(server.wait_until, lambda: len(server.requests) == 1)
        await outcome(manager.get(PEER, "/"))
        first.cancel()
        await asyncio.wait([first])
        return manager._circuit_breakers[PEER].failure_count


async def _registered_anew(side: Side) -> Any:
    with ScriptedServer([forever(request(), pause(0.02), send(WHOLE))]) as server:
        manager = side.manager(server.url, max_connections=1)
        await manager.get(PEER, "/")
        manager.register_peer(PEER, server.url, max_connections=4, max_retries=1)
        await asyncio.gather(*(manager.get(PEER, "/") for _ in range(8)))
        return len(server.connections) > 1, (await manager.get_metrics(PEER))["total_requests"]


async def _outside_a_loop(side: Side) -> Any:
    def work(manager: Any) -> str:
        with closing(asyncio.new_event_loop()) as loop:
            loop.run_until_complete(manager.get(PEER, "/"))
            session = manager._sessions[PEER]
            found = _unregistered(manager)
            if side.name == BASELINE:
                loop.run_until_complete(session.close())
            loop.run_until_complete(manager.stop())
        return found

    return await _in_a_thread(side, work)


def _unregistered(manager: Any) -> str:
    try:
        manager.unregister_peer(PEER)
    except RuntimeError as error:
        return type(error).__name__
    return "unregistered"


async def _second_loop(side: Side) -> Any:
    def work(manager: Any) -> str:
        with closing(asyncio.new_event_loop()) as first:
            first.run_until_complete(manager.get(PEER, "/"))
        with closing(asyncio.new_event_loop()) as second:
            found = second.run_until_complete(outcome(manager.get(PEER, "/")))
            second.run_until_complete(manager.stop())
        return str(found)

    return await _in_a_thread(side, work)


async def _in_a_thread(side: Side, work: Callable[[Any], str]) -> str:
    """What `work` gives in a thread without a loop. What v1.2 leaves unclosed there goes without a warning."""
    with ScriptedServer(FLAWLESS) as server, warnings.catch_warnings():
        warnings.simplefilter("ignore" if side.name == BASELINE else "error")
        manager = side.module.PooledConnectionManager(**side.compat)
        manager.register_peer(PEER, server.url, max_retries=1)
        found = await asyncio.to_thread(work, manager)
        del manager
        gc.collect()
        return found


async def _started_twice(side: Side) -> Any:
    manager = side.manager()
    await manager.start()
    first = manager._cleanup_task
    await manager.start()
    again = manager._cleanup_task is first
    if first is not None and not again:
        first.cancel()
    return again


async def _metrics_after_stop(side: Side) -> Any:
    with ScriptedServer(FLAWLESS) as server:
        manager = side.manager(server.url)
        await manager.get(PEER, "/")
        await manager.stop()
        return len(await manager.get_metrics())


async def _unasked_answer(side: Side) -> Any:
    with ScriptedServer([request(), send(WHOLE), hang()], FLAWLESS) as server:
        manager = side.manager(server.url)
        assert await manager.get(PEER, "/") == {"ok": True}
        server.connections[0].send(json_answer(b'{"stolen": true}'))  # the server's thread could be late under load
        await asyncio.sleep(0.05)
        return await outcome(manager.get(PEER, "/"))


OK = {"ok": True}

DIFFERENCES = [
    Difference(
        "a 4xx",
        "a rejection must not pass for a result",
        _rejection,
        v1_2="no",
        native="StatusError",
        compat="no",
    ),
    Difference(
        "POST after a 5xx",
        "sent again only when nothing can have happened twice",
        _post_again,
        v1_2=2,
        native=1,
        compat=2,
    ),
    Difference(
        "GET after a total timeout",
        "tried again, as documented",
        _timeout_again,
        v1_2=1,
        native=2,
        compat=1,
    ),
    Difference(
        "text of a total timeout",
        "says what happened; v1.2's is empty",
        _timeout_text,
        v1_2="",
        native="request timed out",
        compat="request timed out",
    ),
    Difference(
        "failures that one request of two attempts is for the breaker",
        "one outcome per request",
        _breaker_of_one_request,
        v1_2=2,
        native=1,
        compat=2,
    ),
    Difference(
        "Retry-After",
        "honoured; v1.2 waits a second whatever the server says",
        _retry_after,
        v1_2=1,
        native=2,
        compat=2,
    ),
    Difference(
        "status of a server error",
        "on the exception; v1.2 has only a text",
        _server_error_status,
        v1_2=None,
        native=503,
        compat=503,
    ),
    Difference(
        "success with a body that does not decode",
        "one outcome, decided after the body; v1.2 counts a success and a failure",
        _bad_body_counted,
        v1_2=(2, 1, 1),
        native=(1, 0, 1),
        compat=(1, 0, 1),
    ),
    Difference(
        "average after a failure",
        "over measured answers; v1.2 divides by failed requests too",
        _average,
        v1_2=50.0,
        native=100.0,
        compat=100.0,
    ),
    Difference(
        "calls admitted while half-open",
        "exactly half_open_max_calls",
        _probes,
        v1_2=4,
        native=3,
        compat=4,
    ),
    Difference(
        "failure while open",
        "the open period counts from the trip; in v1.2 a late failure prolongs it",
        _late_failure,
        v1_2=False,
        native=True,
        compat=True,
    ),
    Difference(
        "max_retries=0",
        "one attempt",
        _no_attempts,
        v1_2="ConnectionPoolError",
        native=OK,
        compat="ConnectionPoolError",
    ),
    Difference(
        "path without a slash",
        "a slash is inserted; v1.2 makes it part of the port",
        _no_slash,
        v1_2="InvalidUrlClientError",
        native="/path",
        compat="/path",
    ),
    Difference(
        "unknown keyword of register_peer",
        "refused by name",
        _unknown_keyword,
        v1_2="p",
        native="TypeError",
        compat="p",
    ),
    Difference(
        "half_open_max_calls of register_peer",
        "honoured",
        _half_open_calls,
        v1_2=3,
        native=7,
        compat=3,
    ),
    Difference(
        "class of the breaker's refusal",
        "caught by who catches ConnectionPoolError, too",
        _refusal_class,
        v1_2=False,
        native=True,
        compat=True,
    ),
    Difference(
        "read_response=False",
        "the response is open, and the caller's to release",
        _unread_response,
        v1_2=(200, "ClientConnectionError"),
        native=(200, BODY),
        compat=(200, BODY),
    ),
    Difference(
        "failures that a saturated pool is for the breaker",
        "the peer is not to blame",
        _saturation,
        v1_2=1,
        native=0,
        compat=0,
    ),
    Difference(
        "registering a peer again",
        "new limits apply and statistics are kept; v1.2 keeps the session and forgets the statistics",
        _registered_anew,
        v1_2=(False, 8),
        native=(True, 9),
        compat=(True, 8),
    ),
    Difference(
        "unregister_peer outside a loop",
        "works",
        _outside_a_loop,
        v1_2="RuntimeError",
        native="unregistered",
        compat="unregistered",
    ),
    Difference(
        "second event loop",
        "any loop",
        _second_loop,
        v1_2="RuntimeError",
        native=str(OK),
        compat=str(OK),
    ),
    Difference(
        "start() twice",
        "nothing more; v1.2 forgets its first task",
        _started_twice,
        v1_2=False,
        native=True,
        compat=True,
    ),
    Difference(
        "metrics after stop()",
        "all is forgotten",
        _metrics_after_stop,
        v1_2=1,
        native=0,
        compat=1,
    ),
    Difference(
        "bytes that arrive on an idle connection",
        "the connection is closed; v1.2 takes them for the next answer",
        _unasked_answer,
        v1_2={"stolen": True},
        native=OK,
        compat=OK,
    ),
]
