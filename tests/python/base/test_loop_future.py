"""The future that native I/O completes: what asyncio asks of one, and how those who wait for it are woken."""

from __future__ import annotations

import asyncio
import contextvars
import gc
import weakref
from collections.abc import Callable
from contextlib import closing
from typing import Any

import pytest

from peercore.base.loop_io import io_of

VARIABLE: contextvars.ContextVar[str] = contextvars.ContextVar("VARIABLE", default="unset")


def new_future(direct: bool = False) -> Any:
    return io_of(asyncio.get_running_loop()).new_future(direct)


async def test_awaited_by_several() -> None:
    future = new_future()

    async def wait() -> Any:
        return await future

    tasks = [asyncio.create_task(wait()) for _ in range(3)]
    await asyncio.sleep(0)
    assert asyncio.isfuture(future)
    assert not future.done()
    future.set_result((1, 2))
    assert await asyncio.gather(*tasks, future) == [(1, 2)] * 4
    assert await future == (1, 2)


async def test_a_failure_reaches_who_awaits() -> None:
    future = new_future()
    asyncio.get_running_loop().call_soon(future.set_exception, ValueError("no"))
    with pytest.raises(ValueError, match="no"):
        await future
    assert isinstance(future.exception(), ValueError)


async def test_states_that_do_not_fit_are_refused() -> None:
    future = new_future()
    for ask in (future.result, future.exception):
        with pytest.raises(asyncio.InvalidStateError):
            ask()
    for wrong in (StopIteration(), "text"):
        with pytest.raises(TypeError):
            future.set_exception(wrong)
    future.set_result(None)
    assert future.exception() is None
    for again in (future.set_result, future.set_exception):
        with pytest.raises(asyncio.InvalidStateError):
            again(ValueError())
    assert future.cancel() is False


@pytest.mark.parametrize("how", ["wait_for", "shield", "wait"])
async def test_asyncio_s_own_helpers_take_it(how: str) -> None:
    future = new_future()
    if how == "wait_for":
        with pytest.raises(asyncio.TimeoutError):
            await asyncio.wait_for(future, 0.01)
        assert future.cancelled()
    elif how == "shield":
        outer = asyncio.shield(future)
        outer.cancel()
        with pytest.raises(asyncio.CancelledError):
            await outer
        assert not future.done()
    else:
        assert await asyncio.wait([future], timeout=0.01) == (set(), {future})


async def test_cancelling_a_task_cancels_what_it_awaits() -> None:
    future = new_future()

    async def wait() -> None:
        await future

    task = asyncio.create_task(wait())
    await asyncio.sleep(0)
    task.cancel("enough")
    with pytest.raises(asyncio.CancelledError):
        await task
    assert future.cancelled()
    found = await asyncio.gather(future, return_exceptions=True)
    assert isinstance(found[0], asyncio.CancelledError)


async def test_callbacks_see_their_context_and_can_be_removed() -> None:
    future, seen = new_future(), []

    def note(name: str) -> Callable[[Any], None]:
        return lambda done: seen.append((name, VARIABLE.get(), done is future))

    context = contextvars.copy_context()
    context.run(VARIABLE.set, "given")
    unwanted = note("unwanted")
    for _ in range(2):
        future.add_done_callback(unwanted)
    future.add_done_callback(note("first"), context=context)
    VARIABLE.set("current")
    future.add_done_callback(note("second"))
    assert future.remove_done_callback(unwanted) == 2
    future.set_result(None)
    future.add_done_callback(note("late"))
    assert seen == []  # never at once
    await asyncio.sleep(0)
    assert seen == [("first", "given", True), ("second", "current", True), ("late", "current", True)]


async def test_a_comparison_may_remove_callbacks() -> None:
    future = new_future()

    class RemovesItself:
        __hash__ = object.__hash__

        def __eq__(self, other: object) -> bool:
            if not isinstance(other, RemovesItself):
                future.remove_done_callback(self)
            return NotImplemented

    for callback in [RemovesItself()] + [RemovesItself()] * 63:
        future.add_done_callback(callback)
    assert future.remove_done_callback(print) == 0
    assert future.remove_done_callback(callback) == 0


def test_an_interrupt_ends_the_run_and_loses_nobody() -> None:
    with closing(asyncio.new_event_loop()) as loop:
        seen: list[int] = []
        told: list[dict[str, Any]] = []
        loop.set_exception_handler(lambda _, context: told.append(context))

        def act(number: int) -> None:
            seen.append(number)
            if number == 1:
                raise ValueError("a callback's own")
            if number == 2:
                raise KeyboardInterrupt

        async def begin() -> None:
            for number in range(5):
                future = new_future()
                future.add_done_callback(lambda _, number=number: act(number))
                future.set_result(None)
            await asyncio.sleep(0.01)

        main = loop.create_task(begin())
        with pytest.raises(KeyboardInterrupt):
            loop.run_until_complete(main)
        assert seen == [0, 1, 2]
        loop.run_until_complete(main)
        assert seen == [0, 1, 2, 3, 4]
        assert [type(context["exception"]) for context in told] == [ValueError]


async def test_a_failure_nobody_asked_for_is_reported() -> None:
    told: list[dict[str, Any]] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: told.append(context))
    future = new_future()
    future.set_exception(ValueError("lost"))
    del future
    gc.collect()
    assert "never retrieved" in told[0]["message"]


async def test_a_failure_is_reported_after_another_future_went_with_its_cycle() -> None:
    told: list[dict[str, Any]] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: told.append(context))
    future = new_future()
    future.add_done_callback(lambda _, held=future: None)
    del future
    gc.collect()
    future = new_future()  # not in the memory of the first, whose finaliser has run
    future.set_exception(ValueError("lost"))
    del future
    assert len(told) == 1


async def test_a_cycle_through_it_is_collected() -> None:
    class Held:
        pass

    future, held = new_future(), Held()
    held.future = future  # type: ignore[attr-defined]
    future.add_done_callback(lambda _, held=held: None)
    gone = weakref.ref(held)
    del future, held
    gc.collect()
    assert gone() is None
