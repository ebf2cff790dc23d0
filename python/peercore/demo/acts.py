"""The demonstration's acts, and the runner that displays, checks and summarizes them."""

from __future__ import annotations

import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple, Protocol

from rich.console import Console
from rich.markup import escape
from rich.table import Table

from peercore.bench.baseline import NoBaseline, find
from peercore.bench.queue_disk import on_disk
from peercore.demo import (
    calls,
    cluster,
    network,
    night,
    privacy,
    relay,
    switch,
    team,
    traffic,
    versus,
    versus_queue,
    view,
)
from peercore.demo.stage import Stage


class Result(Protocol):
    """The outcome of an act."""

    def problems(self) -> list[str]:
        """Return a sentence for each failed check."""

    def success(self) -> str:
        """Return the sentence to print if all checks passed."""

    def figures(self) -> Mapping[str, float]:
        """Return the figures of the summary."""

    def as_dict(self) -> dict[str, Any]:
        """Return plain values, for JSON."""


Folder = Callable[[], AbstractContextManager[str]]


class Comparison(NamedTuple):
    """An act's benchmark against plain Python, and its table."""

    measure: Callable[[Stage], Any]
    table: Callable[[Any], Table]


class Act(NamedTuple):
    """One act.

    `promise` is the claim that it checks. `key` is where its result goes in the JSON output, or "" for the top level.
    `folder` creates its temporary directory.
    """

    name: str
    key: str
    promise: str
    play: Callable[[Stage], Result]
    table: Callable[[Any], Table] | None = None
    comparison: Comparison | None = None
    folder: Folder = tempfile.TemporaryDirectory


def program(seconds: float) -> tuple[Act, ...]:
    """Return all acts; the clients of `abuse` run for `seconds`."""
    return (
        Act("switch", "switch", "a v1.2 app runs unchanged", switch.play),
        Act("team", "team", "a mesh survives kill -9", team.play),
        Act(
            "abuse",
            "",
            "only abusers are throttled",
            partial(traffic.play, seconds=seconds),
            view.clients,
            Comparison(versus.measure, view.side_by_side),
        ),
        Act(
            "sleep",
            "offline",
            "queued messages are delivered",
            night.play,
            view.morning,
            Comparison(_queues, view.queues_side_by_side),
            _folder_on_disk,
        ),
        Act("gossip", "cluster", "a node failure is detected", cluster.play, view.capabilities),
        Act("calls", "calls", "a failed peer is isolated", calls.play, view.calls),
        Act("relays", "relay", "a relay crash loses nothing", relay.play),
        Act("links", "network", "nodes interoperate with v1.2", network.play),
        Act("privacy", "privacy", "the sender stays anonymous", privacy.play),
    )


@contextmanager
def _folder_on_disk() -> Iterator[str]:
    with on_disk(memory_allowed=True) as disk:
        yield str(disk.new_folder())


def _queues(stage: Stage) -> versus_queue.QueueVersus:
    with on_disk(memory_allowed=True) as disk:
        return versus_queue.measure(disk, stage)


def play(acts: tuple[Act, ...], console: Console, compare: bool) -> dict[str, Any]:
    """Play the acts, print their narration and outcomes, and return all that as plain values.

    Raises ProcessFailed, ResultsDiffer, OSError, EOFError."""
    began = time.monotonic()
    outcome: dict[str, Any] = {}
    summary: dict[str, dict[str, Any]] = {}
    say = _printer(console)
    side_by_side = compare and any(act.comparison for act in acts) and _has_baseline(say)
    for number, act in enumerate(acts, 1):
        title = f"Act {number} of {len(acts)}, {act.name}: {act.promise}"
        result = _play_live(act.play, act.table, title, console, compare, act.folder)
        problems = result.problems()
        for problem in problems:
            say(f"[red]FAILED[/] {escape(problem)}")
        if not problems:
            say(f"[green]OK[/] {result.success()}")
        entry = {"ok": not problems, **result.as_dict()}
        summary[act.name] = {"ok": not problems, "promised": act.promise, "seen": dict(result.figures())}
        if act.comparison is not None:
            title = f"Act {number} of {len(acts)}, {act.name}: compared with pure Python"
            measured = _play_live(*act.comparison, title, console, compare) if side_by_side else None
            entry["side_by_side"] = measured.as_dict() if measured else None
            summary[act.name]["against_plain_python"] = measured.ratios() if measured else None
        outcome |= {act.key: entry} if act.key else entry
        console.print()
    console.print(view.summary(summary))
    failed = [name for name, act in summary.items() if not act["ok"]]
    verdict = f"[red]FAILED[/] {', '.join(failed)}" if failed else "[green]OK[/] all checks passed"
    console.print(f"{verdict} ({time.monotonic() - began:.0f} s)")
    return {**outcome, "ok": not failed, "summary": summary}


def _printer(console: Console) -> Callable[[str], None]:
    """Return a function that prints a line, wrapped only on a terminal."""
    return partial(console.print, soft_wrap=not console.is_terminal)


def _has_baseline(say: Callable[[str], object]) -> bool:
    """Return whether the plain-Python baseline exists (only in a checkout); print a note if not."""
    try:
        find()
    except NoBaseline as error:
        say(f"Skipping the comparison with pure Python: {error}")
        return False
    return True


def _play_live(
    play: Callable[[Stage], Any],
    table: Callable[[Any], Table] | None,
    title: str,
    console: Console,
    compare: bool,
    folder: Folder = tempfile.TemporaryDirectory,
) -> Any:
    """Play on a new stage with a live view; print the outcome's table, and return the outcome."""
    console.print(title, style="bold")
    with folder() as path:
        stage = Stage(Path(path), _printer(console), console.is_interactive and not console.quiet, compare=compare)
        with view.live(stage, console):
            result = play(stage)
    if table is not None:
        console.print(table(result))
    return result
