"""The form of an entry in a service's list of intended differences from v1.2."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True)
class Difference:
    """`scenario` gives `v1_2` on the baseline, `native` on ours and `compat` on ours with ``compat="v1.2"``."""

    topic: str
    reason: str
    scenario: Callable[..., Awaitable[Any]]
    v1_2: Any
    native: Any
    compat: Any
