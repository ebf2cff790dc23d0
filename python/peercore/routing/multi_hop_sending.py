"""Sends what waits for a next hop: together, or one by one where a caller overrides a method of v1.2's for that."""

from __future__ import annotations

import asyncio
import json
from typing import TYPE_CHECKING

from peercore.routing.multi_hop_transport import MOST_BYTES

if TYPE_CHECKING:
    from peercore.routing.multi_hop_router import MultiHopRouter


class HopSending:
    """Sends a router's messages and tells the decider what the next hops said."""

    def __init__(self, router: MultiHopRouter) -> None:
        self._router = router

    async def serve(self, hop: str) -> None:
        """Send messages to a next hop until none is left that can be sent to it now."""
        router, forwarding = self._router, self._router._forwarding
        if router._overrides("_send_to_peer", "_forward_message"):
            await self._one_by_one(hop)
            return
        while (transport := router._transport) is not None:
            ids, texts = forwarding.take(hop, transport.most(hop), MOST_BYTES)
            if not ids:
                return
            self._settle(hop, ids, await transport.send(hop, texts))
        await asyncio.sleep(1.0)  # a caller's own `_send_to_peer` was taken away again, and `start` not called yet
        forwarding.release(hop)

    async def _one_by_one(self, hop: str) -> None:
        """Let the caller's methods see every message, as v1.2 does."""
        router, forwarding = self._router, self._router._forwarding
        while (message_id := forwarding.first_waiting(hop)) is not None:
            taken = await router._forward_message(message_id)
            if forwarding.first_waiting(hop) == message_id and forwarding.take_one(message_id) is not None:
                # The override has sent it by itself, so that the decider does not know yet.
                forwarding.settle(hop, [message_id], ["accepted" if taken else "unreachable"])
                self._look()

    async def forward(self, message_id: str) -> bool:
        """Send one message now; whether its next hop took it."""
        router, forwarding = self._router, self._router._forwarding
        taken = forwarding.take_one(message_id)
        if taken is None:
            router._settled()
            return False
        hop, wire = taken
        try:
            answer = await self._send(hop, wire)
        except asyncio.CancelledError:
            self._settle(hop, [message_id], ["unsent"])
            raise
        except Exception:
            self._settle(hop, [message_id], ["unreachable"])
            raise
        self._settle(hop, [message_id], [answer])
        return answer in ("accepted", "accepted_ex")

    async def _send(self, hop: str, wire: bytes) -> str:
        router = self._router
        if router._overrides("_send_to_peer"):
            return "accepted" if await router._send_to_peer(hop, json.loads(wire)) else "unreachable"
        if router._transport is None:
            return "unreachable"
        (answer,) = await router._transport.send(hop, [wire])
        return answer

    def _settle(self, hop: str, ids: list[str], answers: list[str]) -> None:
        self._router._forwarding.settle(hop, ids, answers)
        if self._router._options.trace:
            for message_id, answer in zip(ids, answers, strict=False):
                self._router._trace.note(message_id, answer, hop)
        self._look()

    def _look(self) -> None:
        """Act on an answer: tell who waits for it, and send what can go now, perhaps to another hop."""
        self._router._settled()
        self._router._dispatcher.wake()
