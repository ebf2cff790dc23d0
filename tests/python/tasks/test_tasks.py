"""Tasks as an application uses them."""

import asyncio
import itertools
import pickle
import sys
import threading
from contextlib import aclosing
from dataclasses import dataclass, field

import anyio
import pytest
from task_steps import Step
from waiting import until

from peercore.errors import TaskFailed
from peercore.tasks import Task


async def test_a_job_from_waiting_to_done(team):
    job = await team.submit("a", waits=True, id="first")
    assert (job.id, job.status, job.progress) == ("first", "waiting", 0)
    await team.worker(listen=None)
    await until(lambda: (job.status, job.progress) == ("running", 0.5))
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(job.result(), 0.01)
    team.gates["a"].set()
    assert await job.result() == ["a", "worker", 1]
    assert (job.status, job.progress, team.hooks) == ("done", 1, [("a", "success")])
    assert not await job.cancel()


async def test_one_id_is_one_job(team):
    team.tasks.serve(Step)
    results = [*await asyncio.gather(*(team.run(n, id="x") for n in range(3))), await team.run(3, id="x")]
    assert results == [[0, "boss", 1]] * 4
    with pytest.raises(KeyError):
        await team.tasks.get("y")


async def test_order_is_by_priority_and_submission_and_skips_what_fits_nobody(team):
    await team.submit("large", priority=1, needs={"gpu": 2})
    await team.submit("elsewhere", priority=1, where="late")
    jobs = [await team.submit(n, priority=each, needs={"gpu": n % 2}) for n, each in enumerate([9, 5, 5, 1, 5])]
    await team.worker(labels={"gpu": 1})
    await jobs[0].result()
    assert team.starts == [3, 1, 2, 4, 0]
    await team.worker("late")
    await until(lambda: "elsewhere" in team.starts)


async def test_needs_hold_across_classes_and_submitters(team):
    class Other(Step):
        pass

    worker = await team.worker(concurrency=9, labels={"gpu": 2})
    worker.tasks.serve(Other, concurrency=9, grace=0)
    pairs = itertools.product((team.boss, worker), (Step, Other))
    jobs = [await mesh.tasks.submit(cls("gpu", True), needs={"gpu": 1}) for mesh, cls in pairs]
    await (await worker.tasks.submit(Step("free"))).result()
    await team.run("free")
    assert team.starts.count("gpu") == 2
    team.gates["gpu"].set()
    await asyncio.gather(*(job.result() for job in jobs))


async def test_allow_and_where(team):
    guests = set()
    await team.worker("closed", allow=guests.__contains__)
    await team.worker("open", allow=["boss"])
    refused = await team.submit("refused", where=["closed"])
    assert {(await team.run(n))[1] for n in range(5)} == {"open"}
    assert refused.status == "waiting"
    guests.add("boss")
    await refused.result()


async def test_retries_and_steps(team):
    await team.worker()
    good, bad = await team.submit("good", fails=2, retries=2), await team.submit("bad", fails=2, retries=1)
    other = await team.submit("other")
    assert (await team.run("sum", after=[good, other]))[3:] == [["good", "worker", 3], ["other", "worker", 1]]
    with pytest.raises(TaskFailed, match="LookupError: attempt 2") as raised:
        await team.run("never", after=[good, await team.submit("never", after=[bad])])
    error = pickle.loads(pickle.dumps(raised.value))
    assert (error.type, error.text) == ("LookupError", "attempt 2")
    assert "in process" in error.traceback
    assert "never" not in team.starts


async def test_a_cancelled_thread_keeps_its_place(team):
    seen, gate = [], threading.Event()

    class Plain(Task):
        def process(self):
            seen.append(self)
            self.progress(0.25)
            gate.wait(30)
            return self.submitter

    (await team.worker(cls=Plain)).tasks.serve(Step)
    first, second = await team.tasks.submit(Plain()), await team.tasks.submit(Plain())
    await until(lambda: first.progress == 0.25)
    await first.cancel()
    await team.run("later")
    assert [each.cancelled for each in seen] == [True]
    gate.set()
    assert await second.result() == "boss"


@pytest.mark.integration
async def test_whatever_a_task_does_ends_its_job(team):
    async def cancel_itself():
        asyncio.current_task().cancel()
        await asyncio.sleep(30)

    def raise_surrogate():
        raise OSError("\udcff" * 100_000)

    def throw(error):
        raise error

    acts = {"TypeError": object, "ValueError": lambda: bytes(17 << 20), "SystemExit": sys.exit}
    acts |= {"CancelledError": cancel_itself, "OSError": raise_surrogate, "RuntimeError": iter(()).__next__}
    acts |= {"GeneratorExit": lambda: throw(GeneratorExit), "KeyboardInterrupt": lambda: throw(KeyboardInterrupt)}

    class Odd(Task):
        act: str

        def process(self):
            return acts[self.act]()

    await team.worker(cls=Odd)
    for act in acts:
        with pytest.raises(TaskFailed, match=f"^{act}"):
            await (await team.tasks.submit(Odd(act))).result()


