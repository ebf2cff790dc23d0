"""Awaits a send in ways that ``await`` cannot: from its middle, or with code around each of its steps.

A *step* is what a coroutine runs between two suspensions.
"""

from __future__ import annotations

import types
from collections.abc import Callable, Coroutine, Generator
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import Any, TypeVar

from peercore.routing.delivery import Outcome

_Result = TypeVar("_Result")
_AroundStep = Callable[[], AbstractContextManager[None]]

Begun = Outcome | tuple[Coroutine[Any, Any, Outcome], Any]
"""A send after its first step: its outcome, or else its coroutine and the object that this has yielded."""


async def finish(begun: Begun, on_wait: Callable[[], None] | None = None) -> Outcome:
    """Return the outcome of a send that the C++ router has begun. Calls `on_wait` if the send has to wait."""
    if not isinstance(begun, tuple):
        return begun
    if on_wait is not None:
        on_wait()
    return await _remaining_steps(*begun, nullcontext)


async def await_within(coroutine: Coroutine[Any, Any, _Result], around_step: _AroundStep) -> _Result:
    """Await a coroutine, and enter a new context manager for each of its steps."""
    try:
        with around_step():
            yielded = coroutine.send(None)
    except StopIteration as end:
        result: _Result = end.value
        return result
    return await _remaining_steps(coroutine, yielded, around_step)


@types.coroutine
def _remaining_steps(
    coroutine: Coroutine[Any, Any, _Result], yielded: Any, around_step: _AroundStep
) -> Generator[Any, Any, _Result]:
    """Pass values and exceptions between a suspended coroutine and the task, as ``await`` does."""
    while True:
        step: Callable[[], Any]
        try:
            step = partial(coroutine.send, (yield yielded))
        except BaseException as error:
            step = partial(coroutine.throw, error)
        try:
            with around_step():
                yielded = step()
        except StopIteration as end:
            result: _Result = end.value
            return result
        finally:
            del step  # an exception's traceback refers to this frame, so keeping the exception would make a cycle
