"""Streams when members stop, die or are removed, and when links break."""

import asyncio
import itertools
from random import Random

import pytest

from peercore.errors import RpcError
from tests.sim.mesh.scenario import simulated, until

pytestmark = pytest.mark.integration


class Counter:
    """Yields numbers, with a pause after each."""

    def __init__(self):
        self.open = 0

    async def __call__(self, method, params):
        self.open += 1
        try:
            for number in itertools.islice(itertools.count(), params.get("count")):
                yield [number, Random(number).randbytes(100_000 if number % 5 == 4 else 1)]
                await asyncio.sleep(params.get("pause", 0.5))
        finally:
            self.open -= 1


async def trio(team, **options):
    """Return an admin, a reader, a writer and the writer's agent."""
    ann = await team.start("ann", create=True)
    bob, cal = await team.join(ann, "bob"), await team.join(ann, "cal", **options)
    cal.register_agent("count", counter := Counter())
    await asyncio.sleep(2)
    return ann, bob, cal, counter


def reading(mesh, target="count", timeout=None, **params):
    """Return the numbers so far, and a task whose result is the stream's error, if any."""
    numbers = []

    async def read():
        try:
            async for number, _ in mesh.stream(target, "count", params, timeout=timeout):
                assert number == len(numbers)
                numbers.append(number)
        except RpcError as error:
            return error
        return None

    return numbers, asyncio.create_task(read())


ENDS = {
    "the writer is killed": lambda team, ann: team.kill("cal"),
    "the writer restarts": lambda team, ann: team.restart("cal"),
    "the writer is removed": lambda team, ann: ann.remove("cal"),
    "the reader is removed": lambda team, ann: ann.remove("bob"),
}


@pytest.mark.parametrize("end", ENDS)
@simulated
async def test_a_stream_that_cannot_go_on_raises(team, end):
    ann, bob, _, counter = await trio(team)
    numbers, task = reading(bob)
    await until(lambda: len(numbers) > 6)
    await ENDS[end](team, ann)
    await until(task.done)
    assert task.result().data == {"may_have_run": True}
    await until(lambda: not counter.open)


@pytest.mark.parametrize("pause", [0, 1000])
@simulated
async def test_the_generator_of_a_killed_reader_is_closed(team, pause):
    _, bob, _, counter = await trio(team)
    await anext(items := bob.stream("count", "count", {"pause": pause}))
    await team.kill(bob)
    await until(lambda: not counter.open)
    del items


@simulated
async def test_a_stream_outlasts_a_short_cut_and_not_a_long_one(team):
    _, bob, _, counter = await trio(team)
    numbers, task = reading(bob, count=30)
    await until(lambda: len(numbers) > 3)
    with team.network.cut("bob"):
        await asyncio.sleep(5)
    assert (await task, len(numbers)) == (None, 30)

    numbers, task = reading(bob)
    await until(lambda: len(numbers) > 3)
    with team.network.cut("bob"):
        await until(lambda: task.done() and not counter.open, within=120)
    assert task.result().data == {"may_have_run": True}


@pytest.mark.parametrize(("grace", "is_complete"), [(30, True), (3, False)])
@simulated
async def test_grace_lets_a_stream_finish_while_new_ones_go_elsewhere(team, grace, is_complete):
    ann, bob, cal, counter = await trio(team, grace=grace)
    numbers, task = reading(bob, count=20)
    await until(lambda: numbers)
    ann.register_agent("count", Counter())
    await until(lambda: "ann" in bob.agents.offers())
    stopping = asyncio.create_task(cal.stop())
    await asyncio.sleep(0.001)
    assert await reading(bob, count=2)[1] is None
    await stopping
    error = await task
    assert (error is None, len(numbers) == 20, counter.open) == (is_complete, is_complete, 0)
    assert is_complete or "was stopped" in error.message


@simulated
async def test_a_stop_waits_for_the_last_items_to_arrive_but_not_for_their_reader(team):
    _, bob, cal, _ = await trio(team, grace=600)
    with team.slow("bob", bytes_per_s=20_000):
        await anext(items := bob.stream("count", "count", {"count": 10, "pause": 0}))
        begun = team.now
        await cal.stop()
        assert team.now - begun < 30
    assert [number async for number, _ in items] == list(range(1, 10))


@simulated
async def test_the_timeout_is_for_each_item(team):
    _, bob, _, counter = await trio(team)
    numbers, task = reading(bob, timeout=2, count=10, pause=1.5)
    assert (await task, len(numbers)) == (None, 10)

    async for _ in bob.stream("count", "count", {"count": 2}, timeout=1):
        await asyncio.sleep(5)  # the reader's own time does not count

    numbers, task = reading(bob, timeout=2, pause=100)
    assert (isinstance(await task, TimeoutError), numbers) == (True, [0])
    await until(lambda: not counter.open, within=1)
    assert bob.get_stats()["agents_calls_made_failed"] == 1


@pytest.mark.parametrize("size", [1000, 2_000_000])
@simulated
async def test_a_stream_does_not_wait_for_the_burst_of_another(team, size):
    async def burst(method, params):
        for number in itertools.count():
            yield Random(number).randbytes(size)

    _, bob, cal, _ = await trio(team)
    cal.register_agent("burst", burst)
    with team.slow("bob", bytes_per_s=125_000, delay_s=0.02):
        first = asyncio.create_task(anext(items := bob.stream("cal:burst", "m")))
        await asyncio.sleep(3)
        assert await reading(bob, timeout=5, count=4)[1] is None
        await first
        await items.aclose()
