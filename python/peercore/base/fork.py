"""Resets objects in the child of a fork, where the parent's other threads and event loops do not exist.

A lock that another thread held, for example, would stay locked forever. Hooks of `os.register_at_fork` cannot be
removed and would keep their objects alive, so this module registers one hook and refers to the objects weakly.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any
from weakref import ref

_resets: dict[int, tuple[ref[Any], Callable[[Any], object]]] = {}


def reset_after_fork[Owner](owner: Owner, reset: Callable[[Owner], object]) -> None:
    """Have a forked child call `reset(owner)` while `owner` is alive. Each owner can have one such function.

    `reset` must not refer to `owner`, as a bound method does, or it would keep the owner alive.
    """
    key = id(owner)
    _resets[key] = ref(owner, lambda _, forget=_resets.pop: forget(key, None)), reset  # type: ignore[misc]


def _reset_all() -> None:
    for weak, reset in list(_resets.values()):
        if (owner := weak()) is not None:
            reset(owner)


os.register_at_fork(after_in_child=_reset_all)