@pytest.mark.integration
async def test_the_error_of_a_task_group_names_the_errors_inside(team):
    class Grouped(Task):
        async def process(self):
            async with anyio.create_task_group():
                raise KeyError("k")

    await team.worker(cls=Grouped)
    with pytest.raises(TaskFailed, match=r"^ExceptionGroup.*\(1 sub-exception\): KeyError: 'k'"):
        await (await team.tasks.submit(Grouped())).result()


@pytest.mark.integration
async def test_large_results_feed_a_step_up_to_the_limit(team):
    class Large(Task):
        async def process(self):
            return sum(map(len, self.inputs)) or bytes(15 << 20)

    await team.worker(cls=Large)
    first = await team.tasks.submit(Large())
    assert await (await team.tasks.submit(Large(), after=[first] * 3)).result() == 45 << 20
    with pytest.raises(TaskFailed, match="the inputs take"):
        await (await team.tasks.submit(Large(), after=[first] * 4)).result()


async def test_map_keeps_order_reads_little_ahead_and_cancels_the_rest(team):
    await team.worker(concurrency=3)
    numbers = itertools.count()
    async with aclosing(team.tasks.map((Step(n, n >= 20) for n in numbers), window=5)) as results:
        assert [(await anext(results))[0] for _ in range(20)] == list(range(20))
    assert next(numbers) == 24
    await until(lambda: team.tasks.get_stats()["cancelled"] == 4 and not team.running)


async def test_a_function_in_where_is_rejected(team):
    options = {"where": lambda member: True}
    with pytest.raises(TypeError, match=r"where must be member names.*needs="):
        await team.submit("a", **options)
    with pytest.raises(TypeError, match="where"):
        await anext(team.tasks.map([Step("a")], **options))
    with pytest.raises(TypeError, match="where"):
        team.tasks.schedule(Step("a"), id="a", every=1, **options)


async def test_bad_arguments_are_named(team):
    bad = {"id": "", "priority": "1", "retries": -1, "timeout": 0, "delay": -1, "needs": {"gpu": "x"}}
    for name, value in (bad | {"where": 3, "after": ["x"]}).items():
        with pytest.raises((TypeError, ValueError), match=name):
            await team.submit("a", **{name: value})
    with pytest.raises(ValueError, match="fields"):
        await team.submit(bytes(1 << 20))
    with pytest.raises(RuntimeError, match="event loop"):
        await asyncio.to_thread(asyncio.run, team.submit("a"))
    assert team.tasks.get_stats()["submitted"] == 0


@pytest.mark.parametrize("options", [{}, {"slots": True}])
async def test_a_task_may_be_declared_as_a_dataclass_too(team, options):
    @dataclass(**options)
    class Declared(Task):
        first: int = 1
        rest: list = field(default_factory=list)

        async def process(self):
            return [self.first, self.rest, self.attempt]

    team.tasks.serve(Declared)
    assert await (await team.tasks.submit(Declared(first=2))).result() == [2, [], 1]


def test_a_field_cannot_hide_what_a_task_has():
    with pytest.raises(TypeError, match="'id'"):

        class Clash(Task):
            id: int


async def test_map_takes_each_task_as_it_was_yielded(team):
    def steps(batch):
        for n in range(3):
            batch[:] = [n]
            yield Step(batch)

    team.tasks.serve(Step)
    assert [result[0] async for result in team.tasks.map(steps([]))] == [[0], [1], [2]]


async def test_map_leaves_no_results_in_memory(team):
    tasks = (await team.meshes.start(None, join=await team.boss.invite())).tasks
    team.tasks.serve(Step)
    await (await tasks.submit(Step("kept"))).result()
    with pytest.raises(TaskFailed):
        async for _ in tasks.map((Step(n, fails=n == 8) for n in range(10)), window=4):
            pass
    await until(lambda: len(team.hooks) == 11 and not tasks._store._held and not tasks._store._unwanted)
    assert await tasks._store._table.counts() == {"done": 1}


def test_an_argument_that_would_not_travel_is_refused():
    with pytest.raises(TypeError, match="declare 'size' as a field"):

        class Resize(Task):
            def __init__(self, size=0):
                self.size = size
