"""``python -m peercore registry watch``: prints the agents again whenever the output would change.

Agents become stale without any change to the file. Each poll therefore renders the output anew, and compares it with
the last one.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime
from pathlib import Path

from rich.console import Console

from peercore.base.logs import printable
from peercore.base.platform.stdout import reader_watch
from peercore.cli import registry_view as view
from peercore.cli.queue_view import json_text
from peercore.cli.registry_source import Agent, Filter, Snapshot, SourceError, is_stream, read
from peercore.registry.registry_file import Stamp, stamp_of
from peercore.registry.service_info import utc_now
from peercore.registry.shared_log import unsaved_changes

_CLEAR = "\x1b[H\x1b[2J\x1b[3J"  # ANSI codes that clear the screen and the scrollback


class Watch:
    """Polls a file. `text` is what there is to show; it changes with the file and with time.

    A file that is gone or cannot be read for a while is reported and waited for.
    """

    def __init__(self, path: Path, wanted: Filter, *, as_json: bool, width: int) -> None:
        self._path = path
        self._wanted = wanted
        self._as_json = as_json
        self._width = width
        self._seen: Stamp | None = None
        self._snapshot: Snapshot | None = None
        self._problem = ""

    def text(self, moment: datetime) -> str:
        """Return what to show at this time; the file is read if it has changed since the last call."""
        try:
            found = stamp_of(self._path)
            if found is None:
                self._seen = None
                self._snapshot = None
                self._problem = f"no such file: {self._path}"
            elif found != self._seen or unsaved_changes(self._path):
                self._snapshot = None
                self._problem = ""
                self._snapshot = read(self._path)
                self._seen = found
        except (SourceError, OSError) as error:
            self._seen = None
            self._snapshot = None
            self._problem = str(error)
        return self._json(moment) if self._as_json else self._table(moment)

    def _json(self, moment: datetime) -> str:
        if self._snapshot is None:
            return json_text({"file": str(self._path), "problem": self._problem})
        agents = view.as_json(self._shown(self._snapshot, moment), moment)
        return json_text({"file": str(self._path), "agents": agents})

    def _table(self, moment: datetime) -> str:
        if self._snapshot is None:
            return printable(self._problem)
        shown = self._shown(self._snapshot, moment)
        heading = f"{printable(str(self._path))}: {view.summary(self._snapshot, shown, moment)}"
        return "\n".join([heading, *view.table(shown, moment, self._width)])

    def _shown(self, snapshot: Snapshot, moment: datetime) -> list[Agent]:
        return [agent for agent in snapshot.agents if self._wanted.admits(agent, moment)]


def _pause(seconds: float) -> None:
    """Sleep. Raises BrokenPipeError as soon as the reader of stdout has gone."""
    with reader_watch() as reader:
        if reader.poll(seconds):
            raise BrokenPipeError


def run(
    path: Path,
    wanted: Filter,
    out: Console,
    *,
    as_json: bool,
    interval_s: float,
    clock: Callable[[], datetime] = utc_now,
    sleep: Callable[[float], None] = _pause,
) -> None:
    """Print the agents at each change, until interrupted. On a terminal, each table replaces the previous one.

    Raises SourceError or OSError only if the first read fails.
    """
    if is_stream(path):
        raise SourceError(f"{path}: can be read only once; watch requires a regular file")
    read(path)
    watch = Watch(path, wanted, as_json=as_json, width=out.width)
    last = None
    while True:
        text = watch.text(clock())
        if text != last:
            last = text
            clear = _CLEAR if out.is_terminal and not as_json else ""
            out.file.write(f"{clear}{text}\n")
            out.file.flush()
        sleep(interval_s)
