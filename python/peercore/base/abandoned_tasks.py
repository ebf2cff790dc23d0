"""Cleans up peercore's background tasks when a program ends its event loop without stopping a component.

Such tasks can never finish, and Python would print "Task was destroyed but it is pending" and tracebacks for them.
`loop_io.py` calls `silence_tasks` when it closes the loop's driver.
"""

from __future__ import annotations

import asyncio
import warnings
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any

_PACKAGES = ("peercore", "nats", "aiormq", "aio_pika")
"""The packages whose tasks are silenced: peercore, and the broker libraries that start tasks on its behalf."""
_MAX_CLOSES = 8


def silence_tasks(loop: asyncio.AbstractEventLoop) -> None:
    """Keep asyncio and the garbage collector from reporting our pending tasks of a loop that runs no more.

    The application's own tasks are still reported.
    """
    for task in asyncio.all_tasks(loop):
        work: Any = task.get_coro()
        frame = getattr(work, "cr_frame", None)
        if frame is None or frame.f_globals.get("__name__", "").partition(".")[0] not in _PACKAGES:
            continue
        task._log_destroy_pending = False  # type: ignore[attr-defined]
        if loop.is_closed():
            _close(work, loop)


def _close(work: Coroutine[Any, Any, Any], loop: asyncio.AbstractEventLoop) -> None:
    """Close a coroutine, ignoring the errors that its clean-up code raises on its closed loop.

    Clean-up code that awaits suspends the coroutine again, so one call of `close` may not be enough.
    """
    running = asyncio._get_running_loop()
    asyncio._set_running_loop(loop)  # or the clean-up code would start its tasks on the caller's loop
    try:
        with warnings.catch_warnings():
            warnings.filterwarnings("ignore", "coroutine .* was never awaited")
            for _ in range(_MAX_CLOSES):
                with suppress(Exception, asyncio.CancelledError):
                    work.close()
    finally:
        asyncio._set_running_loop(running)
