"""Finds the letter whose handler keeps ending the process (docs/internals/formats/mesh_mail.md).

A dying process writes nothing, so a crash is counted before the handler runs, and taken back if it does not come. That
costs a synced write. So it is done only after a run that has crashed, and only for each sender's first letter, which is
the one that the crash can have cut short. A new handler begins a new epoch, in which another letter may be the first.
"""

from __future__ import annotations

import asyncio
import inspect
import sys
import traceback
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from peercore import cbor
from peercore.base.atomic_file import atomic_write
from peercore.base.owners import hand_over
from peercore.mesh.member_list import logger

MAX_CRASHES = 5
ALONE_AFTER = 2
_FILE = "crashes.cbor"
_VERSION = 1
_MAX_SENDERS = 1000  # whose first letters one run counts


def _exit_of_a_task() -> SystemExit | None:
    """Return the exit after which `asyncio.run` is cancelling all tasks. One from a signal handler is a stop instead.

    Only a callback of the loop sees it, since a cancelled task is handling an exception of its own.
    """
    _, error, trace = sys.exc_info()
    is_of_task = any(frame.f_code.co_flags & inspect.CO_COROUTINE for frame, _ in traceback.walk_tb(trace))
    return error if isinstance(error, SystemExit) and is_of_task else None


class Crashes:
    """`counts` has the crashes by the id of a letter, including one in advance for those that are `running`."""

    def __init__(self, folder: Path | None) -> None:
        self.counts: dict[str, int] = {}
        self.running: set[str] = set()
        self._path = folder and folder / _FILE
        self._senders: set[tuple[str, bytes]] = set()  # each with the epoch of its counted letter
        self._follows_crash = self._is_in_use = False

    def open(self, is_handled: Callable[[str], bool]) -> None:
        """Read what the last run has left. Counting begins anew if that cannot be read."""
        self.counts, self.running, self._senders = {}, set(), set()
        self._follows_crash = self._is_in_use = False
        with suppress(OSError, ValueError, TypeError):
            match self._path and cbor.decode(self._path.read_bytes()):
                case [version, bool(was_in_use), dict(counts), *_] if version == _VERSION:
                    self._follows_crash = was_in_use
                    self.counts = {key: int(count) for key, count in counts.items() if not is_handled(str(key))}

    def close(self) -> None:
        """Note that this run has ended in good order."""
        if self._is_in_use:
            self._is_in_use = False
            self._save()

    def before_handler(self, sender: str, epoch: bytes, message_id: str) -> None:
        """Leave what the next run needs if this handler ends the process."""
        is_first = self._follows_crash and (sender, epoch) not in self._senders and len(self._senders) < _MAX_SENDERS
        if is_first or message_id in self.counts:
            self._senders.add((sender, epoch))
            self.running.add(message_id)
            self.counts[message_id] = self.counts.get(message_id, 0) + 1
        elif self._is_in_use:
            return
        self._is_in_use = True
        self._save()

    def after_handler(self, message_id: str, error: BaseException | None) -> None:
        """Settle a letter's count. After a `SystemExit` the member may still stop in good order, but it is a crash."""
        if error is None:
            self.counts.pop(message_id, None)  # its mark makes the entry in the file void
        elif isinstance(error, SystemExit | KeyboardInterrupt):
            self.counts.setdefault(message_id, 1)
            self._save()
        else:
            self.take_back({message_id})
        self.running.discard(message_id)

    def after_cancellation(self, message_id: str) -> None:
        """Settle the count of a cancelled handler, which may have called `sys.exit` in a task of its own."""
        asyncio.get_running_loop().call_soon(
            lambda: self.after_handler(message_id, _exit_of_a_task() or asyncio.CancelledError())
        )

    def after_failure_at_stop(self, message_id: str) -> None:
        """Count a letter that comes again. Its handler may have caused the stop, and would do so at every start."""
        self.counts[message_id] = self.counts.get(message_id, 0) + (message_id not in self.running)
        self.running.discard(message_id)
        self._save()

    def forget(self, message_id: str) -> None:
        """Delete the count of a dead letter, so that its replay starts from zero."""
        self.running.discard(message_id)
        if self.counts.pop(message_id, None) is not None:
            self._save()

    def take_back(self, message_ids: set[str]) -> None:
        """Undo `before_handler` for letters that are not handled yet."""
        for message_id in message_ids & self.running:
            self.running.remove(message_id)
            self.counts[message_id] -= 1
            self._save()

    def _save(self) -> None:
        try:
            if self._path and (self._is_in_use or self.counts):
                with atomic_write(self._path, mode=0o600) as file:
                    hand_over(file.fileno(), self._path.parent)
                    file.write(cbor.encode([_VERSION, self._is_in_use, self.counts]))
            elif self._path:
                self._path.unlink(missing_ok=True)
        except OSError as error:
            logger.warning("Cannot count the crashes of mail handlers: %s", error)
