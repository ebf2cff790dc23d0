"""The message routers that the parity tests run on, and the peer service that they send through."""

from __future__ import annotations

import importlib
from dataclasses import dataclass
from types import ModuleType, SimpleNamespace
from typing import Any

from baseline_modules import baseline

BASELINE = "baseline"
NATIVE = "native"
NATIVE_V1_2 = "native, compat v1.2"
SIDES = (BASELINE, NATIVE, NATIVE_V1_2)


class Peers:
    """A peer service like v1.2's: unknown peers and those that are `down` get nothing."""

    def __init__(self, *peers: str, down: tuple[str, ...] = ()) -> None:
        self.peers = {peer: f"http://{peer}" for peer in peers}
        self.down = down
        self.sent: list[tuple[str, str, Any]] = []

    async def send_message(self, target_id: str, message_type: str, payload: Any) -> bool:
        self.sent.append((target_id, message_type, payload))
        return target_id in self.peers and target_id not in self.down

    async def broadcast_message(self, message_type: str, payload: Any) -> dict[str, bool]:
        return {peer: await self.send_message(peer, message_type, payload) for peer in self.peers}


@dataclass(frozen=True)
class Side:
    """One implementation: its module, and how to make its objects."""

    name: str
    module: ModuleType

    def router(self, service: Any = None, *agents: str) -> Any:
        """Make a router over `service` whose registry has `agents`, all with the capability "cap"."""
        router = self.module.MessageRouter(service, **({"compat": "v1.2"} if self.name == NATIVE_V1_2 else {}))
        found = [SimpleNamespace(entity_id=agent, endpoint=f"http://{agent}") for agent in agents]
        router.registry = SimpleNamespace(find_by_capability=lambda capability: found if capability == "cap" else [])
        return router

    def strategy(self, value: str) -> Any:
        return self.module.RoutingStrategy(value)


def side(name: str) -> Side:
    """Make the side called `name`."""
    native = "peercore.services.message_router"
    return Side(name, baseline("message_router") if name == BASELINE else importlib.import_module(native))


def fields_of(result: Any) -> tuple[Any, ...]:
    """A result without its time."""
    return (result.success, result.message_id, result.recipients, result.failed_recipients, result.errors)
