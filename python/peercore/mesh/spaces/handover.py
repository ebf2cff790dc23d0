"""Gets a member's last writes to a replica that keeps running, during a graceful shutdown.

Writes are pushed without an acknowledgement, and among many replicas only to the neighbours in a tree. Those may be
shutting down too, or may need to pull from the author first. So the author asks one replica to pull from it, and waits
for the response. That replica is then responsible for the writes, and hands them over at its own shutdown.

When a whole mesh is stopped at once, an idle hub would be gone before its workers have finished. So ephemeral members
announce their shutdown, and the hub waits for them.

Terms:

- Writes are *volatile* while they are not known to have reached any member with a state directory.
- A peer has *confirmed* the writes if it is known to have them all, for example from a sync. It has promised nothing.
- A peer has *accepted* them if it has answered the handover request, and so has taken the responsibility.
- A *leaving* peer has announced its shutdown, or seems to have exited. It is asked only to take volatile writes.
- A *stopping* peer was asked and has declined, because its spaces are closing. It is not asked again.
- A *gone* peer was asked, but was unreachable or no longer has the space. It stays a candidate for the next round.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import suppress

from peercore.base.race import first_success
from peercore.mesh.spaces.channel import Gone
from peercore.mesh.spaces.partners import Partners
from peercore.mesh.spaces.replica import Replica

_TIMEOUT_S = 5.0
STOPPING_MEMBERS_S = 40.0
"""The default wait for ephemeral members that are shutting down. It covers the 30 s that their tasks get by default."""
_HEAD_START_S = 1.0  # the delay before the next replica is asked in parallel
_ROUNDS = 2  # a request also fails when its peer has just restarted
_ANNOUNCEMENT_S = 0.2  # the time to hear from members that have got the same signal
_LATE_ANNOUNCEMENT_S = 2.0  # the same with a long grace period, since supervisors signal containers one by one


class Handover:
    """The handover of one space. `Replicas.stop` runs it if it `is_needed`, and then logs any remaining risk."""

    def __init__(self, replica: Replica, partners: Partners) -> None:
        self.replica = replica
        self._partners = partners
        self._stopping_peers: set[str] = set()  # they have declined, because they are shutting down too
        self._gone_peers: set[str] = set()  # still listed, because the news that they have left can come late
        self._is_accepted = False

    @property
    def is_needed(self) -> bool:
        """Whether the writes may be on no disk, or a running replica may lack them and no hub has confirmed them."""
        exchange = self.replica.exchange
        if self._is_accepted or not exchange.has_writes:
            return False
        if exchange.has_volatile_writes:
            return True
        is_at_hub = not exchange.confirmed_by.isdisjoint(self._partners.hubs_of(self.replica))
        if is_at_hub:
            return False  # the other replicas can pull from the hub
        is_at_every_candidate = exchange.confirmed_by.issuperset(self._candidates())  # also if there is none
        return not is_at_every_candidate

    @property
    def may_lose_writes(self) -> bool:
        """Whether, after `run`, the writes may be on no disk, and no replica has taken responsibility for them."""
        return self.is_needed and self.replica.exchange.has_volatile_writes

    @property
    def delays_writes(self) -> bool:
        """Whether, after `run`, the writes are on a disk, but none of the running replicas is known to have them."""
        if not self.is_needed or self.may_lose_writes:
            return False
        if self.replica.exchange.confirmed_by:
            return False  # at least one other replica has them
        is_nobody_running = self._gone_peers.issuperset(self._candidates())  # then nobody misses the writes
        return not is_nobody_running

    async def run(self) -> None:
        """Return when a replica has accepted the writes, when none can, or at the timeout."""
        with suppress(TimeoutError):
            await asyncio.wait_for(self._ask_candidates(), _TIMEOUT_S)

    def _candidates(self) -> list[str]:
        """Return the peers to ask, the most durable first."""
        peer_ids = [each for each in self._partners.by_durability(self.replica) if each not in self._stopping_peers]
        if self.replica.exchange.has_volatile_writes:
            return peer_ids  # one that is still in its grace period may yet reach a hub
        return [each for each in peer_ids if not self._is_leaving(each)]

    def _is_leaving(self, peer_id: str) -> bool:
        """Return whether an ephemeral peer has announced its shutdown, or seems to have just completed it."""
        replica = self.replica
        has_disconnected = peer_id not in replica.exchange.partners and replica.channel.has_just_lost_link(peer_id)
        return self._partners.is_shutting_down(peer_id) or (has_disconnected and not replica.is_persistent(peer_id))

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
        try:
            if await self.replica.exchange.hand_over(peer_id):
                return peer_id
            self._stopping_peers.add(peer_id)
        except ConnectionError as error:
            if isinstance(error, Gone):
                self._gone_peers.add(peer_id)
        return None


async def wait_for_handovers(peer_ids: Iterable[str], partners: Partners, grace: float | None) -> None:
    """Wait for those of some ephemeral peers that are shutting down at the same time as this member.

    This is the receiving side. `Replicas.begin_stop` starts it on a member whose disk ephemeral members rely on. It
    runs at the beginning of a graceful shutdown, while this member still accepts handovers, and before its own.
    `grace` is the option of `Mesh`.
    """
    timeout = STOPPING_MEMBERS_S if grace is None else max(_TIMEOUT_S, grace)
    has_long_grace = grace is not None and grace > _TIMEOUT_S
    announcement_s = _LATE_ANNOUNCEMENT_S if has_long_grace else _ANNOUNCEMENT_S
    await asyncio.sleep(announcement_s)
    with suppress(TimeoutError):
        await asyncio.wait_for(_until_closed(set(peer_ids), partners), timeout - announcement_s)


async def _until_closed(remaining: set[str], partners: Partners) -> None:
    """Wait for each peer that announces its shutdown, including those that do so during the wait."""
    while stopping := sorted(filter(partners.is_shutting_down, remaining)):
        remaining.difference_update(stopping)
        await asyncio.gather(*map(partners.until_closed, stopping))
