"""Capacity accounting: what a worker has free (`Room`), and what an attempt occupies (`Demand`).

A worker limits its load in two ways. Each served class has ``concurrency`` slots, and numeric labels such as ``{"gpu":
2}`` are resources that jobs reserve with ``needs=``. The submitter uses this arithmetic to choose jobs for an offer,
and the worker uses it again to check them. The functions below validate the options that select workers.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple

_MAX_AMOUNT = 2**63  # an exclusive bound, which keeps out infinity and integers that would overflow a float
_MAX_LABEL_CHARACTERS = 4096  # for all labels of one `needs`, which is sent with each attempt
_ROUNDING = 1e-9  # so that ten tasks of 0.1 fit into 1

Claim = bool | list[str]
"""What a worker keeps free for a job that does not fit yet: nothing (False), everything (True), or these labels."""


class Demand(NamedTuple):
    """What one attempt takes: a slot of its route, amounts of labels, and perhaps the whole worker."""

    route: str  # identifies the served class
    needs: tuple[tuple[str, float], ...] = ()
    is_alone: bool = False  # it starts only on an idle worker, and nothing else starts there while this is set
    is_exempt: bool = False  # from isolation (see blame.py), so a worker with only such attempts counts as idle


@dataclass(slots=True)
class Room:
    """The free slots for each route, and the free amount of each label.

    A room is a snapshot that only shrinks. Capacity is never given back: the worker computes a new room from its
    current attempts, and sends that to a submitter as an *offer*.
    """

    slots: dict[str, float]  # whole numbers, typed as float because `amounts_in` also parses an offer's slots
    amounts: dict[str, float]
    is_idle: bool = True  # no attempt has been subtracted, except exempt ones

    def fits(self, demand: Demand) -> bool:
        """Return whether an attempt could start."""
        if self.slots.get(demand.route, 0) < 1 or (demand.is_alone and not self.is_idle):
            return False
        return not demand.needs or all(need <= self.amounts.get(label, 0) + _ROUNDING for label, need in demand.needs)

    def take(self, demand: Demand, count: int = 1) -> None:
        """Subtract `count` attempts without a check, so values can go negative. For a new one, call `fits` first."""
        self.is_idle &= demand.is_exempt
        if demand.route in self.slots:
            self.slots[demand.route] -= count
        for label, need in demand.needs:
            self.amounts[label] = self.amounts.get(label, 0) - need * count
        if demand.is_alone:
            self.slots.clear()

    def withhold(self, claim: Claim) -> None:
        """Remove the claimed capacity, so that other jobs cannot use it."""
        if claim is True:
            self.slots.clear()
        elif claim:
            self.amounts.update(dict.fromkeys(claim, 0))


def amounts_in(labels: Mapping[Any, Any]) -> dict[str, float]:
    """Return the labels whose values are non-negative numbers. True counts as 1."""
    return {
        label: value
        for label, value in labels.items()
        if isinstance(label, str) and isinstance(value, int | float) and 0 <= value < _MAX_AMOUNT
    }


def read_needs(needs: object) -> tuple[tuple[str, float], ...]:
    """Validate ``needs=``, and return it as sorted, hashable pairs. Raises TypeError or ValueError."""
    if needs is None or needs == {}:
        return ()
    if not isinstance(needs, Mapping):
        raise TypeError(f'needs must be a dict such as {{"gpu": 1}}, not {type(needs).__name__}')
    if len(amounts_in(needs)) != len(needs) or len("".join(needs)) > _MAX_LABEL_CHARACTERS:
        raise ValueError(
            f"needs must map labels (at most {_MAX_LABEL_CHARACTERS} characters in total) to amounts of 0 or more, "
            f"not {needs!r:.100}"
        )
    return tuple(sorted(needs.items()))


def read_names(given: Any, expectation: str) -> frozenset[str]:
    """Return one member's name or id, or several, as a set. Raises a TypeError that begins with `expectation`."""
    is_collection = isinstance(given, Iterable) and not isinstance(given, str | Mapping)
    names = list(given) if is_collection else [given]
    if not all(isinstance(name, str) for name in names):
        raise TypeError(f"{expectation}, not {given!r:.100}")
    return frozenset(names)
