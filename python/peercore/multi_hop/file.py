"""Saves the router's queue to the JSON file `storage_path`, in v1.2's format, and restores it after a restart.

The file may be large, so it is parsed and serialized in short time slices, and replaced atomically on a thread. The
previous version is kept as `<name>.bak`, and is read if the file is damaged. A damaged file is kept as
`<name>.corrupt-<time>`. A lock file keeps writers apart.
"""

from __future__ import annotations

import asyncio
import contextlib
import io
import math
import os
import stat
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from peercore import _core
from peercore.base.atomic_file import DISK_FULL
from peercore.base.json_stream import JsonStream
from peercore.base.logs import get_logger
from peercore.base.owners import make_folder
from peercore.base.paths import user_path
from peercore.multi_hop.types import restore
from peercore.registry.registry_file import RegistryFile

logger = get_logger("services.multi_hop_router")

_SLICE_S = 0.005
"""How long reading or serializing the queue may block the event loop at a time."""
_PRIVATE = 0o600
"""The file shows who sends what to whom."""


class HopFile:
    """Keeps a forwarding queue in a file.

    The constructor reads the file. On a running event loop it reads only the beginning, and `load` reads the rest.
    """

    def __init__(self, path: str | os.PathLike[str], forwarding: _core.HopForwarding, max_retries: int) -> None:
        self.path = Path(user_path("storage_path", path))
        self._backup = self.path.with_name(f"{self.path.name}.bak")
        self._forwarding = forwarding
        self._damage: str | None = None  # what was wrong with the file, until the next save sets it aside
        self._saved_version: int | None = None
        self._errno: int | None = 0  # the last save's error, or 0 if that save worked
        # The fast path is off until the file is loaded, so that new messages wait for the stored ones.
        self._had_fast_path = forwarding.direct
        forwarding.direct = False
        self._load_lock = threading.Lock()  # metrics read from other threads
        self._load_steps = self._restore_all(max_retries)
        self.loaded = False
        self.load_now(math.inf if asyncio._get_running_loop() is None else 4 * _SLICE_S)

    # -- reading

    async def load(self) -> None:
        """Load the rest of the file, yielding to the event loop between slices."""
        while not self.load_now(_SLICE_S):  # noqa: ASYNC110  # work, not polling
            await asyncio.sleep(0)

    def load_now(self, seconds: float = math.inf) -> bool:
        """Load more of the file, for at most `seconds` of CPU time; return whether it is complete."""
        if not self.loaded:
            end = time.thread_time() + seconds
            with self._load_lock:
                if any(time.thread_time() > end for _ in self._load_steps):  # each step restores one message
                    return False
            self.loaded = True
            self._forwarding.direct = self._had_fast_path
        return True

    def _restore_all(self, max_retries: int) -> Iterator[None]:
        """Yield after each message. What cannot be read is logged, and kept aside before the next save."""
        for path in (self.path, self._backup):
            try:
                yield from self._restore(path, max_retries)
            except FileNotFoundError:
                pass
            except (OSError, ValueError) as error:
                self._damage = self._damage or str(error)
                logger.error("%s cannot be read: %s", path, error)
                continue
            return

    def _restore(self, path: Path, max_retries: int) -> Iterator[None]:
        unreadable = 0
        for stored in _entries(path):
            unreadable += not restore(self._forwarding, stored, max_retries)
            yield
        if unreadable:
            self._damage = self._damage or f"{unreadable} entries are not valid messages"
            logger.error("%s: %d entries are not valid messages and are skipped", path, unreadable)

    # -- writing

    async def keep_saved(self, delay: float, on_disk_full: Callable[[bool], None]) -> None:
        """Save whenever something has changed, at most once in `delay` seconds. Runs until it is cancelled.

        `on_disk_full` is called after each save with whether the disk was full, and with False at the end.
        """
        try:
            while True:
                await asyncio.sleep(delay)
                if self._forwarding.version() != self._saved_version:
                    await self.save()
                    on_disk_full(self._errno in DISK_FULL)
        finally:
            self._errno = 0  # so that a failure of the last save is logged
            on_disk_full(False)

    async def save(self) -> None:
        """Write what the queue holds now. An error is logged when it is new; the next save tries again."""
        await self.load()
        version = self._forwarding.version()
        text = await self._serialize()
        writing = asyncio.get_running_loop().run_in_executor(None, self._write, text)
        try:
            await asyncio.shield(writing)
        except asyncio.CancelledError:
            await asyncio.wait([writing])  # the next save must not begin while this one goes on
            raise
        except OSError as error:
            if error.errno != self._errno:
                logger.error("%s cannot be written: %s", self.path, error)
            self._errno = error.errno
            return
        self._saved_version = version
        self._errno = 0

    async def _serialize(self) -> bytes:
        """Return the file's text. What changes between two slices changes the version too, and is saved next time."""
        text = io.BytesIO()
        separator = b""
        end = time.monotonic() + _SLICE_S
        text.write(b'{"messages": [')
        for message_id in self._forwarding.message_ids():
            if stored := self._forwarding.stored_message(message_id):
                text.writelines((separator, stored))
                separator = b",\n"
            if time.monotonic() > end:
                await asyncio.sleep(0)
                end = time.monotonic() + _SLICE_S
        text.write(b"]}\n")
        return text.getvalue()

    def _write(self, text: bytes) -> None:
        make_folder(self.path.parent)
        file = RegistryFile(self.path, new_mode=_PRIVATE)
        with file.locked():
            self._make_private()
            if self._damage is None:
                self._keep_backup()
            file.replace(text, file.stamp(), self._damage)
        self._damage = None

    def _make_private(self) -> None:
        """Restrict a file to its owner if every user has access. A mode such as 0640 was chosen, and stays."""
        with contextlib.suppress(OSError):
            mode = os.stat(self.path).st_mode
            if stat.S_ISREG(mode) and mode & stat.S_IRWXO:
                os.chmod(self.path, _PRIVATE)

    def _keep_backup(self) -> None:
        """Hard-link the current file as the backup, which stays intact whatever happens to the next version."""
        link = f"{self._backup}.new"
        with contextlib.suppress(OSError):  # the file does not exist yet, or the file system has no hard links
            with contextlib.suppress(FileNotFoundError):
                os.unlink(link)
            os.link(self.path, link)
            os.replace(link, self._backup)


def _entries(path: Path) -> Iterator[Any]:
    """Yield the entries of a file's `messages`. Raises OSError, and ValueError that names the line."""
    with path.open("rb") as file:
        stream = JsonStream(file)
        found = False
        try:
            for _ in stream.members("{", "}"):
                key = stream.value()
                stream.take(":")
                if key != "messages":
                    stream.value()
                    continue
                found = True
                for _ in stream.members("[", "]"):
                    yield stream.value()
            if stream.peek() or not found:
                raise ValueError('expected one object with a list "messages"')
        except ValueError as error:
            raise ValueError(f"line {stream.line}: {error}") from None
