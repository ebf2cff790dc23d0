"""The rules for spaces as a whole: who holds a copy, what reaches it and when, and what may fail."""

from __future__ import annotations

import itertools
import math
import statistics
from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING

from peercore.errors import NotPermitted
from peercore.mesh.spaces import overlay
from tests.sim.mesh.judge.faults import DISK_RETRY_S, between, hits
from tests.sim.mesh.judge.judge import Finding, Rules, is_of_a_full_disk, is_own_doing
from tests.sim.mesh.judge.records import now
from tests.sim.mesh.judge.space_events import Reading, history_of, judge_appends, judge_history
from tests.sim.mesh.judge.space_records import DISK_WAITS, Append, Copy, Entry, Room, Use, Write
from tests.sim.mesh.judge.space_state import Watcher, content_of, differences, judge_values, received_by

if TYPE_CHECKING:
    from tests.sim.mesh.program.app import App
    from tests.sim.mesh.program.program import Program

SPREAD_S = 8.0
"""Enough to fetch an entry in some twenty round trips, after a pull from a silent member has given way."""
_PROMPT_S = 0.04  # the limit for the lower quartile of the delays beyond those of the network
_MIN_SAMPLES = 20
_KEY_BYTES = 200
_OVERHEAD_BYTES = 600
"""What the quota counts for a key, and at most for the signature and the parents of an entry."""


