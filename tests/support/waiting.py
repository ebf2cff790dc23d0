"""Waiting for what other tasks, threads or processes bring about."""

import asyncio
import time
from collections.abc import Callable
from typing import Any

SAFETY_S = 60


async def until(condition: Callable[[], Any]) -> None:
    """Return once `condition()` is truthy. The time is a safety net: a test that needs it fails."""
    give_up = time.monotonic() + SAFETY_S
    while not condition():
        assert time.monotonic() < give_up, "it never came about"
        await asyncio.sleep(0.001)
