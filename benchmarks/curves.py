"""How a cost grows with a size, and how it is spread over single calls.

A curve is measured in interleaved rounds like everything else.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from statistics import quantiles
from typing import Any

from peercore.bench.harness import PEERCORE, Bench
from peercore.bench.report import Curve, Kind, Point
from peercore.bench.rounds import WARM_UP_ROUNDS, Samples, Side, Spread, interleave, ratios

PERCENTILES = (50, 90, 99, 99.9)


def curve_rounds(bench: Bench) -> int:
    """Return the rounds behind every point."""
    return bench.scale.pick(9, 1)


def latency_calls(bench: Bench) -> int:
    """Return the calls that a round times one by one; of 1000 the second slowest is the 99.9th percentile."""
    return bench.scale.pick(1_000, 30)


def caller_counts(bench: Bench) -> tuple[int, ...]:
    """Return the numbers of concurrent callers along a curve."""
    return bench.scale.pick((1, 10, 50, 200), (1, 50))


def scaling(
    name: str, axis: str, unit: str, samples: Mapping[int, Samples], absent: dict[str, str] | None = None
) -> Curve:
    """Make the curve of what all sides took at each size."""
    return _curve(name, "scaling", axis, unit, samples, absent or {})


def latency(name: str, sides: Sequence[Side], rounds: int, absent: dict[str, str] | None = None) -> Curve:
    """Measure sides that time each of their calls. Every round has percentiles of its own: another program's turn on
    the processor spoils the slowest calls of one round, not of all."""
    interleave(sides, rounds)
    cuts = {
        side.name: [quantiles(calls, n=1000, method="inclusive") for calls in side.calls[WARM_UP_ROUNDS:]]
        for side in sides
    }
    samples = {
        percentile: {side: [cut[round(percentile * 10) - 1] / 1000 for cut in each] for side, each in cuts.items()}
        for percentile in PERCENTILES
    }
    return _curve(name, "latency", "percentile", "µs", samples, absent or {})


def _curve(
    name: str, kind: Kind, axis: str, unit: str, samples: Mapping[Any, Samples], absent: dict[str, str]
) -> Curve:
    points = [
        Point(
            at,
            {side: Spread.of(values) for side, values in sides.items()},
            {side: Spread.of(ratios(values, sides[PEERCORE])) for side, values in sides.items() if side != PEERCORE},
        )
        for at, sides in samples.items()
    ]
    rounds = len(next(iter(samples.values()))[PEERCORE])
    return Curve(name, kind, axis, unit, rounds, points, absent)
