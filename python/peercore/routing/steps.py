"""Awaits the rest of a send that the C++ router has begun, which ``await`` cannot do.

A *step* is what a coroutine runs between two suspensions.
"""

from __future__ import annotations

import types
from collections.abc import Callable, Coroutine, Generator
from functools import partial
from typing import Any

from peercore.routing.delivery import Outcome

Begun = Outcome | tuple[Coroutine[Any, Any, Outcome], Any]
"""A send after its first step: its outcome, or else its coroutine and the object that this has yielded."""


async def finish(begun: Begun, on_wait: Callable[[], None] | None = None) -> Outcome:
    """Return the outcome of a send that the C++ router has begun. Calls `on_wait` if the send has to wait."""
    if not isinstance(begun, tuple):
        return begun
    if on_wait is not None:
        on_wait()
    return await _remaining_steps(*begun)


@types.coroutine
def _remaining_steps(coroutine: Coroutine[Any, Any, Outcome], yielded: Any) -> Generator[Any, Any, Outcome]:
    """Pass values and exceptions between a suspended coroutine and the task, as ``await`` does."""
    while True:
        step: Callable[[], Any]
        try:
            step = partial(coroutine.send, (yield yielded))
        except BaseException as error:
            step = partial(coroutine.throw, error)
        try:
            yielded = step()
        except StopIteration as end:
            result: Outcome = end.value
            return result
        finally:
            del step  # an exception's traceback refers to this frame, so keeping the exception would make a cycle
