"""The multi-hop router, as the tests that all services share need it."""

from __future__ import annotations

from types import ModuleType, SimpleNamespace
from typing import Any

from baseline_modules import baseline
from service_forms import Class, Dataclass, Method, Service

_PAYLOAD = {"n": 1}
_INCOMING = {
    "message_id": "m1",
    "forward": {
        "original_sender": "x",
        "final_destination": "there",
        "path": ["x"],
        "hop_count": 0,
        "max_hops": 10,
        "ttl": 60,
    },
    "payload": _PAYLOAD,
}
_TIMES = "datetime.datetime(2026, 1, 2, tzinfo=datetime.timezone.utc)"
_ENTRY = f"'there', 'hop', 2, 1, ['hop'], {_TIMES}"
_MESSAGE = f"'m1', 'a', 'b', {{'n': 1}}, ['a'], 0, 10, 3600, {_TIMES}, {_TIMES}"


class _Session:
    """An aiohttp session that needs no loop to be closed on: v1.2's `start` makes one, and not every test stops it."""

    def __init__(self, **_: Any) -> None:
        """Opens nothing."""

    async def close(self) -> None:
        """Closed."""


vars(baseline("multi_hop_router"))["aiohttp"] = SimpleNamespace(ClientSession=_Session, ClientTimeout=dict)


async def _handler(payload: Any) -> None:
    """Takes a message."""


def _with_a_route(router: Any) -> None:
    router.add_route("there", "hop", 2, ["hop"])


def _router(module: ModuleType) -> Any:
    router = module.MultiHopRouter("here")
    _with_a_route(router)
    return router


def _state(router: Any) -> Any:
    messages = [(each.final_destination, each.payload) for each in router._message_queue.values()]
    return messages, sorted(router._routing_table), sorted(router._message_handlers), router.get_stats()


MULTI_HOP_ROUTER = Service(
    "multi_hop_router",
    classes=(
        Class(
            "MultiHopRouter",
            _router,
            "(entity_id, storage_path=None, max_queue_size=1000, default_ttl=3600)",
            (
                Method("start", "(self)"),
                Method("stop", "(self)"),
                Method(
                    "add_route",
                    "(self, destination, next_hop, metric, path, is_direct=False)",
                    ("there", "better", 1, ["better"]),
                    {"destination": "new", "next_hop": "hop", "metric": 1, "path": [], "is_direct": True},
                    is_async=False,
                ),
                Method("remove_route", "(self, destination)", ("there",), {"destination": "there"}, is_async=False),
                Method("get_route", "(self, destination)", ("there",), {"destination": "there"}, is_async=False),
                Method(
                    "send_message",
                    "(self, destination, payload, ttl=None)",
                    ("there", _PAYLOAD),
                    {"destination": "there", "payload": _PAYLOAD, "ttl": 60},
                ),
                Method(
                    "handle_incoming_message",
                    "(self, sender, message_data)",
                    ("x", _INCOMING),
                    {"sender": "x", "message_data": _INCOMING},
                ),
                Method(
                    "register_handler",
                    "(self, message_type, handler)",
                    ("note", _handler),
                    {"message_type": "note", "handler": _handler},
                    is_async=False,
                ),
                Method("get_stats", "(self)", is_async=False),
            ),
            _state,
            ("here",),
            _with_a_route,
        ),
    ),
    functions=(
        Method("init_multi_hop_router", "(entity_id, storage_path=None)", ("here",), is_async=False),
        Method("get_multi_hop_router", "()", is_async=False),
    ),
    dataclasses=(
        Dataclass("RoutingEntry", _ENTRY, f"{_ENTRY}, True"),
        Dataclass(
            "QueuedMessage", _MESSAGE, f"{_MESSAGE}, {_TIMES}, module.MessageStatus.FAILED, 2, 5, True, {_TIMES}"
        ),
    ),
    self_calls=(),
    suspending=None,
    sample="module.MultiHopRouter('here').get_stats()['queue_size']",
)
