"""Gets a member's last writes to a replica that keeps running, during a graceful shutdown.

Writes are pushed without an acknowledgement, and among many replicas only to the neighbours in a tree. Those may be
shutting down too, or may need to pull from the author first. So the author asks one replica to pull from it, and waits
for the response. That replica is then responsible for the writes, and hands them over at its own shutdown.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

from peercore.base.race import first_success
from peercore.base.waiting import wait_for
from peercore.mesh.spaces.partners import Partners
from peercore.mesh.spaces.replica import Replica

_TIMEOUT_S = 5.0
_HEAD_START_S = 1.0  # the delay before the next replica is asked in parallel
_ROUNDS = 2  # a request also fails when its peer has just restarted


class Handover:
    """The handover of one space."""

    def __init__(self, replica: Replica, partners: Partners) -> None:
        self.replica = replica
        self._partners = partners
        self._stopping_peers: set[str] = set()
        self._is_accepted = False

    @property
    def is_needed(self) -> bool:
        """Whether a running replica may lack writes of this member, and no hub is known to have them."""
        exchange = self.replica.exchange
        if self._is_accepted or not exchange.has_writes:
            return False
        is_at_hub = not exchange.confirmed_by.isdisjoint(self._partners.hubs_of(self.replica))
        return not is_at_hub and not exchange.confirmed_by.issuperset(self._candidates())

    @property
    def has_failed(self) -> bool:
        """Whether, after `run`, other replicas are running but none is known to have the writes."""
        return self.is_needed and not self.replica.exchange.confirmed_by

    async def run(self) -> None:
        """Return when a replica has accepted the writes, when none can, or at the timeout."""
        with suppress(asyncio.TimeoutError):
            await wait_for(self._ask_candidates(), _TIMEOUT_S)

    def _candidates(self) -> list[str]:
        return [each for each in self._partners.by_durability(self.replica) if each not in self._stopping_peers]

    async def _ask_candidates(self) -> None:
        for _ in range(_ROUNDS):
            if self.is_needed:
                receiver = await first_success(self._candidates(), self._ask, _HEAD_START_S)
                self._is_accepted = receiver is not None

    async def _ask(self, peer_id: str) -> str | None:
        """Return the peer's id if it has accepted the writes."""
        if peer_id in self._partners.hubs_of(self.replica) - self.replica.holders:
            await self._partners.greet(peer_id, self.replica)  # this makes the hub create its replica
        if peer_id not in self.replica.holders:
            return None
        with suppress(ConnectionError):
            if await self.replica.exchange.hand_over(peer_id):
                return peer_id
            self._stopping_peers.add(peer_id)
        return None
