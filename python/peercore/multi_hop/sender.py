"""Hands queued messages to their next hops, and records the responses.

The dispatcher's task for a hop normally runs `send_batches`. If the application has overridden v1.2's `_send_to_peer`
or `_forward_message`, it runs `send_singly`, so that the override sees every message. Either way, messages are claimed
with `forwarding.take` or `take_one`, and `forwarding.settle` then decides from the response whether to retry.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable
from typing import Any

from peercore import _core
from peercore.multi_hop.dispatch import HopDispatcher
from peercore.multi_hop.links import HopLinks, PrivateHops
from peercore.multi_hop.trace import HopTrace
from peercore.multi_hop.transport import MAX_BATCH_BYTES, HopTransport

ACCEPTED = ("accepted", "accepted_ex")


class HopSender:
    """Owns the router's transport. It calls `report_outcomes` whenever messages may have left the queue."""

    def __init__(
        self,
        forwarding: _core.HopForwarding,
        dispatcher: HopDispatcher,
        trace: HopTrace,
        report_outcomes: Callable[[], None],
    ) -> None:
        self.transport: HopTransport | HopLinks | PrivateHops | None = None
        self._forwarding = forwarding
        self._dispatcher = dispatcher
        self._trace = trace
        self._report_outcomes = report_outcomes

    async def close(self) -> None:
        """Close the transport. Every hop is unreachable until there is a new one."""
        if self.transport is not None:
            await self.transport.close()
            self.transport = None

    async def send_batches(self, hop: str) -> None:
        """Send all messages that are due for a next hop."""
        while (transport := self.transport) is not None:
            ids, texts = self._forwarding.take(hop, transport.max_batch_size(hop), MAX_BATCH_BYTES)
            if not ids:
                return
            self._record_responses(hop, ids, await transport.send(hop, texts))
        await asyncio.sleep(1.0)  # an override of `_send_to_peer` was removed, and `start` has not been called
        self._forwarding.release(hop)

    async def send_singly(self, hop: str, forward: Callable[[str], Awaitable[bool]]) -> None:
        """Pass the id of each message that is due for a next hop to `forward`, which may or may not use `send_one`."""
        forwarding = self._forwarding
        while (message_id := forwarding.first_waiting(hop)) is not None:
            accepted = await forward(message_id)
            # If `forward` bypassed `send_one`, the message still waits, and its result must be recorded here.
            if forwarding.first_waiting(hop) == message_id and forwarding.take_one(message_id) is not None:
                self._record_responses(hop, [message_id], ["accepted" if accepted else "error"])

    async def send_one(self, message_id: str, override: Callable[[str, Any], Awaitable[bool]] | None) -> bool:
        """Send a message through `override`, or else the transport. Return whether the next hop accepted it."""
        claimed = self._forwarding.take_one(message_id)
        if claimed is None:
            self._report_outcomes()
            return False
        hop, text = claimed
        try:
            if override is not None:
                response = "accepted" if await override(hop, json.loads(text)) else "error"
            else:
                response = await self.transmit(hop, text)
        except (Exception, asyncio.CancelledError) as error:
            self._record_responses(hop, [message_id], ["error" if isinstance(error, Exception) else "unsent"])
            raise
        self._record_responses(hop, [message_id], [response])
        return response in ACCEPTED

    async def transmit(self, hop: str, text: bytes) -> str:
        """Send JSON text, and return the hop's response without recording it."""
        return "unreachable" if self.transport is None else (await self.transport.send(hop, [text]))[0]

    def _record_responses(self, hop: str, ids: list[str], responses: list[str]) -> None:
        self._forwarding.settle(hop, ids, responses)
        if self._trace.size:
            for message_id, response in zip(ids, responses, strict=False):
                self._trace.record(message_id, response, hop)
        self._report_outcomes()
        self._dispatcher.wake()
