"""What the demonstration shows: a live view of the participants, each act's table, and the summary."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import Any

from rich.console import Console
from rich.live import Live
from rich.table import Table

from peercore.bench.queue_sides import WAITING
from peercore.demo.app import BARE, BASELINE, NATIVE
from peercore.demo.calls import Calls
from peercore.demo.cluster import CAPABILITIES, KILLED, Cluster, survivors
from peercore.demo.night import Night
from peercore.demo.stage import Figures, Stage
from peercore.demo.traffic import Traffic
from peercore.demo.versus import SIDES, Versus
from peercore.demo.versus_queue import QueueVersus

_PER_SECOND = 4
_STYLES = {"killed": "red", "offline": "blue", "starting": "dim", "exited": "dim"}
"""State -> text style."""
_LABELS = {
    "answered": "succeeded",
    "doubled": "duplicates",
    "equal_copies_of_the_space": "replicas in sync",
    "equal_responses": "identical responses",
    "failed_though_there": "failed calls to live peers",
    "one_after_the_other": "with 1 caller",
    "refused": "rejected",
    "refused_though_well_behaved": "wrongly rejected",
    "seconds_to_meet": "s for discovery",
    "seconds_to_notice_the_kill": "s to detect the failure",
    "senders_known": "senders revealed",
    "spared": "rejected by breakers",
    f"with_{WAITING}_waiting": f"with {WAITING} callers",
}
"""Summary labels for the JSON keys that are unclear on their own. Programs read the keys, so those cannot change."""


def people(cast: dict[str, Callable[[], Figures]], title: str = "") -> Table:
    """Return the table of participants, with a column for each figure that any of them has."""
    current = {name: figures() for name, figures in cast.copy().items()}
    table = Table(title=title, title_justify="left")
    table.add_column("name", no_wrap=True)
    columns = dict.fromkeys(column for figures in current.values() for column in figures)
    for column in columns:
        is_number = any(isinstance(figures.get(column), int) for figures in current.values())
        table.add_column(column, justify="right" if is_number else "left")
    for name, figures in current.items():
        cells = (figures.get(column, "") for column in columns)
        style = _STYLES.get(str(figures.get("state")))
        table.add_row(name, *(f"{cell:,}" if isinstance(cell, int) else str(cell) for cell in cells), style=style)
    return table


def live(stage: Stage, console: Console) -> AbstractContextManager[object]:
    """Show the participants while the context lasts, redrawn in place, on a terminal."""
    if not stage.watched:
        return nullcontext()
    return Live(
        get_renderable=lambda: people(stage.cast) if stage.cast else "",
        console=console,
        refresh_per_second=_PER_SECOND,
        transient=True,
    )


def clients(traffic: Traffic) -> Table:
    """Return the table of the act `abuse`: what each client sent, got, and what its bucket allows."""
    cast = {client.name: client.figures for client in traffic.clients}
    return people(cast, "Requests per client (limit: requests per minute, burst size)")


def _table(title: str, headings: Sequence[str], rows: Iterable[Sequence[str]], text_columns: int = 1) -> Table:
    """Return a table whose columns after the first `text_columns` are right-aligned."""
    table = Table(title=title, title_justify="left")
    for place, heading in enumerate(headings):
        table.add_column(heading, justify="left" if place < text_columns else "right")
    for row in rows:
        table.add_row(*row)
    return table


def side_by_side(versus: Versus) -> Table:
    """Return the comparison as a table."""
    cpu = versus.cpu_us
    rate = versus.per_second
    limited = (NATIVE, BASELINE)
    rows = [
        ("CPU per request", *(f"{cpu[side]:.1f} µs" for side in SIDES), f"{cpu[BASELINE] / cpu[NATIVE]:.1f}x"),
        (
            "  limiter overhead",
            "",
            *(f"{max(cpu[side] - cpu[BARE], 0):.1f} µs" for side in limited),
            f"{versus.ratio:.1f}x",
        ),
        ("requests/s over HTTP", *(f"{rate[side]:,.0f}" for side in SIDES), f"{rate[NATIVE] / rate[BASELINE]:.1f}x"),
        ("status when throttled", "", *(str(versus.refusals[side].status) for side in limited)),
        ("  Retry-After", "", *(versus.refusals[side].headers.get("retry-after", "none") for side in limited)),
    ]
    return _table("The same application with each rate limiter", ("", *SIDES.values(), "speedup"), rows)


def morning(night: Night) -> Table:
    """Return the table of the act `sleep`: what each sender was promised, and what the agent received."""
    rows = []
    for sender in sorted(night.senders, key=lambda one: one.priority):
        places = [place for place, one in enumerate(night.received, 1) if one["from"] == sender.name]
        if sender.killed_after_s is None:
            colour = "green"
            end = "normal"
        else:
            colour = "red"
            end = "kill -9"
        counts = (f"{count:,}" for count in (sender.priority, len(sender.acknowledged), len(places)))
        rows.append(
            (f"[{colour}]{sender.name}[/]", end, *counts, f"{places[0]:,} to {places[-1]:,}" if places else "none")
        )
    headings = ("sender", "exit", "priority", "acknowledged", "received", "delivery order")
    return _table("Messages delivered when the agent came online", headings, rows, text_columns=2)


def queues_side_by_side(versus: QueueVersus) -> Table:
    """Return the comparison of the queues as a table."""
    rows = []
    for waiting, rates in versus.per_second.items():
        name = f"{waiting} concurrent callers" if waiting > 1 else "1 caller"
        rows.append((name, f"{rates[NATIVE]:,.0f}", f"{rates[BASELINE]:,.0f}", f"{versus.ratio[waiting]:.1f}x"))
    title = f"Durable enqueues per second ({versus.file_system})"
    return _table(title, ("", "peercore", "pure Python", "speedup"), rows)


def capabilities(cluster: Cluster) -> Table:
    """Return the table of the act `gossip`: the agents that the surviving nodes list, before the kill and after it."""
    listings = (cluster.before[survivors()[0]], *(cluster.after[node] for node in survivors()))
    rows = [(capability, *(", ".join(each[capability]) for each in listings)) for capability in CAPABILITIES]
    seconds = (f"{cluster.noticed_s[node]:.1f} s" for node in survivors())
    rows.append(("[dim]time to detect failure[/]", f"[dim]{KILLED}[/]", *seconds))
    headings = ("capability", "before", *(f"{node}, after" for node in survivors()))
    return _table("Agents by capability, before and after the node failure", headings, rows, len(headings))


def calls(result: Calls) -> Table:
    """Return the table of the act `calls`: the outcome of each pair's calls."""
    rows = [
        (f"{caller}, {called}", *(f"{count:,}" for count in (tally.answered, tally.failed, tally.refused, tally.since)))
        for caller, others in result.tallies.items()
        for called, tally in others.items()
    ]
    headings = ("caller, target", "succeeded", "failed", "rejected by breaker", "since recovery")
    return _table("Call results", headings, rows)


def summary(acts: Mapping[str, Mapping[str, Any]]) -> Table:
    """Return the table at the end, from the summary in the outcome: what each act promised, and what was seen."""
    table = Table(title="Summary", title_justify="left")
    for column in ("act", "check", "results", ""):
        table.add_column(column, no_wrap=column != "results")
    for name, act in acts.items():
        seen = ", ".join(f"{number:,} {_label(figure)}" for figure, number in act["seen"].items())
        if ratios := act.get("against_plain_python"):
            seen += "\nspeedup over pure Python: " + ", ".join(
                f"{ratio}x {_label(what)}" for what, ratio in ratios.items()
            )
        table.add_row(name, act["promised"], seen, "[green]OK[/]" if act["ok"] else "[red]FAILED[/]")
    return table


def _label(name: str) -> str:
    return _LABELS.get(name, name.replace("_", " "))
