"""What passes a task's edge unchanged, jobs that are repeated or recovered, and code that ends the process."""

import asyncio
import importlib
import signal
import sys
from collections import OrderedDict
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import UTC, datetime

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from task_steps import Step
from waiting import until

from peercore import Mesh, cbor
from peercore.errors import TaskFailed
from peercore.mesh.tasks import hooks, values
from peercore.tasks import Task

pytestmark = pytest.mark.integration

LEAVES = st.none() | st.integers() | st.floats(allow_nan=False) | st.text() | st.binary()
KEYS = st.text() | st.integers() | st.tuples(st.integers())
VALUES = st.recursive(LEAVES, lambda inner: st.lists(inner) | st.dictionaries(KEYS, inner), max_leaves=12)


class Echo(Task):
    value: object

    async def process(self):
        return [self.value, *self.inputs]


@settings(max_examples=40)
@given(VALUES)
def test_a_value_keeps_its_order_and_its_size(value):
    encoded = values.encode_result(Echo, value)
    assert repr(values.decode_result(encoded)) == repr(value)
    assert len(encoded) == len(cbor.encode(value))
    assert values.encode_items([value, b"x" * 300]) == cbor.encode([value, b"x" * 300])


async def test_dicts_keep_their_order_in_fields_results_and_inputs(team):
    recent = OrderedDict(a={1}, bb=datetime.now(UTC), c=None)
    recent.move_to_end("a")
    long = dict.fromkeys(range(30, 0, -1))
    await team.worker(cls=Echo)
    first = await team.tasks.submit(Echo([recent]))
    field, [[step]] = await (await team.tasks.submit(Echo(long), after=[first])).result()
    assert (list(field), list(step.items())) == (list(long), list(recent.items()))


@pytest.mark.parametrize("name", ["id", "attempt", "inputs", "progress"])
def test_an_inherited_field_cannot_hide_what_a_task_has(name):
    base = dataclass(type("Order", (), {"__annotations__": {name: int}}))
    for bases in ((base, Task), (Task, base)):
        with pytest.raises(TypeError, match=repr(name)):
            type("Ship", bases, {})


async def test_a_hook_gets_the_fields_as_they_were_submitted(team):
    job = await team.submit(rows := [{"n": 1}])
    rows[0]["n"] = 2
    team.tasks.serve(Step)
    await job.result()
    await until(lambda: team.hooks)
    assert team.hooks == [([{"n": 1}], "success")]


async def test_recovered_jobs_share_an_input(team):
    team.tasks.serve(Echo)
    await (data := await team.tasks.submit(Echo(1))).result()
    jobs = [await team.submit(n, after=[data]) for n in range(3)]
    await team.boss.stop()
    await team.boss.start()
    jobs.append(await team.submit(3, after=[await team.tasks.get(data.id)]))
    states = [team.tasks._submitter.jobs[job.id] for job in jobs]
    await until(lambda: all(each.inputs for each in states))
    assert len({id(each.inputs[0]) for each in states}) == 1


async def test_a_job_is_repeated_with_its_inputs_and_its_hook(team):
    await team.worker()
    job = await team.submit("b", waits=True, after=[await team.submit("a")])
    with pytest.raises(ValueError, match="cannot be repeated, because it has not ended"):
        await job.repeat()
    assert await job.cancel()
    for count in (1, 2):
        team.gates["b"].clear()
        await job.repeat()
        await until(lambda: job.status == "running")
        team.gates["b"].set()
        assert await job.result() == ["b", "worker", 1, ["a", "worker", 1]]
        await until(lambda count=count: team.hooks.count(("b", "success")) == count)
    team.gates["b"].clear()
    outcomes = await asyncio.gather(job.repeat(), job.repeat(), return_exceptions=True)
    assert [type(each) for each in outcomes] == [type(None), ValueError]


async def leave():
    sys.exit("no such file")


