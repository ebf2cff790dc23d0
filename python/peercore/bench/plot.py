"""The report as a picture: a bar for each ratio on a logarithmic scale, with its quartiles."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from textwrap import fill, shorten
from typing import Any

from peercore.bench.baseline import OURS
from peercore.bench.report import Kind, Report, Row
from peercore.bench.table import circumstances, ratio

SUFFIXES = (".png", ".svg", ".pdf")
_TITLE = "Speedup or size reduction, compared with the baseline or the named alternative"
_COLOUR = "#2a7f62"
# The layout, in inches.
_WIDTH = 10.5  # the width of a column
_ROW = 0.2  # the height of a row
_HEADING = 0.65  # the additional height of a panel
_AROUND = 1.4  # the height of the title and the caption
_LABEL = 64  # the maximum length of a label
_ONE_COLUMN = 40  # more rows than this are split into two columns
_FARTHEST = 1000.0  # larger ratios are clipped, so that the others stay readable

Panel = tuple[str, list[Row]]  # a component, and its rows that have a ratio


def beside(picture: Path, kind: Kind) -> Path:
    """Return the path for the chart of one kind of curve, next to `picture`."""
    return picture.with_stem(f"{picture.stem}-{kind}")


def save(report: Report, path: Path, title: str = _TITLE, caption: str | None = None) -> None:
    """Write the picture to `path`, in the format of its suffix. Raises ImportError without matplotlib.

    caption: by default the circumstances of the run. It is also in the file's metadata, with the run's date.
    """
    import matplotlib as mpl

    mpl.use("Agg")
    from matplotlib import pyplot

    panels = [(section.component, [row for row in section.rows if row.ratio]) for section in report.sections]
    columns = _columns([panel for panel in panels if panel[1]])
    height = max(map(_height, columns))
    figure = pyplot.figure(figsize=(_WIDTH * len(columns), height + _AROUND), layout="constrained")
    for part, column in zip(figure.subfigures(1, len(columns), squeeze=False)[0], columns, strict=True):
        below = height - _height(column) + 0.01  # what a shorter column leaves free
        heights = [*(_height([panel]) for panel in column), below]
        *charts, rest = part.subplots(len(heights), 1, height_ratios=heights, squeeze=False)[:, 0]
        rest.set_axis_off()
        for chart, panel in zip(charts, column, strict=True):
            _draw(chart, panel, _limits(report.rows))
    caption = caption or circumstances(report)
    figure.suptitle(title + "; QUICK RUN" * report.quick, fontsize=13, fontweight="bold", x=0.01, ha="left")
    figure.supxlabel(fill(caption, 170 * len(columns)), fontsize=7, color="0.35", x=0.01, ha="left")
    figure.savefig(path, dpi=120, metadata={"Title": f"{caption} ({report.environment['date']})"})
    pyplot.close(figure)


def _height(panels: Sequence[Panel]) -> float:
    return sum(_HEADING + _ROW * len(rows) for _, rows in panels)


def _columns(panels: list[Panel]) -> list[list[Panel]]:
    """Put the panels into one column, or into two of about the same height."""
    if sum(len(rows) for _, rows in panels) <= _ONE_COLUMN or len(panels) == 1:
        return [panels]
    cut = min(range(1, len(panels)), key=lambda place: max(_height(panels[:place]), _height(panels[place:])))
    return [panels[:cut], panels[cut:]]


def _limits(rows: Sequence[Row]) -> tuple[float, float]:
    """Return the ends of the scale, the same for all components; there is room for a figure behind the longest bar."""
    ratios = [row.ratio for row in rows if row.ratio]
    low = min([1.0, *(each.low for each in ratios)])
    high = min(max([2.0, *(each.high for each in ratios)]), _FARTHEST)
    return low / 1.15, high * (high / low) ** 0.12


def _draw(chart: Any, panel: Panel, limits: tuple[float, float]) -> None:
    from matplotlib.ticker import FuncFormatter, LogLocator, NullLocator

    component, rows = panel
    chart.set_xscale("log")
    chart.set_xlim(limits)
    chart.set_ylim(len(rows) - 0.4, -0.6)
    for position, row in enumerate(rows):
        _bar(chart, position, row)
    chart.axvline(1, color="black", linewidth=0.8)
    steps = (1, 2, 5) if limits[1] / limits[0] < 300 else (1,)
    chart.xaxis.set_major_locator(LogLocator(subs=steps))
    chart.xaxis.set_minor_locator(NullLocator())
    chart.xaxis.set_major_formatter(FuncFormatter(lambda value, _: f"{value:,.0f}×" if value >= 1 else f"{value:g}×"))
    chart.grid(axis="x", color="0.9", linewidth=0.7)
    chart.set_axisbelow(True)
    above = [None, *rows]
    labels = [_label(row, before) for row, before in zip(rows, above, strict=False)]
    chart.set_yticks(range(len(rows)), labels)
    chart.tick_params(axis="both", length=0, labelsize=8)
    chart.spines[:].set_visible(False)
    chart.set_title(component.replace("_", " "), loc="left", fontsize=10, fontweight="bold")


def _bar(chart: Any, position: int, row: Row) -> None:
    spread = row.ratio
    assert spread is not None
    chart.barh(position, spread.median - 1, left=1, height=0.7, color=_COLOUR)
    chart.plot([spread.low, spread.high], [position] * 2, color="black", linewidth=1)
    end = max(spread.high, 1)
    text = ratio(row).partition(" ")[0]
    style = {"textcoords": "offset points", "va": "center", "fontsize": 8}
    if end > _FARTHEST:
        chart.annotate(f"{text} →", (chart.get_xlim()[1], position), xytext=(-4, 0), ha="right", color="white", **style)
    else:
        chart.annotate(text, (end, position), xytext=(4, 0), **style)


def _label(row: Row, before: Row | None) -> str:
    """Return a bar's label. It omits a name that repeats the previous row's, and the default opponent."""
    parts = [] if before is not None and before.name == row.name else [shorten(row.name, _LABEL, placeholder=" …")]
    parts += [] if row.opponent == OURS else [f"against {row.opponent}"]
    return ", ".join(parts).replace("`", "")
