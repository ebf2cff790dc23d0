"""Interleaved rounds: every side measured once per round, in changing order, and compared round by round.

A shared machine drifts (frequency, neighbours, caches) by more than the differences looked for. Sides measured moments
apart drift together, so each round gives one ratio, and the median of those ratios is the figure quoted.
"""

from __future__ import annotations

import gc
import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from statistics import fmean, median, quantiles
from types import FunctionType
from typing import Any

Samples = dict[str, list[float]]
"""Side -> its value in each round."""

WARM_UP_ROUNDS = 1


@dataclass(frozen=True)
class Side:
    """One of the things compared.

    `sample` does the work once and returns nanoseconds per operation. `prepare` and `verify` run before and after it,
    untimed; `verify` raises `ResultsDiffer` when the work was not what it should have been. A side that times its calls
    one by one adds a list to `calls` with each sample: the nanoseconds of every call.
    """

    name: str
    sample: Callable[[], float]
    prepare: Callable[[], object] | None = None
    verify: Callable[[], object] | None = None
    calls: list[list[int]] = field(default_factory=list)


@dataclass(frozen=True)
class Spread:
    """Median and the quartiles around it."""

    median: float
    low: float
    high: float

    @classmethod
    def of(cls, values: Sequence[float]) -> Spread:
        """Summarise `values` (at least one)."""
        if len(values) == 1:
            return cls(values[0], values[0], values[0])
        low, middle, high = quantiles(values, n=4, method="inclusive")
        return cls(middle, low, high)


class ResultsDiffer(Exception):
    """The sides did not do the same work, so their times mean nothing. The text says what differs."""


@contextmanager
def quiet_gc(collect: bool = True) -> Iterator[None]:
    """Collect, then keep the cyclic collector out of what runs inside: the same on every side."""
    if collect:
        gc.collect()
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


def own_code[Driver: Callable[..., Any]](driver: Driver) -> Driver:
    """Return a copy of `driver` with a code object of its own.

    The interpreter specialises the code it runs. Sides that shared a driver would keep undoing each other's
    specialisation, which costs the quicker one more.
    """
    assert isinstance(driver, FunctionType)
    copy = FunctionType(
        driver.__code__.replace(), driver.__globals__, driver.__name__, driver.__defaults__, driver.__closure__
    )
    copy.__kwdefaults__ = driver.__kwdefaults__
    return copy  # type: ignore[return-value]


def order_of(count: int, round_number: int) -> list[int]:
    """Order of `count` sides in a round: rotated, and backwards in every other cycle."""
    order = [(position + round_number) % count for position in range(count)]
    return order if (round_number // count) % 2 == 0 else order[::-1]


def interleave(sides: Sequence[Side], rounds: int, turns: int = 1) -> Samples:
    """Measure all `sides` in each of `rounds` rounds, after warm-up; return nanoseconds per operation by side name.

    turns: samples of each side in a round, whose mean is the round's figure. Short samples keep a change in the
    machine's speed from hitting only one side.
    """
    samples: dict[str, list[float]] = {side.name: [] for side in sides}
    for round_number in range(-WARM_UP_ROUNDS, rounds):
        taken: dict[str, list[float]] = {side.name: [] for side in sides}
        for turn in range(turns):
            for position in order_of(len(sides), round_number * turns + turn):
                taken[sides[position].name].append(_sample(sides[position], collect=turn == 0))
        if round_number >= 0:
            for name, values in taken.items():
                samples[name].append(fmean(values))
    return samples


def _sample(side: Side, collect: bool) -> float:
    with quiet_gc(collect):  # around both: a collection between them would cool the caches that `prepare` has warmed
        if side.prepare is not None:
            side.prepare()
        value = side.sample()
    if side.verify is not None:
        side.verify()
    return value


def ratios(slower: Sequence[float], quicker: Sequence[float]) -> list[float]:
    """Per-round ratios: how many times as long `slower` took."""
    return [a / b for a, b in zip(slower, quicker, strict=True)]


def divided(samples: Samples, divisor: float) -> Samples:
    """Return the samples in a larger unit."""
    return {name: [value / divisor for value in values] for name, values in samples.items()}


def middle(values: Sequence[float]) -> float:
    """Median."""
    return float(median(values))


@contextmanager
def nothing_logged() -> Iterator[None]:
    """Keep a v1.2 module, which sets the root logger to INFO, from writing a line per message: that is not measured."""
    before = logging.root.manager.disable
    logging.disable(logging.INFO)
    try:
        yield
    finally:
        logging.disable(before)
