"""A member under load, as a process of its own, which `tests.soak.mesh.launch` begins.

Orders come as lines of JSON on its standard input. It ends by SIGTERM, and with its parent.
"""

from __future__ import annotations

import asyncio
import faulthandler
import gc
import hashlib
import json
import logging
import os
import signal
import sys
import time
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from typing import Any

from peercore import Mesh, _core
from peercore.errors import NotPermitted
from peercore.groups import Group
from peercore.spaces import Change, Space
from tests.soak.journal import ANSWER, ARRIVED, WRONG, obey, tell
from tests.soak.mesh.holdings import grow_intern_table, heap_bytes, trim_heap
from tests.soak.mesh.ledger import ACKNOWLEDGED, ROSTER, STALL, SUBSCRIBED
from tests.soak.mesh.seats import FOUNDER, GATEWAY, SHARERS, VISITOR, WITH_CHILDREN, seat_of
from tests.soak.mesh.traffic import Traffic, checked, items_of
from tests.soak.mesh.ways import CALL, EVENT, GROUP, MAIL, TOPIC, WRITE
from tests.soak.mesh.work import ChildWork, Work

_TICK_S = 0.5
_STALL_S = 2.0
"""After so long a silence the others suspect a member."""
_BACKLOGS = "mail_waiting", "groups_pending", "groups_backlog_bytes", "groups_copies_bytes", "topics_queued"


@dataclass(frozen=True)
class Part:
    """Who a member is. life: how often it was started before. ticket: None for the founder. pace: messages a second.

    tasks_url: for the `SHARERS`. release: the folder of the last release, until the member is upgraded.
    """

    name: str
    life: int
    seed: int
    folder: str | None
    ticket: str | None
    pace: float
    tasks_url: str
    release: str | None = None


