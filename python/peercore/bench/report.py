"""What a benchmark run produces: rows and curves, and the report around them."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field
from statistics import median_low
from typing import Any, Literal

from peercore.bench.rounds import Samples, Spread, ratios

Absent = Literal["not installed", "not built", "not measured"]


@dataclass
class Row:
    """One line of the table. `ours` and `theirs` are in `unit`; `ratio` is the spread of per-round ratios."""

    name: str
    unit: str
    opponent: str = ""
    ours: float | None = None
    theirs: float | None = None
    ratio: Spread | None = None
    note: str = ""
    absent: Absent | None = None
    """Why there is no figure."""


def compared(
    name: str, opponent: str, samples: Samples, ours: str = "peercore", unit: str = "ns", note: str = ""
) -> Row:
    """Make the row that compares side `ours` with side `opponent`. One without samples is not installed.

    Both values come from the round with the median ratio, so that dividing them gives that ratio. Each side's own
    median could come from a different round, in which the machine ran at a different speed.
    """
    if opponent not in samples:
        return Row(name, unit, opponent, note=note, absent="not installed")
    mine = samples[ours]
    theirs = samples[opponent]
    round_ratios = ratios(theirs, mine)
    median = median_low(round_ratios)
    median_round = round_ratios.index(median)
    quartiles = Spread.of(round_ratios)
    # With only two rounds, the interpolated quartile lies above the lower of them.
    spread = Spread(median, min(quartiles.low, median), quartiles.high)
    return Row(name, unit, opponent, mine[median_round], theirs[median_round], spread, note)


Kind = Literal["scaling", "latency"]
KINDS: tuple[Kind, ...] = ("scaling", "latency")


@dataclass(frozen=True)
class Point:
    """One point of a curve, with each side's times and their ratios to peercore's."""

    at: float
    times: dict[str, Spread]
    ratios: dict[str, Spread]


@dataclass(frozen=True)
class Curve:
    """The time per call of every side, at several sizes or percentiles.

    `axis` labels the x-axis, and `unit` is that of the times. Each point had `rounds` rounds. `absent` maps the sides
    that were not measured to the reason.
    """

    name: str
    kind: Kind
    axis: str
    unit: str
    rounds: int = 0
    points: Sequence[Point] = ()
    absent: dict[str, str] = field(default_factory=dict)

    @property
    def sides(self) -> list[str]:
        """Those that were measured, peercore first."""
        return list(self.points[0].times) if self.points else []


Result = Row | Curve
"""What the parts of a benchmark give."""


@dataclass(frozen=True)
class Section:
    """What one component's benchmark gave, and how many interleaved rounds the comparisons of its rows had."""

    component: str
    rounds: int
    results: Sequence[Result]

    @property
    def rows(self) -> list[Row]:
        """The rows of its table."""
        return [result for result in self.results if isinstance(result, Row)]

    @property
    def curves(self) -> list[Curve]:
        """What is measured at several sizes or percentiles."""
        return [result for result in self.results if isinstance(result, Curve)]


@dataclass(frozen=True)
class Report:
    """A whole run."""

    quick: bool
    environment: dict[str, Any]
    sections: Sequence[Section]

    @property
    def rows(self) -> list[Row]:
        """The rows of all sections."""
        return [row for section in self.sections for row in section.rows]

    def curves(self, kind: Kind) -> list[tuple[str, Curve]]:
        """Return the curves of one kind, each with the name of its component."""
        return [(each.component, curve) for each in self.sections for curve in each.curves if curve.kind == kind]

    def as_json(self) -> str:
        """The report as indented JSON text."""
        data = {
            "quick": self.quick,
            "rounds": {section.component: section.rounds for section in self.sections},
            "environment": self.environment,
            "rows": [
                {"component": section.component, **asdict(row)} for section in self.sections for row in section.rows
            ],
            "curves": [
                {"component": section.component, **asdict(curve)}
                for section in self.sections
                for curve in section.curves
            ],
        }
        return json.dumps(data, indent=2) + "\n"
