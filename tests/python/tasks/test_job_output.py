"""Emitting from threads and child processes, the name `emit`, and untrusted cursors and frames."""

import asyncio
import functools
import itertools
import random
import threading
import time
from collections.abc import Generator
from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal

import pydantic
import pytest
from child_tasks import AsyncYield, Emit, EmitDataclass, Yield
from waiting import until

from peercore import SyncMesh
from peercore.mesh.tasks.base_task import MAX_ITEM_BYTES
from peercore.tasks import Task, TaskFailed


async def items_of(job):
    return [each.item async for each in job.events()]


@pytest.mark.integration
@pytest.mark.parametrize("processes", [False, pytest.param(True, marks=pytest.mark.linux_only("processes=True"))])
@pytest.mark.parametrize(("cls", "result"), [(Emit, "all"), (Yield, "all"), (AsyncYield, None)])
async def test_each_kind_of_process_emits(team, cls, result, processes):
    team.tasks.serve(cls, processes=processes)
    job = await team.tasks.submit(cls(), key="k")
    assert repr(await items_of(job)) == repr([{"z": number, "a": None} for number in range(2000)])
    assert await job.result() == result


@pytest.mark.parametrize("processes", [False, pytest.param(True, marks=pytest.mark.linux_only("processes=True"))])
async def test_dataclasses_are_converted_and_the_rest_of_an_item_is_kept(team, processes):
    team.tasks.serve(EmitDataclass, processes=processes)
    expected = [{"text": "a", "cost": "1.5"}, {"z": [{"text": "b", "cost": "2"}], "a": b"raw"}]
    assert repr(await items_of(await team.tasks.submit(EmitDataclass()))) == repr(expected)


async def test_a_model_is_converted_unless_it_can_be_encoded_and_other_objects_fail(team):
    class ToolCall(pydantic.BaseModel):
        tool_name: str = pydantic.Field(alias="toolName")

    @dataclass
    class Usage(dict):
        tokens: int

    class Events(Task):
        async def process(self):
            yield [ToolCall(toolName="search")]
            yield Usage(7)
            yield object()

    team.tasks.serve(Events)
    job = await team.tasks.submit(Events())
    assert await items_of(job) == [[{"toolName": "search"}], {}]
    with pytest.raises(TaskFailed, match=r"TypeError.*object"):
        await job.result()


@pytest.mark.parametrize("duration", [timedelta(0), timedelta(microseconds=1), timedelta(400, 1.5), timedelta(0, -1.5)])
async def test_pydantic_reads_a_duration_in_an_emitted_dataclass(team, duration):
    @dataclass
    class Response:  # like the one in the last event of a Pydantic AI run
        duration: timedelta

    class Events(Task):
        async def process(self):
            yield Response(duration)

    team.tasks.serve(Events)
    [item] = await items_of(await team.tasks.submit(Events()))
    assert pydantic.TypeAdapter(Response).validate_python(item) == Response(duration)


async def test_a_generator_returns_a_typed_result(team):
    class Price(Task):
        def process(self) -> Generator[str, None, Decimal]:
            yield "thinking"
            return Decimal("1.5")

    team.tasks.serve(Price)
    assert await (await team.tasks.submit(Price())).result() == Decimal("1.5")


async def test_a_decorator_that_collects_a_generator_keeps_its_typed_result(team):
    def as_list(method):
        return functools.wraps(method)(lambda self: list(method(self)))

    class Prices(Task):
        @as_list
        def process(self) -> list[Decimal]:
            yield Decimal("1.5")

    team.tasks.serve(Prices)
    assert await (await team.tasks.submit(Prices())).result() == [Decimal("1.5")]


async def test_an_async_generator_sees_a_cancellation_that_arrives_at_its_yield(team):
    class Impatient(Task):
        async def process(self):
            try:
                asyncio.current_task().cancel()  # as `asyncio.timeout` does
                yield "token"
            except asyncio.CancelledError:
                yield "out of time"

    team.tasks.serve(Impatient)
    job = await team.tasks.submit(Impatient())
    assert (await items_of(job), job.status) == (["token", "out of time"], "done")


def test_a_sync_mesh_resumes_and_a_cancellation_closes_the_generator(tmp_path):
    closed = threading.Event()

    class Endless(Task):
        def process(self):
            try:
                for number in itertools.count():
                    yield number
                    time.sleep(0.001)
            finally:
                closed.set()

    with SyncMesh(tmp_path / "state", create=True, listen=None) as mesh:
        mesh.tasks.serve(Endless)
        job = mesh.tasks.submit(Endless())
        assert next(job.events(after=next(job.events()).cursor)).item == 1
        job.cancel()
        assert closed.wait(30)


async def test_the_largest_item_arrives_and_a_larger_one_fails_the_attempt(team):
    class Large(Task):
        async def process(self):
            await self.emit(bytes(MAX_ITEM_BYTES - 5))
            await self.emit(bytes(MAX_ITEM_BYTES))

    await team.worker(cls=Large)
    job = await team.tasks.submit(Large())
    assert list(map(len, await items_of(job))) == [MAX_ITEM_BYTES - 5]
    with pytest.raises(TaskFailed, match=f"ValueError.*{MAX_ITEM_BYTES}"):
        await job.result()


def test_emit_is_no_name_for_a_field():
    with pytest.raises(TypeError, match="cannot have a field 'emit'"):

        class WithField(Task):
            emit: bool


async def test_a_task_may_override_emit(team):
    class Signals:
        def emit(self, name):
            return f"signal {name}"

    class Mixed(Signals, Task):
        async def process(self):
            yield self.emit("a")

    class Extended(Task):
        def emit(self, item):
            return super().emit(item.upper())

        def process(self):
            self.emit("a")

    for task, expected in ((Mixed(), "signal a"), (Extended(), "A")):
        team.tasks.serve(type(task))
        assert await items_of(await team.tasks.submit(task)) == [expected]


async def test_a_malformed_cursor_raises_before_the_iteration(team):
    team.tasks.serve(Emit)
    job = await team.tasks.submit(Emit())
    [*_, good] = [each.cursor async for each in job.events()]
    for cursor in "", "7", f"{good}\n", good + "9" * 20, good + "\N{ARABIC-INDIC DIGIT ONE}":
        with pytest.raises(ValueError, match="cursor"):
            job.events(after=cursor)


async def test_a_mutated_message_is_handled_or_counted_as_invalid(team):
    worker = await team.worker(cls=Emit)
    await (job := await team.tasks.submit(Emit())).result()
    read = ["read", 1, "", job._state.output.run, job._state.key(), 0, 0]
    values = [None, -1, 2**64 - 1, 0.5, True, "", b"", [], [[]], {}]
    dice = random.Random(0)
    for _ in range(300):
        message = list(dice.choice([read, ["close", 1], ["items", 1, 0, [b""], "open"]]))
        message[dice.randrange(len(message))] = dice.choice(values)
        try:
            worker.tasks._channel._on_frame(team.boss.node.peer_id, [message[: dice.randint(0, 12)]])
        except ValueError:
            continue
    team.tasks._channel.send(worker.node.peer_id, "read")
    await until(lambda: worker.tasks.get_stats()["invalid"] == 1)
    assert len(await items_of(job)) == 2000
    worker.tasks._worker._output.stop()  # nobody will close the subscriptions above
