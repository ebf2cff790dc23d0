"""Connects the native decider to the node, for one run of the membership.

The decider (`_core.Membership`) has no clock, network or keys, so that it can be simulated. The driver feeds it the
time, frames and link events, and signs and verifies records for it. `flush` then polls the decider's effects and
performs them: it sends frames, dials, updates the `Entry` objects and calls the watchers. `Members` creates a new
driver at each start.
"""

from __future__ import annotations

import itertools
import weakref
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from peercore import _core
from peercore.base import clock, randomness
from peercore.base.log_throttle import LogThrottle
from peercore.members import records
from peercore.members.dial_back import DialBack
from peercore.members.joiner import Joiner
from peercore.members.links import LINK_FAILURES, Links, logger
from peercore.members.records import Entry, Record
from peercore.members.twins import Twins
from peercore.members.view import View
from peercore.node.errors import NodeError
from peercore.node.ordered import OrderedStream
from peercore.node.protocol import Protocol
from peercore.signed import FromLaterRelease

FRAMES = "members.1"
PROBE = "members.probe"

_TICK_S = 0.25
_REFRESH_S = 1.0
_PROBE_DEADLINE_S = 5.0
_BLOCKED_S = 4.0
"""The shortest silence after which peers may declare a member dead: a probe's timeout plus a suspicion's."""
_REFUSAL_TICKS = 13
"""A member is gone after three full seconds of refused connections. Counting ticks leaves out a blocked loop's time."""
_SHELVE_FROM = 64
"""The length of the member list from which kept members that have left are *shelved*.

The decider walks its whole table at each tick, so the driver holds their records instead.
"""
_SHELVED_CHECKS = 8
"""The number of shelved members for which each refresh checks that they are still kept."""
_STATUSES = ("dead", "alive", "alive", "suspect", "suspect", "dead", "dead", "left")
"""The public status for each of the decider's codes: remembered, alive, doubted, suspect, lost, dead, gone, left."""
_REMEMBERED = 0  # known only from a stored record
_REFUSING = 6  # the decider's "gone"; `Entry.is_gone` follows after `_REFUSAL_TICKS`
_LEFT = 7


class Callbacks:
    """Functions that are called together. Their exceptions are logged."""

    def __init__(self) -> None:
        self._functions: dict[object, Callable[..., object]] = {}

    def add(self, function: Callable[..., object]) -> Callable[[], None]:
        """Add a callback, and return a function that removes it."""

        def cancel() -> None:
            self._functions.pop(cancel, None)

        self._functions[cancel] = function
        return cancel

    def __call__(self, *arguments: object) -> None:
        """Call all, except those that an earlier one removes."""
        for key, function in list(self._functions.items()):
            try:
                if key in self._functions:
                    function(*arguments)
            except Exception:
                logger.exception("A callback of the membership failed")

    def any_accepts(self, peer_id: str) -> bool:
        """Return whether any returns something true for a peer."""
        for function in tuple(self._functions.values()):
            try:
                if function(peer_id):
                    return True
            except Exception:
                logger.exception("A callback of the membership failed")
        return False


@dataclass
class Subscribers:
    """The callbacks of `Members.watch`, `watch_neighbours` and `keep`, which survive a restart."""

    entries: Callbacks = field(default_factory=Callbacks)
    neighbours: Callbacks = field(default_factory=Callbacks)
    keepers: Callbacks = field(default_factory=Callbacks)


@dataclass(frozen=True)
class Shared:
    """What a run has in common with its `Members`. The first four are as the attributes of that class."""

    own: Entry
    neighbours: set[str]
    own_addresses: Callable[[], list[str]]
    accepts: Callable[[str, dict[str, Any]], bool]
    set_dial_requests: Callable[[dict[str, int]], None]
    subscribers: Subscribers


