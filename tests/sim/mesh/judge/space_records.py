"""The records of spaces: what was put into each one, and what each copy has of that."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from peercore.spaces import Event, Space
from tests.sim.mesh.judge.faults import (
    DISK_RETRY_S,
    FULL_DISK,
    RESTORE,
    SLOW_DISK,
    STILL,
    STOP,
    hits,
    restarts_with_a_wrong_clock,
)
from tests.sim.mesh.judge.records import Operation, Script, now

if TYPE_CHECKING:
    from tests.sim.mesh.program.app import App, Step

DISK_WAITS = FULL_DISK, SLOW_DISK, *STILL
"""Within it, a member tries again what its disk has refused."""
_SAVE_S = 0.3


class Room:
    """One space with all its copies. writes: by collection and writer. latest_clock: of any writer so far."""

    def __init__(self, name: str, members: Iterable[str] = ()) -> None:
        self.name = name
        self.members = tuple(sorted(members)) or None
        self.copies: dict[App, Copy] = {}
        self.writes: defaultdict[tuple[str, App], list[Write]] = defaultdict(list)
        self.additions: list[Entry] = []
        self.appends: list[Append] = []
        self.latest_clock = 0.0

    def __str__(self) -> str:
        return f"{self.name}{list(self.members) if self.members else ''}"

    def lists(self, name: str) -> bool:
        return self.members is None or name in self.members

    def copy_of(self, app: App) -> Copy:
        """Return the record for a life that knows its peer id, whether or not it holds the space."""
        if app not in self.copies:
            earlier = [each for each in app.host.lives[: app.number] if each.peer_id == app.peer_id]
            self.copies[app] = Copy(self, app, self.copy_of(earlier[-1]) if earlier else None)
        return self.copies[app]

    def pruned_until(self) -> float:
        """Return the time before which an event must have been appended for any member to have pruned it."""
        return max(copy.pruned_until() for copy in self.copies.values())


class Copy:
    """What one life has of a space. space: None until its program opens it. uses: by kind, also of earlier lives.

    has: since when it has each entry. Nobody can look into an unopened copy, so it has what the manual promises it.
    """

    def __init__(self, room: Room, app: App, former: Copy | None) -> None:
        self.room = room
        self.app = app
        self.former = former
        self.space: Space | None = None
        self.opened_at = math.inf
        self.uses: defaultdict[str, list[Any]] = former.uses if former else defaultdict(list)
        self.has: dict[Entry, float] = former._left_on_disk() if former else {}

    def __str__(self) -> str:
        return f"the copy of {self.room} on {self.app}"

    @property
    def is_open(self) -> bool:
        return self.space is not None and self.app.is_running

    @property
    def may_be_held(self) -> bool:
        return bool(self.uses["open"]) or (self.app.host.seat.is_hub and self.room.lists(self.app.name))

    def is_held_since(self, at: float) -> bool:
        """Return whether its member has opened it by then, in this life or for good in an earlier one."""
        return self.opened_at < at or any(each.ended < at and each.is_on_disk for each in self.uses["open"])

    def note(self, entries: Iterable[Entry]) -> None:
        at = now()
        for entry in entries:
            self.has.setdefault(entry, at)

    def events(self) -> list[Append]:
        return [each for each in self.has if isinstance(each, Append)]

    def pruned_until(self) -> float:
        """As `Room.pruned_until`, for this member."""
        until = 0.0
        in_force_until = now()
        for opening in reversed(self.uses["open"]):
            if opening.keep is not None:
                is_early = opening.keep < math.inf and restarts_with_a_wrong_clock(self.app.host)
                until = max(until, in_force_until - (0 if is_early else opening.keep))
                in_force_until = opening.ended if opening.is_on_disk else in_force_until
        return until

    def _left_on_disk(self) -> dict[Entry, float]:
        restores = [each for each in self.app.host.faults if each.kind == RESTORE and each.ended < math.inf]
        saved = {entry: self._saved_at(entry, since) for entry, since in self.has.items()}
        return {
            entry: at
            for entry, at in saved.items()
            if at <= self.app.ended_at and not any(each.begun < at < each.ended for each in restores)
        }

    def _saved_at(self, entry: Entry, since: float) -> float:
        app = self.app
        if isinstance(entry, Append) or since < app.begun_at:
            return since
        at = since + _SAVE_S
        while faults := hits(app.host, DISK_WAITS, at - DISK_RETRY_S, at) if at < app.ended_at else ():
            at = max(each.ended for each in faults) + DISK_RETRY_S + _SAVE_S
        if app.ended_by == STOP and not hits(app.host, [FULL_DISK], app.stopping_at, app.ended_at):
            at = min(at, app.ended_at)
        return min([at, *(each.ended for each in self.uses["flush"] if each.has_succeeded and since < each.begun)])


class Use(Operation):
    """One use of a copy. may_pass_quota: what it adds may not have fitted. living: as its member saw the others."""

    def __init__(self, step: Step, copy: Copy, verb: str, length: int = 0) -> None:
        step.app.check_alive()
        super().__init__(step, f"{verb} in {copy.room}", length=length)
        self.copy = copy
        self.verb = verb
        self.was_removed = step.mesh.is_removed
        self.may_pass_quota = False
        self.living = {each.peer_id for each in step.mesh.members.values() if each.is_living}
        copy.uses[verb].append(self)

    @property
    def is_on_disk(self) -> bool:
        """Whether it has succeeded, and no fault can have undone what it has stored."""
        return self.has_succeeded and not hits(self.app.host, [FULL_DISK, RESTORE], self.begun, self.ended)


class Opening(Use):
    def __init__(self, step: Step, copy: Copy, keep: float | None) -> None:
        super().__init__(step, copy, "open")
        self.keep = keep


class Entry(Use):
    """What travels between the copies: a write, an event, or an addition to the counter, which is a bit of its own.

    shut_out: the other copies whose members knew of their removal when it was made.
    """

    def __init__(self, step: Step, copy: Copy, verb: str, length: int = 0) -> None:
        super().__init__(step, copy, verb, length)
        others = [each for each in copy.room.copies.values() if each.is_open and each is not copy]
        self.shut_out = [each for each in others if each.app.mesh.is_removed]

    def is_by(self, author: str | None) -> bool:
        """A name has a suffix from the peer id while another member has a better right to it."""
        suffix = f"-{self.app.peer_id[:12]}"
        return author is not None and author.removesuffix(suffix) == self.app.name.removesuffix(suffix)


class Write(Entry):
    """A write or a delete of one key, in the map or in the set. value: None for a delete.

    Its writer also replaces its last *mark* in that collection by a key that is this write's id. Small changes of one
    turn travel in one batch, so the marks tell what a copy has received.

    replaces: the writes to the key that were live at its writer. clocks: bounds of its hybrid logical clock.
    handler_host: where a handler of `on_change` follows its script.
    """

    def __init__(self, step: Step, copy: Copy, collection: str, length: int = 0) -> None:
        super().__init__(step, copy, "write", length)
        self.collection = collection
        self.script = Script.draw(step, 2.0)
        self.handler_host = step.peer().host
        self.key: str | None = None
        self.value: object = None
        self.replaces: list[Write] = []
        self.clocks = 0.0, 0.0


class Append(Entry):
    """follows: the events that its author had. event: as it was first seen anywhere."""

    def __init__(self, step: Step, copy: Copy, kind: str, to: list[str], length: int) -> None:
        super().__init__(step, copy, "append", length)
        self.kind = kind
        self.to = to
        self.follows = frozenset(copy.events())
        self.event: Event | None = None
        copy.room.appends.append(self)
