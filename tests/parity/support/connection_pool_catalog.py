"""The connection pool, as the tests of what all services share need it."""

from __future__ import annotations

import atexit
import functools
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import ExitStack
from types import ModuleType
from typing import Any

from baseline_modules import baseline
from service_forms import Class, Dataclass, Method, SelfCall, Service, Suspending

from tests.servers import asgi

_PEER = "x"
_ID = (_PEER,), {"peer_id": _PEER}
_MESSAGE = {"n": 1}


class _Socket:
    """A websocket without a state."""

    async def accept(self) -> None:
        """Accepted."""

    async def close(self, code: int = 1000, reason: str | None = None) -> None:
        """Closed."""

    async def send_json(self, data: Any, mode: str = "text") -> None:
        """Sent."""

    async def receive_json(self, mode: str = "text") -> Any:
        return _MESSAGE


class _Answer:
    """What aiohttp's session would answer, without a connection that outlives its loop."""

    status = 200
    headers = {"Content-Type": "application/json"}  # noqa: RUF012

    async def json(self) -> Any:
        return {"text": "grüße"}

    async def __aenter__(self) -> _Answer:
        return self

    async def __aexit__(self, *_: object) -> None:
        """Released."""


class _Session:
    """An aiohttp session that needs no loop to be closed on."""

    closed = False

    def request(self, method: str, url: str, **_: Any) -> _Answer:
        return _Answer()

    async def close(self) -> None:
        self.closed = True


@functools.cache
def _url() -> str:
    """Return the URL of a server that runs until the end of the tests."""
    stack = ExitStack()
    atexit.register(stack.close)
    return stack.enter_context(asgi.running()).url


def _with_a_peer(manager: Any) -> None:
    if isinstance(manager, baseline("connection_pool").PooledConnectionManager):
        manager.register_peer(_PEER, "http://127.0.0.1")
        manager._sessions[_PEER] = _Session()
    else:
        manager.register_peer(_PEER, _url())


def _manager(module: ModuleType) -> Any:
    manager = module.PooledConnectionManager()
    _with_a_peer(manager)
    return manager


def _manager_state(manager: Any) -> Any:
    pools = {each: vars(config) for each, config in manager._pools.items()}
    states = {each: breaker.state.value for each, breaker in manager._circuit_breakers.items()}
    return pools, states, {each: vars(metrics) for each, metrics in manager._metrics.items()}


def _sockets_state(pool: Any) -> Any:
    queues = {each: list(queue) for each, queue in pool._message_queues.items()}
    return list(pool._configs), list(pool._connections), dict(pool._states), queues, list(pool._heartbeat_tasks)


def _suspending_get(module: ModuleType, body: Callable[[], Awaitable[Any]]) -> Callable[[], Coroutine[Any, Any, Any]]:
    class Suspending(module.PooledConnectionManager):  # type: ignore[name-defined,misc]
        async def request(self, *arguments: Any, **options: Any) -> Any:
            await body()
            return {"from": "override"}

    return functools.partial(Suspending().get, _PEER, "/json")


async def _answers(*_: Any, **__: Any) -> Any:
    return {"from": "override"}


def _is_override(result: Any) -> bool:
    return bool(result == {"from": "override"})


_GET = Method("get", "(self, peer_id, path)", (_PEER, "/json"), {"peer_id": _PEER, "path": "/json"}, any_keyword=True)
_SINK = "/status/200"
_POST = Method("post", "(self, peer_id, path)", (_PEER, _SINK), {"peer_id": _PEER, "path": _SINK}, any_keyword=True)
_REQUEST = (_PEER, "GET", "/json"), {"peer_id": _PEER, "method": "GET", "path": "/json", "read_response": True}
_REGISTERED = (_PEER, "http://x"), {"peer_id": _PEER, "base_url": "http://x"}
_ENDPOINT = (_PEER, "ws://x"), {"peer_id": _PEER, "endpoint_url": "ws://x", "message_handler": None}
_METRICS = Method("get_metrics", "(self, peer_id=None)", (), {"peer_id": None})
_STATES = Method("get_circuit_states", "(self)")

