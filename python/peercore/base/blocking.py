"""Warns when a synchronous function of the application blocks the event loop.

A blocked loop cannot respond to peers, which then consider the process dead. That symptom does not point to its cause,
so components wrap the application's callbacks in a timer that logs the slow function's name.
"""

from __future__ import annotations

import inspect
import logging
from collections.abc import Callable
from typing import Any

from peercore.base import clock
from peercore.base.log_throttle import LogThrottle

_LIMIT_S = 1.0
_REPEAT_S = 600.0


def name_of(function: object) -> str:
    """Return a callable's name. Its `repr` could show the arguments of a partial, or an object's secrets."""
    function = getattr(function, "func", function)
    return str(getattr(function, "__qualname__", type(function).__qualname__))


def warning_if_blocking(
    function: Callable[..., Any], role: str, logger: logging.Logger, name: str | None = None
) -> Callable[..., Any]:
    """Return a function that does the same, and warns of a call that takes over a second.

    `role` says what the function is, as in "the agent 'search'". An async function is returned as it is.
    """
    if inspect.iscoroutinefunction(function):
        return function
    throttle = LogThrottle(1, _REPEAT_S)

    def timed(*arguments: Any) -> Any:
        begun = clock.monotonic()
        try:
            return function(*arguments)
        finally:
            if (seconds := clock.monotonic() - begun) > _LIMIT_S and throttle.admit() is not None:
                logger.warning(
                    "The function %s, which is %s, has blocked the event loop for %.1f s. Nothing else runs "
                    "meanwhile, so others may declare this process dead. "
                    "Make it `async def`, and do its slow work with `await asyncio.to_thread(...)`",
                    *(name or name_of(function), role, seconds),
                )

    return timed
