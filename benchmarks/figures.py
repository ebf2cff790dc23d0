"""Puts measured figures into the documents: ``python benchmarks/figures.py [build/bench/report.json]``.

`figures.json` keeps the rows of a report that the README shows, each with its conditions. With a report, those that it
has are taken over first, and docs/measurements.md gets a new table for each of its components: there they stand
behind `<!-- component -->`. Then the README's table is written anew. What the text says about the figures has to be
read again by whoever ran the benchmark.
"""

from __future__ import annotations

import json
import re
import sys
from pathlib import Path
from typing import Any

from peercore.bench.baseline import OURS
from peercore.bench.report import NOT_REACHED, Row
from peercore.bench.rounds import Spread
from peercore.bench.table import figure, ratio

ROOT = Path(__file__).parents[1]
FIGURES = Path("benchmarks/figures.json")
README = Path("README.md")
MEASUREMENTS = Path("docs/measurements.md")
HEADING = "| Work | v1.2 | peercore | Ratio (quartiles) |\n|---|---|---|---|\n"
_COLUMNS = "| Work | Against | There | peercore | Ratio (quartiles) | Goal |\n|---|---|---|---|---|---|\n"
_IDENTITY = ("component", "name", "opponent")
_VALUES = ("unit", "theirs", "ours", "ratio")

Figure = dict[str, Any]


def cells(entry: Figure) -> str:
    """Return what both documents show of a figure: the other side's time, ours, and the ratio."""
    spread = entry["ratio"] and Spread(**entry["ratio"])
    row = Row(entry["name"], entry["unit"], ours=entry["ours"], theirs=entry["theirs"], ratio=spread)
    return f"| {figure(row.theirs, row.unit)} | {figure(row.ours, row.unit)} | {ratio(row)} |"


def table(figures: list[Figure]) -> str:
    """Return the README's table."""
    return HEADING + "".join(f"| {entry['work']} {cells(entry)}\n" for entry in figures)


def taken_over(figures: list[Figure], report: dict[str, Any]) -> list[Figure]:
    """Return the figures with the values of the report where that has them. Raises ValueError for a quick run's."""
    if report["quick"]:
        raise ValueError("a quick run's figures are not to be quoted")
    about = report["environment"]
    conditions = (
        f"CPython {about['python']}, {about['python_build']}; peercore {about['native']['version']}; "
        f"{about['cpu']}, {about['cpus']} CPUs, load {about['load']} at the start; {about['date'][:10]}"
    )
    rows = {tuple(row[key] for key in _IDENTITY): row for row in report["rows"] if row["ratio"]}
    taken = []
    for entry in figures:
        row = rows.get(tuple(entry[key] for key in _IDENTITY))
        new = {} if row is None else {key: row[key] for key in _VALUES} | {"conditions": conditions}
        taken.append(entry | new)
    return taken


def measured(rows: list[Figure]) -> str:
    """Return the table of a component, without what could not be measured."""
    lines = []
    for entry in rows:
        if entry["ours"] is not None:
            against = "v1.2 in plain Python" if entry["opponent"] == OURS else entry["opponent"]
            goal = entry["goal_text"] + (", missed" if entry["verdict"] == NOT_REACHED else "")
            lines.append(f"| {entry['name']} | {against} {cells(entry)} {goal} |\n")
    return _COLUMNS + "".join(lines)


def with_tables(page: str, rows: list[Figure]) -> str:
    """Return the page with new tables for the components of the rows. Raises ValueError for one that has no place."""
    components: dict[str, list[Figure]] = {}
    for row in rows:
        components.setdefault(row["component"], []).append(row)
    for name, measurements in components.items():
        place = re.compile(rf"(<!-- {name} -->\n)(?:\|.*\n)*")
        new = measured(measurements)
        page, places = place.subn(lambda found, new=new: found[1] + new, page)  # type: ignore[misc]
        if places != 1:
            raise ValueError(f"{MEASUREMENTS} has {places} places for {name}")
    return page


def update(root: Path, report: Path | None = None) -> None:
    """Bring the documents below `root` up to date. Raises ValueError when a place for a figure is not found."""
    figures = json.loads((root / FIGURES).read_text(encoding="utf-8"))
    page = (root / MEASUREMENTS).read_text(encoding="utf-8")
    if report is not None:
        new = json.loads(report.read_text(encoding="utf-8"))
        figures, page = taken_over(figures, new), with_tables(page, new["rows"])
    readme, places = re.subn(
        re.escape(HEADING) + r"(\|.*\n)*", lambda _: table(figures), (root / README).read_text(encoding="utf-8")
    )
    if places != 1:
        raise ValueError(f"{README} has {places} tables with the heading of the figures")
    (root / FIGURES).write_text(json.dumps(figures, indent=2, ensure_ascii=False) + "\n", encoding="utf-8")
    (root / README).write_text(readme, encoding="utf-8")
    (root / MEASUREMENTS).write_text(page, encoding="utf-8")


if __name__ == "__main__":
    try:
        update(ROOT, Path(sys.argv[1]) if sys.argv[1:] else None)
    except (OSError, ValueError) as error:
        sys.exit(f"{sys.argv[0]}: {error}")
