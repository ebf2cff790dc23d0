"""Async handlers are stepped where their message arrives, and are Tasks like any other all the same."""

from __future__ import annotations

import asyncio
import contextvars

import anyio
import pytest
import uvloop
from node_pairs import pair

from peercore.base.eager_task import start_eagerly

colour = contextvars.ContextVar("colour", default="none")


@pytest.fixture(params=[asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
def run(request):
    loop = request.param()
    loop.set_debug(True)
    yield loop.run_until_complete
    loop.close()


def test_what_never_waits_is_done_at_once_in_a_task_and_a_context_of_its_own(run):
    seen = []

    async def work():
        seen.append((asyncio.current_task(), colour.get()))
        colour.set("blue")

    async def main():
        caller = asyncio.current_task()
        colour.set("red")
        task = start_eagerly(work())
        assert task.done()
        assert seen == [(task, "red")]
        assert (asyncio.current_task(), colour.get()) == (caller, "red")
        assert task.get_loop() is asyncio.get_running_loop()

    run(main())


def test_what_waits_goes_on_as_the_same_task(run):
    steps = []

    async def work():
        colour.set("blue")
        steps.append(asyncio.current_task())
        with anyio.move_on_after(0.001):  # ties itself to the current task before the first wait
            await asyncio.Event().wait()
        steps.extend([asyncio.current_task(), colour.get()])

    async def main():
        task = start_eagerly(work())
        assert steps == [task]
        assert task in asyncio.all_tasks()
        await task
        assert steps == [task, task, "blue"]

    run(main())


def test_cancelling_reaches_what_it_waits_for(run):
    async def work(awaited):
        await awaited

    async def main():
        awaited = asyncio.get_running_loop().create_future()
        task = start_eagerly(work(awaited))
        task.cancel()
        await asyncio.wait([task])
        assert task.cancelled()
        assert awaited.cancelled()

    run(main())


def test_an_exception_of_the_first_step_is_the_task_s(run):
    async def work():
        raise LookupError("at once")

    async def main():
        caller = asyncio.current_task()
        assert isinstance(start_eagerly(work()).exception(), LookupError)
        assert asyncio.current_task() is caller

    run(main())


def test_a_task_factory_is_not_passed_by(run):
    made = []

    def factory(loop, work, **options):
        made.append(asyncio.Task(work, loop=loop, **options))
        return made[-1]

    async def main():
        asyncio.get_running_loop().set_task_factory(factory)
        task = start_eagerly(asyncio.sleep(0))
        assert made == [task]
        await task

    run(main())


def test_async_and_plain_handlers_begin_in_the_order_of_their_messages(run):
    begun = []

    async def note(message):
        begun.append(message.payload)

    async def main():
        async with pair() as (left, right):
            right.on("async", note)
            right.on("plain", lambda message: begun.append(message.payload))
            await asyncio.gather(*(left.post(right.peer_id, ("async", "plain")[n % 2], n) for n in range(100)))
            assert begun == list(range(100))
            assert right.get_stats()["handlers_running"] == 0

    run(main())