class SpaceRules(Rules):
    """watchers, followers: each open copy's handlers, and its reader of all events.

    bulks: by a write, the map that its writer had finished before, and its content.
    """

    def __init__(self, program: Program) -> None:
        super().__init__(program)
        self.rooms: list[Room] = []
        self.watchers: defaultdict[Copy, list[Watcher]] = defaultdict(list)
        self.followers: dict[Copy, Reading] = {}
        self.bulks: dict[Write, tuple[str, dict[str, object]]] = {}
        self._delays: defaultdict[str, list[float]] = defaultdict(list)

    # -- on the spot

    def judge_started(self, app: App) -> Iterator[Finding]:
        """Judge that a member serves its copies before its program opens any."""
        due = [room for room in self.rooms if room.copy_of(app).is_held_since(app.begun_at)]
        yield Finding("space-held", app.mesh.get_stats()["spaces_held"] >= len(due), [f"{app} has started", *due])

    def judge_opened(self, copy: Copy) -> Iterator[Finding]:
        """Judge what a program finds: all that was saved, and all that has come while the space was not open."""
        room = copy.room
        history = history_of(copy)
        since = copy.pruned_until()
        found = {*history, *(received := received_by(copy))}
        lost = [each for each in _unpruned(copy.has, since) if each not in found]
        if copy.has:
            yield Finding("space-kept", not lost, [copy, *lost[:3]])
        yield Finding("space-opens", (copy.space.name, copy.space.members) == (room.name, room.members), [copy])
        yield from judge_values(copy, received)
        copy.note(received)

    def judge_spread(self, entry: Entry) -> Iterator[Finding]:
        """Judge an entry `SPREAD_S` after it was made."""
        paths_s = _path_delays(_news_links(self._present(entry.copy.room)), entry.app)
        for copy in self._reachable(entry):
            if entry in copy.has and copy.opened_at < entry.begun and isinstance(entry, Write | Append):
                line_s = entry.app.host.usual_line.delay_s + copy.app.host.usual_line.delay_s
                self._delays[entry.verb].append(copy.has[entry] - entry.ended - paths_s.get(copy.app, line_s))
            yield from self._demand("space-spreads", copy, [entry], entry.copy.room.pruned_until())
        for copy in entry.shut_out:
            if copy.app.mesh.is_removed:
                yield Finding("space-removed", entry not in copy.has, [copy, entry])

    def judge_handover(self, stopped: Copy) -> Iterator[Finding]:
        """Judge that a member's writes are at the only hub after a graceful shutdown without faults."""
        (hub,) = (each for each in self._present(stopped.room) if each.app.host.seat.is_hub)
        written = [entry for entry in stopped.has if entry.copy is stopped]
        yield from self._demand("space-handover", hub, written, stopped.room.pruned_until(), stopped)

    def judge_sync(self, sync: Use, names: list[str]) -> Iterator[Finding]:
        """Judge a `sync` as it returns."""
        own = sync.copy
        room = sync.copy.room
        others = [room.copy_of(app) for app in self.program.latest.values() if app is not sync.app]
        yield Finding("space-private", all(map(room.lists, names)), [sync, names])
        yield Finding("sync-names", names == sorted(set(names)), [sync, names])
        for copy in self._reachable(sync):
            if copy.app.host.seat.listens or own.is_held_since(sync.begun - SPREAD_S):  # or it has yet to dial
                yield Finding("sync-names", copy.app.mesh.name in names, [sync, names, copy])
        for name in names:
            named = [each for each in others if each.may_be_held and name in (each.app.name, each.app.mesh.name)]
            is_starting = any(not host.app.peer_id for host in self.program.hosts)
            yield Finding("sync-names", named or is_starting, [sync, name])
            named = [each for each in named if sync.begun < each.app.ended_at]
            if len(named) == 1 and named[0].app.started_at < sync.begun and named[0].app.is_running:
                for source, target in itertools.permutations((own, *named)):
                    earlier = [entry for entry, since in source.has.items() if since < sync.begun]
                    yield from self._demand("sync-exchanges", target, earlier, room.pruned_until(), sync)

    def _reachable(self, use: Use) -> list[Copy]:
        """Return the other copies that no fault has kept from a member since it began something."""
        room = use.copy.room
        host = use.app.host
        since = use.begun
        until = now()
        copies = [
            copy
            for copy in self._present(room)
            if (copy.is_held_since(since - 1) or copy.app.host.seat.is_hub or copy is use.copy)
            and not between(host, copy.app.host, since, until)
            and not hits(copy.app.host, DISK_WAITS, since - DISK_RETRY_S, until)
        ]
        living = use.living if use.copy in copies else ()
        return [each for each in copies if _can_link(each, use.copy) and each.app.peer_id in living]

    def _present(self, room: Room) -> list[Copy]:
        apps = [app for app in self.program.present() if app.removed_at == math.inf]
        return [room.copy_of(app) for app in apps if room.lists(app.mesh.name)]

    def _demand(
        self, rule: str, copy: Copy, entries: Iterable[Entry], since: float, *about: object
    ) -> Iterator[Finding]:
        """Find entries in a copy, except events from before `since`. An unopened copy is judged when it is opened."""
        lacking = new = [each for each in _unpruned(entries, since) if each not in copy.has]
        if copy.is_open:
            if new:
                with copy.app.loop.entered():
                    found = {*received_by(copy), *(history_of(copy) if Append in map(type, new) else ())}
                lacking = [each for each in new if each not in found]
            yield Finding(rule, not lacking, [*about, f"{copy} lacks", *lacking[:3]])
        if not (copy.is_open and lacking):
            copy.note(new)

    # -- at rest

    def at_rest(self) -> Iterator[Finding]:
        sizes: defaultdict[App, list[list[int]]] = defaultdict(list)
        for room in self.rooms:
            copies = self._present(room)
            contents = {}
            histories = {}
            yield from _judge_tree(copies)
            for source, target in itertools.permutations(copies, 2):
                if target.is_open and _can_link(source, target):
                    since = max(source.pruned_until(), target.pruned_until())
                    yield from self._demand("space-converges", target, source.has, since, source)
            for copy in (each for each in copies if each.is_open):
                with copy.app.loop.entered():
                    content = contents[copy] = content_of(copy.space)
                    history = histories[copy] = history_of(copy)
                    findings = [*self._judge_copy(copy, history), *judge_history(copy, history)]
                yield from findings
                for watcher in self.watchers[copy]:
                    yield from watcher.at_rest(content)
                values = [len(each["text"]) if isinstance(each, dict) else 0 for each in content.values()]
                sizes[copy.app].append([*(_KEY_BYTES + each for each in values), *(each.length for each in history)])
            for one, other in itertools.pairwise(contents):
                if _can_link(one, other):
                    found = differences(contents[one], contents[other])
                    yield Finding("space-converges", not found, [one, other, *found])
                if histories[one].keys() == histories[other].keys():
                    yield Finding("event-history", [*histories[one]] == [*histories[other]], [one, other])
        for app in self.program.present():
            yield from self._judge_holdings(app, sizes[app])

    def _judge_copy(self, copy: Copy, history: Iterable[Append]) -> Iterator[Finding]:
        found = {*history, *(received := received_by(copy))}
        lost = [each for each in _unpruned(copy.has, copy.pruned_until()) if each not in found]
        yield Finding("space-kept", not lost, [copy, *lost[:3]])
        yield from judge_values(copy, received)
        for write, (name, content) in self.bulks.items():
            if write in found:
                yield Finding("space-map", dict(copy.space.map(name)) == content, [copy, name])
        if follower := self.followers.get(copy):
            lacking = follower.lacking(now())
            yield Finding("event-readers", not lacking, [copy, *lacking[:3]])

    def _judge_holdings(self, app: App, sizes: list[list[int]]) -> Iterator[Finding]:
        """Judge a member's metrics. `sizes` has the sizes of the keys and events in each of its open copies."""
        with app.loop.entered():
            stats = app.mesh.get_stats()
        copies = [room.copy_of(app) for room in self.rooms]
        held = stats["spaces_held"]
        due = [each for each in copies if each.is_held_since(now()) or self._is_due_at_hub(each)]
        yield Finding("space-held", held >= len(due), [f"{app} holds {held} spaces", *due])
        yield Finding("space-private", held <= sum(each.may_be_held for each in copies), [f"{app} holds {held} spaces"])
        yield Finding("space-valid", not stats["spaces_invalid"], [app])
        least = sum(map(sum, sizes))
        writers = sum(len(room.copies) for room in self.rooms)
        most = least + _OVERHEAD_BYTES * (writers + sum(map(len, sizes))) if len(sizes) == held else math.inf
        is_in_range = least <= stats["spaces_bytes"] <= most
        yield Finding("space-quota", is_in_range, [app, (least, stats["spaces_bytes"], most)])

    def _is_due_at_hub(self, copy: Copy) -> bool:
        present = self._present(copy.room)
        return copy.app.host.seat.is_hub and copy in present and any(each.is_held_since(now()) for each in present)

    # -- in hindsight

    def in_hindsight(self) -> Iterator[Finding]:
        for use in self.program.operations.values():
            if isinstance(use, Use):
                yield Finding("space-errors", use.error is None or self._is_excused(use), [use])
                if use.was_removed and (isinstance(use, Entry) or use.verb == "sync"):
                    yield Finding("space-removed", not use.has_succeeded, [use])
        for room in self.rooms:
            yield from judge_appends(room)
        for watcher in itertools.chain(*self.watchers.values()):
            yield from watcher.in_hindsight()
        for verb, delays in self._delays.items():
            if len(delays) >= _MIN_SAMPLES:
                usual = statistics.quantiles(delays)[0]
                yield Finding(
                    "space-prompt",
                    usual < _PROMPT_S,
                    [f"three in four of {verb} take {usual:.3f} s more than the line"],
                )

    def _is_excused(self, use: Use) -> bool:
        error = use.error
        says = str(use.error)
        if isinstance(error, NotPermitted) and "does not list" in says:
            return not use.copy.room.lists(use.app.mesh.name)
        if isinstance(error, ValueError) and "space_quota" in says:
            return use.may_pass_quota
        if use.verb == "sync" and isinstance(error, OSError) and "disk" in says:
            holders = [app.host for app, copy in use.copy.room.copies.items() if copy.may_be_held]
            return is_of_a_full_disk(use, holders)
        return is_own_doing(use) or (isinstance(error, OSError) and use.verb != "write" and is_of_a_full_disk(use))


