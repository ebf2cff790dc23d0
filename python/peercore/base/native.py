"""Methods that the native core performs."""

from __future__ import annotations

import functools
from collections.abc import Awaitable, Callable, Generator
from typing import Any, TypeVar, cast

from peercore import _core

_Method = TypeVar("_Method", bound=Callable[..., Any])


def native(operation: str) -> Callable[[_Method], _Method]:
    """Decorator: the function, plain or async, is performed by the native `operation`.

    The function supplies the signature and the docstring. Its body runs only for calls that the operation does not
    handle, so it merely raises where the operation handles every valid call.
    """
    return cast("Callable[[_Method], _Method]", functools.partial(_core.NativeMethod, operation))


def steps_of(coroutine: Awaitable[Any]) -> Generator[Any, None, Any]:
    """Return what `__await__()` of a native coroutine returns. The `await` statement does not come here."""

    async def run() -> Any:
        return await coroutine

    return (yield from run().__await__())
