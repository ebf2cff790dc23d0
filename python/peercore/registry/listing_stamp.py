"""How a registry tells the router that a result of `find_by_capability` still holds."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

UNSEEN_CHANGE_S = 0.2
"""How long a listing holds if a change could escape its stamp."""
MAX_HOLD_S = 5.0
"""How long any listing holds, since the wall clock may step, or an application may patch a method."""


class ListingStamp(NamedTuple):
    """A listing that is made after this stamp holds while `count_changes` returns `changes`, for `holds_s` seconds.

    Heartbeats are no changes, so `holds_s` ends no later than the first listed agent expires.
    """

    count_changes: Callable[[], int]
    changes: int
    holds_s: float