async def interrupt():
    raise KeyboardInterrupt("no such file")


def run_until_exit(main, loop="asyncio"):
    with suppress(SystemExit, KeyboardInterrupt):
        importlib.import_module(loop).run(main())


async def keep(work):
    _kept = [asyncio.create_task(work)]
    await asyncio.Event().wait()


@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
@pytest.mark.parametrize(
    ("start", "end"),
    [(asyncio.gather, leave), (asyncio.gather, interrupt), (asyncio.create_task, leave), (keep, leave), (None, leave)],
)
async def test_an_exit_in_a_subtask_fails_only_its_own_job(team, loop, start, end):
    class Convert(Task):
        is_bad: bool

        async def process(self):
            await (start(end()) if self.is_bad and start else asyncio.Event().wait())

    async def work():
        async with Mesh(None, join=ticket, listen=None) as worker:
            worker.tasks.serve(Convert, concurrency=2)
            if not start:  # the program's own exit
                await until(lambda: worker.tasks.get_stats()["working"] == 2)
                await keep(end())
            await asyncio.Event().wait()

    ticket = await team.boss.invite()
    good, bad = await team.tasks.submit(Convert(False)), await team.tasks.submit(Convert(True))
    await asyncio.to_thread(run_until_exit, work, loop)
    await until(lambda: (good.status, bad.status) == ("waiting", "failed" if start else "waiting"))
    if start:
        with pytest.raises(TaskFailed, match=r"(SystemExit|KeyboardInterrupt): no such file"):
            await bad.result()


@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
@pytest.mark.parametrize("handler", [None, signal.default_int_handler, lambda *_: sys.exit()])
def test_an_interrupt_fails_a_job_unless_a_signal_has_raised_it(tmp_path, loop, handler):
    class Busy(Task):
        async def process(self):
            signal.raise_signal(signal.SIGUSR1) if handler else await interrupt()

    async def main():
        async with Mesh(tmp_path, create=True, listen=None) as mesh:
            job = await mesh.tasks.submit(Busy(), id="a")
            if not statuses:
                mesh.tasks.serve(Busy)
                statuses.append("begun")
                await asyncio.gather(job.result(), return_exceptions=True)
            statuses.append(job.status == "failed")

    statuses, former = [], signal.signal(signal.SIGUSR1, handler or signal.SIG_IGN)
    try:
        run_until_exit(main, loop)
    finally:
        signal.signal(signal.SIGUSR1, former)
    asyncio.run(main())
    assert statuses == (["begun", False] if handler else ["begun", True, True])


@pytest.mark.parametrize("end", [leave, interrupt])
@pytest.mark.parametrize(("in_subtask", "expected"), [(False, 2), (True, hooks.MAX_RESTARTS + 1)])
def test_a_hook_that_exits_does_not_do_so_at_every_start(tmp_path, in_subtask, expected, end):
    class Report(Echo):
        async def success(self, result):
            calls.append(result)
            if in_subtask:
                await asyncio.gather(end())
            elif len(calls) == 1:  # an ordinary failure, which is retried
                await end()

    async def main():
        async with Mesh(tmp_path, create=True, listen=None) as mesh:
            mesh.tasks.serve(Report)
            await mesh.tasks.submit(Report(1), id="a")
            await until(lambda: not mesh.tasks._submitter.jobs)

    calls = []
    for _ in range(expected + 2):
        run_until_exit(main)
    assert len(calls) == expected


async def test_each_hook_runs_in_a_copy_of_the_context_of_the_start(meshes):
    scope = ContextVar("scope")
    seen = []

    class Refund(Task):
        def failure(self, error):
            seen.append(scope.get())
            scope.set("hook")

    scope.set("start")
    mesh = await meshes.found()
    scope.set("request")
    for _ in range(2):
        await (await mesh.tasks.submit(Refund())).cancel()
    await until(lambda: len(seen) == 2)
    assert seen == ["start", "start"]
