"""Keeps track of the failed messages that the dead letter store has refused.

Such a message stays with its holders, who offer it again when the receiver's epoch changes. They then offer all of
them, ahead of their newer messages, so the `Dispatcher` changes the epoch only once there is evidence of room:

- The number or the size of the dead letters has fallen.
- After a disk error, a trial write has succeeded. There is one such *probe* each minute.

Each change sends the holders back to the first refused message. While room is freed bit by bit, they would never reach
their newer messages, so the epoch does not change again until they have finished.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, NamedTuple

from peercore.base import clock
from peercore.mesh.mail.dead_letters import DeadLetterStore, Failure, QuotaExceeded, Usage, size_of
from peercore.mesh.mail.store import is_full
from peercore.mesh.member_list import logger

if TYPE_CHECKING:
    from peercore.mailbox.envelope import MailMessage

_PROBE_INTERVAL_S = 60.0
_QUIET_S = 1.0  # after this time without a repeated refusal, the holders are taken to have finished
_MAX_FAILURES = 20_000


class _WriteError(NamedTuple):
    """A refusal for another reason than the quota."""

    size: int  # of the smallest message that could not be written
    is_disk_full: bool
    probe_at: float


class Overflow:
    """Adds messages to a `DeadLetterStore`, and remembers those that it refuses.

    Attributes
    ----------
    failures
        The failures of the refused messages, by id. Each holder offers its copy, which must not run the handler again.
    """

    def __init__(self, dead_letters: DeadLetterStore) -> None:
        self.failures: dict[str, Failure] = {}
        self._dead_letters = dead_letters
        # Both describe the refusals since `check_for_room` last found room, and are None if there was no such refusal.
        self._peak_usage: Usage | None = None
        self._write_error: _WriteError | None = None
        self._refused_again_at = -math.inf

    @property
    def is_full(self) -> bool:
        """Whether the store is at its quota, or has refused a message for lack of room."""
        if not self._dead_letters.usage.has_room_for(1):
            return True
        error = self._write_error
        return error.is_disk_full if error else self._peak_usage is not None

    @property
    def is_damaged(self) -> bool:
        """Whether the store cannot be read, or cannot be written although there is room."""
        error = self._write_error
        return self._dead_letters.is_damaged or (error is not None and not error.is_disk_full)

    async def store(self, message: MailMessage, payload: bytes, failure: Failure) -> bool:
        """Store a dead letter, and return whether its message may be acknowledged."""
        size = size_of(message.type, payload)
        was_refused = message.id in self.failures
        if was_refused and not self._may_fit(size):  # room for one message must not cost thousands of transactions
            self._note_usage()
            self._refused_again_at = clock.monotonic()
            return False
        try:
            await self._dead_letters.add(message.id, message.sender, message.type, payload, failure)
        except OSError as cause:
            self._note_refusal(size, cause)
            if not was_refused:
                text = "%.300r stays with its sender, because it cannot be stored as a dead letter: %s"
                logger.error(text, message, cause)
            if len(self.failures) < _MAX_FAILURES:
                self.failures[message.id] = failure
            return False
        self.failures.pop(message.id, None)
        return True

    async def check_for_room(self) -> bool:
        """Return whether the refused messages should be offered again. Call this after each refresh of the store."""
        if (peak := self._peak_usage) is None or clock.monotonic() < self._refused_again_at + _QUIET_S:
            return False
        usage = self._dead_letters.usage
        if usage.letters < peak.letters or usage.size < peak.size or await self._probe_if_due():
            self._peak_usage = self._write_error = None
            return True
        return False

    def _may_fit(self, size: int) -> bool:
        smallest_unwritten = self._write_error.size if self._write_error else math.inf
        return size < smallest_unwritten and self._dead_letters.usage.has_room_for(size)

    def _note_usage(self) -> None:
        usage = self._dead_letters.usage
        peak = self._peak_usage or usage
        self._peak_usage = Usage(max(usage.letters, peak.letters), max(usage.size, peak.size))

    def _note_refusal(self, size: int, cause: OSError) -> None:
        self._note_usage()
        if isinstance(cause, QuotaExceeded):
            return
        if earlier := self._write_error:
            self._write_error = _WriteError(min(size, earlier.size), is_full(cause), earlier.probe_at)
        else:
            self._write_error = _WriteError(size, is_full(cause), clock.monotonic() + _PROBE_INTERVAL_S)

    async def _probe_if_due(self) -> bool:
        """Return whether a probe was due, and has succeeded."""
        if (error := self._write_error) is None or clock.monotonic() < error.probe_at:
            return False
        self._write_error = error._replace(probe_at=clock.monotonic() + _PROBE_INTERVAL_S)
        try:
            await self._dead_letters.probe(error.size)
        except OSError as cause:
            self._note_refusal(error.size, cause)
            return False
        return True
