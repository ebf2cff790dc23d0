"""How a registry tells the router that a result of `find_by_capability` still holds."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple


class ListingStamp(NamedTuple):
    """A listing that is made after this stamp holds while `count_changes` returns `changes`, until an agent expires.

    Changes that are made in place to an entry may not count, and heartbeats do not.
    """

    count_changes: Callable[[], int]
    changes: int
    expires_in: float
    """The seconds until the first of the listed agents expires."""
