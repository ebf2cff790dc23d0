"""What a delivery worker asks of the queue: claims, leases, outcomes."""

from __future__ import annotations

import random

from peercore.queue import codec
from peercore.queue.handle import QueueHandle
from peercore.queue.messages import Claim


class QueueLeases(QueueHandle):
    """The private side between DeliveryWorker and the queue. A lease ends by itself when its time is over."""

    async def _claim(
        self,
        owner: str,
        *,
        lease_s: float,
        recipients: int,
        per_recipient: int,
        after: str = "",
        named: dict[str, bool] | None = None,
        in_order: bool = True,
    ) -> Claim:
        """Lease to `owner` the first messages of up to `recipients` recipients that are not marked offline.

        after: the last claim's cursor. named: look at these recipients alone; those with True are served regardless of
        their back-off and mark. in_order: stop at a recipient's first message whose retry is not due, and pass over
        recipients of whom somebody holds a message.
        """
        found = await self._change(
            "claim", self._factory, owner, lease_s, recipients, per_recipient, after, named or {}, in_order, self._now()
        )
        claim = Claim(*found)
        if claim.corrupt:
            self._tell_unreadable()
        return claim

    async def _renew(self, owner: str, message_ids: list[str], lease_s: float, alone: bool = False) -> list[str]:
        """Prolong what `owner` still holds of these messages; the ids of those.

        alone: the worker sends nothing else, so if the lease runs out, that counts as a failed attempt.
        """
        held: list[str] = await self._change("renew", owner, list(message_ids), lease_s, self._now(), alone)
        return held

    async def _release(self, owner: str, message_ids: list[str]) -> int:
        """Give leases back; how many there were."""
        released: int = await self._change("release", owner, list(message_ids))
        return released

    async def _complete(self, message_id: str, owner: str) -> bool:
        """Mark delivered; False for an unknown id. A late acknowledgement is true, whoever holds the lease by now."""
        known: bool = await self._change("mark_delivered", message_id, self._now())
        return known

    async def _fail(self, message_id: str, error: str, owner: str, give_up: bool = False) -> str:
        """Record a failed attempt: "retry", "dead", or "lost" when the message is no longer the owner's to judge."""
        outcome: str = await self._change(
            "mark_failed", message_id, codec.reason(error), owner, self._now(), random.random(), True, give_up
        )
        return outcome
