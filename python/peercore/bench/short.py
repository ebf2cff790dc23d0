"""The ten rows of the README's plot, which ``bench --short`` measures and shows on one screen."""

from __future__ import annotations

from typing import NamedTuple

from rich import box
from rich.console import Console
from rich.table import Table

from peercore.bench.baseline import OURS
from peercore.bench.components import SERVICES
from peercore.bench.report import Report
from peercore.bench.table import advice, figure, ratio


class Headline(NamedTuple):
    """One result in the README.

    `label` is its text there, and `row` is its name in the report. `part` names the measurement, if not `row`.
    """

    label: str
    component: str
    row: str
    opponent: str = OURS
    part: str = ""


_LIMITER, _QUEUE, _REGISTRY, _POOL, _ROUTER, _ = SERVICES
_FIND = "find_by_capability"
_SERVER = "whole FastAPI server: limiter and registry lookup, 50 connections over loopback"
_MANY = "GET small JSON, 50 in flight"
_ONE = "GET small JSON, one at a time, p50"
BARS = (
    Headline(f"{_FIND} among 10,000", _REGISTRY, f"{_FIND}, 10,000 entries, 200 hits", part=_FIND),
    Headline("on_gossip with 100 newer entries", _REGISTRY, "on_gossip, 100 newer entries", part="on_gossip"),
    Headline("MULTICAST among 10,000 agents", _ROUTER, "MULTICAST: 10,000 agents, 10 match", part="by capability"),
    Headline("route_message to a peer", _ROUTER, "route_message to a peer"),
    Headline("check_rate_limit", _LIMITER, "check_rate_limit, all admitted"),
    Headline("a whole FastAPI server", _LIMITER, _SERVER, part="whole server"),
    Headline("HTTP get, 50 in flight", _POOL, f"{_MANY}, epoll server", part=_MANY),
    Headline("HTTP get, one at a time", _POOL, f"{_ONE}, nginx", part=_ONE),
    Headline("durable enqueue, 100 at once", _QUEUE, "durable enqueue, 100 waiting, rollback journal"),
    Headline("durable enqueue, one at a time", _QUEUE, "durable enqueue, one at a time, rollback journal"),
)
PARTS = {bar.component: [each.part or each.row for each in BARS if each.component == bar.component] for bar in BARS}
"""The parts to run for each component, in the order of `BARS`. The first row of each part is its bar."""


def show(report: Report, console: Console) -> None:
    """Print one table of a run over `PARTS`, and below it what was missing."""
    measured = {section.component: iter(section.rows) for section in report.sections}
    rows = [(bar, next(measured[bar.component])) for bar in BARS if bar.component in measured]
    opponent = next((row.opponent for row in report.rows if row.ratio), "")
    table = Table("Work", box=box.SIMPLE_HEAD, show_edge=False, pad_edge=False, collapse_padding=True)
    for heading in (opponent, "peercore", opponent and "Ratio (quartiles)"):
        table.add_column(heading, justify="right", no_wrap=True)
    notes = []
    for bar, row in rows:
        table.add_row(bar.label, figure(row.theirs, row.unit), figure(row.ours, row.unit) or "skipped", ratio(row))
        if row.note and not row.ratio:
            notes.append(f"{bar.label}: {row.note}")
        elif row.name != bar.row:
            notes.append(f'This run measured "{row.name}", whereas the README shows "{bar.row}".')
    console.print(table)
    rounds = "QUICK RUN (imprecise)" if report.quick else f"Median of {report.sections[0].rounds} rounds"
    about = f"{rounds}. Python {report.environment['python']}, {report.environment['python_build']}."
    console.print("", about, *notes, *advice(report), sep="\n", markup=False)
