"""The group that keeps a component's background tasks."""

import asyncio
import gc

from peercore.base.task_group import TaskGroup


async def for_ever():
    await asyncio.Event().wait()


async def test_it_keeps_a_task_until_that_is_done():
    tasks = TaskGroup()
    tasks.spawn(for_ever())
    assert await tasks.spawn(asyncio.sleep(0, "done")) == "done"
    gc.collect()
    (waiting,) = tasks
    await tasks.stop()
    assert (waiting.cancelled(), len(tasks)) == (True, 0)


async def test_one_of_its_tasks_can_stop_it():
    tasks = TaskGroup()
    other = tasks.spawn(for_ever())
    await tasks.spawn(tasks.stop())
    assert other.cancelled()


async def test_a_timeout_ends_the_wait_for_a_slow_clean_up():
    async def slow():
        try:
            await for_ever()
        finally:
            await for_ever()

    task = (tasks := TaskGroup()).spawn(slow())
    await asyncio.sleep(0)
    await tasks.stop(0.01)
    assert not task.done()
    await tasks.stop()
    assert task.cancelled()
