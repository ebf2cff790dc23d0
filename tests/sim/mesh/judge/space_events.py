"""The rules for the event log of a space: its history, its readers and consumers, pruning and forks."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterator
from typing import TYPE_CHECKING, NamedTuple

from peercore.spaces import Event
from tests.sim.mesh.judge.faults import RESTORE, hits, restarts_with_a_wrong_clock
from tests.sim.mesh.judge.judge import Finding
from tests.sim.mesh.judge.records import now
from tests.sim.mesh.judge.space_records import DISK_WAITS, Append, Copy, Room, Use

if TYPE_CHECKING:
    from tests.sim.mesh.program.app import Step


_PRUNINGS_PER_KEEP = 4  # a copy prunes at least this often within its retention time
_PRUNING_SLACK_S = 1.0
_DISK_RECOVERY_S = 3.0


class Query(NamedTuple):
    """What a reader is made with. method: "events", "inbox" or "outbox"."""

    method: str = "events"
    kind: str | None = None
    author: str | None = None
    consumer: str | None = None


def identify(copy: Copy, event: Event) -> Append:
    """Return the append behind an event that a copy shows, and check the event."""
    app = copy.app
    append: Append = app.program.operation_of(event.payload)
    first = append.event = append.event or event
    app.check("space-private", append.copy.room is copy.room, copy, append)
    app.check("space-author", append.is_by(event.author), event, append)
    app.check(
        "event-intact", (event, event.seq, event.kind, event.to) == (first, first.seq, append.kind, append.to), append
    )
    return append


def history_of(copy: Copy) -> dict[Append, Event]:
    operations = copy.app.program.operations
    events = copy.space.history()
    history = {operations[event.payload["id"]]: event for event in events}
    copy.app.check("event-once", len(history) == len(events), copy)
    return history


def judge_history(copy: Copy, history: dict[Append, Event]) -> Iterator[Finding]:
    """Judge the order, the forks and the age of what a copy holds now."""
    by_number = defaultdict(set)
    passed = set()
    parents = set()
    early = []
    whole_since = copy.room.pruned_until()
    for append, event in history.items():
        by_number[append.app.peer_id, event.seq].add(event)
        if append in passed and whole_since < append.begun:
            early.append(append)
        passed |= append.follows
        if event.id in parents:
            early.append(append)
        parents.update(event.parents)
    yield Finding("event-order", not early, [copy, *early[:3]])
    forks = {frozenset(each) for each in by_number.values() if len(each) > 1}
    listed = copy.space.forks()
    if forks or listed:
        yield Finding("event-forks", forks == set(map(frozenset, listed)), [copy, forks, listed])
    last = next((each for each in reversed(copy.uses["open"]) if each.keep is not None), None)
    if last and last.is_on_disk and last.keep < math.inf and not restarts_with_a_wrong_clock(copy.app.host):
        round_begun = now() - last.keep / _PRUNINGS_PER_KEEP - _PRUNING_SLACK_S
        has_had_a_round = max(last.ended, copy.opened_at) < round_begun
        if has_had_a_round and not hits(copy.app.host, DISK_WAITS, round_begun - _DISK_RECOVERY_S, now()):
            old = [each for each in history if copy.has.get(each, math.inf) + last.keep < round_begun]
            yield Finding("event-pruned", not old, [copy, *old[:3]])


def judge_appends(room: Room) -> Iterator[Finding]:
    """Judge the numbers and the parents of all events, and that none came of a refused append."""
    by_id = {each.event.id: each for each in room.appends if each.event}
    by_number: dict[tuple[str, int], Append] = {}
    for append in room.appends:
        if isinstance(append.error, OSError | ValueError) and append.ended < append.app.stopping_at:
            yield Finding("event-refused", append.event is None, [append])
        if event := append.event:
            twin = by_number.setdefault((append.app.peer_id, event.seq), append)
            is_forgotten = twin not in append.follows and hits(twin.app.host, [RESTORE], twin.begun, twin.ended)
            is_in_range = 0 < event.seq <= append.copy.uses["append"].index(append) + 1
            yield Finding("event-numbers", is_in_range and (twin is append or is_forgotten), [append, twin])
            are_earlier = all(
                by_id[each].begun < append.ended and each != event.id for each in by_id.keys() & event.parents
            )
            if append.has_succeeded:
                yield Finding("event-parents", are_earlier and (event.parents or not append.follows), [append])


class Ack(Use):
    """covers: all that its reader had yielded up to the event."""

    def __init__(self, reading: Reading, covers: list[Append]) -> None:
        super().__init__(reading.step, reading.copy, "ack")
        self.query = reading.query
        self.covers = covers


class Reading(Use):
    """The record of a reader. losses: how often it has raised `EventsPruned`."""

    def __init__(self, step: Step, copy: Copy, query: Query) -> None:
        self._earlier = [each for each in copy.uses["read"] if query.consumer and each.query == query]
        super().__init__(step, copy, "read")
        self.what = f"{self.what} with {query}"
        self.query = query
        self.losses = 0
        self.yielded: dict[Append, Event] = {}
        self._name = step.mesh.name
        self._acknowledged = {each for ack in self._acks() if ack.is_on_disk for each in ack.covers}
        self._passed: set[Append] = set()

    def take(self, event: Event) -> None:
        """Enter an event that the reader has yielded."""
        app = self.app
        append = identify(self.copy, event)
        app.check("event-filter", self._wants(append, event.author), self, append)
        app.check("event-once", append not in self.yielded, self, append)
        app.check("event-order", append not in self._passed, self, append)
        if self._acknowledged:
            app.check("consumer-resumes", append not in self._acknowledged, self, append)
        self.yielded[append] = event
        self._passed |= append.follows
        self.copy.note([append])

    def take_loss(self) -> None:
        """Enter an `EventsPruned`. Each one needs a further pruned event."""
        self.losses += 1
        room = self.copy.room
        until = self.copy.room.pruned_until()
        told = self.losses + sum(each.losses for each in self._earlier if each.is_on_disk and each.ended < self.begun)
        is_due = self.query.consumer and told <= sum(each.begun < until for each in room.appends)
        self.app.check("consumer-told-once", is_due, self)

    def lacking(self, until: float) -> list[Append]:
        """Return the events that its copy had by a time, and that it has yet to yield."""
        done = {*self.yielded, *(each for ack in self._acks() for each in ack.covers)}
        since = self.copy.room.pruned_until()
        has = self.copy.has
        return [each for each in self._wanted() if each not in done and since < each.begun and has[each] < until]

    def missed(self) -> list[Append]:
        """Return the events that have come and gone since this consumer last read."""
        if not (self.copy.pruned_until() and any(each.is_on_disk and each.yielded for each in self._earlier)):
            return []
        since = max(each.ended for each in self._earlier)
        history = history_of(self.copy)
        return [each for each in self._wanted() if since < each.begun and each not in history]

    def _acks(self) -> list[Ack]:
        return [each for each in self.copy.uses["ack"] if self.query.consumer and each.query == self.query]

    def _wanted(self) -> list[Append]:
        return [each for each in self.copy.events() if self._wants(each, each.app.name)]

    def _wants(self, append: Append, author: str) -> bool:
        method, kind, wanted_author, _ = self.query
        is_in_box = {"events": True, "inbox": self._name in append.to, "outbox": author == self._name}[method]
        return is_in_box and kind in (None, append.kind) and wanted_author in (None, author)