class Member:
    """A `Mesh` with handlers that write the journal, and the orders that the run gives it."""

    space: Space

    def __init__(self, part: Part) -> None:
        seat = seat_of(part.name)
        self.part = part
        self.mesh = mesh = Mesh(
            part.folder,
            create=part.ticket is None,
            join=part.ticket,
            name=part.name,
            hub=seat.is_hub,
            listen="tcp://0.0.0.0:0" if seat.listens else None,
            tasks_url=part.tasks_url if part.name in SHARERS else None,
        )
        self._traffic = Traffic(self)
        self._sending: asyncio.Task[None] | None = None
        self._beat = [part.life, 0]
        self._retained: dict[str, Any] = {}
        self._changes: dict[str, str] = {}  # the map of the latest writes, as `on_change` has reported it
        self._generators = 0  # that are open
        mesh.tasks.serve(Work, concurrency=2, grace=2)
        if seat.name in WITH_CHILDREN:
            mesh.tasks.serve(ChildWork, processes=True, grace=2)
        mesh.on(MAIL, lambda message: tell(ARRIVED, MAIL, checked(message.payload, message.sender)))
        mesh.groups.on_message(lambda message: tell(ARRIVED, GROUP, checked(message.payload)))
        if part.name != VISITOR:
            mesh.register_agent("echo", self._echo)
            mesh.register_agent("vault", self._echo, allow=[FOUNDER])
            tool = [sys.executable, "-m", "tests.soak.tool", f"/proc/{os.getpid()}/fd/1"]
            mesh.register_agent(f"{part.name}-tools", tool)
            mesh.register_agent("echo-stream", self._yield_items)
            mesh.register_agent("vault-stream", self._yield_items, allow=[FOUNDER])

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Run the member. A new one tries to join until it reaches somebody."""
        mesh = self.mesh
        async with AsyncExitStack() as stack:
            while not mesh.running:
                try:
                    await stack.enter_async_context(mesh)
                except ConnectionError as error:
                    logging.warning("The join is tried again: %s", error)
                    await asyncio.sleep(1)
            await mesh.topics.subscribe("talk", lambda each: tell(ARRIVED, TOPIC, checked(each.payload)), qos=1)
            tell(SUBSCRIBED, TOPIC, "-", time.monotonic())
            await mesh.topics.subscribe("beat/+", lambda each: self._retained.update({each.topic[5:]: each.payload}))
            background = [asyncio.create_task(self._watch())]
            if self.part.name != VISITOR:
                self.space = await mesh.space("plan")
                self._changes.update(self.space.map("latest"))
                self.space.on_change(self._note_change)
                background.append(asyncio.create_task(self._read_events()))
            if self.part.name == GATEWAY:
                await stack.enter_async_context(self._traffic.gateway())
                grow_intern_table()
            for task in background:
                task.add_done_callback(_report_end)
                stack.push_async_callback(_cancel, task)
            stack.push_async_callback(self.do_rest)
            yield

    async def _echo(self, _: str, params: dict[str, str]) -> str:
        tell(ARRIVED, CALL, checked(params))
        return params["id"]

    async def _yield_items(self, _: str, params: dict[str, str]) -> AsyncIterator[str]:
        """It takes long enough for faults to hit it."""
        tell(ARRIVED, CALL, checked(params))
        self._generators += 1
        try:
            for number, item in enumerate(items_of(params["id"])):
                if number % 4 == 2:
                    await asyncio.sleep(1)
                yield item
        finally:
            self._generators -= 1

    def _note_change(self, change: Change) -> None:
        if change.name == "latest" and change.deleted:
            del self._changes[change.key]
        elif change.name == "latest":
            self._changes[change.key] = change.value
            tell(ARRIVED, WRITE, change.value)

    async def _read_events(self) -> None:
        reader = self.space.events(consumer="soak")
        while True:
            try:
                event = await anext(reader)
            except NotPermitted:
                assert self.mesh.is_removed
                return await asyncio.Future()
            tell(ARRIVED, EVENT, checked(event.payload, event.author))
            await event.ack()
            tell(ACKNOWLEDGED, EVENT, event.payload["id"])

    async def _watch(self) -> None:
        """Tell the journal whom this member lists, and when it stood still."""
        told: list[str] = []
        while True:
            before = time.monotonic()
            if (roster := list(self.mesh.members)) != told:
                tell(ROSTER, "roster", "-", before, *(told := roster))
            await asyncio.sleep(_TICK_S)
            if time.monotonic() - before > _TICK_S + _STALL_S:
                tell(STALL, "stall", "-", before, time.monotonic())

    async def beat(self) -> None:
        """Replace this member's presence and its retained message."""
        self._beat = beat = [self.part.life, self._beat[1] + 1]
        await asyncio.gather(
            self.mesh.set_presence(beat=beat), self.mesh.topics.publish(f"beat/{self.part.name}", beat, retain=True)
        )

    # -- orders

    async def do_stir(self) -> None:
        """Begin to send."""
        if self.part.name != VISITOR:
            await self.beat()
        self._sending = asyncio.create_task(self._traffic.run())
        self._sending.add_done_callback(_report_end)

    async def do_rest(self) -> None:
        """Send no more, and return when all that was begun has an outcome."""
        if self._sending:
            await _cancel(self._sending)

    async def do_submit(self, count: int) -> None:
        """Submit so many tasks at once."""
        await self._traffic.submit(count)

    async def do_invite(self, name: str) -> str:
        """Return a ticket. That of the visitors is for a fleet."""
        return await self.mesh.invite(name, uses=None if name == VISITOR else 1)

    async def do_add_to_group(self, name: str) -> None:
        """Add a member to the group of all."""
        await (await self._team()).add(self.mesh.members[name].peer_id)

    async def do_invite_to_group(self) -> str:
        """Return a token for the group of all."""
        return (await self._team()).invite()

    async def do_join_group(self, token: str) -> None:
        """Join the group of all."""
        await self.mesh.groups.join(token)

    async def _team(self) -> Group:
        """Return the group of all, which the first call makes."""
        (team,) = self.mesh.groups.all() or [await self.mesh.groups.create("team")]
        return team

    async def do_remove(self, name: str) -> str:
        """Remove a member from the mesh, and return its peer id. The group still lists it."""
        peer_id = self.mesh.members[name].peer_id
        await self.mesh.remove(name)
        return peer_id

    async def do_remove_from_group(self, peer_id: str) -> None:
        """Remove a peer from the group of all."""
        await self.mesh.groups.all()[0].remove(peer_id)

    def do_look(self) -> dict[str, Any]:
        """Return what `MeshLedger.compare` judges."""
        members, stats = self.mesh.members, self.mesh.get_stats() | {"generators": self._generators}
        in_group = [peer_id for team in self.mesh.groups.all() for peer_id in team.members]
        return {
            "name": self.mesh.name,
            "beat": self._beat,
            "roster": {name: each.status for name, each in members.items()},
            "presence": {name: each.presence["beat"] for name, each in members.items() if each.presence},
            "retained": {name: beat for name, beat in self._retained.items() if name in members},
            "group": {members[each].name if each in members else each: True for each in in_group},
            "backlog": {name: stats[name] for name in (*_BACKLOGS, "generators") if stats[name]},
            "lost": stats["topics_lost"],
            "changes": dict(self._changes),
            "space": None if self.part.name == VISITOR else self._copy(),
        }

    def _copy(self) -> dict[str, Any]:
        space = self.space
        return {
            "map": dict(space.map("latest")),
            "counters": {name: space.counter(name).value for name, kind in space.names().items() if kind == "counter"},
            "contested": [dict(space.map("contested")), sorted(space.set("flags"))],
            "forks": len(space.forks()),
        }

    def do_history(self) -> str:
        """Return a hash of the order of all events. It is apart from `do_look` because it reads the whole log."""
        return hashlib.sha256("".join(event.id for event in self.space.history()).encode()).hexdigest()

    async def do_free_buffers(self) -> None:
        """Free the two buffers for encoding, which stay as large as the longest message so far, up to 1 MiB each.

        A longer message frees them. This one cannot be encoded to its end, so it is not sent.
        """
        message = ["x" * (1 << 20), object()]
        with suppress(TypeError):
            _core.encode_cbor(message)
        with suppress(TypeError):
            await self.mesh.node.send(next(iter(self.mesh.node.transports)), "soak.unsent", message)

    def do_count(self) -> dict[str, int]:
        """Return the figures that rise during an attempt to dial. The heap is without the links' pools."""
        return {
            "heap_kib": (heap_bytes() - self.mesh.node.get_stats()["memory_bytes"]) >> 10,
            "python_blocks": sys.getallocatedblocks(),
            "tasks": len(asyncio.all_tasks()),
        }

    def do_measure(self) -> dict[str, Any]:
        """Free what is unused, and return what only the process itself can count."""
        gc.collect()
        kinds = Counter(f"{type(each).__module__}.{type(each).__qualname__}" for each in gc.get_objects())
        trim_heap()
        return {
            "kinds": kinds,
            "stats": self.mesh.get_stats() | self.mesh.node.get_stats(),
            "transports": Counter(self.mesh.node.transports.values()),
        }


