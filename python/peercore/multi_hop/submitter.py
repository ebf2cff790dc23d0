"""Puts this node's own messages into the queue, and reports how they end.

The router calls `submit` for messages that the C++ fast path does not handle. A message that cannot be signed or stored
is withdrawn again. The core only collects results, so `report_outcomes` fetches them after each send, receive and
timer.
"""

from __future__ import annotations

from typing import Any

from peercore import _core
from peercore.multi_hop.backlog import Backlog
from peercore.multi_hop.signatures import Signatures
from peercore.multi_hop.trace import HopTrace
from peercore.multi_hop.types import DeliveryConfirmation
from peercore.queue.errors import QueueFull


class HopSubmitter:
    """Signs and stores new messages, and owns the confirmations that callers may be waiting for."""

    def __init__(
        self, forwarding: _core.HopForwarding, signatures: Signatures, backlog: Backlog | None, trace: HopTrace
    ) -> None:
        self._forwarding = forwarding
        self._signatures = signatures
        self._backlog = backlog
        self._trace = trace
        self._confirmations: dict[str, DeliveryConfirmation] = {}

    async def submit(
        self, destination: str, payload: Any, ttl_s: int, confirmation: DeliveryConfirmation | None
    ) -> tuple[str | None, str | None]:
        """Queue a message. Return its id and None, or None and the reason for refusing it."""
        message_id, reason = self._forwarding.submit(destination, payload, ttl_s, confirmation is not None)
        if reason:
            return None, reason
        if confirmation is not None:
            self._confirmations[message_id] = confirmation
        self._trace.record(message_id, "submitted", destination)
        try:
            self._signatures.sign(self._forwarding, message_id)
            if self._backlog is not None:
                await self._backlog.store(message_id)
                self.report_outcomes()
        except BaseException as error:
            self._forwarding.withdraw(message_id)
            self._confirmations.pop(message_id, None)
            if isinstance(error, QueueFull):
                self._forwarding.count_refused()
                return None, "queue_full"
            raise
        return message_id, None

    def report_outcomes(self) -> None:
        """Sign the confirmations that this node sends, resolve those that it awaits, and update the backlog."""
        for message_id in self._forwarding.unsigned_confirmations():
            self._signatures.sign(self._forwarding, message_id)
        for message_id, delivered, reason in self._forwarding.confirmations():
            confirmation = self._confirmations.pop(message_id, None)
            if confirmation is not None:
                confirmation.settle(delivered, reason or None)
            self._trace.record(message_id, "delivered" if delivered else reason, "")
        if self._backlog is not None:
            self._backlog.flush_soon()

    def fail_confirmations(self) -> None:
        """Resolve every pending confirmation to False, because the router has stopped."""
        for confirmation in self._confirmations.values():
            confirmation.settle(False, "stopped")
        self._confirmations.clear()
