"""Groups delivered messages, so that one call of the store records many.

A delivery is *urgent* if its recipient has nothing else to send until it is recorded. A batch is recorded in the loop
iteration after its first urgent delivery. Without one it waits briefly, because a commit costs more than a fast send.
"""

from __future__ import annotations

import asyncio

from peercore.outbox.lease import Lease

_MAX_WAIT_S = 0.005
"""The deliveries of this period are not recorded yet, so a crash repeats them. `per_recipient` bounds their number."""


class Batch:
    """Deliveries that are recorded together."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.leases: list[Lease] = []
        self._loop = loop
        self._due: asyncio.Future[None] = loop.create_future()

    def add(self, lease: Lease, is_urgent: bool) -> None:
        """Add a delivery."""
        self.leases.append(lease)
        if is_urgent:
            self._end_wait()

    async def wait_until_due(self) -> None:
        """Return when the batch has an urgent delivery, or has waited long enough."""
        if not self._due.done():
            timer = self._loop.call_later(_MAX_WAIT_S, self._end_wait)
            await self._due
            timer.cancel()

    def _end_wait(self) -> None:
        if not self._due.done():
            self._due.set_result(None)
