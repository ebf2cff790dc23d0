"""Runs the application's callbacks for discovered peers, so that a failing callback cannot interrupt discovery."""

from __future__ import annotations

import inspect
import logging
from collections.abc import Callable, Iterable
from typing import Any


async def notify(callbacks: Iterable[Callable[[Any], object]], peer: object, logger: logging.Logger) -> None:
    """Call each synchronous or async callback with `peer`, in order. Exceptions are logged."""
    for callback in list(callbacks):
        try:
            if inspect.isawaitable(result := callback(peer)):
                await result
        except Exception:
            logger.exception("A callback for discovered peers has failed")
