"""Prints a report in the terminal. The other output formats reuse its functions for formatting numbers."""

from __future__ import annotations

from rich.console import Console
from rich.table import Table

from peercore.bench.baseline import ALONE, OURS, YOURS
from peercore.bench.report import Curve, Report, Row, Section

_TIMES = ("ns", "µs", "ms", "s")


def show(report: Report, console: Console) -> None:
    """Print a table per component with the notes on its rows, one per curve, then the circumstances."""
    for section in report.sections:
        _show(section, report.quick, console)
        for curve in section.curves:
            _show_curve(curve, console)
    console.print(circumstances(report), highlight=False, style="dim", markup=False)
    for line in advice(report):
        console.print(line, highlight=False, markup=False)


def advice(report: Report) -> list[str]:
    """Say how to get missing results, unless their rows' notes already do."""
    if report.environment["opponent"] == ALONE.name:
        return ["Only peercore was measured. To compare, add --against PATH/TO/APP, or run this in a checkout."]
    if any(lacks_alternative(row) for row in report.rows):
        return ["To compare with other libraries, run `pip install '.[bench]'` and `make deps-bench` in the checkout."]
    return []


def lacks_alternative(row: Row) -> bool:
    """Return whether the row was skipped because the third-party software that it compares with is missing."""
    return row.absent == "not installed" and row.opponent not in ("", OURS, YOURS)


def _show(section: Section, quick: bool, console: Console) -> None:
    title = f"{section.component}, {section.rounds} interleaved rounds" + (", QUICK RUN (imprecise)" if quick else "")
    table = Table(title=title, title_justify="left")
    table.add_column("Work", overflow="fold")
    table.add_column("Compared with", overflow="fold")
    for heading in ("Theirs", "peercore", "Ratio", "Quartiles"):
        table.add_column(heading, justify="right", no_wrap=True)
    for row in section.rows:
        median, _, quartiles = ratio(row).partition(" ")
        there = row.absent or figure(row.theirs, row.unit)
        table.add_row(row.name, row.opponent, there, figure(row.ours, row.unit), median, quartiles.strip("()"))
    console.print(table)
    for row in section.rows:
        if row.note:
            against = f" (against {row.opponent})" if row.opponent else ""
            console.print(f"{row.name}{against}: {row.note}", highlight=False, style="dim", markup=False)


def _show_curve(curve: Curve, console: Console) -> None:
    console.print(f"[italic]{curve.name}, {curve.rounds} interleaved rounds[/italic]", highlight=False)
    if curve.points:
        table = Table()
        headings, *lines = curve_cells(curve)
        for heading in headings:
            table.add_column(heading, justify="right")
        for line in lines:
            table.add_row(*line)
        console.print(table)
    if curve.absent:
        console.print(f"[dim]{not_measured(curve)}[/dim]", highlight=False)


def figure(value: float | None, unit: str) -> str:
    """Format a value with its unit, or return "" for None. Times are rescaled, so 1600 ns becomes 1.60 µs."""
    if value is None:
        return ""
    if unit not in _TIMES:
        digits = 0 if abs(value) >= 100 or value == int(value) else 1 if abs(value) >= 10 else 2
        return f"{value:,.{digits}f} {unit}".rstrip()
    place = _TIMES.index(unit)
    while value >= 999.5 and place < len(_TIMES) - 1:
        value = value / 1000
        place = place + 1
    while value < 0.9995 and place > 0:
        value = value * 1000
        place = place - 1
    # Three significant digits, so that dividing two printed times gives the printed ratio.
    digits = 0 if value >= 99.95 else 1 if value >= 9.995 else 2
    return f"{value:,.{digits}f} {_TIMES[place]}"


def ratio(row: Row) -> str:
    """The median ratio with its quartiles, ``6.3× (5.8–6.7)``; nothing for none."""
    if row.ratio is None:
        return ""
    median, low, high = map(times, (row.ratio.median, row.ratio.low, row.ratio.high))
    return f"{median}× ({low}–{high})"


def curve_cells(curve: Curve) -> list[list[str]]:
    """A curve as a table, its headings first: a line for each point, a column for each side, ``1.60 µs, 6.3×``."""
    lines = [[curve.axis, *curve.sides]]
    for point in curve.points:
        cells = [figure(spread.median, curve.unit) for spread in point.times.values()]
        shares = ["", *(f", {times(spread.median)}×" for spread in point.ratios.values())]
        lines.append([place(curve, point.at), *map(str.__add__, cells, shares, strict=False)])
    return lines


def place(curve: Curve, at: float) -> str:
    """A place on a curve's axis: ``10,000`` or ``p99.9``."""
    return f"p{at:g}" if curve.kind == "latency" else f"{at:,}"


def not_measured(curve: Curve) -> str:
    """Return a line that names the sides missing from a curve and the reasons, or "" if there are none."""
    if not curve.absent:
        return ""
    return "Not measured: " + "; ".join(f"{name} ({why})" for name, why in curve.absent.items())


def times(value: float) -> str:
    """Format a ratio, with fewer decimals for larger values and without the multiplication sign."""
    return f"{value:,.{2 if value < 1.995 else 1 if value < 99.95 else 0}f}"


def conditions(report: Report) -> dict[str, str]:
    """Return the software versions, the machine and the date of a run, by label."""
    about = report.environment
    native = about["native"]
    found = {
        "Python": f"{about['python']}, {about['python_build']}",
        "peercore": f"{native['version']} ({native['build_type']}, {native['compiler']})",
        "packages": ", ".join(f"{name} {version}" for name, version in about["packages"].items() if version),
        "SQLite in Python": about["sqlite"],
    }
    if experimental := about.get("experimental"):
        found["peercore"] += f", {experimental}"
    if "disk" in about:
        found["disk"] = f"{about['disk']['file_system']}, fdatasync {about['disk']['fdatasync_us']} µs"
    if about.get("nginx"):
        found["nginx"] = about["nginx"]
    found["machine"] = f"{about['cpu']}, {about['cpus']} CPUs, load {about['load']} at the start"
    return {**found, "date": about["date"]}


def circumstances(report: Report) -> str:
    """The conditions as one paragraph."""
    return "; ".join(f"{name}: {text}" for name, text in conditions(report).items())
