"""Replaces frequently called Python methods with fast paths in the C++ core, while keeping their signatures."""

from __future__ import annotations

import functools
from collections.abc import Awaitable, Callable, Generator
from typing import Any, cast

from peercore import _core


def native[Method: Callable[..., Any]](operation: str) -> Callable[[Method], Method]:
    """Return a decorator that makes the named native `operation` handle the calls of a synchronous or async method.

    The Python function supplies the signature and the docstring. Its body is the fallback for calls that the operation
    does not handle. If the operation handles every valid call, the body only needs to raise.
    """
    return cast("Callable[[Method], Method]", functools.partial(_core.NativeMethod, operation))


def steps_of(coroutine: Awaitable[Any]) -> Generator[Any, None, Any]:
    """Return the generator for an explicit `__await__()` call on a native coroutine. `await` itself bypasses this."""

    async def run() -> Any:
        return await coroutine

    return (yield from run().__await__())