def _news_links(copies: list[Copy]) -> dict[App, list[App]]:
    """Return to whom each holder sends news."""
    tag = next((each.space._replica.tag for each in copies if each.is_open), None)
    replicas = {each.app: replica for each in copies if (replica := each.app.mesh._spaces._run._by_tag.get(tag))}
    apps = {app.peer_id: app for app in replicas}
    return {
        app: [apps[each] for each in replica.exchange.overlay.receivers(overlay.NEWS) if each in apps]
        for app, replica in replicas.items()
    }


def _path_delays(links: dict[App, list[App]], author: App) -> dict[App, float]:
    """Return the holders that an author's news reaches, and how long the lines on the way take."""
    delays = {author: 0.0}
    senders = [author]
    for sender in senders:
        for app in links.get(sender, ()):
            if app not in delays:
                delays[app] = delays[sender] + sender.host.usual_line.delay_s + app.host.usual_line.delay_s
                senders.append(app)
    return delays


def _judge_tree(copies: list[Copy]) -> Iterator[Finding]:
    """Judge the links that carry news. Digests would hide a gap among them, and nothing else shows a circle."""
    links = _news_links(copies)
    if len(links) > overlay.FEW + 1 and all(app.host.seat.listens for app in links):
        reached = len(_path_delays(links, next(iter(links))))
        count = sum(map(len, links.values())) / 2
        found = f"{count:g} links reach {reached} of {len(links)} holders"
        is_spanning_tree = reached == len(links) == count + 1
        yield Finding("space-tree", is_spanning_tree, [copies[0].room, found])


def _unpruned(entries: Iterable[Entry], since: float) -> list[Entry]:
    return [each for each in entries if since < each.begun or not isinstance(each, Append)]


def _can_link(one: Copy, other: Copy) -> bool:
    return one is not other and (one.app.host.seat.listens or other.app.host.seat.listens)
