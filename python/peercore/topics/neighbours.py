"""Chooses the overlay's neighbours among the members, and performs the handshake with them.

The overlay must stay connected although some members fail or do not run topics. A node wants the membership's
neighbours, plus substitutes from the ring of peer ids where those are not enough. It greets each with "hello", and a
channel opens on "welcome". Two nodes stay neighbours while either wants the other. `Overlay` calls `update`, and
`Topics` carries out the resulting `dials` and `frames`.

Wanted peer  Shown by           It leaves when
-----------  -----------------  --------------
due          `due` has passed   `update` greets it, or has it dialled first
greeted      `greeted`          it sends "welcome" or "hello", or it says "bye", or the link or the dial fails
neighbour    a channel          either side says "bye", the link closes, or it counts as dead
backing off  `due` lies ahead   that time comes, or a link opens
stopped      `due` is infinite  its record shows a new run, or a link opens
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any

from peercore.base.backoff import backoff_delay
from peercore.topics.broadcast import Broadcast
from peercore.topics.channel import Channel
from peercore.topics.unpacking import Unpacker
from peercore.topics.wills import Wills
from peercore.topics.wire import SECTION, Batch, Frame, check_fields, check_session, session_of

if TYPE_CHECKING:
    from peercore.members import Entry, Members

HELLO_TIMEOUT_S = 3.0
_SUCCESSORS = 2
_MAX_CANDIDATES = 8
_MAX_NEIGHBOURS = 500
_FIRST_RETRY_S = 0.5
_MAX_RETRY_S = 60.0
_STUCK_MEMORY_S = 10.0  # how long a neighbour counts as stuck, so that a slow link's substitute does not flap


@dataclass(slots=True)
class _Wanted:
    """One run of a member that this node wants as a neighbour."""

    session: bytes
    greeted: float | None = None  # when the unanswered greeting or dial began
    failures: int = 0
    due: float = -math.inf  # when to greet next; infinite once the run has stopped
    stuck_until: float = -math.inf

    def is_promising(self, now: float) -> bool:
        """Whether the peer works as a neighbour or is expected to, and so needs no substitute."""
        is_overdue = self.greeted is not None and now >= self.greeted + HELLO_TIMEOUT_S
        return not (self.failures or is_overdue or now < self.stuck_until)


class Neighbours:
    """Opens and closes the channels of an overlay. It only reads `members`."""

    def __init__(
        self,
        members: Members,
        channels: dict[str, Channel],
        broadcast: Broadcast,
        unpacker: Unpacker,
        session: bytes,
        will: Batch | None,
        started: float,
    ) -> None:
        self.dials: list[str] = []
        self.frames: list[tuple[str, Frame]] = []
        self.wills = Wills(members)
        self.linked: set[str] = set()
        self.is_stale = True  # `update` has something to do
        self._members = members
        self._channels = channels
        self._broadcast = broadcast
        self._unpacker = unpacker
        self._session = session
        self._will = will
        self._started = started
        self._wanted: dict[str, _Wanted] = {}
        self._cut_off: set[str] = set()  # neighbours dropped when their link closed, which may not have noticed
        self._without_topics = {each.peer_id for each in members.all() if _lacks_topics(each)}

    def expects_response(self, now: float) -> bool:
        """Whether a greeting is likely to be answered."""
        return any(each.greeted is not None and each.is_promising(now) for each in self._wanted.values())

    def on_member(self, entry: Entry, now: float) -> None:
        """A member's record or status has changed."""
        self.is_stale = True
        (self._without_topics.add if _lacks_topics(entry) else self._without_topics.discard)(entry.peer_id)
        if entry.status == "dead" and entry.peer_id in self._channels:
            self._dismiss(entry.peer_id, now)
        if entry.is_forgotten:
            self._cut_off.discard(entry.peer_id)

    def on_link(self, peer_id: str, up: bool, now: float) -> None:
        """A link has opened or closed."""
        self.is_stale = True
        (self.linked.add if up else self.linked.discard)(peer_id)
        if not up:
            if peer_id in self._channels and self._members.get(peer_id):
                self._cut_off.add(peer_id)
            self._close_channel(peer_id, now, link_lost=True)
            self.on_failure(peer_id, now)
        elif wanted := self._wanted.get(peer_id):
            wanted.greeted = None
            wanted.due = now
        elif peer_id in self._cut_off and session_of(self._members.get(peer_id)):
            self._cut_off.remove(peer_id)
            self._dismiss(peer_id, now)

    def on_failure(self, peer_id: str, now: float) -> None:
        """Back off from a peer whose pending greeting or dial has failed."""
        self.is_stale = True
        if (wanted := self._wanted.get(peer_id)) and wanted.greeted is not None:
            wanted.greeted = None
            wanted.due = now + backoff_delay(wanted.failures, _FIRST_RETRY_S, _MAX_RETRY_S)
            wanted.failures += 1

    def on_stuck(self, peer_id: str, now: float) -> None:
        """Look for a substitute for a neighbour that acknowledges nothing, long before it is declared dead."""
        if wanted := self._wanted.get(peer_id):
            self.is_stale |= wanted.stuck_until <= now
            wanted.stuck_until = now + _STUCK_MEMORY_S

    def on_greeting(self, peer_id: str, is_hello: bool, fields: list[Any], now: float) -> None:
        """Handle "hello" or "welcome", whose fields are the peer's session, uptime and will. Raises InvalidFrame."""
        check_fields(fields, bytes, float, list)
        check_session(session := fields[0])
        will = Batch.read(fields[2]) if fields[2] else None
        channels = self._channels
        if not is_hello and peer_id in channels:  # two hellos have crossed
            return
        wanted = self._wanted.get(peer_id)
        has_room = len(channels) < _MAX_NEIGHBOURS and not self._members.is_disconnected(peer_id)
        if not ((wanted and wanted.greeted is not None) or (is_hello and has_room)):
            self._dismiss(peer_id, now)
            return
        self._close_channel(peer_id, now)
        self.wills.hold(peer_id, session, will, now - fields[1])
        if is_hello:
            self._greet(peer_id, "welcome", now)
        if wanted:
            wanted.greeted = None
            wanted.failures = 0
        self._cut_off.discard(peer_id)
        self._open_channel(peer_id, now - fields[1], now)

    def on_bye(self, peer_id: str, fields: list[Any], now: float) -> None:
        """Act on "bye". Raises InvalidFrame."""
        session, is_leaving = check_fields(fields, bytes, bool)
        self._close_channel(peer_id, now)
        self.on_failure(peer_id, now)
        if is_leaving:
            self.wills.discard(peer_id)
            self._dismiss(peer_id, now)  # the peer waits for this "bye" as the last frame
            if (wanted := self._wanted.get(peer_id)) and wanted.session == session:
                wanted.failures = 1
                wanted.due = math.inf

    def update(self, now: float) -> None:
        """Greet those that are wanted, and dismiss those that no longer are."""
        self.is_stale = False
        before = self._wanted
        self._wanted = self._choose(now)
        for peer_id in sorted((before.keys() - self._wanted.keys()) & self._channels.keys()):
            if session_of(self._members.get(peer_id)):  # one that stops says goodbye itself, after its last messages
                self._dismiss(peer_id, now)
        for peer_id, wanted in self._wanted.items():
            if peer_id not in self._channels and wanted.greeted is None and wanted.due <= now:
                wanted.greeted = now
                if peer_id in self.linked:
                    self._greet(peer_id, "hello", now)
                else:  # a greeting in the node's queue would have a dead peer redialled, and reported
                    self.dials.append(peer_id)

    def replace_will(self, will: Batch, now: float) -> None:
        """Reconnect to all neighbours with a new will, since only a greeting can carry one."""
        self._will = will
        self.is_stale = True
        for peer_id in list(self._channels):
            self._dismiss(peer_id, now)
        for wanted in self._wanted.values():
            wanted.greeted = None

    def leave(self) -> None:
        """Send "bye" to every peer that may consider this node a neighbour."""
        greeted = [peer_id for peer_id, each in self._wanted.items() if each.greeted is not None]
        for peer_id in [*self._channels, *greeted]:
            self._send(peer_id, ["bye", self._session, True])

    def _choose(self, now: float) -> dict[str, _Wanted]:
        """Return the peers that this node wants as neighbours, keeping the state of those already wanted."""
        members = self._members
        chosen = {}

        def take(peer_id: str) -> bool:
            """Add a peer if it is eligible, and return whether it is promising."""
            if (session := session_of(members.get(peer_id))) is None or members.is_disconnected(peer_id):
                return False
            known = self._wanted.get(peer_id)
            chosen[peer_id] = wanted = known if known and known.session == session else _Wanted(session)
            return wanted.is_promising(now)

        for peer_id in sorted(members.neighbours):
            take(peer_id)

        # Failing neighbours stay wanted, but get substitutes. Those that stopped gracefully need none.
        failing = sum(not each.is_promising(now) and each.due < math.inf for each in chosen.values())
        lacking = min(failing, _SUCCESSORS)
        skipped = set(chosen)
        if self._without_topics:  # the membership's neighbours alone may not connect those with topics, but a ring does
            lacking = _SUCCESSORS
            skipped = set()
        if lacking and members.neighbours:  # without any it is cut off, or stands by for a newer run
            ring = [each.peer_id for each in members.successors(SECTION, _MAX_CANDIDATES)]
            for peer_id in dict.fromkeys(ring + sorted(self.linked)):
                if lacking and peer_id not in skipped:
                    lacking -= take(peer_id)
        return chosen

    def _open_channel(self, peer_id: str, started: float, now: float) -> None:
        """Compare streams and retained messages with a new neighbour."""
        assert peer_id not in self._channels, "the trees through an earlier channel have been mended"
        self._channels[peer_id] = Channel(partial(self._send, peer_id), started)
        self._broadcast.neighbour_up(peer_id, now)
        self._unpacker.send_digest(peer_id, now)

    def _close_channel(self, peer_id: str, now: float, *, link_lost: bool = False) -> None:
        """Forget what was queued for a peer, if it is a neighbour."""
        if self._channels.pop(peer_id, None):
            self._broadcast.neighbour_down(peer_id, now)
            self.wills.on_parted(peer_id, link_lost, now)

    def _send(self, peer_id: str, frame: Frame) -> None:
        self.frames.append((peer_id, frame))

    def _greet(self, peer_id: str, kind: str, now: float) -> None:
        self._send(peer_id, [kind, self._session, now - self._started, list(self._will or ())])

    def _dismiss(self, peer_id: str, now: float) -> None:
        self._close_channel(peer_id, now)
        self._send(peer_id, ["bye", self._session, False])


def _lacks_topics(entry: Entry) -> bool:
    """Whether a member is live and listening, but does not run this version of topics."""
    return entry.is_living and bool(entry.addresses) and session_of(entry) is None
