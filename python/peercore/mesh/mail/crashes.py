"""Detects poison messages, whose handlers crash the process (docs/internals/formats/mesh_mail.md).

Such a message is never acknowledged, so it would be redelivered after every restart. The `Dispatcher` reports each
handler's start and end here, and uses the crash counts to isolate a suspect and finally to make it a dead letter.

A dying process writes nothing, so a crash is counted before the handler runs, and the count is undone if the process
survives. That costs a synced write. It is therefore done only after a run that has crashed, and only for each sender's
first letter, which is the one that the crash can have interrupted. A new handler begins a new epoch, in which another
letter may be the first.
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

MAX_CRASHES = 5  # after this many, a message becomes a dead letter
ALONE_AFTER = 2  # after this many crashes, a message's handler runs with no other handler beside it
_FILE = "crashes.cbor"
_VERSION = 1
_MAX_SENDERS = 1000  # limits the first letters that one run counts, since each costs a synced write


def _exit_raised_by_task() -> SystemExit | None:
    """Return the `SystemExit` that a task has raised, if that is why `asyncio.run` is cancelling all tasks.

    An exit from a signal handler is a requested shutdown, and does not count. This must run in a callback of the loop,
    because inside a cancelled task `sys.exc_info` shows the cancellation instead.
    """
    _, error, trace = sys.exc_info()
    is_from_task = any(frame.f_code.co_flags & inspect.CO_COROUTINE for frame, _ in traceback.walk_tb(trace))
    return error if isinstance(error, SystemExit) and is_from_task else None


class Crashes:
    """The crash counts of one member, which are kept in ``crashes.cbor`` if it has a state directory.

    Attributes
    ----------
    counts
        The number of crashes by message id, including the one that is counted in advance.
    running
        The ids of the messages whose count currently includes such a crash in advance.
    """

    def __init__(self, folder: Path | None) -> None:
        self.counts: dict[str, int] = {}
        self.running: set[str] = set()
        self._path = folder and folder / _FILE
        # The pairs of sender and epoch whose first letter was counted.
        self._counted_senders: set[tuple[str, bytes]] = set()
        self._follows_crash = False  # whether the previous run has crashed
        # This is saved as true from the first handler until `close`, so finding it true in the file reveals a crash.
        self._is_in_use = False

    def open(self, is_handled: Callable[[str], bool]) -> None:
        """Load the previous run's counts, except those of handled messages. An unreadable file counts as empty."""
        self.counts = {}
        self.running = set()
        self._counted_senders = set()
        self._follows_crash = self._is_in_use = False
        with suppress(OSError, ValueError, TypeError):
            match self._path and cbor.decode(self._path.read_bytes()):
                case [version, bool(was_in_use), dict(counts), *_] if version == _VERSION:
                    self._follows_crash = was_in_use
                    self.counts = {key: int(count) for key, count in counts.items() if not is_handled(str(key))}

    def close(self) -> None:
        """Record that this run has shut down gracefully."""
        if self._is_in_use:
            self._is_in_use = False
            self._save()

    def before_handler(self, sender: str, epoch: bytes, message_id: str) -> None:
        """Save what the next run needs to know if this handler crashes the process."""
        is_first = (
            self._follows_crash
            and (sender, epoch) not in self._counted_senders
            and len(self._counted_senders) < _MAX_SENDERS
        )
        if is_first or message_id in self.counts:
            self._counted_senders.add((sender, epoch))
            self.running.add(message_id)
            self.counts[message_id] = self.counts.get(message_id, 0) + 1
        elif self._is_in_use:
            return
        self._is_in_use = True
        self._save()

    def after_handler(self, message_id: str, error: BaseException | None) -> None:
        """Update a letter's count. A handler's `SystemExit` counts as a crash, even if the shutdown is graceful."""
        if error is None:
            self.counts.pop(message_id, None)  # no write is needed, since `open` ignores handled messages
        elif isinstance(error, SystemExit | KeyboardInterrupt):
            self.counts.setdefault(message_id, 1)
            self._save()
        else:
            self.take_back({message_id})
        self.running.discard(message_id)

    def after_cancellation(self, message_id: str) -> None:
        """Settle the count of a cancelled handler, which may have called `sys.exit` in a task of its own."""
        asyncio.get_running_loop().call_soon(
            lambda: self.after_handler(message_id, _exit_raised_by_task() or asyncio.CancelledError())
        )

    def after_failure_at_stop(self, message_id: str) -> None:
        """Count a failure during shutdown as a crash. The handler may have caused the shutdown, and would again."""
        # A message in `running` has been counted in advance already.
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
        """Write the file, or delete it if there is nothing to record."""
        try:
            if self._path and (self._is_in_use or self.counts):
                with atomic_write(self._path, mode=0o600) as file:
                    hand_over(file.fileno(), self._path.parent)
                    file.write(cbor.encode([_VERSION, self._is_in_use, self.counts]))
            elif self._path:
                self._path.unlink(missing_ok=True)
        except OSError as error:
            logger.warning("Cannot count the crashes of mail handlers: %s", error)
