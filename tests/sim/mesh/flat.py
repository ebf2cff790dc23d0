"""``python -m tests.sim.mesh.flat`` shows that memory and disks do not grow with the work. Exit code 1 if they do.

Five members, none of which is ever restarted, work through faults of the network. They are measured at each rest, and a
line is fitted through the later rests, after subtracting what the soak lists as growth by design. The work is not that
of a seed, since the judge's records of it would grow too.
"""

from __future__ import annotations

import asyncio
import gc
import random
import statistics
import sys
import tempfile
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from peercore import Mesh
from peercore.errors import RpcError
from peercore.tasks import Task
from peercore.topics.broadcast import LOG_S
from tests.sim.mesh.judge.records import text_of
from tests.sim.mesh.runs import fix_hashes
from tests.sim.mesh.scenario import Team
from tests.sim.mesh.world import World
from tests.soak.mesh.growth import BY_DESIGN
from tests.soak.mesh.holdings import files_in, heap_bytes, rows_in

_NAMES = "ann", "hub", "bea", "cal", "dot"
_WEIGHTS = {"call": 4, "stream": 2, "mail": 4, "topic": 2, "group": 1, "write": 1, "event": 1, "job": 2, "beat": 0.4}
_OPERATIONS, _ROUNDS, _WARM_UP_ROUNDS = 100_000, 20, 6
"""Caches and logs with a limit fill during the warm-up, so a much shorter run would take them for leaks."""
_ROUND_S = 100.0
_REST_S = LOG_S + 5  # empties the topics' log, whose size varies by more than the limit allows in a whole run
_MAX_SLOPES = {"python_blocks": 0.05, "heap_kib": 0.01, "files_mib": 10e-6}
_MAX_ROWS = 0.002
"""These limits are for each operation, and for all members together."""


class Stumble(Task):
    fails_once: bool

    async def process(self) -> None:
        await asyncio.sleep(0.1)
        if self.fails_once and self.attempt == 1:
            raise ValueError("stumbled")

    def success(self, result: None) -> None:
        """A job with a hook takes the longer path."""


class Busy(Mesh):
    """A member with a handler of each kind."""

    async def prepare(self) -> None:
        async def flow(method: str, params: Any) -> AsyncIterator[Any]:
            for _ in range(3):
                yield await asyncio.sleep(0.1, params)

        self.register_agent("echo", lambda method, params: params)
        self.register_agent("flow", flow)
        self.tasks.serve(Stumble, concurrency=2)
        self.on("note", bool)
        self.node.on("warm-up", bool)
        self.on_member(bool)
        self.groups.on_message(bool)
        await self.topics.subscribe("#", bool)
        (await self.space("plan")).on_change(bool)

    async def work(self, kind: str, dice: random.Random) -> None:
        to, key, space = dice.choice(_NAMES), str(dice.randrange(8)), await self.space("plan")
        text = text_of(key, int(20_000 ** dice.random() ** 2))
        with suppress(RpcError):
            match kind:
                case "call":
                    await self.call(f"{to}:echo", "echo", [text], timeout=25)
                case "stream":
                    async for _ in self.stream(f"{to}:flow", "flow", [text], timeout=25):
                        if dice.random() < 0.1:
                            break
                case "mail":
                    await self.send(to, "note", text)
                case "topic":
                    await self.topics.publish("talk", text, qos=1)
                case "group":
                    await self.groups.all()[0].send(text)
                case "write":
                    space.map("values")[key] = to
                    space.map("values").pop(str(dice.randrange(8)), None)
                    space.counter("writes").add()
                case "event":
                    await space.append("note", key)
                    await (await anext(space.events(consumer="reader"))).ack()
                case "job":
                    await (await self.tasks.submit(Stumble(dice.random() < 0.1), retries=1, where=[to])).result()
                case "beat":
                    await self.set_presence(beat=key)
                    await self.topics.publish(f"beat/{self.name}", key, retain=True)


async def _bring_a_fault(team: Team, dice: random.Random) -> None:
    one, other = dice.sample(_NAMES, 2)
    await asyncio.sleep(_ROUND_S / 2 * dice.random())
    with dice.choice((team.network.cut(one), team.frozen(one), team.network.dropping([one], [other]))):
        await asyncio.sleep(_ROUND_S / 2 * dice.random() ** 2)
    team.network.reset(other)


async def _play_round(team: Team, members: list[Any], dice: random.Random, done: Counter[str]) -> None:
    under_way = [asyncio.create_task(_bring_a_fault(team, dice))]
    for kind in dice.choices([*_WEIGHTS], [*_WEIGHTS.values()], k=_OPERATIONS // _ROUNDS):
        done[kind] += 1
        under_way.append(asyncio.create_task(dice.choice(members).work(kind, dice)))
        await asyncio.sleep(_ROUND_S * _ROUNDS / _OPERATIONS)
    await asyncio.gather(*under_way)


async def _grow_encode_buffers(members: list[Any]) -> None:
    """A node keeps the buffer of its largest message, up to 1 MiB. Growing it late would look like a leak."""
    for index, member in enumerate(members):
        await member.node.request(members[index - 1].node.peer_id, "warm-up", ["x" * 100] * 4000)


async def _rest(team: Team) -> None:
    """Reconnect and wait. A simulated connection keeps the buffers of its largest burst until it closes."""
    for name in _NAMES:
        team.network.reset(name)
    await asyncio.sleep(_REST_S)


def _measure(team: Team, members: list[Any], done: Counter[str]) -> dict[str, float]:
    team.forget()
    gc.collect()
    # The links' pools keep the buffers of their busiest moment, up to a limit. The soak leaves them out too.
    pooled = sum(member.node.get_stats()["memory_bytes"] for member in members)
    figures = Counter(python_blocks=sys.getallocatedblocks(), heap_kib=(heap_bytes() - pooled) / 1024)
    for folder in map(team.folder, _NAMES):
        figures.update(rows_in(folder), files_mib=sum(files_in(folder).values()) / 2**20)
    causes = Counter(events=done["event"] * len(_NAMES), jobs=done["job"])
    for name in figures:
        figures[name] -= sum(each * causes[cause] for cause, each in BY_DESIGN.get(name, {}).items())
    return figures


async def _play(team: Team) -> None:
    members = [await team.start("ann", kind=Busy, name="ann", create=True)]
    members += [await team.join(members[0], name, kind=Busy, name=name, hub=name == "hub") for name in _NAMES[1:]]
    await asyncio.gather(*(member.prepare() for member in members), members[0].groups.create("all", _NAMES[1:]))
    await _grow_encode_buffers(members)
    dice, done, rests = random.Random(1), Counter[str](), []
    for _ in range(_ROUNDS):
        await _play_round(team, members, dice, done)
        await _rest(team)
        rests.append((done.total(), _measure(team, members, done)))
    operations, figures = zip(*rests[_WARM_UP_ROUNDS:], strict=True)
    for name in figures[-1]:
        if slope := statistics.linear_regression(operations, [each[name] for each in figures]).slope:
            limit = _MAX_SLOPES.get(name, _MAX_ROWS)
            print(f"{name:40} {slope:10.2g} for each operation, and the limit is {limit:g}")
            team.errors += [f"{name} grows."] * (slope > limit)


if __name__ == "__main__":
    fix_hashes()
    with tempfile.TemporaryDirectory(prefix="sim-", dir="/dev/shm") as root:
        sys.exit(Team(World(1), Path(root)).play(_play, limit_s=7200) or None)
