"""The curves of a report as pictures: one of how costs grow, one of the slowest calls; a chart for each curve."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from textwrap import fill
from typing import Any

from peercore.bench.baseline import OURS, V1_2, YOURS
from peercore.bench.report import Curve, Kind, Report
from peercore.bench.table import circumstances, figure, not_measured, place, times

_TITLES: dict[Kind, str] = {
    "scaling": "Time per call as load or data grows",
    "latency": "Latency: of 1000 calls, one is slower than p99.9",
}
_SIGNS = "×: how many times as long as peercore. Bands: quartiles of the rounds. "
_OLD = (OURS, YOURS, V1_2)
_COLOURS = {"peercore": "#2a7f62", **dict.fromkeys(_OLD, "#c0492f")}
_OTHERS = ("#8fa6c4", "#b59b4c", "#8a6fa8")
_WIDTH, _HEIGHT, _AROUND = 6.2, 3.6, 1.1  # inches: of a chart, and the height around all
_DENSE = 1000.0  # from the lower end of a scale to the upper, in times; beyond, powers of ten are marks enough


def save(report: Report, kind: Kind, path: Path) -> None:
    """Write the picture to `path`, in the format of its suffix. Raises ImportError without matplotlib."""
    import matplotlib as mpl

    mpl.use("Agg")
    from matplotlib import pyplot

    curves = report.curves(kind)
    columns = min(2, len(curves))
    lines = -(-len(curves) // columns)
    size = (_WIDTH * columns, _HEIGHT * lines + _AROUND)
    figure_, charts = pyplot.subplots(lines, columns, figsize=size, squeeze=False, layout="constrained")
    for chart in charts.flat[len(curves) :]:
        chart.set_axis_off()
    for chart, (component, curve) in zip(charts.flat, curves, strict=False):
        _draw(chart, component, curve)
    title = _TITLES[kind] + "; QUICK RUN" * report.quick
    figure_.suptitle(title, fontsize=13, fontweight="bold", x=0.01, ha="left")
    figure_.supxlabel(fill(_SIGNS + circumstances(report), 110 * columns), fontsize=7, color="0.35", x=0.01, ha="left")
    figure_.savefig(path, dpi=120)
    pyplot.close(figure_)


def _draw(chart: Any, component: str, curve: Curve) -> None:
    from matplotlib.ticker import FuncFormatter, LogLocator, NullLocator

    # Percentiles stand as far apart as the calls beyond them are rare.
    places = [100 / (100 - point.at) if curve.kind == "latency" else point.at for point in curve.points]
    chart.set_xscale("log")
    chart.set_yscale("log")
    others = iter(_OTHERS)
    for side in curve.sides:
        _line(chart, places, curve, side, _COLOURS.get(side) or next(others))
    chart.set_xticks(places, [place(curve, point.at) for point in curve.points])
    chart.xaxis.set_minor_locator(NullLocator())
    chart.margins(y=0.12)
    low, high = chart.get_ylim()
    chart.yaxis.set_major_locator(LogLocator(subs=(1, 2, 5) if high / low < _DENSE else (1,)))
    chart.yaxis.set_minor_locator(NullLocator())
    chart.yaxis.set_major_formatter(FuncFormatter(lambda value, _: figure(value, curve.unit).replace(".0 ", " ")))
    chart.grid(color="0.9", linewidth=0.7)
    chart.set_axisbelow(True)
    chart.tick_params(axis="both", length=0, labelsize=8)
    chart.spines[:].set_visible(False)
    chart.set_xlabel("\n".join(filter(None, [curve.axis, not_measured(curve)])), fontsize=8)
    chart.set_title(f"{component.replace('_', ' ')}: {curve.name}", loc="left", fontsize=10, fontweight="bold")
    if curve.points:
        chart.legend(frameon=False, fontsize=8)


def _line(chart: Any, places: Sequence[float], curve: Curve, side: str, colour: str) -> None:
    """Draw a side's medians in the band of their quartiles; v1.2's with how many times as long they are."""
    spreads = [point.times[side] for point in curve.points]
    medians = [spread.median for spread in spreads]
    chart.plot(places, medians, color=colour, marker="o", markersize=4, linewidth=1.8, label=side)
    lows, highs = [spread.low for spread in spreads], [spread.high for spread in spreads]
    chart.fill_between(places, lows, highs, color=colour, alpha=0.15, linewidth=0)
    if side in _OLD:
        style = {"textcoords": "offset points", "ha": "center", "fontsize": 8, "color": colour}
        for at, median, point in zip(places, medians, curve.points, strict=True):
            chart.annotate(f"{times(point.ratios[side].median)}×", (at, median), xytext=(0, 6), **style)