_SOCKET_METHODS = (
    Method("start", "(self)"),
    Method("stop", "(self)"),
    Method("register_peer", "(self, peer_id, endpoint_url, message_handler=None)", *_ENDPOINT, False, any_keyword=True),
    Method("unregister_peer", "(self, peer_id)", *_ID, is_async=False),
    Method(
        "accept_connection",
        "(self, peer_id, websocket)",
        (_PEER, _Socket()),
        {"peer_id": _PEER, "websocket": _Socket()},
    ),
    Method("send_message", "(self, peer_id, message)", (_PEER, _MESSAGE), {"peer_id": _PEER, "message": _MESSAGE}),
    Method("broadcast", "(self, message, exclude=None)", (_MESSAGE,), {"message": _MESSAGE, "exclude": None}),
    Method("receive_message", "(self, peer_id)", *_ID),
    Method("get_connection_state", "(self, peer_id)", *_ID, is_async=False),
    Method("is_connected", "(self, peer_id)", *_ID, is_async=False),
    Method("get_connected_peers", "(self)", is_async=False),
    _METRICS,
    _STATES,
)

CONNECTION_POOL = Service(
    "connection_pool",
    classes=(
        Class(
            "PooledConnectionManager",
            _manager,
            "(default_max_connections=10, default_max_keepalive=5, default_keepalive_timeout=30)",
            (
                Method("start", "(self)"),
                Method("stop", "(self)"),
                Method("register_peer", "(self, peer_id, base_url)", *_REGISTERED, False, any_keyword=True),
                Method("unregister_peer", "(self, peer_id)", ("unknown",), {"peer_id": "unknown"}, False),
                Method("request", "(self, peer_id, method, path, read_response=True)", *_REQUEST, any_keyword=True),
                _GET,
                _POST,
                _METRICS,
                _STATES,
            ),
            _manager_state,
            prepare=_with_a_peer,
        ),
        Class(
            "CircuitBreaker",
            lambda module: module.CircuitBreaker(),
            "(failure_threshold=5, recovery_timeout=30.0, half_open_max_calls=3)",
            (
                Method("can_execute", "(self)"),
                Method("record_success", "(self)"),
                Method("record_failure", "(self)"),
                Method("record_completion", "(self)"),
            ),
            lambda breaker: (breaker.state, breaker.failure_count, breaker.success_count, breaker._in_flight),
        ),
        Class(
            "WebSocketConnectionPool",
            lambda module: module.WebSocketConnectionPool(),
            "(default_reconnect_interval=5.0, default_max_reconnect_attempts=10, default_heartbeat_interval=30.0)",
            _SOCKET_METHODS,
            _sockets_state,
        ),
    ),
    functions=(
        Method("get_connection_pool", "()", is_async=False),
        Method("get_websocket_pool", "()", is_async=False),
        Method("init_connection_pool", "()"),
        Method("init_websocket_pool", "()"),
        Method("shutdown_connection_pool", "()"),
        Method("shutdown_websocket_pool", "()"),
    ),
    dataclasses=(
        Dataclass("PeerConnectionPool", "'x', 'http://x'", "'x', 'http://x', 1, 2, 3, 4.0, 5.0, 6, 7, 8.0, 9"),
        Dataclass("ConnectionMetrics", "", "1, 2, 3, 4, 5, 6.0, 7.0"),
        Dataclass("WebSocketConnectionConfig", "'x', 'ws://x'", "'x', 'ws://x', 1.0, 2, 3.0, 4.0, 5, 6.0, 7, 8"),
        Dataclass("WebSocketMetrics", "", "1, 2, 3, 4, 5, 6.0, 7.0"),
    ),
    self_calls=tuple(
        SelfCall("PooledConnectionManager", method, "", "request", _answers, _is_override, is_native=False)
        for method in (_GET, _POST)
    ),
    suspending=Suspending(_suspending_get, "request", _is_override),
    sample="asyncio.run(module.PooledConnectionManager().get_metrics())",
)
