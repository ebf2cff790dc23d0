"""The background tasks of a component whose event loop was closed before the component was stopped."""

from __future__ import annotations

import asyncio
import warnings
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any

_PACKAGES = ("peercore", "nats", "aiormq", "aio_pika")
"""Ours, and the broker clients that start tasks for us."""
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
            _close(work)


def _close(work: Coroutine[Any, Any, Any]) -> None:
    """On a closed loop its clean-up code fails, or starts what never runs. If that awaits, it is closed again."""
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "coroutine .* was never awaited")
        for _ in range(_MAX_CLOSES):
            with suppress(Exception, asyncio.CancelledError):
                work.close()
