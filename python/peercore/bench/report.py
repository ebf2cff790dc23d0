"""What a benchmark run produces: rows with goals and verdicts, and the report around them as plain data."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import Any, Literal

from peercore.bench.curve import Curve, Kind
from peercore.bench.rounds import Spread, middle, ratios

Verdict = Literal[
    "reached", "not reached", "informational", "not installed", "not built", "not measured", "not durable"
]
NOT_REACHED: Verdict = "not reached"


@dataclass(frozen=True)
class Goal:
    """A bound on a row's `ratio` (at least) or on our own `value` (at most)."""

    of: Literal["ratio", "value"]
    bound: float
    every_round: bool = False
    """Whether the worst round counts, and not the median."""

    def holds(self, row: Row) -> bool:
        """Tell whether the row's figure is within the bound."""
        if self.of == "ratio":
            ratio = row.worst_ratio if self.every_round else row.ratio.median if row.ratio else None
            return ratio is not None and ratio >= self.bound
        value = row.worst_value if self.every_round else row.ours
        return value is not None and value <= self.bound

    def text(self, row: Row) -> str:
        """The goal as people write it, and the row's worst round if that counts."""
        sign, unit = ("≥", "×") if self.of == "ratio" else ("≤", f" {row.unit}")
        worst = row.worst_ratio if self.of == "ratio" else row.worst_value
        text = f"{sign} {self.bound:g}{unit}".rstrip()
        if not self.every_round or worst is None:
            return text
        return f"{text} in the worst round: {worst:,.{2 if worst < 10 else 0}f}{unit}"


def always(ratio: float) -> Goal:
    """Return the goal of being so many times as fast in every round."""
    return Goal("ratio", ratio, every_round=True)


@dataclass
class Row:
    """One line of the table. `ours` and `theirs` are medians in `unit`; `ratio` is the spread of per-round ratios."""

    name: str
    unit: str
    goal: Goal | None = None
    opponent: str = ""
    ours: float | None = None
    theirs: float | None = None
    ratio: Spread | None = None
    note: str = ""
    absent: Verdict | None = None
    worst_ratio: float | None = None
    """Of any one round."""
    worst_value: float | None = None
    """Our own largest of any one round, in a row that compares nothing."""

    @property
    def verdict(self) -> Verdict:
        """What became of the goal; why there is no figure when there is none."""
        if self.absent is not None:
            return self.absent
        if self.goal is None:
            return "informational"
        return "reached" if self.goal.holds(self) else NOT_REACHED

    def as_dict(self) -> dict[str, Any]:
        """The row as plain data."""
        data = asdict(self)
        del data["absent"]
        return {**data, "goal_text": self.goal.text(self) if self.goal else "", "verdict": self.verdict}


def compared(
    name: str,
    goal: Goal | None,
    opponent: str,
    samples: dict[str, list[float]],
    ours: str = "peercore",
    unit: str = "ns",
    note: str = "",
) -> Row:
    """Make the row that compares the samples of side `ours` with those of side `opponent`."""
    mine, theirs = samples[ours], samples[opponent]
    each = ratios(theirs, mine)
    return Row(name, unit, goal, opponent, middle(mine), middle(theirs), Spread.of(each), note, worst_ratio=min(each))


def bounded(name: str, unit: str, bound: float, values: Sequence[float], note: str = "") -> Row:
    """Make the row of a figure of our own, `values` in as many rounds, none of which is to be above `bound`."""
    goal = Goal("value", bound, every_round=True)
    return Row(name, unit, goal, ours=middle(values), note=note, worst_value=max(values))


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

    @property
    def title(self) -> str:
        """What was measured."""
        return ", ".join(section.component for section in self.sections)

    @property
    def missed(self) -> list[Row]:
        """Rows whose goal was not reached."""
        return [row for row in self.rows if row.verdict == NOT_REACHED]

    def as_json(self) -> str:
        """The report as indented JSON text."""
        data = {
            "quick": self.quick,
            "rounds": {section.component: section.rounds for section in self.sections},
            "environment": self.environment,
            "rows": [
                {"component": section.component, **row.as_dict()} for section in self.sections for row in section.rows
            ],
            "curves": [
                {"component": section.component, **asdict(curve)}
                for section in self.sections
                for curve in section.curves
            ],
        }
        return json.dumps(data, indent=2) + "\n"
