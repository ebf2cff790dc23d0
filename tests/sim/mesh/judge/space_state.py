"""The rules for the maps, sets and counters of a space, and for the handlers of `on_change`."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator
from typing import Any

from peercore.spaces import Change, Space
from tests.sim.mesh.judge.faults import STOP
from tests.sim.mesh.judge.judge import Finding
from tests.sim.mesh.judge.records import now
from tests.sim.mesh.judge.space_records import Copy, Entry, Write

MAP = "map"
SET = "set"
COUNTER = "counter"
"""The types, and also the names of the three collections to which all members write."""
KEYS = "a", "b", "c"
_CLOCK_TICK_S = 0.002
_DEFAULT_GRACE_S = 5.0
_UNHANDLED = "on_change has not handled"

Content = dict[tuple[str, str, str | None], Any]
"""Values by type, name and key."""


def content_of(space: Space) -> Content:
    """Return the whole state."""
    content: Content = {}
    for name, kind in space.names().items():
        if kind == COUNTER:
            content[kind, name, None] = space.counter(name).value
        else:
            items = space.map(name).items() if kind == MAP else ((item, True) for item in space.set(name))
            content |= {(kind, name, key): value for key, value in items}
    return content


def received_by(copy: Copy) -> list[Entry]:
    """Return the changes that an open copy shows. It reads single keys, which leaves pending writes pending."""
    views = {MAP: copy.space.map(MAP), SET: copy.space.set(SET)}
    total = copy.space.counter(COUNTER).value
    received = [each for bit, each in enumerate(copy.room.additions) if total >> bit & 1]
    for (collection, _), writes in copy.room.writes.items():
        count = next((count for count in range(len(writes), 0, -1) if writes[count - 1].id in views[collection]), 0)
        received += writes[:count]
    return received


def live_among(received: Iterable[Entry], collection: str, key: str) -> list[Write]:
    """Return the writes to a key that no other of these changes has replaced."""
    writes = [
        each for each in received if isinstance(each, Write) and each.key == key and each.collection == collection
    ]
    replaced = {old for each in writes for old in each.replaces}
    return [each for each in writes if each.value is not None and each not in replaced]


def judge_values(copy: Copy, received: list[Entry], keys: Iterable[str] = KEYS) -> Iterator[Finding]:
    """Compare an open copy with what the table of concurrent changes makes of those that it has received."""
    for key in keys:
        live = live_among(received, MAP, key)
        value = copy.space.map(MAP).get(key)
        latest = [each for each in live if all(other.clocks[0] < each.clocks[1] + _CLOCK_TICK_S for other in live)]
        rule = "space-later-wins" if len(live) > 1 else "space-map"
        yield Finding(
            rule, value in ([each.value for each in latest] or [None]), [copy, key, value and value["id"], *live]
        )
        live = live_among(received, SET, key)
        yield Finding("space-set", (key in copy.space.set(SET)) == bool(live), [copy, key, *live])
    yield Finding("space-counter", copy.space.counter(COUNTER).value >> len(copy.room.additions) == 0, [copy])


class Watcher:
    """The record of a handler that mirrors the state. is_first: it is added straight after the opening.

    too_old: the writes that it must not get. may_skip: it may fall so far behind that it gets only the latest changes.
    """

    def __init__(self, copy: Copy, *, is_first: bool) -> None:
        self.copy = copy
        self.since = now()
        self.until = math.inf
        self.mirror = content_of(copy.space)
        self.heard = set[Write]()
        self.too_old: set[Entry] = set()
        self.busy_until = 0.0
        self.is_busy = self.has_raised = self.may_skip = False
        app = copy.app  # the life before it may have merged changes during a start that has failed
        last_run_ended = max(app.host.lives[app.number - 1].ended_at if copy.former else 0, app.start_failed_at)
        for each in received_by(copy) if is_first else ():
            if isinstance(each, Write) and last_run_ended < each.begun:
                self.mirror.pop((each.collection, each.collection, each.id), None)  # so it has to come as a change

    def __str__(self) -> str:
        return f"the handler since {self.since:.3f} of {self.copy}"

    def hear(self, change: Change) -> Write | None:
        """Enter a change. If it is a new mark, return its write."""
        app = self.copy.app
        place = (change.type, change.name, change.key)
        app.check("change-in-turn", not self.is_busy, self)
        if change.deleted:
            self.mirror.pop(place, None)
            return None
        self.mirror[place] = change.value
        if write := app.program.operations.get(change.key):
            app.check("space-private", write.copy.room is self.copy.room, self, write)
            app.check("space-author", write.is_by(change.author), change, write)
            is_new = write not in self.heard and write not in self.too_old and write.begun < self.until
            app.check("change-once", is_new, self, write)
            self.heard.add(write)
            self.copy.note([write])
        return write

    def at_rest(self, content: Content) -> Iterator[Finding]:
        if self.until == math.inf:
            yield Finding("change-mirrors", self.mirror == content, [self, *differences(self.mirror, content)])
            yield Finding("change-each", not (unheard := self._unheard()), [self, *unheard])
        if self.has_raised:
            yield Finding("change-raises", self.copy.app.has_logged("on_change failed", self.since), [self])

    def in_hindsight(self) -> Iterator[Finding]:
        app = self.copy.app
        if app.ended_by == STOP and self.until == math.inf:
            grace = _DEFAULT_GRACE_S if app.host.seat.grace is None else app.host.seat.grace
            is_out_of_time = app.stopping_at + grace < self.busy_until and app.has_logged(_UNHANDLED, app.stopping_at)
            yield Finding("change-at-stop", not (unheard := self._unheard()) or is_out_of_time, [self, *unheard])

    def _has_skipped(self) -> bool:
        return self.copy.app.mesh._spaces.get_stats()["changes_skipped"] > 0

    def _unheard(self) -> list[Write]:
        """Return its own member's writes that it still lacks. Those of others may have been merged on their way."""
        app = self.copy.app
        writes = self.copy.room.writes
        own = [] if self.may_skip and self._has_skipped() else writes[MAP, app] + writes[SET, app]
        return [each for each in own if self.since < each.begun < app.stopping_at and each not in self.heard]


def differences(one: Content, other: Content) -> list[object]:
    """Return the first places at which two states differ."""
    return [] if one == other else [place for place in one | other if one.get(place) != other.get(place)][:5]
