"""Members that open spaces, change their state, append and read events, and part and meet again."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from peercore.mesh.spaces import channel, event_intake, event_pull, event_store, overlay, partners
from peercore.mesh.spaces.state import changes, snapshots, state, storage
from tests.sim.mesh.judge.faults import CUT, FULL_DISK, KILL, POWER, RESTORE, STOP, hits, recovered_at
from tests.sim.mesh.judge.records import Script, now
from tests.sim.mesh.judge.space_events import Query, history_of, judge_history
from tests.sim.mesh.judge.space_records import Copy, Opening, Room
from tests.sim.mesh.judge.space_state import KEYS, MAP, SET
from tests.sim.mesh.judge.spaces import SpaceRules
from tests.sim.mesh.program.app import App, Step
from tests.sim.mesh.program.space_user import KINDS, SpaceUser
from tests.sim.mesh.program.subject import Subject, Work, fault

if TYPE_CHECKING:
    from tests.sim.mesh.program.host import Host
    from tests.sim.mesh.program.program import Program

_SMALL_LIMITS = (
    (changes, "_MAX_BACKLOG_BYTES", 20_000),
    (channel, "WINDOW_BYTES", 100_000),
    (event_intake, "MAX_EVENTS_PER_BATCH", 8),
    (event_intake, "_MAX_EARLY_BYTES", 2000),
    (event_pull, "_MAX_RANGES", 3),
    (event_pull, "_MAX_TIPS", 4),
    (event_store, "MAX_BATCHES", 16),
    (partners, "_MANY_SPACES", 2),
    (snapshots, "MAX_LISTED_WRITERS", 3),
    (snapshots, "_RESPONSE_BYTES", 8000),
    (state, "_MAX_EARLY_BYTES", 2000),
    (storage, "_ROWS_AT_ONCE", 4),
)
"""Some seeds use these, since the real ones would take too much work to reach."""
_CONSUMERS = Query(consumer="all"), Query("inbox", consumer="mine"), Query("outbox", KINDS[0], consumer="sent")
_KEEPS = 3.0, 3.0, 15.0, math.inf
_ENDINGS = "stop", "stop with a backlog", "crash after a flush", "crash after a save", "crash after a full disk"
_UNOPENED_S = 15.0
_TREE_FORMS_S = 3.0
_MAX_LOAD = 22
"""Pieces of work a second, times the pairs of members that compare their copies after each."""


class Spaces(Subject):
    """All may open "plan" and "feed", and some prune the feed. Two private spaces are called "plan" too."""

    name, make_rules = "spaces", SpaceRules
    moments = "change", "space written", "space flushed", "space synced", "event appended", "event acknowledged"
    rules: SpaceRules

    def __init__(self, program: Program) -> None:
        super().__init__(program)
        self._plan, self._feed = self.rules.rooms = [Room("plan"), Room("feed")]
        self.quotas: dict[App, int] = {}
        self._only_serving: set[App] = set()  # the lives that open no space for now
        self._max_load: float = _MAX_LOAD
        self.has_small_limits = self.dice.random() < 0.4
        for limit in _SMALL_LIMITS if self.has_small_limits else ():
            setattr(*limit)
        if self.dice.random() < 0.5 and not program.plan.has_many_replicas:  # so that even three holders form a tree
            overlay.FEW = self.dice.choice((1, 1, 3))

    def options(self, app: App) -> dict[str, Any]:
        if app.dice.random() < 0.85:
            return {}
        self.quotas[app] = app.dice.choice((20_000, 150_000))
        return {"space_quota": self.quotas[app]}

    async def after_start(self, app: App) -> None:
        if app.is_running:
            self.program.judge.take(self.rules.judge_started(app))
        if app.number and app.dice.random() < 0.3:
            self._only_serving.add(app)
            await asyncio.sleep(_UNOPENED_S)
            self._only_serving.remove(app)
        self._open_some(app)

    async def prepare(self) -> None:
        """Chance seldom brings this subject's faults, so a run with faults begins with them."""
        program = self.program
        if program.plan.has_many_replicas:
            await self._stop_writers_together()
            return
        apps = sorted(program.present(), key=lambda app: self.dice.random() + 0.7 * app.host.seat.is_hub)
        names = [*dict.fromkeys(app.name for app in apps)]
        self.rules.rooms += [Room("plan", names[:count]) for count in (2, 3) if count <= len(names)]
        if program.plan.faults and "spaces.write" in program.plan.work:
            for story in (self.restart_alone, self.dice.choice((self.fork, self.fill_disk))):
                await story(6 * self.dice.random())
            await asyncio.sleep(max(recovered_at(each) for each in program.faults if each.ended < now()) - now())

    async def _stop_writers_together(self) -> None:
        """Let the ephemeral members write and shut down, while their neighbours in the tree do the same."""

        async def write_and_stop(user: SpaceUser) -> None:
            await user.append()
            user.write()
            user.step.app.host.end(STOP)

        await self.open_everywhere()
        await asyncio.sleep(_TREE_FORMS_S)
        writers = [app for app in self.program.present() if not app.host.folder]
        await asyncio.gather(*(self._do(app.host, write_and_stop) for app in writers))
        await self.program.until(lambda: all(app.ended_at < now() for app in writers), "the writers have stopped")
        for app in writers:
            self.program.judge.take(self.rules.judge_handover(self._plan.copy_of(app)))
        await self.program.until(lambda: all(app.host.app.is_running for app in writers), "the writers are back")
        await self.open_everywhere()

    async def open_everywhere(self) -> None:
        """Let all members hold "plan", and leave out no work from now on."""
        self._max_load = math.inf
        openings = (self.program.run_on(app, self._use(Step(app), self._plan)) for app in self.program.present())
        await asyncio.gather(*openings)

    async def before_rest(self) -> None:
        for app in self.program.present():
            self._open_some(app)
        await asyncio.sleep(0.01)

    def _open_some(self, app: App) -> None:
        """The other copies stay unopened until some work needs them."""
        for room in self._rooms_of(app):
            if app.dice.random() < (0.2 if app.host.seat.is_hub else 2 / len(self.program.plan.seats)):
                app.spawn(self._use(Step(app), room))

    def _rooms_of(self, app: App) -> list[Room]:
        return [room for room in self.rules.rooms if room.lists(app.mesh.name)]

    async def _use(self, step: Step, room: Room | None = None) -> SpaceUser | None:
        """Return a user of a space, or None. Without `room`, it leaves out the work that would pass `_MAX_LOAD`."""
        share = self._max_load / (self.program.plan.pace * len(self.program.plan.seats) ** 2)
        is_wanted = step.dice.random() < share and step.app not in self._only_serving
        if not (room or self.program.receiver or is_wanted):
            return None
        room = room or step.dice.choice([self._plan, self._feed, *self._rooms_of(step.app)])
        if (copy := room.copy_of(step.app)).space is None:
            is_new_feed = room is self._feed and not copy.uses["open"]
            await self._open(step, room, step.dice.choice(_KEEPS) if is_new_feed else None)
        return copy.space and SpaceUser(self, step, copy)

    async def _open(self, step: Step, room: Room, keep: float | None) -> None:
        app, copy = step.app, room.copy_of(step.app)
        members = room.members and [name for name in reversed(room.members) if name != step.mesh.name]
        with Opening(step, copy, keep).attempt():
            space = await step.mesh.space(room.name, members=members, keep=keep)
            app.check_alive()
            app.check("space-opens", copy.space in (None, space), copy)
            if copy.space is None:
                copy.space, copy.opened_at = space, now()
                self.program.judge.take(self.rules.judge_opened(copy))
                user = SpaceUser(self, Step(app), copy)
                user.watch(is_first=True, is_plain=True)
                user.watch(is_first=True, is_plain=False)
                app.spawn(user.follow())
                self._sync_with_newcomer(copy)

    def _sync_with_newcomer(self, copy: Copy) -> None:
        """Among members in step, news would hide a `sync` that does not wait for the other side."""
        others = [each for each in copy.room.copies.values() if each.is_open and each.has.keys() - copy.has]
        if others and self.dice.random() < 0.5:
            other = self.dice.choice(others)
            other.app.spawn(SpaceUser(self, Step(other.app), other).sync())

    # -- work

    @Work(3, chance=1, nests=True, lasts=True)
    async def write(self, step: Step) -> None:
        if user := await self._use(step):
            for collection in step.dice.choices((MAP, MAP, SET), k=step.dice.choice((1, 1, 2))):
                user.write(collection, deletes=step.dice.random() < 0.3, length=step.length(1000))
            if step.dice.random() < 0.3:
                user.count()
            step.app.moment("space written")
            if step.dice.random() < 0.3:
                await user.flush()

    @Work(0.4, chance=0.8, times=8)
    async def contend(self, step: Step) -> None:
        """Let several members change one key before they can hear of each other."""

        async def write(app: App) -> None:
            await asyncio.sleep(app.dice.choice((0, 0, 0.004, 0.008)))
            if user := await self._use(Step(app), self._plan):
                user.write(collection, key, deletes=app.dice.random() < 0.4)

        collection, key = step.dice.choice((MAP, SET)), step.dice.choice(KEYS)
        for app in self.program.present()[-3:]:
            app.spawn(write(app))

    @Work(0.2, times=1, lasts=True)
    async def write_in_bulk(self, step: Step) -> None:
        if user := await self._use(step):
            await user.write_in_bulk(300)

    @Work(0.3, times=4, lasts=True)
    async def write_large(self, step: Step) -> None:
        if user := await self._use(step):
            user.write_large(step.dice.choice((20_000, 120_000)))

    @Work(0.3)
    async def watch(self, step: Step) -> None:
        """Have a further handler for a while."""
        if (user := await self._use(step)) and step.app.is_running:
            watcher, handler = user.watch(is_first=False, is_plain=step.dice.random() < 0.5)
            user.space.on_change(handler)
            openings = [each for room in self.rules.rooms for each in room.copy_of(step.app).uses["open"]]
            if all(each.ended < now() - 0.1 for each in openings):
                watcher.too_old = set(user.copy.has)
            await asyncio.sleep(10 * step.dice.random())
            user.space.off_change(handler)
            watcher.until = now()

    @Work(2.5, chance=1, nests=True, lasts=True)
    async def append(self, step: Step) -> None:
        if user := await self._use(step):
            await user.append(step.length(80_000))

    @Work(0.4, times=2)
    async def append_together(self, step: Step) -> None:
        if user := await self._use(step):
            await user.read(consumer := Query(consumer="in steps"))
            tasks = [step.app.spawn(user.append()) for _ in range(20)]
            await asyncio.sleep(0)
            step.dice.choice(tasks).cancel()
            await user.flush()
            for _ in range(2):  # they share a batch, in whose middle the first reader ends
                await user.read(consumer, 6)

    @Work(0.5, chance=0.8, nests=True)
    async def read(self, step: Step) -> None:
        method = step.dice.choice(("events", "inbox", "outbox"))
        author = None if method == "outbox" else step.dice.choice((None, step.peer().name))
        if user := await self._use(step):
            await user.read(Query(method, step.dice.choice((None, *KINDS)), author))
            if step.app.is_running:
                self.program.judge.take(judge_history(user.copy, history_of(user.copy)))

    @Work(1.5, chance=0.9)
    async def consume(self, step: Step) -> None:
        if user := await self._use(step):
            await user.read(*step.dice.choices(_CONSUMERS, (4, 1, 1)), step.dice.choice((3, math.inf)))

    @Work(0.3, chance=0.9, times=3)
    async def fall_behind(self, step: Step) -> None:
        """Let a consumer pause for longer than its member keeps events."""
        await self._open(step, self._feed, keep := min(_KEEPS))
        if user := await self._use(step, self._feed):
            for pause_s in (0, 1.5 * keep):
                await user.append()
                await asyncio.sleep(pause_s)
                await user.read(Query(consumer="slow"))

    @Work(0.2)
    async def change_keep(self, step: Step) -> None:
        await self._open(step, self._feed, step.dice.choice(_KEEPS))

    @Work(0.8, chance=1, nests=True, lasts=True)
    async def sync(self, step: Step) -> None:
        if user := await self._use(step):
            if step.dice.random() < 0.5:
                user.write()
            await user.sync()

    @Work(1, chance=0.9, times=1)
    async def pass_limits(self, step: Step) -> None:
        if user := await self._use(step, self._plan):
            await user.pass_limits()

    # -- faults

    @fault
    async def restart_alone(self, seconds: float) -> None:
        """Let a member end in several ways with changes that no other has, so that only its disk has them."""
        if host := self._host_without(CUT):
            with self._cut(host):
                for ending in self.dice.sample(_ENDINGS, 4):
                    if ending == "crash after a full disk" and not hits(host, [FULL_DISK], now(), now()):
                        with self.program.faults.lasting(FULL_DISK, host):
                            host.disk.is_full = True
                            await self._do(host, _leave_traces)
                            await self._do(host, SpaceUser.flush)
                            host.disk.is_full = False
                    await self._do(host, partial(_write_and_end, ending))
                writers = self.dice.choice(([host], self._few_and(host)))
                await asyncio.gather(*(self._do(each, _leave_traces) for each in writers))
            await self._do(host, SpaceUser.sync)

    @fault
    async def fork(self, seconds: float) -> None:
        """Restore a member's folder, and let it append before it has fetched its own later events."""
        faults = self.program.faults
        if not (host := self._host_without(RESTORE)):
            return
        restore = faults.begin(RESTORE, host)
        host.disk.copy(Path(host.folder), backup := Path(f"{host.folder}.backup-{restore.begun}"))
        await asyncio.gather(*(self._do(each, _leave_traces) for each in self._few_and(host)))
        await self._do(host, SpaceUser.sync)
        if host.app.is_running and self.program.members.may_restore(host, restore.begun):
            with self._cut(host):
                host.end(KILL)
                host.disk.restore(Path(host.folder), backup)
                faults.end(restore)
                await self._do(host, _leave_traces)
        else:
            faults.remove(restore)
            host.faults.remove(restore)

    @fault
    async def fill_disk(self, seconds: float) -> None:
        """Let a member and others write while its disk is full, and while it has events to prune."""
        if host := self._host_without(FULL_DISK):
            host.app.spawn(self.fall_behind(Step(host.app)))
            with self.program.faults.lasting(FULL_DISK, host):
                await asyncio.sleep(0.5)
                host.disk.is_full = True
                await asyncio.gather(*(self._do(each, _leave_traces) for each in self._few_and(host)))
                await self._do(host, SpaceUser.flush)
                await self._do(host, SpaceUser.sync)
                await asyncio.sleep(seconds)
                host.disk.is_full = False

    def _host_without(self, kind: str) -> Host | None:
        hosts = [app.host for app in self.program.present() if app.host.folder]
        return self.dice.choice([host for host in hosts if not hits(host, [kind], now(), now())] or [None])

    def _few_and(self, host: Host) -> list[Host]:
        return [host, *[app.host for app in self.program.present() if app.host is not host][-2:]]

    @contextmanager
    def _cut(self, host: Host) -> Iterator[None]:
        with self.program.faults.lasting(CUT, host), self.program.network.cut(host.name):
            yield

    async def _do(self, host: Host, action: Callable[[SpaceUser], Awaitable[None]]) -> None:
        """Let a host do something with the plan, unless another fault keeps it from running soon."""

        async def do(app: App) -> None:
            if user := await self._use(Step(app), self._plan):
                await action(user)

        end = now() + 15
        await self.program.until(lambda: host.app.is_running or now() > end, f"{host} runs")
        if host.app.is_running:
            await self.program.run_on(host.app, do(host.app))


async def _write_and_end(ending: str, user: SpaceUser) -> None:
    app, dice = user.step.app, user.step.dice
    await user.append()
    script = Script(dice.choice((0.2, 1.0, 3.0)) if ending == "stop with a backlog" else 0)
    for key in KEYS:
        write = user.write(key=key, deletes=dice.random() < 0.3)
        write.script, write.handler_host = script, app.host
    if ending.startswith("crash"):
        await (asyncio.sleep(0.4) if ending == "crash after a save" else user.flush())
    app.check_alive()
    app.host.end(dice.choice((KILL, POWER)) if ending.startswith("crash") else STOP)


async def _leave_traces(user: SpaceUser) -> None:
    await user.append()
    await asyncio.sleep(0.1 * user.step.dice.random())
    user.count()
    for key in KEYS:
        user.write(user.step.dice.choice((MAP, MAP, SET)), key, deletes=user.step.dice.random() < 0.3)
