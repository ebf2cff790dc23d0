"""The message router, as the tests that all services share need it."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Awaitable, Callable, Coroutine
from types import ModuleType
from typing import Any

from service_forms import Class, Dataclass, Method, Service, Suspending

_MESSAGE = {"msg_type": "note", "n": 1}


class _Peers:
    """A peer service that reaches "b"."""

    peers = {"b": "http://b"}  # noqa: RUF012

    def __init__(self, body: Callable[[], Awaitable[Any]] | None = None) -> None:
        self._body = body

    async def send_message(self, target_id: str, message_type: str, payload: Any) -> bool:
        if self._body is not None:
            await self._body()
        return target_id in self.peers


def _make(module: ModuleType) -> Any:
    router = module.MessageRouter(_Peers())
    _prepare(router)
    return router


def _prepare(router: Any) -> None:
    router.peer_service = _Peers()


def _suspending(module: ModuleType, body: Callable[[], Awaitable[Any]]) -> Callable[[], Coroutine[Any, Any, Any]]:
    ours = "raise_transport_errors" in inspect.signature(module.MessageRouter).parameters
    router = module.MessageRouter(_Peers(body), **({"raise_transport_errors": True} if ours else {}))
    return functools.partial(router.route_message, _MESSAGE, target="b")


_STRATEGY = "<RoutingStrategy.DIRECT: 'direct'>"
_TIME = "datetime.datetime(2026, 1, 2, tzinfo=datetime.timezone.utc)"

MESSAGE_ROUTER = Service(
    "message_router",
    classes=(
        Class(
            "MessageRouter",
            _make,
            "(peer_service=None)",
            (
                Method(
                    "route_message",
                    f"(self, message, strategy={_STRATEGY}, target=None, capability=None)",
                    (_MESSAGE,),
                    {"message": _MESSAGE, "target": "b", "capability": "cap"},
                ),
                Method(
                    "add_route",
                    "(self, destination, next_hop, metric=1)",
                    ("far", "b"),
                    {"destination": "far", "next_hop": "b", "metric": 2},
                    is_async=False,
                ),
                Method("get_routing_table", "(self)", is_async=False),
                Method("get_stats", "(self)", is_async=False),
            ),
            lambda router: (router.get_stats(), router.get_routing_table()),
            prepare=_prepare,
        ),
    ),
    functions=(
        Method("init_router", "(peer_service=None)", is_async=False),
        Method("get_router", "()", is_async=False),
    ),
    dataclasses=(
        Dataclass("RoutingResult", f"False, 'm', [], [], {_TIME}, []", f"True, 'm', ['b'], ['c'], {_TIME}, ['why']"),
    ),
    self_calls=(),
    suspending=Suspending(_suspending, "send_message", lambda result: bool(result.success)),
    sample="module.MessageRouter().get_stats()",
)
