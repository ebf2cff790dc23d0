"""`registry.journal`, in which workers of release 0.6.0 keep the changes that wait for a save. It is only read."""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import re
from typing import TYPE_CHECKING

from peercore.registry.change import DAMAGED, Change

if TYPE_CHECKING:
    from pathlib import Path

_VERSION = 1
# Cannot occur inside a line, whose texts escape their quotes. A full disk cuts a line off, and the next one follows
# right behind what was written of it.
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
