"""Applies ``peercore mesh worker --log-level``, in the worker and in its child processes.

Both call `apply_level` only after they have imported the task's module, whose own `logging.basicConfig` would otherwise
do nothing.
"""

from __future__ import annotations

import logging
import os

_VARIABLE = "_PEERCORE_WORKER_LOG_LEVEL"


def choose_level(level: str) -> None:
    """Set the level that `apply_level` uses. Child processes inherit it through the environment."""
    os.environ[_VARIABLE] = level


def apply_level() -> None:
    """Log at the chosen level, if there is one. Handlers that the module has configured keep their format."""
    if level := os.environ.get(_VARIABLE):
        logging.basicConfig(format="%(asctime)s %(levelname)s %(name)s: %(message)s")
        logging.getLogger().setLevel(level)
