"""The queue's JSON file, in v1.2's layout (contract B4): read with care, written off the loop, replaced as a whole.

Beside it lie `<name>.bak`, the version before, which is read when the file itself is damaged, and a lock file. A
damaged file is kept as `<name>.corrupt-<time>` (fault B-F19).
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
from pathlib import Path
from typing import Any

from peercore import _core
from peercore.logs import get_logger
from peercore.registry.registry_file import RegistryFile
from peercore.routing.multi_hop_stored import restore

logger = get_logger("services.multi_hop_router")

MAX_FILE_BYTES = 2**30
"""A longer file is not read."""


class HopFile:
    """Keeps a forwarding queue in a file."""

    def __init__(self, path: str | os.PathLike[str], forwarding: _core.HopForwarding) -> None:
        self.path = Path(path)
        self._backup = self.path.with_name(f"{self.path.name}.bak")
        self._forwarding = forwarding
        self._damage: str | None = None
        self._saved: int | None = None

    # -- reading

    def load(self, max_retries: int) -> None:
        """Take back what was stored. What cannot be read is logged, and kept aside before the next save."""
        messages = self._messages(self.path)
        if messages is None and self._damage is not None and self._backup.exists():
            messages = self._messages(self._backup)
        unreadable = 0
        for stored in messages or ():
            try:
                taken = restore(self._forwarding, stored, max_retries)
            except (KeyError, TypeError, AttributeError, ValueError, OverflowError):
                taken = False
            unreadable += not taken
        if unreadable:
            self._damage = self._damage or f"{unreadable} entries are no messages"
            logger.error("%s: %d entries are no messages and are left out", self.path, unreadable)

    def _messages(self, path: Path) -> list[Any] | None:
        try:
            if path.stat().st_size > MAX_FILE_BYTES:
                raise ValueError(f"longer than {MAX_FILE_BYTES} bytes")
            messages = json.loads(path.read_bytes())["messages"]
            if not isinstance(messages, list):
                raise TypeError("`messages` is no list")
            return messages
        except FileNotFoundError:
            return None
        except (OSError, ValueError, TypeError, KeyError, RecursionError) as error:
            self._damage = self._damage or repr(error)
            logger.error("%s cannot be read: %r", path, error)
            return None

    # -- writing

    async def keep_saved(self, delay: float) -> None:
        """Save whenever something has changed, at most once in `delay` seconds. Runs until it is cancelled."""
        while True:
            await asyncio.sleep(delay)
            if self._forwarding.version() != self._saved:
                await self.save()

    async def save(self) -> None:
        """Write what the queue holds now. An error is logged; the next save tries again."""
        version = self._forwarding.version()
        text = b'{"messages": ' + self._forwarding.stored() + b"}\n"
        writing = asyncio.get_running_loop().run_in_executor(None, self._write, text)
        try:
            await asyncio.shield(writing)
        except asyncio.CancelledError:
            await asyncio.wait([writing])  # or the next save would begin while this one goes on
            raise
        except OSError as error:
            logger.error("%s cannot be written: %s", self.path, error)
            return
        self._saved = version

    def _write(self, text: bytes) -> None:
        self.path.parent.mkdir(parents=True, exist_ok=True)
        file = RegistryFile(self.path)
        with file.locked():
            if self._damage is None:
                self._keep_backup()
            file.replace(text, file.stamp(), self._damage)
        self._damage = None

    def _keep_backup(self) -> None:
        """Give the present version a second name: it stays whole whatever happens to the next one."""
        link = f"{self._backup}.new"
        with contextlib.suppress(OSError):  # none yet, or a file system without links
            with contextlib.suppress(FileNotFoundError):
                os.unlink(link)
            os.link(self.path, link)
            os.replace(link, self._backup)
