"""The single things that a program does with an open space, each with its record."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING

from peercore.base import clock
from peercore.errors import EventsPruned, NodeClosed, NotPermitted
from peercore.spaces import Change, EventReader
from tests.sim.mesh.judge.faults import hits
from tests.sim.mesh.judge.records import Provoked, now
from tests.sim.mesh.judge.space_events import Ack, Query, Reading, identify
from tests.sim.mesh.judge.space_records import DISK_WAITS, Append, Copy, Entry, Use, Write
from tests.sim.mesh.judge.space_state import COUNTER, KEYS, MAP, SET, Watcher, judge_values, live_among, received_by
from tests.sim.mesh.judge.spaces import SPREAD_S
from tests.sim.mesh.program.app import Step

if TYPE_CHECKING:
    from tests.sim.mesh.program.spaces import Spaces

KINDS = "note", "vote"
_OVERHEAD_BYTES, _IDLE_S = 600, 0.5


class SpaceUser:
    """Uses one open copy, within one piece of work."""

    def __init__(self, subject: Spaces, step: Step, copy: Copy) -> None:
        self.step, self.copy, self.space = step, copy, copy.space
        self._subject, self._rules, self._program = subject, subject.rules, subject.program
        self._app, self._dice, self._room = step.app, step.dice, copy.room

    # -- the state

    def write(self, collection: str = MAP, key: str = "", *, deletes: bool = False, length: int = 0) -> Write:
        write, key = Write(self.step, self.copy, collection, length), key or self._dice.choice(KEYS)
        with self._entering(write):
            view, own = getattr(self.space, collection)(collection), self._room.writes[collection, self._app]
            put = view.__setitem__ if collection == MAP else lambda item, _: view.add(item)
            delete = partial(view.pop, default=None) if collection == MAP else view.discard
            received, value = received_by(self.copy), None if deletes else write.payload
            self._program.judge.take(judge_values(self.copy, received, [key]))
            put(write.id, True)
            if own:
                delete(own[-1].id)
            own.append(write)
            if deletes:
                delete(key)
            else:
                put(key, value)
            write.key, write.value, write.replaces = key, value, live_among(received, collection, key)
            write.clocks = clock.wall(), self._room.latest_clock
            self._program.judge.take(judge_values(self.copy, [*received, write], [key]))
        return write

    def count(self) -> None:
        with self._entering(addition := Entry(self.step, self.copy, "count")):
            counter, bit = self.space.counter(COUNTER), 1 << len(self._room.additions)
            before = counter.value
            counter.add(bit + 1)
            counter.add(-1)
            self._room.additions.append(addition)
            self._app.check("space-counter", counter.value == before + bit, addition)

    def write_large(self, length: int) -> None:
        with self._growing(filling := Use(self.step, self.copy, "fill", length)):
            (shared := self.space.map(name := f"large {filling.id}"))["key"] = filling.payload
            self._app.check("space-map", list(shared) == ["key"], filling)
        if filling.has_succeeded:
            self._rules.bulks[self.write()] = name, {"key": filling.payload}

    async def write_in_bulk(self, count: int) -> None:
        """Fill a map and a set that nobody else writes to, and thin them out later."""
        filling = Use(self.step, self.copy, "fill", count * _OVERHEAD_BYTES)
        name, model = f"bulk {filling.id}", {f"{number:04}": number for number in range(count)}
        with self._growing(filling):
            (items := self.space.set(f"{name} items")).add("x")
            items |= {"y", "z"}
            (shared := self.space.map(name)).update(model)
        if not filling.has_succeeded:
            return
        await asyncio.sleep(5 * self._dice.random())
        with (thinning := Use(self.step, self.copy, "thin out")).attempt():
            self._note_clock()
            popped, first = (items.pop(), shared.popitem()), ("x", ("0000", model.pop("0000")))
            for key in self._dice.sample([*model], count // 2):
                del shared[key], model[key]
            items.clear()
            found = popped, len(items), len(shared), [*shared.values()]
            self._app.check("space-map", found == (first, 0, len(model), [*model.values()]), thinning)
        if thinning.has_succeeded:
            self._rules.bulks[self.write()] = name, model

    def watch(self, *, is_first: bool, is_plain: bool) -> tuple[Watcher, Callable[[Change], object]]:
        """Add a handler that mirrors the state."""

        def hear(change: Change) -> Write | None:
            if app.is_killed:
                return None
            write = watcher.hear(change)
            return write if write and write.handler_host is app.host else None

        def plain(change: Change) -> None:
            if (write := hear(change)) and write.script.raises:
                watcher.has_raised = True
                raise Provoked(write.id)

        async def slow(change: Change) -> None:
            if (write := hear(change)) and not write.runs:
                watcher.is_busy = True
                try:
                    with app.running(write, "change") as run:
                        await app.perform(run)
                finally:
                    watcher.is_busy, watcher.busy_until = False, now()

        app, watcher = self._app, Watcher(self.copy, is_first=is_first)
        watcher.may_skip = self._subject.has_small_limits
        self._rules.watchers[self.copy].append(watcher)
        return watcher, self.space.on_change(plain if is_plain else slow)

    # -- events

    async def append(self, length: int = 0) -> None:
        to = [self.step.peer().name for _ in range(self._dice.randrange(3))]
        with self._entering(append := Append(self.step, self.copy, self._dice.choice(KINDS), to, length)):
            event = await self.space.append(append.kind, append.payload, to=to[0] if len(to) == 1 else to or None)
            self._app.check_alive()
            self._app.check("event-intact", identify(self.copy, event) is append, append)
        self._app.moment("event appended")

    async def follow(self) -> None:
        """Read all events, for as long as the member may."""
        app, reading = self._app, Reading(self.step, self.copy, Query())
        self._rules.followers[self.copy] = reading
        try:
            async for event in self.space.events():
                app.check_alive()
                reading.take(event)
        except (NodeClosed, NotPermitted) as error:
            app.check_alive()
            reading.error, reading.ended = error, now()
            del self._rules.followers[self.copy]
        finally:
            app.check("event-reader-ends", reading.error, self.copy)

    async def read(self, query: Query, limit: float = math.inf) -> None:
        """Read up to the end of the log, and acknowledge some event."""
        options = {name: value for name, value in query._asdict().items() if value and name != "method"}
        with (reading := Reading(self.step, self.copy, query)).attempt():
            missed, reader = reading.missed(), getattr(self.space, query.method)(**options)
            while len(reading.yielded) < limit and await self._read_on(reader, reading, limit):
                pass
            if missed and self.copy.uses["read"][-1] is reading:
                self._app.check("consumer-told", reading.losses, reading, *missed[:3])
            await reader.aclose()
            self._app.check("event-reader-ends", await anext(reader, None) is None, reading)
        for count in (len(reading.yielded) - self._dice.randrange(3), 1):  # an older `ack` must not set it back
            if covers := [*reading.yielded][:count]:
                with Ack(reading, covers).attempt():
                    await reading.yielded[covers[-1]].ack()
                self._app.moment("event acknowledged")

    async def _read_on(self, reader: EventReader, reading: Reading, limit: float) -> bool:
        """Read for a moment, cancel the wait, and return whether a fault or a loss has kept the reader from its end."""

        async def read() -> None:
            while len(reading.yielded) < limit:
                event = await anext(reader)
                self._app.check_alive()
                reading.take(event)

        begun = now()
        try:
            await asyncio.wait_for(read(), _IDLE_S)
        except EventsPruned:
            reading.take_loss()
            return True
        except TimeoutError:
            if hits(self._app.host, DISK_WAITS, begun - 3, now()):
                return True
            self._app.check("event-readers", not (lacking := reading.lacking(begun)), reading, *lacking[:3])
        return False

    # -- the disk and the other copies

    async def flush(self) -> None:
        with Use(self.step, self.copy, "flush").attempt():
            await self.space.flush()
        self._app.moment("space flushed")

    async def sync(self) -> None:
        with (sync := Use(self.step, self.copy, "sync")).attempt():
            names = await self.space.sync()
        if sync.has_succeeded and self._app.is_running:
            self._program.judge.take(self._rules.judge_sync(sync, names))
            self._app.moment("space synced")

    async def pass_limits(self) -> None:
        space, mesh, large = self.space, self.step.mesh, "x" * (1 << 20)
        attempts = {
            "value": lambda: space.map(MAP).update(large=large),
            "key": lambda: space.set(SET).add(large[: (64 << 10) + 1]),
            "name": lambda: space.counter(large[:1025]),
            "event": lambda: space.append("note", large),
            "space's name": lambda: mesh.space(large[:256]),
            "members": lambda: mesh.space("crowd", members=[f"m{number}" for number in range(1024)]),
        }
        with Use(self.step, self.copy, "pass limits").attempt():
            if MAP in space.names():
                attempts["second type"] = lambda: space.set(MAP)
            for what, attempt in attempts.items():
                is_refused = True
                with suppress(ValueError):
                    if asyncio.iscoroutine(result := attempt()):
                        await result
                    is_refused = False
                self._app.check("space-limits", is_refused, what)

    @contextmanager
    def _entering(self, entry: Entry) -> Iterator[None]:
        """Record the block as the making of an entry, and let the judge follow that entry."""

        async def follow() -> None:
            await asyncio.sleep(SPREAD_S)
            self._program.judge.take(self._rules.judge_spread(entry))

        with self._growing(entry):
            yield
        if entry.has_succeeded:
            self.copy.note([entry])
            self._program.spawn(follow())

    @contextmanager
    def _growing(self, use: Use) -> Iterator[None]:
        """Record the block as a use that needs room within the quota."""
        quota = self._subject.quotas.get(self._app)
        free = quota - self.step.mesh.get_stats()["spaces_bytes"] if quota else math.inf
        waiting = [each for each in self.copy.uses["append"] if quota and each.event is None and not each.error]
        use.may_pass_quota = sum(each.length + _OVERHEAD_BYTES for each in {use, *waiting}) > free
        self._note_clock()
        with use.attempt():
            yield
            if quota and use.verb != "count":
                self._app.check("space-quota", free > (use.length if use.verb == "append" else 0), use)

    def _note_clock(self) -> None:
        self._room.latest_clock = max(self._room.latest_clock, clock.wall())
