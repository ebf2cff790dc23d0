"""The account of all that the manual promises to the members of a mesh.

The members' journals have these lines. An id is `MEMBER.LIFE.NUMBER`, and a time is of the machine's monotonic clock.

    + WAY ID TIME TO          a message is begun; TO is `*` for a way that leads to many
    = WAY ID TIME [NAME …]    it is accepted; a group's message is owed to these members
    - WAY ID TIME [WHY …]     it is refused, and `?` in place of `-` says that its fate is unknown
    < WAY ID                  it has arrived
    ^ event ID                this member's reader has acknowledged it
    * topic - TIME            this member has subscribed, for the rest of its life
    @ roster - TIME NAME …    the members that this one lists
    ~ stall - TIME TIME       this member's event loop stood still

`jobs` has the lines of tasks. A task arrives when its hook runs: at its submitter, or at the database if it is shared.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from typing import Any

from tests.soak.journal import ACCEPTED, ARRIVED, SENDING, UNSURE
from tests.soak.ledger import AT_LEAST_ONCE, ONCE, ONCE_A_LIFE, Ledger
from tests.soak.mesh.jobs import CRASHING, ENDED, RUNNING, Jobs
from tests.soak.mesh.repeats import Repeats
from tests.soak.mesh.seats import DATABASE, HUBS, PUBLIC, SHARERS, STEADY, VISITOR, seat_of
from tests.soak.mesh.ways import CALL, EVENT, GROUP, MAIL, SHARED, TASK, TOOL, TOPIC, WRITE, Id, way_of_jobs

ACKNOWLEDGED, SUBSCRIBED, ROSTER, STALL = "^", "*", "@", "~"
PROMISES = {CALL: ONCE, TOOL: ONCE} | dict.fromkeys((MAIL, TOPIC, GROUP, EVENT, TASK), ONCE_A_LIFE)
PROMISES[SHARED] = AT_LEAST_ONCE  # `Jobs` judges the repeats
NO_RIGHT = "no-right"
"""Why a call was refused that the caller had no right to make."""
RECOVERY_S = 30.0
"""After the end of a fault, calls may fail for so long. Members retry a dead member every 15 s."""
REPAIR_S = 120.0
"""Topics repair a loss for so long. A member that is out of touch for longer only has to count what it has missed."""
_TO_MANY, _ORDERED = (TOPIC, GROUP, EVENT), (MAIL, TOPIC, GROUP, EVENT)


@dataclass(slots=True)
class _Call:
    to: str
    begun: float
    ended: float = math.inf
    failure: str = ""


@dataclass
class _Writes:
    """One member's writes. Each write also adds 1 to the member's counter.

    begun: the time of each. latest: by key, of the acknowledged ones. spread: likewise, of those at a steady member.
    """

    begun: dict[Id, float] = field(default_factory=dict)
    acknowledged: int = 0
    latest: dict[str, Id] = field(default_factory=dict)
    spread: dict[str, Id] = field(default_factory=dict)


class MeshLedger(Ledger):
    """Adds order, messages to many, writes, removals and times without faults to the account of messages."""

    def __init__(self) -> None:
        super().__init__(PROMISES)
        self._begun: dict[tuple[str, str], float] = {}
        self._calls: dict[tuple[str, str], _Call] = {}
        self._writes: defaultdict[str, _Writes] = defaultdict(_Writes)
        self._last: dict[tuple[object, ...], Id] = {}
        self._disorder: list[tuple[tuple[str, str], str]] = []
        self._repeats: defaultdict[str, Repeats] = defaultdict(Repeats)
        self._repeated: list[str] = []
        self._raised: set[tuple[str, str]] = set()  # the mail whose `send` did
        self._runs: list[tuple[str, str, float]] = []  # of tasks: the id, the worker and the time
        self._jobs = Jobs(self._is_disturbed)
        self._subscribed_at: dict[str, float] = {}
        self._windows: defaultdict[str, list[tuple[float, float]]] = defaultdict(list)
        self._stalls: list[tuple[str, float, float]] = []
        self._members: set[str] = set()
        self._events: list[str] = []
        self._rosters: dict[str, set[str]] = {}
        self._unlisted_at: dict[str, float] = {}
        self._removed: set[str] = set()
        self._lives: dict[str, int] = {}  # the latest of each member
        self._active_until: dict[tuple[str, int], float] = {}  # by member and life: when it last began a message
        self._holders: defaultdict[str, list[tuple[str, int]]] = defaultdict(list)  # of each message of a topic
        self._beyond_repair: Counter[tuple[str, int]] = Counter()  # topics' messages, by who missed them in which life

    # -- what the run does

    def join(self, member: str) -> None:
        """Enter a new member with a folder. It is owed all events, also those from before its time."""
        self._members.add(member)
        for event in self._events:
            self._owe(EVENT, event, member)

    def remove(self, member: str) -> None:
        """Enter a removal. What is still on its way from or to that member may be dropped."""
        self._members.discard(member)
        self._removed.add(member)
        self._rosters.pop(member, None)
        for key in list(self._missing):
            self._release_if_removed(*key)

    def disturb(self, member: str, begun: float, ended: float) -> None:
        """Enter the time of a fault."""
        self._windows[member].append((begun, ended + RECOVERY_S))

    def crash(self, member: str, life: int, at: float = 0.0) -> None:
        """Enter when a life was killed, once its whole journal is in."""
        self._jobs.kills.append(at)
        self._repeats[member].crash(life)

    def open_jobs_of(self, member: str) -> list[str]:
        """Return the shared jobs that a member has submitted, and that have not ended."""
        return sorted(job for way, job in self._missing if way == SHARED and Id.read(job).sender == member)

    def who_lists(self, member: str) -> list[str]:
        """Return those who take a member for one, by their last word."""
        return sorted(name for name, roster in self._rosters.items() if member in roster)

    # -- what the members say

    def note(self, agent: str, life: int, mark: str, way: str, message_id: str, *more: str) -> None:
        """Take in a line of a journal."""
        self._lives[agent] = life
        if mark == ROSTER:
            self._note_roster(agent, float(more[0]), set(more[1:]))
        elif mark == STALL:
            self._stalls.append((agent, float(more[0]), float(more[1])))
        elif mark == SUBSCRIBED:
            self._note_subscription(agent, float(more[0]))
        elif mark == ACKNOWLEDGED:
            self._repeats[agent].acknowledge(Id.read(message_id))
        elif mark in (RUNNING, CRASHING, ENDED):
            self._note_job(agent, life, mark, way, message_id, *more)
        elif way == WRITE:
            self._note_write(agent, mark, Id.read(message_id), *more)
        elif mark == ARRIVED:
            self._note_arrival(agent, life, way, message_id)
        elif mark == SENDING:
            self._begun[way, message_id] = self._active_until[agent, life] = float(more[0])
            if way not in _TO_MANY:
                super().note(agent, life, SENDING, way, message_id, more[1])
            if way in (TASK, SHARED):
                self._jobs.begin(message_id, float(more[0]))
            if way in (CALL, TOOL, SHARED):
                self._calls[way, message_id] = _Call(more[1], float(more[0]))
        else:
            self._note_outcome(agent, life, mark, way, message_id, *more)

    def _note_job(self, member: str, life: int, mark: str, way: str, job: str, at: str, *words: str) -> None:
        if mark == RUNNING:
            self._runs.append((job, member, float(at)))
        elif mark == CRASHING:
            self._jobs.crash(job)
        else:
            self._jobs.end(job, member, float(at), *words)
            super().note(DATABASE if member in SHARERS else member, life, ARRIVED, way, job)

    def _note_outcome(self, agent: str, life: int, mark: str, way: str, message_id: str, at: str, *words: str) -> None:
        if way == MAIL and mark != ACCEPTED:
            self._raised.add((way, message_id))
        if way not in _TO_MANY:
            super().note(agent, life, mark, way, message_id)
            self._release_if_removed(way, message_id)
            if call := self._calls.get((way, message_id)):
                call.ended, call.failure = float(at), "" if mark == ACCEPTED else " ".join(words) or "failed"
        elif mark == ACCEPTED:
            if way == EVENT:
                self._events.append(message_id)
            subscribers = [name for name, since in self._subscribed_at.items() if since <= self._begun[way, message_id]]
            for member in {EVENT: self._members, TOPIC: subscribers, GROUP: words}[way]:
                self._owe(way, message_id, member)

    def _note_subscription(self, member: str, at: float) -> None:
        """Topics keep nothing on disk, so what an earlier life was owed has ended with it."""
        self._subscribed_at[member] = at
        for way, copy in list(self._missing):
            if way == TOPIC and self._messages[way, copy].to == member:
                self._release(way, copy)

    def _owe(self, way: str, message_id: str, member: str) -> None:
        copy = f"{message_id}>{member}"
        super().note("", 0, SENDING, way, copy, member)
        super().note("", 0, ACCEPTED, way, copy)
        self._release_if_removed(way, copy)

    def _release_if_removed(self, way: str, copy: str) -> None:
        message = self._messages[way, copy]
        is_of_removed = not self._removed.isdisjoint((copy.partition(".")[0], message.to))
        if is_of_removed and (way, copy) in self._missing and way not in (CALL, TOOL):
            self._release(way, copy)

    def _release(self, way: str, copy: str) -> None:
        self._messages[way, copy].told = UNSURE
        self._missing.discard((way, copy))

    def _note_arrival(self, member: str, life: int, way: str, message_id: str) -> None:
        copy = message_id
        if way == TOPIC:
            self._holders[message_id].append((member, life))
        if way in _TO_MANY:
            copy = f"{message_id}>{member}"
            super().note(member, life, SENDING, way, copy, member)
        super().note(member, life, ARRIVED, way, copy)
        if way not in _ORDERED:
            return
        arrived, repeats = Id.read(message_id), self._repeats[member]
        is_repeat = len(self._messages[way, copy].arrivals) > 1
        if way != TOPIC and not repeats.arrive(life, (way, arrived)) and is_repeat:
            self._repeated.append(f"{way} {message_id} to {member}, life {life}: it came again without a cause")
        self._check_order(member, life, way, message_id)

    def _check_order(self, member: str, life: int, way: str, message_id: str) -> None:
        """Topics keep no order across any restart, and a sender without a folder is a new member in each life."""
        arrived = Id.read(message_id)
        lives = (arrived.life, life) if way == TOPIC else arrived.life if arrived.sender == VISITOR else None
        stream = way, arrived.sender, member, lives
        last = self._last[stream] = max(arrived, self._last.get(stream, arrived))
        if arrived < last:
            text = f"{way} to {member}, life {life}: out of order; {arrived} came after {last}"
            self._disorder.append(((way, message_id), text))

    def _note_write(self, member: str, mark: str, write: Id, *more: str) -> None:
        writes = self._writes[write.sender]
        if mark == SENDING:
            writes.begun[write] = float(more[0])
        elif mark == ACCEPTED:
            writes.acknowledged += 1
            writes.latest[write.key] = max(write, writes.latest.get(write.key, write))
        elif mark == ARRIVED and seat_of(member).fate == STEADY:  # another might crash before it has saved the write
            writes.spread[write.key] = max(write, writes.spread.get(write.key, write))

    def _note_roster(self, member: str, at: float, roster: set[str]) -> None:
        if member not in self._removed:
            for name in self._rosters.get(member, set()) - roster:
                self._unlisted_at[name] = max(at, self._unlisted_at.get(name, at))
            self._rosters[member] = roster

    # -- the verdict

    def compare(self, looks: dict[str, dict[str, Any]]) -> list[str]:
        """Return in words what is not yet as it must be at rest. looks: by member, from `Member.do_look`."""
        owed = (each for each in self._missing if not (self._has_expired(*each) or self._has_died_out(*each)))
        found = [f"{way} {copy} has not arrived" for way, copy in owed]
        roster = dict.fromkeys((look["name"] for look in looks.values()), "alive")
        beats = {name: look["beat"] for name, look in looks.items() if name != VISITOR}
        for name, look in looks.items():
            expected = {"roster": roster, "presence": beats, "retained": beats, "backlog": {}}
            if name != VISITOR:
                expected |= {"group": dict.fromkeys(self._members, True), "changes": look["space"]["map"]}
                found += self._compare_writes(name, look["space"])
            for what, value in expected.items():
                if differences := _differences(look[what], value):
                    found.append(f"the {what} of {name} is wrong: {differences}")
        first, *others = (name for name in looks if name != VISITOR)
        for name in others:
            if differences := _differences(looks[name]["space"], looks[first]["space"]):
                found.append(f"the spaces of {name} and {first} differ: {differences:.300}")
        return found

    def close_rest(self, looks: dict[str, dict[str, Any]]) -> list[str]:
        """Stop waiting for what is missing. Return who has missed more of a topic than it counts as lost."""
        for way, copy in self._missing:
            if self._has_died_out(way, copy):
                self._messages[way, copy].told = UNSURE
            elif self._has_expired(way, copy):
                self._messages[way, copy].told = UNSURE
                member = self._messages[way, copy].to
                self._beyond_repair[member, self._lives[member]] += 1
        self._missing.clear()
        return [
            f"{name} has missed {count} messages of a topic, and counts only {looks[name]['lost']} as lost"
            for (name, life), count in self._beyond_repair.items()
            if name in looks and life == self._lives[name] and looks[name]["lost"] < count
        ]

    def _has_expired(self, way: str, copy: str) -> bool:
        """Whether faults kept a topic's message from its subscriber for as long as it could be repaired."""
        message_id, _, member = copy.partition(">")
        if way != TOPIC:
            return False
        published = self._begun[way, message_id]
        return published + REPAIR_S <= self._disturbed_until([member, Id.read(message_id).sender], published)

    def _has_died_out(self, way: str, copy: str) -> bool:
        """Whether all who had a topic's message have ended while faults kept them from a subscriber."""
        message_id, _, member = copy.partition(">")
        if way != TOPIC or not (holders := self._holders[message_id]):
            return False
        published = self._begun[way, message_id]
        for name, life in holders:
            until = self._disturbed_until([member, name], published)
            has_ended = life < self._lives[name] or name in self._removed
            if not (has_ended and published < until and self._active_until.get((name, life), 0) <= until):
                return False
        return True

    def _disturbed_until(self, members: list[str], since: float) -> float:
        """Return the end of an unbroken series of faults, or `since` if none of the members has one then."""
        until = since
        for begun, ended in sorted(window for name in members for window in self._windows[name]):
            if begun <= until:
                until = max(until, ended)
        return until

    def _compare_writes(self, member: str, space: dict[str, Any]) -> list[str]:
        found = []
        for author, writes in self._writes.items():
            count, is_removed = space["counters"].get(author, 0), author in self._removed
            late = {write for write, begun in writes.begun.items() if self._is_outcast(author, begun)}
            least, most = 0 if is_removed else writes.acknowledged, len(writes.begun) - len(late)
            if not least <= count <= most:
                found.append(f"{member} counts {count} writes of {author}, not {least} to {most}")
            for key, write in (writes.spread if is_removed else writes.latest).items():
                if key not in space["map"] or Id.read(space["map"][key]) < write:
                    found.append(f"{member} lacks the acknowledged write {write}")
            for write in late.intersection(map(Id.read, space["map"].values())):
                found.append(f"{member} has the write {write}, though all knew of the removal of {author}")
        return found

    def faults(self) -> list[str]:
        """Return a line for each broken promise."""
        failed = [
            f"{way} {message_id} to {call.to} failed from {call.begun:.1f} to {call.ended:.1f}, "
            f"outside all faults: {call.failure}"
            for (way, message_id), call in self._calls.items()
            if call.failure not in ("", NO_RIGHT) and self._is_undisturbed(message_id, call)
        ]
        failed += [
            f"{member} stood still from {begun:.1f} to {ended:.1f}, outside all faults"
            for member, begun, ended in self._stalls
            if not self._is_disturbed([member], begun, ended)
        ]
        # Mail whose `send` has raised may arrive after later mail. Its sender's journal may say so only afterwards.
        failed += [text for message, text in self._disorder if message not in self._raised]
        failed += self._jobs.faults()
        return [*super().faults(), *self._repeated, *failed, *self._faults_of_arrivals(), *self._faults_of_runs()]

    def _is_outcast(self, member: str, at: float) -> bool:
        """Whether all others knew of a member's removal at that time."""
        return member in self._removed and at > self._unlisted_at.get(member, math.inf)

    def _faults_of_runs(self) -> list[str]:
        """Workers stop a removed submitter's tasks. A removed worker may finish its tasks, but gets no more."""
        found = []
        for task, worker, at in self._runs:
            submitter = Id.read(task).sender
            for name, when in ((submitter, at), (worker, self._begun.get((way_of_jobs(submitter), task), 0.0))):
                if worker != submitter and self._is_outcast(name, when):
                    found.append(f"task {task} ran on {worker}, though all knew of the removal of {name}")
        return found

    def _is_undisturbed(self, message_id: str, call: _Call) -> bool:
        involved = [Id.read(message_id).sender, call.to]
        if call.to != DATABASE and any(seat_of(name).site != PUBLIC for name in involved):
            involved += HUBS  # either may relay the link
        return not self._is_disturbed(involved, call.begun, call.ended)

    def _is_disturbed(self, members: list[str], since: float, until: float) -> bool:
        return any(begun <= until and since <= ended for name in members for begun, ended in self._windows[name])

    def _faults_of_arrivals(self) -> list[str]:
        found = [f"{name} was removed, and {by} list it" for name in self._removed if (by := self.who_lists(name))]
        for (way, copy), message in self._messages.items():
            message_id = copy.partition(">")[0]
            ends = {message_id.partition(".")[0], message.to}
            if (begun := self._begun.get((way, message_id))) is None:
                found.append(f"{way} {copy} was never sent")
            elif message.arrivals and len(ends) == 2:
                late = [name for name in ends if self._is_outcast(name, begun)]
                found += [f"{way} {copy} arrived, though all knew of the removal of {name}" for name in late]
        return found

    def totals(self) -> dict[str, int]:
        """Return how much the checks beyond the accounts had to judge."""
        totals = Counter(self._jobs.totals())
        for (way, message_id), call in self._calls.items():
            what = "submits" if way == SHARED else "calls"
            when = "outside_faults" if self._is_undisturbed(message_id, call) else "during_faults"
            totals[f"{what}_{when}"] += 1
            totals[f"{what}_{when}_failed"] += call.failure not in ("", NO_RIGHT)
        totals["writes_acknowledged"] = sum(writes.acknowledged for writes in self._writes.values())
        totals["events_begun"] = sum(way == EVENT for way, _ in self._begun)
        totals["events_acknowledged"] = len(self._events)
        totals["topic_messages_beyond_repair"] = self._beyond_repair.total()
        totals["members_removed"] = len(self._removed)
        return dict(sorted(totals.items()))


def _differences(found: dict[str, Any], expected: dict[str, Any]) -> str:
    keys = sorted(key for key in found.keys() | expected.keys() if found.get(key) != expected.get(key))
    return "; ".join(f"{key} is {found.get(key)}, not {expected.get(key)}" for key in keys)
