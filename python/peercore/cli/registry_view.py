"""Formats the output of the ``registry`` commands. Agents' fields are untrusted, so control characters are escaped."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import UTC, datetime
from typing import Any

from rich.cells import cell_len
from rich.console import Console

from peercore.base.logs import printable
from peercore.cli.queue_view import fitted, json_text, pairs
from peercore.cli.registry_source import Agent, Snapshot

_GAP = "  "
# Columns of `ls`, with their maximum widths.
_COLUMNS = {"agent": 36, "name": 20, "state": 7, "last heartbeat": 19, "node": 16, "endpoint": 40, "capabilities": 60}
_DISPENSABLE = ("node", "name", "last heartbeat", "endpoint")  # dropped in this order on a narrow terminal


def table(agents: Iterable[Agent], now: datetime, width: int) -> Iterator[str]:
    """Yield the lines of a table of agents, at most `width` columns wide, a heading first; nothing for no agent."""
    rows = [_cells(agent, now) for agent in agents]
    if not rows:
        return
    widths = {
        name: min(limit, max(len(name), *(cell_len(row[name]) for row in rows)))
        for name, limit in _COLUMNS.items()
        if name != "node" or any(row["node"] for row in rows)
    }
    for name in _DISPENSABLE:
        if _total(widths) > width:
            widths.pop(name, None)
    for row in [{name: name for name in widths}, *rows]:
        line = _GAP.join(fitted(row[name], size) for name, size in widths.items())
        yield (line if cell_len(line) <= width else fitted(line, width)).rstrip()


def _cells(agent: Agent, now: datetime) -> dict[str, str]:
    return {
        "agent": printable(agent.entity_id),
        "name": printable(agent.name),
        "state": agent.state(now),
        "last heartbeat": _time(agent.last_heartbeat),
        "node": printable(agent.node_id or ""),
        "endpoint": printable(agent.endpoint),
        "capabilities": printable(" ".join(agent.capabilities)),
    }


def _total(widths: dict[str, int]) -> int:
    return sum(widths.values()) + len(_GAP) * (len(widths) - 1)


def _time(when: datetime) -> str:
    try:
        return when.astimezone(UTC).isoformat(" ")[:19]  # to the second
    except OverflowError:  # in UTC, the year would be out of range
        return when.isoformat(" ")[:19]


def show_agent(agent: Agent, now: datetime, out: Console) -> None:
    """Print all that a file says of one agent, and its state."""
    fields = [*agent.record.items(), ("state", agent.state(now))]
    out.print(pairs((printable(name), _value(value)) for name, value in fields))


def _value(value: Any) -> str:
    if value is None:
        return "-"
    if isinstance(value, str):
        return printable(value)
    if isinstance(value, list) and all(isinstance(each, str) for each in value):
        return printable(", ".join(value)) or "-"
    return json_text(value)


def summary(snapshot: Snapshot, shown: list[Agent], now: datetime) -> str:
    """Return one line about a file: how many agents there are, of which kinds."""
    states = [agent.state(now) for agent in snapshot.agents]
    counts = ", ".join(f"{states.count(state)} {state}" for state in ("alive", "stale", "deleted") if state in states)
    left_out = "" if len(shown) == len(states) else f"; {len(shown)} shown"
    return f"{len(states)} agent{'' if len(states) == 1 else 's'}" + (f" ({counts})" if counts else "") + left_out


def as_json(agents: Iterable[Agent], now: datetime) -> list[dict[str, Any]]:
    """Return the agents' entries as the file has them, with their `state`."""
    return [{**agent.record, "state": agent.state(now)} for agent in agents]