class Driver:
    """Lives from the start of `Members` to its stop. `protocol` dials, and owns the timers and tasks.

    ==========  ======================================  ====================================================
    State       Begins when                             A call of `flush`
    ==========  ======================================  ====================================================
    idle        a flush has ended                       comes at the decider's next deadline
    flush due   the decider gets an event               comes in the next turn of the loop
    busy        a frame is read, or effects are done    only signs, since callbacks must not reorder effects
    left        `leave` is called; this state is final  does nothing
    ==========  ======================================  ====================================================
    """

    def __init__(self, protocol: Protocol, shared: Shared, stream: OrderedStream, sections: dict[str, Any]) -> None:
        self._protocol = protocol
        self._shared = shared
        self._stream = stream
        self._sections = sections
        self._own = shared.own
        self._subscribers = shared.subscribers
        self._is_kept = shared.subscribers.keepers.any_accepts
        self._shelved: dict[str, tuple[Record, int]] = {}  # listed and retried, but unknown to the decider
        self.entries: dict[str, Entry] = {}
        self._refusals: dict[str, int] = {}  # the ticks until each refusing member counts as gone
        self.invalid = 0  # counts malformed or forged frames

        self._rank = clock.wall_ns()
        self._version = 0
        self._run = randomness.token(records.RUN_BYTES)
        self._addresses = records.fitting(shared.own_addresses())

        # The proxy is weak, because the garbage collector cannot see a cycle through the native decider.
        self.core = _core.Membership(self.sign(), clock.monotonic(), weakref.proxy(self))
        view = View(self.core, shared.own, self.entries, shared.neighbours, self._flush_soon)
        self.decider = view.decider
        self.links = Links(protocol, view)
        self.joiner = Joiner(protocol, view, self.links, self._is_kept)
        self.dial_back = DialBack(protocol, view, self.links.linked, shared.set_dial_requests)
        self._twins = Twins(protocol, view, self.links)

        self._is_busy = False
        self._is_flush_due = False
        self._has_left = False
        self._ticked_at = clock.monotonic()
        self._had_neighbours = False  # at any time since that tick, because a blocked member loses them
        self._blocked_warnings = LogThrottle(1, 60.0)

        self._timer = protocol.call_later(0, self.flush)
        self._own.status = "alive"
        protocol.call_later(0, self._tick)
        protocol.every(_TICK_S, self._tick)
        protocol.every(_REFRESH_S, self._refresh)

    def leave(self) -> None:
        """Tell the neighbours that this node leaves, and end the run."""
        assert not self._has_left, "each run has a driver of its own"
        self._has_left = True
        if not self._protocol.has_outlived_its_loop:
            self.core.leave()
            frames, *_ = self.core.poll()
            self._send(frames)

    # -- records

    def set_sections(self, sections: dict[str, Any]) -> None:
        """Replace the sections. The next flush signs them."""
        self._sections = sections
        self.decider()  # schedules that flush

    def announce(self) -> None:
        """Sign and send the record, if it has changed."""
        self._addresses = records.fitting(self._shared.own_addresses())
        self.decider()
        self.flush()

    def remember(self, record: Record, has_left: bool) -> Entry:
        """See `Members.remember`."""
        peer_id = record.peer_id
        if peer_id == self._own.peer_id:
            return self._own
        if self._shared.accepts(peer_id, record.sections):
            shelved = self._shelved.get(peer_id)
            is_new_and_left = has_left and peer_id not in self.entries
            if is_new_and_left and self._may_shelve(peer_id) and not self.core.find(peer_id):
                self._shelved[peer_id] = record, _REMEMBERED
            elif shelved is None or (record.rank, record.version) > (shelved[0].rank, shelved[0].version):
                self.decider().remember(record)
            self._update(peer_id, has_left)
        if peer_id not in self.entries:
            raise ValueError(f"the record of {peer_id} is not accepted")
        return self.entries[peer_id]

    def expel(self, peer_id: str) -> None:
        """See `Members.expel`."""
        if entry := self.entries.get(peer_id):
            entry.status = "left"
            entry.is_gone = True
        self._shelved.pop(peer_id, None)
        self.decider().expel(peer_id)
        self._update(peer_id)
        self.joiner.forget(peer_id)

    def _may_shelve(self, peer_id: str) -> bool:
        return len(self.entries) >= _SHELVE_FROM and self._is_kept(peer_id)

    def _check_shelved(self) -> None:
        """Check the next few shelved members in rotation, and forget those that no protocol keeps any more."""
        for peer_id in list(itertools.islice(self._shelved, _SHELVED_CHECKS)):
            if (found := self._shelved.pop(peer_id, None)) and self._is_kept(peer_id):
                self._shelved[peer_id] = found
            else:
                self._update(peer_id)

    def _find(self, peer_id: str) -> tuple[Record, int] | None:
        """Return a member's record, and the decider's status of it."""
        if found := self.core.find(peer_id):
            self._shelved.pop(peer_id, None)
        return found or self._shelved.get(peer_id)

    # -- called by the decider

    def keeps(self, peer_id: str) -> bool:
        """Return whether the decider must keep an absent member. One that can be shelved is shelved here instead."""
        entry = self.entries.get(peer_id)
        if entry and entry.status == "left" and self._may_shelve(peer_id) and (found := self.core.find(peer_id)):
            self._shelved[peer_id] = found
            return False
        return self._is_kept(peer_id)

    def sign(self, rank_to_beat: int = 0) -> Record:
        """Return this node's next record. `rank_to_beat` is that of another run with this key, if there is one."""
        if rank_to_beat:
            # The random part avoids a tie when two runs outbid the same one.
            self._rank = rank_to_beat + 1 + randomness.source.randrange(1 << 20)
        self._version += 1
        identity = self._protocol.node.identity
        record = records.sign(identity, self._rank, self._version, self._run, self._addresses, self._sections)
        self._own.show(record)
        return record

    def open(self, signed: bytes) -> Record | None:
        """Verify a gossiped record. Return it, or None if it is not accepted. Raises ValueError."""
        try:
            record = records.verify(signed)
        except FromLaterRelease:
            return None
        is_own = record.peer_id == self._own.peer_id
        return record if is_own or self._shared.accepts(record.peer_id, record.sections) else None

    # -- events

    def on_frame(self, peer_id: str, frame: object) -> None:
        """Act on a frame before the peer's next message is handled. Raises ValueError."""
        self.joiner.on_response(peer_id)
        self._is_busy = True
        try:
            if type(frame) is not bytes or not self.decider().on_frame(peer_id, frame):
                raise ValueError("a frame of the membership is malformed")
        finally:
            self._is_busy = False
        self.flush()

    def on_link(self, peer_id: str, up: bool) -> None:
        """As `Protocol.on_link`."""
        self.dial_back.on_link(peer_id)
        self.links.on_link(peer_id, up)
        self.joiner.on_link(peer_id, up)  # it asks the decider, which knows of the link by now
        self.flush()

    def _tick(self) -> None:
        self._warn_if_blocked()
        self.joiner.tick()
        self.links.tick()
        self.dial_back.tick()
        for peer_id in sorted(self._refusals.keys() - self.links.linked):  # one with a link is about to refute
            self._refusals[peer_id] -= 1
        for peer_id in [peer_id for peer_id, ticks in self._refusals.items() if ticks <= 0]:
            self._confirm_death(peer_id)

    def _warn_if_blocked(self) -> None:
        now = clock.monotonic()
        silence = now - self._ticked_at
        if silence >= _BLOCKED_S and self._had_neighbours and self._blocked_warnings.admit() is not None:
            logger.warning(
                "The event loop was blocked, or the process was paused, for %.1f s. Other members may have declared "
                "this one dead, which fails their calls to it. Look for blocking calls in async code, and move them "
                "to `await asyncio.to_thread(...)`.",
                silence,
            )
        self._ticked_at = now
        self._had_neighbours = bool(self._shared.neighbours)

    def _refresh(self) -> None:
        self.announce()
        self._check_shelved()
        for peer_id, measured in self._protocol.node.links.items():
            if entry := self.entries.get(peer_id):
                entry.rtt = self.core.round_trip(peer_id) or measured or entry.rtt

    # -- effects

    def flush(self) -> None:
        """Perform the decider's effects. Within a callback this only signs, so that the effects keep their order."""
        if self._has_left:
            return
        if (self._addresses, self._sections) != (self._own.addresses, self._own.sections):
            self.core.set_record(self.sign())
        if self._is_busy:
            return
        self._is_busy = True
        self._is_flush_due = False
        try:
            self.core.advance(clock.monotonic())
            self._perform()
        finally:
            self._is_busy = False

    def _flush_soon(self) -> None:
        if not self._is_flush_due and not self._has_left and not self._protocol.has_outlived_its_loop:
            self._is_flush_due = True
            self._flush_in(0)

    def _flush_in(self, delay: float) -> None:
        self._timer.cancel()
        self._timer = self._protocol.call_later(delay, self.flush)

    def _perform(self) -> None:
        assert self._is_busy, "or a callback could perform later effects before these"
        frames, changed, neighbours, dials, overdue, delay = self.core.poll()
        self._flush_in(delay)
        self._send(frames)
        self._twins.check()
        for peer_id in overdue:
            self._protocol.spawn(self._probe_urgently(peer_id))
        # Entries come first, so that whoever hears of a new neighbour finds its record.
        for peer_id in changed:
            self._update(peer_id)
        for peer_id, up in neighbours:
            self._set_neighbour(peer_id, up)
        for peer_id in dials:
            self._twins.open_link(peer_id)

    def _send(self, frames: list[tuple[str, bytes]]) -> None:
        for peer_id, frame in frames:
            if peer_id in self.links.linked:  # or the node would dial
                with suppress(NodeError):  # digests repair what is lost
                    self._stream.post(peer_id, frame)

    async def _probe_urgently(self, peer_id: str) -> None:
        """Probe with critical priority, since a slow network or backpressure may be delaying the normal probe."""
        with suppress(*LINK_FAILURES):
            if await self._protocol.node.send(peer_id, PROBE, priority="critical", deadline=_PROBE_DEADLINE_S):
                self.decider().on_heard(peer_id)

    def _update(self, peer_id: str, has_left: bool = False) -> None:
        """Bring an entry up to date, and tell the watchers if they can see a change."""
        if self._has_left or peer_id == self._own.peer_id:
            return

        # A new run of a refusing member proves that the old run has ended. The watchers must learn that first.
        found = self.core.find(peer_id) if peer_id in self._refusals else None
        if found and found[0].run != self.entries[peer_id].run:
            self._confirm_death(peer_id)
        entry = self.entries.get(peer_id)

        if found := self._find(peer_id):
            record, code = found
            assert record.peer_id == peer_id
            # The decider does not know how a remembered member has ended, so the entry keeps that for its run.
            has_left |= entry is not None and (entry.status, entry.run) == ("left", record.run)
            status = "left" if code == _REMEMBERED and has_left else _STATUSES[code]
            entry = self.entries[peer_id] = entry or Entry(peer_id, record.public_key)

            is_refusing = code == _REFUSING
            is_gone = code == _LEFT or (is_refusing and entry.is_gone and entry.run == record.run)
            state = status, is_refusing, is_gone
            if entry.signed == record.signed and (entry.status, entry.is_refusing, entry.is_gone) == state:
                return

            if entry.signed and entry.addresses != record.addresses:
                self.links.on_moved(record, entry)
            entry.show(record)
            entry.status, entry.is_refusing, entry.is_gone = state
        elif entry:  # the decider has forgotten the member
            del self.entries[peer_id]
            if entry.is_living:
                entry.status = "left"
            entry.is_forgotten = True
        else:
            return
        self._notify(entry)

    def _confirm_death(self, peer_id: str) -> None:
        if peer_id in self._refusals and not self._has_left:  # a watcher may have changed either
            self.entries[peer_id].is_gone = True
            self._notify(self.entries[peer_id])

    def _notify(self, entry: Entry) -> None:
        """Start or end the countdown for a refusing member, and report the entry to the helpers and the watchers."""
        assert entry.is_forgotten == (entry.peer_id not in self.entries)
        assert not (entry.is_living and (entry.is_gone or entry.is_forgotten))
        if entry.is_refusing and not (entry.is_gone or entry.is_forgotten):
            self._refusals.setdefault(entry.peer_id, _REFUSAL_TICKS)
        else:
            self._refusals.pop(entry.peer_id, None)
        self.joiner.on_entry(entry)
        self.links.on_entry(entry)
        self.dial_back.on_entry(entry)
        self._subscribers.entries(entry)

    def _set_neighbour(self, peer_id: str, up: bool) -> None:
        self._had_neighbours |= up
        self.joiner.on_outcome(peer_id, up)
        if up and (entry := self.entries.get(peer_id)):
            entry.rtt = self.core.round_trip(peer_id)
        neighbours = self._shared.neighbours
        if up != (peer_id in neighbours) and not self._has_left:
            if up:
                neighbours.add(peer_id)
            else:
                neighbours.remove(peer_id)
            self._subscribers.neighbours(peer_id, up)
