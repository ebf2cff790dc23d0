"""The multi-hop routers that the parity tests run on, each with a transport of the test's."""

from __future__ import annotations

import asyncio
import importlib
from dataclasses import dataclass, field
from types import ModuleType
from typing import Any

from baseline_modules import baseline

BASELINE = "baseline"
NATIVE = "native"
NATIVE_V1_2 = "native, compat v1.2"
SIDES = (BASELINE, NATIVE, NATIVE_V1_2)


@dataclass
class Side:
    """One implementation: its module, and how to make its objects."""

    name: str
    module: ModuleType
    sent: list[tuple[str, Any]] = field(default_factory=list)
    """(next hop, message) of every send, of all routers."""
    away: set[str] = field(default_factory=set)
    """Next hops that do not answer."""

    @property
    def compat(self) -> dict[str, Any]:
        """Options that select the v1.2 side of the decisions, where this side is to behave so."""
        return {"compat": "v1.2"} if self.name == NATIVE_V1_2 else {}

    def plain(self, name: str = "b", *arguments: Any) -> Any:
        """Make a router as it is."""
        return self.module.MultiHopRouter(name, *arguments, **self.compat)

    def router(self, name: str = "b", *arguments: Any) -> Any:
        """Make a router that sends through the test, which callers of v1.2 do by overriding `_send_to_peer`."""
        side = self

        class Router(self.module.MultiHopRouter):  # type: ignore[name-defined,misc]
            async def _send_to_peer(self, peer_id: str, message: Any) -> bool:
                side.sent.append((peer_id, message))
                await asyncio.sleep(0)
                return peer_id not in side.away

        return Router(name, *arguments, **self.compat)


def side(name: str) -> Side:
    """Make the side called `name`."""
    if name == BASELINE:
        return Side(name, baseline("multi_hop_router"))
    return Side(name, importlib.import_module("peercore.services.multi_hop_router"))


async def settled() -> None:
    """Let what runs in the background come to its end."""
    for _ in range(20):
        await asyncio.sleep(0)


def incoming(message_id: Any = "m1", to: Any = "d", payload: Any = None, **forward: Any) -> dict[str, Any]:
    """Return what "a" sends to `to`."""
    return {
        "message_id": message_id,
        "forward": {
            "original_sender": "a",
            "final_destination": to,
            "path": ["a"],
            "hop_count": 0,
            "max_hops": 10,
            "ttl": 3600,
            **forward,
        },
        "payload": {"n": 1} if payload is None else payload,
    }


async def outcome(awaitable: Any) -> Any:
    """Return what it gives, or the name of the exception it raises."""
    try:
        return await awaitable
    except Exception as error:
        return type(error).__name__
