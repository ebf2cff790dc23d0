"""The stored letters for one receiver, with their quota and expiry.

Choosing the next letter must not cost a database query, and the envelopes may not fit into memory. A `Box` therefore
keeps each letter's metadata (`Held`) in an in-memory `Backlog` and its envelope in the `Store`, and keeps the two
consistent. Each `Route` has one box.
"""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import takewhile
from typing import Literal

from peercore.base import clock
from peercore.base.log_throttle import LogThrottle
from peercore.base.logs import get_logger
from peercore.mailbox.backlog import Backlog
from peercore.mailbox.backlog import Mail as Held
from peercore.mailbox.errors import MailboxFull
from peercore.mesh.mail.migration import Stored
from peercore.mesh.mail.store import Store, is_full

logger = get_logger("peercore.mesh")

# Why a letter leaves the box. Each value is also a counter's name. "dead" is a damaged row, not a `DeadLetter`.
End = Literal["delivered", "dropped", "expired", "dead", "purged"]
_CAUSES = {
    "expired": "messages for an ephemeral member expire after an hour",
    "dead": "the row in mail.db is corrupt",
    "purged": "the row in mail.db was deleted",
}


class Box:
    """One receiver's stored letters, oldest first.

    `name` is for log messages: the receiver's last known name, or else its peer id.

    Parameters
    ----------
    counts
        The member's counters. Each letter is counted once as ``stored`` or ``found``, and once under its `End`.
    lane_of
        Returns the backlog's lane for a sender's peer id.
    """

    def __init__(self, store: Store, receiver: str, counts: Counter[str], lane_of: Callable[[str], str] = str) -> None:
        self.backlog = Backlog()
        self.name = receiver
        self._lane_of = lane_of
        self._losses = Counter[str]()  # dropped letters that are not logged yet, by cause
        self._throttle = LogThrottle(3, 60.0)
        self._store = store
        self._receiver = receiver
        self._counts = counts
        self._rows: dict[str, int] = {}  # row numbers in the store, by letter id
        self._lock = asyncio.Lock()  # held from the check of the quota until the letter counts towards it

    def adopt(self, entry: Stored, ttl: float) -> None:
        """Add a letter that an earlier run has stored. A wrong clock delays its expiry to at most `ttl` from now."""
        if entry.id in self._rows:  # a commit seemed to fail, and the letter was stored again
            self._store.end(entry.number)
            return
        time_left = math.inf if entry.expires is None else self._store.clock.left(entry.expires, ttl)
        self._add_to_backlog(Held(entry.id, entry.sender, entry.size, clock.uptime() + time_left), entry.number)
        self._counts["found"] += 1

    async def put(
        self, sender: str, letters: Sequence[tuple[str, bytes]], ttl: float, quota: tuple[int, int]
    ) -> list[Held]:
        """Store as many of the first letters as fit, and return them. The caller calls again for the rest.

        Each letter is a pair of its id and its envelope. If the first ones are stored already, only those are returned.
        `quota` is the maximum number of letters and of bytes. Raises MailboxFull if none fits, and OSError.
        """
        async with self._lock:
            self.expire()
            duplicates = takewhile(lambda letter: letter[0] in self._rows, letters)
            if held := [self.backlog.mails[letter_id] for letter_id, _ in duplicates]:
                return held

            new = self._within_quota(sender, letters, ttl, quota)
            if len(new) > 1:
                with suppress(OSError):  # there may be room for fewer
                    return await self._add(new, letters, ttl)
            try:
                return await self._add(new[:1], letters, ttl)
            except OSError as error:
                if is_full(error):
                    raise MailboxFull("the message cannot be stored: the disk is full") from error
                raise

    async def read(self, letters: Sequence[Held]) -> list[tuple[Held, bytes]]:
        """Return letters with their envelopes, omitting those that are gone, expired or damaged. Raises OSError."""
        self.expire()
        rows = {held: self._rows[held.id] for held in letters if self.backlog.mails.get(held.id) is held}
        envelopes = await self._store.read(list(rows.values()))
        found = []
        for held, number in rows.items():
            if isinstance(sealed := envelopes.get(number), bytes):
                found.append((held, sealed))
            else:
                self.end(held, "purged" if sealed is None else "dead")
        return found

    def end(self, held: Held, end: End, cause: str = "") -> None:
        """Remove a letter from the backlog, if it is there. The store's next `flush` updates its row."""
        if self.backlog.mails.get(held.id) is not held:
            return
        self.backlog.remove(held)
        self._store.end(self._rows.pop(held.id), "its row holds no envelope" if end == "dead" else None)
        self._counts[end] += 1
        if cause := cause or _CAUSES.get(end, ""):
            # Logging is deferred, so that letters that are dropped together share one line.
            if not self._losses and self._throttle.admit() is not None:
                asyncio.get_running_loop().call_soon(self.log_losses)
            self._losses[cause] += 1

    def log_losses(self) -> None:
        """Log the letters dropped since the last call. `Mail` calls this periodically, to cover throttled losses."""
        for cause, count in self._losses.items():
            logger.warning("Dropped %d of the messages for %s: %s", count, self.name, cause)
        self._losses.clear()

    def expire(self) -> None:
        """Remove the expired letters."""
        for held in self.backlog.expired(clock.uptime()):
            self.end(held, "expired")

    def _add_to_backlog(self, held: Held, number: int) -> None:
        """Add a letter to the backlog, given the number of its row."""
        assert number > next(reversed(self._rows.values()), 0), "a restart must find the letters in the same order"
        held.lane = self._lane_of(held.sender)
        self._rows[held.id] = number
        self.backlog.add(held)
        assert len(self._rows) == len(self.backlog.mails)

    async def _add(self, new: list[Held], letters: Sequence[tuple[str, bytes]], ttl: float) -> list[Held]:
        """Write `new`, which describes the first of `letters`, in one transaction, and then add it to the backlog."""
        expires = self._store.clock.now() + ttl
        numbers = await self._store.add(self._receiver, new[0].sender, expires, letters[: len(new)])
        for held, number in zip(new, numbers, strict=True):
            self._add_to_backlog(held, number)
        self._counts["stored"] += len(new)
        return new

    def _within_quota(
        self, sender: str, letters: Sequence[tuple[str, bytes]], ttl: float, quota: tuple[int, int]
    ) -> list[Held]:
        """Return the first letters that are new and within the quota. Raises MailboxFull if there is none."""
        max_count, max_bytes = quota
        mails = self.backlog.mails
        free_count = max_count - len(mails)
        free_bytes = max_bytes - self.backlog.bytes
        if free_count < len(letters) or free_bytes < sum(len(sealed) for _, sealed in letters):
            # Another sender's letters that have no handler may wait for ever, so they must not lock this sender out.
            skipped_sizes = [held.size for held in mails.values() if held.is_stuck and held.sender != sender]
            free_count += len(skipped_sizes)
            free_bytes += sum(skipped_sizes)

        new: dict[str, Held] = {}
        for letter_id, sealed in letters[: max(free_count, 0)]:
            free_bytes -= len(sealed)
            if free_bytes < 0 or letter_id in self._rows or letter_id in new:
                break
            new[letter_id] = Held(letter_id, sender, len(sealed), clock.uptime() + ttl)
        if not new:
            raise MailboxFull(
                f"{len(mails)} messages ({self.backlog.bytes} bytes) are queued for {self._receiver}, "
                f"and its quota is {max_count} messages or {max_bytes} bytes: retry after it has received some"
            )
        return list(new.values())
