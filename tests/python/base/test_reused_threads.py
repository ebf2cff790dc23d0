"""The threads on which plain functions run."""

import asyncio
import contextvars
import gc
import threading
import weakref
from contextlib import suppress

import pytest
from waiting import SAFETY_S, until

from peercore.base import reused_threads
from peercore.base.reused_threads import ReusedThreads


@pytest.fixture
async def threads():
    yield (pool := ReusedThreads("test"))
    pool.end_idle()


async def call(threads, function=threading.current_thread, *arguments):
    with threads.lease() as thread:
        return await thread.call(function, *arguments)


async def test_a_thread_is_reused_until_its_function_raises(threads):
    first = await call(threads)
    assert await call(threads) is first is not threading.current_thread()
    with pytest.raises(ValueError, match="invalid literal"):
        await call(threads, int, "x")
    assert await call(threads) is not first
    await until(lambda: not first.is_alive())


async def test_an_exception_that_is_false_is_raised_too(threads):
    class Problems(Exception):
        def __len__(self):
            return 0

    def fail():
        raise Problems

    with pytest.raises(Problems):
        await call(threads, fail)


async def test_the_variables_of_a_failed_function_are_freed_without_the_collector(threads, request):
    def fail():
        alive.add(_variable := threading.Event())
        raise LookupError

    alive = weakref.WeakSet()
    request.addfinalizer(gc.enable)
    gc.disable()
    with suppress(LookupError):
        await call(threads, fail)
    await until(lambda: not alive)


async def test_nothing_waits_for_a_thread_and_idle_ones_end(threads, monkeypatch):
    monkeypatch.setattr(reused_threads, "_IDLE_S", 0.01)
    barrier = threading.Barrier(101)

    def meet():
        barrier.wait(SAFETY_S)
        return threading.current_thread()

    used = await asyncio.gather(*(call(threads, meet) for _ in range(101)))
    await until(lambda: not any(each.is_alive() for each in used))


async def test_a_thread_whose_call_was_cancelled_gets_no_further_work(threads):
    first, release = await call(threads), threading.Event()
    with pytest.raises(asyncio.TimeoutError):
        await asyncio.wait_for(call(threads, release.wait, SAFETY_S), 0.01)
    assert await call(threads) is not first
    release.set()
    await until(lambda: not first.is_alive())


async def test_a_function_inherits_no_context_and_no_closed_loop_from_the_one_before(threads):
    (user := contextvars.ContextVar("user")).set("the caller's")

    def work():
        try:
            loop = asyncio.get_event_loop()
        except RuntimeError:
            asyncio.set_event_loop(loop := asyncio.new_event_loop())
        found = loop.run_until_complete(asyncio.sleep(0, user.get()))
        user.set("its own")
        loop.close()
        return found

    assert [await call(threads, work), await call(threads, work)] == ["the caller's"] * 2
