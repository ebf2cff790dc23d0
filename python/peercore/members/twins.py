"""Handles *twins*: two processes that run with the same key at once, as in a rolling restart.

A peer keeps one link for each key, so twins would keep displacing each other's links. The newer run therefore takes
over. The older one stands by without links, and rejoins if the newer one ends. The decider detects twins from the
gossip, and the driver calls `Twins.check` at each flush.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

from peercore.base import clock
from peercore.base.attempts import Attempts
from peercore.base.url import scheme_of
from peercore.members.links import DIRECT_SCHEMES, LINK_FAILURES, Links, logger
from peercore.members.records import Record
from peercore.members.view import View
from peercore.node.errors import HandshakeError, WrongPeerError
from peercore.node.protocol import Protocol
from peercore.transports.addresses import RELAY_SCHEMES

HANDOVER_S = 1.0
"""The newer run holds back its dials for so long, so that short requests to the older one can finish."""
_GRACE_S = 0.5
"""The older run keeps its links for so long. A peer that knows of the newer one closes them between two requests."""
_CHECK_S = 0.25
_LATE_FRAMES_S = 60.0
"""The last frames of a run that has ended can reach a slow peer for so long, until that peer gives their link up."""
_ADVICE = "Unless this is a rolling restart, give each node an identity of its own"


class Twins:
    """What one run does about other runs with its key.

    ============  ===================================  =================================================
    State         Begins when                          The run
    ============  ===================================  =================================================
    only run      it starts, or the newer run ends     dials as the decider asks
    taking over   it first hears of an older run       holds back its dials for `HANDOVER_S`
    standing by   it hears of a newer run              releases its links, and waits for that run to end
    ============  ===================================  =================================================
    """

    def __init__(self, protocol: Protocol, view: View, links: Links) -> None:
        self._protocol = protocol
        self._view = view
        self._links = links
        self._peer_id = view.own.peer_id
        self._standing_by: asyncio.Task[None] | None = None
        self._resume_backoff = Attempts(10.0, 60.0)  # for when the newer run cannot be dialled
        self._has_warned = False
        self._knows_predecessor = False
        self._has_twin = False
        self._started_at = clock.monotonic()
        self._dial_at = 0.0  # when the handover ends, on the newer run
        self._release_at = 0.0  # when the grace period ends, on the older run

    def open_link(self, peer_id: str) -> None:
        """As `Links.open`, but after the handover if there is one."""
        if clock.monotonic() < self._dial_at:
            self._protocol.call_later(_CHECK_S, lambda: self.open_link(peer_id))
        elif self._view.core.is_in_contact(peer_id):
            self._links.open(peer_id)

    def check(self) -> None:
        """Act on what the decider knows of other runs."""
        had_twin = self._has_twin
        self._has_twin = self._view.core.has_twin()
        if self._has_twin and not had_twin and not self._is_plain_restart():
            self._warn_of_older()

        if not self._knows_predecessor and (predecessor := self._view.core.predecessor()):
            self._knows_predecessor = True
            if predecessor.addresses != self._view.own.addresses:  # or no caller can change over by itself
                self._dial_at = clock.monotonic() + HANDOVER_S
                self._protocol.spawn(self._warn_if_listening(predecessor))

        if not self._view.core.newer_run():
            return
        if self._standing_by is None or self._standing_by.done():
            logger.warning(
                "A newer node runs with the same key (%s), so this one is on standby. %s", self._peer_id, _ADVICE
            )
            self._standing_by = self._protocol.spawn(self._stand_by())
            self._release_at = clock.monotonic() + _GRACE_S
        for peer_id in list(self._view.entries):
            self._links.forget_addresses(peer_id)  # or the node would redial for what is queued
            if clock.monotonic() >= self._release_at or peer_id not in self._links.linked:
                self._protocol.release_link(peer_id)

    def _is_plain_restart(self) -> bool:
        """Return whether the older run has ended, although a peer has taken its late frames for a sign of life."""
        if clock.monotonic() > self._started_at + _LATE_FRAMES_S:
            return False
        if (predecessor := self._view.core.predecessor()) is None:  # peers send the record of one that may live
            return True
        listeners = {each for each in predecessor.addresses if scheme_of(each) not in RELAY_SCHEMES}
        # This run could not listen at the same addresses if the older one still did.
        return bool(listeners) and listeners <= set(self._view.own.addresses)

    def _warn_of_older(self) -> None:
        if not self._has_warned:
            self._has_warned = True
            logger.warning(
                "An older node runs with the same key (%s), and yields to this one. %s", self._peer_id, _ADVICE
            )

    async def _warn_if_listening(self, predecessor: Record) -> None:
        """Check directly whether the older run lives. Its own notice is lost if this run took all its links first."""
        if await self._is_listening(predecessor):
            self._warn_of_older()

    async def _stand_by(self) -> None:
        """Join again when the newer run stops listening. If it cannot be dialled, only an attempt to join tells."""
        resume_at = clock.monotonic() + self._resume_backoff.next_delay()
        while newer_run := self._view.core.newer_run():
            if await self._is_listening(newer_run):
                resume_at = clock.monotonic()
            elif clock.monotonic() >= resume_at:
                self._view.decider().resume()
                return
            await asyncio.sleep(_CHECK_S)
            self.check()

    async def _is_listening(self, twin: Record) -> bool:
        """Return whether a process with this node's key listens at one of the twin's addresses.

        A node does not link to its own key, so the sign is a `WrongPeerError` that names this node's peer id.
        """
        for address in twin.addresses:
            if scheme_of(address) in DIRECT_SCHEMES and address not in self._view.own.addresses:
                try:
                    # Where nothing listens the knock fails first. A dial's error would import aiohttp on the loop.
                    with suppress(HandshakeError):
                        await self._protocol.knock(address, self._peer_id, b"")
                    await self._protocol.node.dial(address)
                except (ValueError, *LINK_FAILURES) as error:
                    if isinstance(error, WrongPeerError) and error.answered == self._peer_id:
                        return True
        return False
