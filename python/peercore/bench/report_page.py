"""The report as a Markdown page: a table for each component, and what could not be measured."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from pathlib import Path

from peercore.bench.plot import beside
from peercore.bench.report import KINDS, Kind, Report, Row, Section
from peercore.bench.table import advice, conditions, curve_cells, figure, lacks_alternative, not_measured, ratio

_CURVES: dict[Kind, tuple[str, str]] = {
    "scaling": ("Scaling", "The time per call as load or data grows"),
    "latency": ("Latency", "The time of single calls: half take longer than p50, one of 1000 longer than p99.9"),
}
_RATIOS = (
    "A ratio is their result divided by peercore's, so above 1 peercore is faster or uses less. The implementations "
    "alternate for several rounds, and each row shows the round with the median ratio."
)


def as_markdown(report: Report, picture: str | None = None) -> str:
    """Return the page; `picture` is the address of the plot, as seen from the page. Those of curves are beside it."""
    blocks = [f"# peercore {report.environment['native']['version']}, measured"]
    if report.quick:
        blocks.append("**This was a quick run, so the results are imprecise.**")
    blocks += [_RATIOS, *advice(report)]
    if picture is not None:
        blocks.append(f"![peercore's speedup in all comparisons](<{picture}>)")
    blocks += [block for kind in KINDS if report.curves(kind) for block in _curve_blocks(report, kind, picture)]
    blocks.append("## Conditions\n\n" + markdown_table(("", ""), conditions(report).items()))
    blocks += [block for section in report.sections for block in _blocks(section)]
    return "\n\n".join(blocks) + "\n"


def _curve_blocks(report: Report, kind: Kind, picture: str | None) -> Iterable[str]:
    heading, text = _CURVES[kind]
    rounds = max(curve.rounds for _, curve in report.curves(kind))
    yield f"## {heading}\n\n{text}. Medians of {rounds} interleaved rounds, with peercore's speedup."
    if picture is not None:
        yield f"![The tables of this section as curves](<{beside(Path(picture), kind)}>)"
    for component, curve in report.curves(kind):
        yield f"**{component}: {curve.name}**"
        if curve.points:
            headings, *lines = curve_cells(curve)
            yield markdown_table(headings, lines)
        if curve.absent:
            yield f"{not_measured(curve)}."


def _blocks(section: Section) -> Iterable[str]:
    yield f"## {section.component}\n\n{section.rounds} interleaved rounds."
    measured = [row for row in section.rows if not row.absent]
    yield rows_table(measured)
    if notes := [f"- {row.name}{_against(row)}: {row.note}" for row in measured if row.note]:
        yield "<details><summary>Notes</summary>"
        yield "\n".join(notes)
        yield "</details>"
    if absent := [row for row in section.rows if row.absent]:
        yield "Not measured:\n\n" + "\n".join(f"- {line}" for line in _absent(absent))


def _absent(rows: Iterable[Row]) -> list[str]:
    """Return a line for each missing opponent, with the rows that were skipped because of it."""
    wanted: dict[str, list[str]] = {}
    for row in rows:
        reason = row.note if row.note and not lacks_alternative(row) else row.absent
        wanted.setdefault(f"{row.opponent or 'peercore alone'} ({reason})", []).append(row.name)
    return [f"{peer}: {'; '.join(dict.fromkeys(names))}" for peer, names in wanted.items()]


def _against(row: Row) -> str:
    return f" (against {row.opponent})" if row.opponent else ""


def rows_table(rows: Iterable[Row]) -> str:
    """Return the rows as a Markdown table."""
    lines = (
        (row.name, row.opponent, figure(row.theirs, row.unit), figure(row.ours, row.unit), ratio(row)) for row in rows
    )
    return markdown_table(("Work", "Compared with", "Theirs", "peercore", "Ratio (quartiles)"), lines)


def markdown_table(headings: Sequence[str], rows: Iterable[Iterable[str]]) -> str:
    """Return a Markdown table of these cells."""
    lines = [headings, ["---"] * len(headings), *rows]
    return "\n".join(f"| {' | '.join(cell.replace('|', chr(92) + '|') for cell in line)} |" for line in lines)
