"""Measures the *coupling*, or affinity, between this member and each other one.

A call with ``prefer="coupled"`` favours the members with which this one has recently worked. The coupling is a number
from 0 to 1. Each successful call or message raises it, and it decays exponentially with time. Both ends count for
themselves and report their count to each other, so that they see about the same value.
"""

from __future__ import annotations

import math
from collections import defaultdict
from contextlib import suppress
from dataclasses import dataclass

from peercore.base import clock
from peercore.members import Members
from peercore.mesh.folder import Folder
from peercore.mesh.member_list import MemberList
from peercore.node.errors import NodeError
from peercore.node.message import Message
from peercore.node.node import Node
from peercore.node.protocol import Protocol, Timer

_REPORT = "peercore.mesh.1.coupling"
_SECTION = "coupling"
_STEP = 1 / 20  # each success closes this fraction of the gap to 1
_NEGLIGIBLE = 1e-6  # lower values are dropped when saving
_FLUSH_DELAY_S = 1.0
# To keep `count` cheap, successes within a short window count as simultaneous. The window is this fraction of the
# half-life, so the error is below a millionth.
_BATCH_OF_HALF_LIFE = 1e-6
_MAX_BATCH_S = 0.01


@dataclass(slots=True)
class Strength:
    """The coupling of a pair, as each end has counted it. If the two were merged, each report could double it."""

    own: float = 0.0
    reported: float = 0.0
    as_of: float = 0.0  # the `clock.uptime` up to which both values have decayed
    batch: int = 0
    """The successes since `as_of` that `decay` has yet to add."""
    batch_until: float = -math.inf

    @property
    def value(self) -> float:
        """The greater of the two counts. A peer's report can at most double this member's own count."""
        return max(self.own, min(self.reported, 2 * self.own))

    def decay(self, now: float, half_life: float) -> Strength:
        """Add the batched successes, apply the decay up to `now`, and return this object."""
        self.grow(self.batch)
        self.batch = 0
        self.batch_until = -math.inf

        factor = 0.5 ** ((now - self.as_of) / half_life)
        self.own *= factor
        self.reported *= factor
        self.as_of = now
        return self

    def grow(self, successes: int = 1) -> None:
        """Count successes, which the other end counts too."""
        step = 1 - (1 - _STEP) ** successes
        self.own += (1 - self.own) * step
        self.reported += (1 - self.reported) * step


class Coupling(Protocol):
    """Counts successes by peer id. A second after a change, it tells the other end and writes to the folder."""

    def __init__(self, node: Node, member_list: MemberList, folder: Folder, half_life: float) -> None:
        super().__init__(node)
        self._members = member_list
        self._folder = folder
        self._half_life = half_life
        self._batch_s = min(half_life * _BATCH_OF_HALF_LIFE, _MAX_BATCH_S)
        self._strengths: dict[str, Strength] = defaultdict(Strength)
        self._unreported: set[str] = set()
        self._timer: Timer | None = None
        self.claim(_REPORT, self._on_report)

    def of(self, peer_id: str) -> float:
        """Return the coupling with a member."""
        return self._current(peer_id).value if peer_id in self._strengths else 0.0

    def count(self, peer_id: str) -> None:
        """Note a successful call or message, in either direction."""
        strength = self._strengths.get(peer_id)
        if strength is not None and clock.uptime() < strength.batch_until:
            strength.batch += 1  # a report is due already, since `_flush` ends every batch
        elif peer_id != self._members.own.peer_id:
            strength = self._current(peer_id)
            strength.batch = 1
            strength.batch_until = strength.as_of + self._batch_s
            self._unreported.add(peer_id)
            if self._timer is None and self.running:
                self._timer = self.call_later(_FLUSH_DELAY_S, self._flush)

    async def __aenter__(self) -> Coupling:
        match (await self._folder.settings()).get("coupling"):
            case [1, float(saved_at), dict(saved)]:  # 1 is the format's version
                # The values also decay for the time in which this member was down.
                as_of = clock.uptime() - max(0.0, clock.wall() - saved_at)
                self._strengths |= {key: Strength(own, reported, as_of) for key, (own, reported) in saved.items()}
        Members.of(self.node).set_section(_SECTION, 1)
        self._timer = None
        return await super().__aenter__()

    async def __aexit__(self, *exception: object) -> None:
        await super().__aexit__(*exception)
        if self._strengths:
            await self._save()

    def on_link(self, peer_id: str, up: bool) -> None:
        """Report to a member that may have missed something."""
        if up and peer_id in self._strengths:
            self._report(peer_id)

    def _current(self, peer_id: str) -> Strength:
        return self._strengths[peer_id].decay(clock.uptime(), self._half_life)

    async def _flush(self) -> None:
        for peer_id in self._unreported.intersection(self.node.links):
            self._report(peer_id)
        self._unreported = set()
        self._timer = None
        await self._save()

    def _report(self, peer_id: str) -> None:
        """Send this member's count to a peer, unless its record shows that it does not accept reports."""
        if (entry := Members.of(self.node).get(peer_id)) is None or _SECTION in entry.sections:
            with suppress(NodeError):
                self.send_nowait(peer_id, _REPORT, self._current(peer_id).own)

    def _on_report(self, message: Message) -> None:
        if type(message.payload) is not float or not 0 <= message.payload <= 1:
            self._members.lower_score(message.sender)
        elif message.sender in self._strengths:
            self._current(message.sender).reported = message.payload

    async def _save(self) -> None:
        for peer_id in list(self._strengths):
            if self.of(peer_id) < _NEGLIGIBLE or self._members.acting(peer_id) is None:
                del self._strengths[peer_id]
        values = {peer_id: [each.own, each.reported] for peer_id, each in self._strengths.items()}
        with suppress(OSError):  # it is only a preference, and the next change writes it again
            await self._folder.set(coupling=[1, clock.wall(), values])
