"""Holds the neighbours' wills, and decides when to publish them.

A will should be published when its author crashes, but not when it shuts down gracefully, changes neighbours or briefly
loses a link. `Neighbours` stores the will from each greeting and reports when its author disconnects. `take_due`, which
`Overlay` polls, then follows the author's status in the membership.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING

from peercore.identity import PUBLIC_KEY_BYTES, peer_id_of
from peercore.topics.wire import MAX_WILL_BYTES, Batch, InvalidFrame, paired, session_of

if TYPE_CHECKING:
    from peercore.members import Entry, Members

_LOST_LINK_S = 10.0  # the grace period for a dead author whose link has closed
_SILENCE_S = 30.0  # the grace period for any other; also how long a live former neighbour's will is kept
_NOTICE_S = 3.0  # if the author is still alive this long after parting, the longer grace period applies
_MAX_WILLS = 1000


@dataclass(slots=True)
class _Will:
    batch: Batch
    session: bytes
    started: float  # when the author's run started
    author: Entry | None  # kept, since the membership may forget it first
    parted: float = math.inf  # when the author stopped being a neighbour
    due: float = math.inf  # when to publish, if the author is considered dead then
    has_refused: bool = False  # the author's address refused a connection, so a new run proves that this one died


class Wills:
    """Holds each will until it is published, or its author has stopped, restarted or moved to other neighbours."""

    def __init__(self, members: Members) -> None:
        self._members = members
        self._wills: dict[str, _Will] = {}
        self._outlived: list[_Will] = []  # due, since the next run of their author has become a neighbour

    def hold(self, peer_id: str, session: bytes, will: Batch | None, started: float) -> None:
        """Take the will of a new neighbour in place of its last. Raises InvalidFrame."""
        if (last := self._wills.get(peer_id)) and last.has_refused and last.session != session:
            self._outlived.append(last)
        self.discard(peer_id)
        if will is not None and len(self._wills) < _MAX_WILLS:
            owner = peer_id_of(will.stream[:PUBLIC_KEY_BYTES]), will.stream[PUBLIC_KEY_BYTES:]
            if owner != (peer_id, paired(session)) or len(will.body) > 2 * MAX_WILL_BYTES or not will.is_authentic():
                raise InvalidFrame("a will is too large, or not signed by its sender for this run")
            self._wills[peer_id] = _Will(will, session, started, self._members.get(peer_id))

    def discard(self, peer_id: str) -> None:
        """Forget a peer's will."""
        self._wills.pop(peer_id, None)

    def on_parted(self, peer_id: str, link_lost: bool, now: float) -> None:
        """Start the grace period of a peer that is no longer a neighbour."""
        if will := self._wills.get(peer_id):
            will.parted = now
            will.due = now + (_LOST_LINK_S if link_lost else _SILENCE_S)

    def take_due(self, now: float) -> Iterator[tuple[Batch, float]]:
        """Yield the wills to publish now, each with the time at which its author started."""
        while self._outlived:
            will = self._outlived.pop()
            yield will.batch, will.started
        for peer_id, will in [each for each in self._wills.items() if each[1].parted <= now]:
            author = will.author = self._members.get(peer_id) or will.author
            if author and session_of(author) == will.session:
                will.has_refused = False  # the same run is still live
            if author is None or author.status == "dead":
                will.has_refused = author is not None and author.is_refusing
                if now >= will.due or (author and author.is_gone):
                    self.discard(peer_id)
                    yield will.batch, will.started
            elif will.has_refused and author.status != "left":
                # The author crashed, and restarted within the grace period.
                self.discard(peer_id)
                yield will.batch, will.started
            elif session_of(author) != will.session or (author.status == "alive" and now > will.parted + _SILENCE_S):
                self.discard(peer_id)
            elif author.status == "alive" and now > will.parted + _NOTICE_S:
                will.due = now + _SILENCE_S
