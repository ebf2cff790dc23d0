"""Peer services and registries for the tests of the message router."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

from peercore.errors import RetryLater
from peercore.services.message_router import MessageRouter

Sent = tuple[str, str, Any]


class Peers:
    """A peer service that keeps what it is given. down: peers that nothing arrives at. act: awaited in every send."""

    def __init__(self, *peers: str, down: tuple[str, ...] = (), act: Callable[[str], Awaitable[Any]] | None = None):
        self.peers = {peer: f"http://{peer}" for peer in peers}
        self.down = set(down)
        self.act = act
        self.sent: list[Sent] = []
        self.reached: list[str] = []

    async def send_message(self, target_id: str, message_type: str, payload: Any) -> bool:
        self.sent.append((target_id, message_type, payload))
        if self.act is not None:
            await self.act(target_id)
        arrived = target_id in self.peers and target_id not in self.down
        if arrived:
            self.reached.append(target_id)
        return arrived

    async def broadcast_message(self, message_type: str, payload: Any) -> dict[str, bool]:
        return {peer: await self.send_message(peer, message_type, payload) for peer in self.peers}

    @property
    def targets(self) -> list[str]:
        return [target for target, _, _ in self.sent]


class DecliningPeers(Peers):
    """Raises RetryLater instead of returning False, so that an anycast tries another agent."""

    async def send_message(self, target_id: str, message_type: str, payload: Any) -> bool:
        if await super().send_message(target_id, message_type, payload):
            return True
        raise RetryLater(1)


class DiscoveringPeers(DecliningPeers):
    """Also reaches the agents whose address the router passes. `addresses` has that argument of each send."""

    def __init__(self, *peers: str, **options: Any) -> None:
        super().__init__(*peers, **options)
        self.addresses: list[str | None] = []

    async def send_message(
        self, target_id: str, message_type: str, payload: Any, registry_address: str | None = None
    ) -> bool:
        self.addresses.append(registry_address)
        if registry_address is None or target_id in self.down:
            return await super().send_message(target_id, message_type, payload)
        self.sent.append((target_id, message_type, payload))
        self.reached.append(target_id)
        return True


class PlainPeers(Peers):
    """The same without async."""

    def send_message(self, target_id: str, message_type: str, payload: Any) -> bool:  # type: ignore[override]
        self.sent.append((target_id, message_type, payload))
        return target_id in self.peers and target_id not in self.down

    def broadcast_message(self, message_type: str, payload: Any) -> dict[str, bool]:  # type: ignore[override]
        return {peer: self.send_message(peer, message_type, payload) for peer in self.peers}


class Agents:
    """A registry in which the given agents can do everything."""

    def __init__(self, *agents: str, capability: str = "cap") -> None:
        self.agents = [SimpleNamespace(entity_id=agent, endpoint=f"http://{agent}") for agent in agents]
        self.capability = capability

    def find_by_capability(self, capability: str) -> list[Any]:
        return list(self.agents) if capability == self.capability else []


def router_for(service: Any, *agents: str, **options: Any) -> MessageRouter:
    """A router over `service`, with `agents` that have the capability "cap"."""
    router = MessageRouter(service, **options)
    router.registry = Agents(*agents)
    return router


@contextmanager
def python_deliveries() -> Iterator[list[str]]:
    """Yield the names of the Python methods that routers hand messages to. It stays empty on the native path."""
    called: list[str] = []

    def recording(name: str) -> Any:
        method = getattr(MessageRouter, name)

        def record(*arguments: Any, **keywords: Any) -> Any:
            called.append(name)
            return method(*arguments, **keywords)

        return patch.object(MessageRouter, name, record)

    with ExitStack() as stack:
        for name in dir(MessageRouter):
            if name.startswith(("_deliver", "_continue")):
                stack.enter_context(recording(name))
        yield called


async def hang(_: str) -> None:
    await asyncio.Event().wait()


async def refuse(target: str) -> None:
    raise ConnectionError(f"no way to {target}")
