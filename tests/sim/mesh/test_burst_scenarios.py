"""Small work beside each kind of burst, between two members on a line of 1 Mbit/s."""

import asyncio
import json
import math
from collections import defaultdict
from random import Random

import pytest

from peercore.agents import RpcError, rpc
from peercore.tasks import Task
from tests.sim.mesh.scenario import simulated, until

pytestmark = pytest.mark.integration

LINE = 125_000
BURST_BYTES = 3_000_000
MAX_DELAY_S = 5.0


def blobs(size):
    """Return the parts of a burst. They do not compress."""
    return [Random(number).randbytes(size) for number in range(BURST_BYTES // size)]


def texts(size):
    """As `blobs`, for JSON. Each shrinks to about `size` bytes on the line."""
    return [each.hex() for each in blobs(size)]


class Echo(Task):
    data: bytes

    async def process(self):
        return self.data


class Pair:
    """Ann sends and Bob receives. Each kind of work returns when Bob has all of it, in order."""

    async def start(self, team):
        self.ann = ann = await team.start("ann", create=True)
        self.bob = bob = await team.join(ann, "bob")
        self.got, self.statuses = defaultdict(list), set()
        for each in (ann, bob):
            each.register_agent("tool", self.tool)
            each.on_member(lambda member: self.statuses.add(member.status))
        ann.register_agent("reader", self.read)
        bob.on("note", lambda message: self.note("send", message.payload))
        bob.on_member(lambda member: member.presence and self.note("presence", member.presence["mood"]))
        bob.groups.on_message(lambda message: self.note(*message.payload))
        bob.tasks.serve(Echo, concurrency=100)
        await bob.topics.subscribe("#", lambda message: self.note(message.topic, message.payload))
        self.groups = {name: await ann.groups.create(name, members=["bob"]) for name in ("bulk", "small")}
        self.spaces = {name: (await ann.space(name), await bob.space(name)) for name in ("bulk", "small")}
        await asyncio.sleep(5)

    async def tool(self, method, params):
        return Random(params[0]).randbytes(params[1]).hex() if method == "read" else None

    async def read(self, method, params):
        for each in blobs(params[0]):
            yield each

    async def stream(self, size):
        assert [each async for each in self.bob.stream("ann:reader", "read", [size])] == blobs(size)

    def note(self, kind, value):
        self.got[kind].append(value)

    async def received(self, kind, values):
        await until(lambda: len(self.got[kind]) >= len(values), within=300)
        assert self.got[kind] == values

    async def topic(self, name, values):
        for each in values:
            await self.ann.topics.publish(f"topic {name}", each)
        await self.received(f"topic {name}", values)

    async def group(self, name, values):
        for each in values:
            await self.groups[name].send([f"group {name}", each])
        await self.received(f"group {name}", values)

    async def events(self, name, values):
        near, far = self.spaces[name]
        for each in values:
            await near.append("event", each)
        reader = far.events()
        assert [(await anext(reader)).payload for _ in values] == values

    async def state(self, name, values):
        near, far = (each.map("state") for each in self.spaces[name])
        for number, each in enumerate(values):
            near[str(number)] = each
            await asyncio.sleep(0.001)
        await until(lambda: len(far) == len(values), within=300)

    async def tasks(self, values):
        jobs = [await self.ann.tasks.submit(Echo(each)) for each in values]
        assert [await job.result() for job in jobs] == values

    async def session(self, values):
        session = await self.ann.agents.open_session("bob:tool")
        for number, each in enumerate(values):
            await session.send(rpc.encode({"jsonrpc": "2.0", "id": number, "method": "write", "params": [each]}))
        assert [json.loads(await session.receive())["id"] for _ in values] == list(range(len(values)))

    async def calls(self, values):
        await asyncio.gather(*(self.ann.call("bob:tool", "write", [each], timeout=300) for each in values))

    async def results(self, size):
        reads = (self.bob.call("ann:tool", "read", [n, size], timeout=300) for n in range(BURST_BYTES // size))
        await asyncio.gather(*reads)

    async def send(self):
        await self.ann.send("bob", "note", 1)
        await self.received("send", [1])

    async def presence(self):
        await self.ann.set_presence(mood="fine")
        await until(lambda: self.got["presence"], within=300)


BURSTS = {
    "topic": lambda pair: pair.topic("bulk", blobs(100_000)),
    "space events": lambda pair: pair.events("bulk", blobs(50_000)),
    "space state": lambda pair: pair.state("bulk", blobs(50_000)),
    "group": lambda pair: pair.group("bulk", blobs(50_000)),
    "task": lambda pair: pair.tasks(blobs(500_000)),
    "session": lambda pair: pair.session(texts(50_000)),
    "call": lambda pair: pair.calls(texts(25_000)),
    "call results": lambda pair: pair.results(25_000),
    "stream of small items": lambda pair: pair.stream(1000),
    "stream of large items": lambda pair: pair.stream(1_000_000),
}
SMALL = {
    "call": lambda pair: pair.calls(["x"]),
    "send": Pair.send,
    "topic": lambda pair: pair.topic("small", [1]),
    "group": lambda pair: pair.group("small", [1]),
    "space": lambda pair: pair.state("small", [1]),
    "task": lambda pair: pair.tasks([b"x"]),
    "presence": Pair.presence,
}
IN_ONE_ORDER = {"topic", "task"}
"""A publisher's messages keep their order over all topics, and so do a submitter's jobs for one worker."""


@pytest.mark.sampled(3)
@pytest.mark.parametrize("burst", BURSTS)
@simulated
async def test_small_work_does_not_wait_for_a_burst(team, burst):
    async def timed(work):
        begun = team.now
        try:
            await work(pair)
        except RpcError:
            return math.inf
        return round(team.now - begun, 1)

    await (pair := Pair()).start(team)
    with team.slow("bob", bytes_per_s=LINE, delay_s=0.02):
        bulk = asyncio.create_task(timed(BURSTS[burst]))
        await asyncio.sleep(3)
        delays = dict(zip(SMALL, await asyncio.gather(*map(timed, SMALL.values())), strict=True))
        bulk_s = await bulk
    print(f"\n{burst}: {bulk_s} s, beside it {delays}, statuses {pair.statuses}", flush=True)  # for `pytest -s`
    assert pair.statuses <= {"alive"}
    assert bulk_s < 1.4 * BURST_BYTES / LINE * (2 if burst == "task" else 1)  # its results are as large
    if burst in IN_ONE_ORDER:
        del delays[burst]
    assert max(delays.values()) < MAX_DELAY_S, delays