class _Tracebacks(logging.Handler):
    """No fault of the soak is a reason to log an error with a traceback."""

    def emit(self, record: logging.LogRecord) -> None:
        if record.exc_info:
            tell(WRONG, "log", "-", self.format(record))


def _report_end(task: asyncio.Task[None]) -> None:
    if not task.cancelled():
        tell(WRONG, "task", "-", f"{task!r} has ended")


async def _cancel(task: asyncio.Task[None]) -> None:
    task.cancel()
    await asyncio.wait([task])


async def live(part: Part) -> None:
    """Be there until SIGTERM comes, or standard input ends."""
    member = Member(part)
    async with member.running():
        obeying = asyncio.create_task(obey(member))
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, obeying.cancel)
        with suppress(asyncio.CancelledError):
            await obeying
    await asyncio.sleep(0)
    for left in asyncio.all_tasks() - {asyncio.current_task()}:
        tell(WRONG, "end", "-", f"a task is left: {left!r}")


def main(part: Part) -> None:
    """Live one life, and report whatever is logged with a traceback."""
    faulthandler.register(signal.SIGUSR1)
    logging.basicConfig(format="%(asctime)s %(levelname)s %(name)s: %(message)s")
    logging.getLogger("peercore").setLevel(logging.INFO)
    logging.getLogger().addHandler(_Tracebacks(logging.ERROR))
    sys.unraisablehook = lambda what: tell(WRONG, "unraisable", "-", f"{what.exc_value!r} in {what.object!r}")
    logging.warning("Life %d begins at %.1f, with %s", part.life, time.monotonic(), part.release or "this checkout")
    asyncio.run(live(part))
    tell(ANSWER, json.dumps("ended"))
