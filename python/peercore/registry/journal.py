"""Reads ``registry.journal``, in which workers of release 0.6.0 keep their unsaved changes.

Later releases use `shared_log` instead. So that an upgrade loses no changes, `AgentTable` applies any journal that it
finds, and deletes it after a save. Each line is a JSON array of the version, the writer's id and a `Change`.
"""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import re
lazy from pathlib import Path

from peercore.registry.change import DAMAGED, Change

_VERSION = 1
# A full disk can truncate a line, and the next record then follows without a newline. This pattern finds its start. It
# cannot match inside a record, because JSON strings escape their quotes.
_LINE_START = re.compile(rb'(?=\[\d+, "[0-9a-f]{12}", )')


class Journal:
    """What the journal beside a `registry.json` holds at this moment. Damaged lines are skipped."""

    def __init__(self, registry_file: Path) -> None:
        self._path = os.fsencode(registry_file).removesuffix(b".json") + b".journal"
        self._data: bytes | None = None
        with contextlib.suppress(OSError), open(os.open(self._path, os.O_RDONLY | os.O_NONBLOCK), "rb") as file:
            self._data = file.read()
        self.changes: list[Change] = []
        for line in (self._data or b"").split(b"\n")[:-1]:
            with contextlib.suppress(*DAMAGED):
                version, _writer, *fields = json.loads(_LINE_START.split(line)[-1])
                if version == _VERSION:
                    self.changes.append(Change.parse(fields))

    def discard(self) -> None:
        """Remove the journal after a save, unless a worker that still runs has added to it."""
        if self._data is not None:
            with contextlib.suppress(OSError), open(os.open(self._path, os.O_RDWR | os.O_NONBLOCK), "rb") as file:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                if os.fstat(file.fileno()).st_size == len(self._data):
                    os.unlink(self._path)
