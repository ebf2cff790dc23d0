"""The letters that a member holds for one receiver: their rows in the store, and the backlog that mirrors those."""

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

End = Literal["delivered", "dropped", "expired", "dead", "purged"]
_CAUSES = {
    "expired": "mail for a member without a folder expires after an hour",
    "dead": "the row in mail.db holds no envelope",
    "purged": "the row in mail.db was deleted",
}


class Box:
    """`counts` is added to: each letter once as `stored` or `found`, and once under its end.

    `lane_of` returns the backlog's lane for a sender. `name` is the receiver's last known name, or else its peer id.
    """

    def __init__(self, store: Store, receiver: str, counts: Counter[str], lane_of: Callable[[str], str] = str) -> None:
        self.backlog = Backlog()
        self.name = receiver
        self._lane_of = lane_of
        self._losses, self._throttle = Counter[str](), LogThrottle(3, 60.0)  # by cause, until they are logged
        self._store = store
        self._receiver = receiver
        self._counts = counts
        self._rows: dict[str, int] = {}  # by the letter's id
        self._lock = asyncio.Lock()  # held from the check of the quota until the letter counts towards it

    def adopt(self, entry: Stored, ttl: float) -> None:
        """Take over a letter that an earlier run has left. A wrong clock delays its end to at most `ttl` from now."""
        if entry.id in self._rows:  # a commit seemed to fail, and the letter was stored again
            self._store.end(entry.number)
            return
        left = math.inf if entry.expires is None else self._store.clock.left(entry.expires, ttl)
        self._hold(Held(entry.id, entry.sender, entry.size, clock.uptime() + left), entry.number)
        self._counts["found"] += 1

    async def put(
        self, sender: str, letters: Sequence[tuple[str, bytes]], ttl: float, quota: tuple[int, int]
    ) -> list[Held]:
        """Store the first letters, as many as there is room for, and return them. One may wait already.

        Each letter is its id and its envelope. quota: in letters and bytes. Raises MailboxFull and OSError.
        """
        async with self._lock:
            self.expire()
            if held := [self.backlog.mails[key] for key, _ in takewhile(lambda each: each[0] in self._rows, letters)]:
                return held
            new = self._fitting(sender, letters, ttl, quota)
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
        """Return letters with their envelopes, without those that have ended instead. Raises OSError."""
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
        """Take a letter out of the backlog, if it is there. Its row follows with the store's next `flush`."""
        if self.backlog.mails.get(held.id) is not held:
            return
        self.backlog.remove(held)
        self._store.end(self._rows.pop(held.id), "its row holds no envelope" if end == "dead" else None)
        self._counts[end] += 1
        if cause := cause or _CAUSES.get(end, ""):
            if not self._losses and self._throttle.admit() is not None:
                asyncio.get_running_loop().call_soon(self.log_losses)
            self._losses[cause] += 1

    def log_losses(self) -> None:
        """Log the letters that were given up since the last call. A steady loss waits for its owner to call this."""
        for cause, count in self._losses.items():
            logger.warning("Dropped %d of the messages for %s: %s", count, self.name, cause)
        self._losses.clear()

    def expire(self) -> None:
        """End the letters whose time is over."""
        for held in self.backlog.expired(clock.uptime()):
            self.end(held, "expired")

    def _hold(self, held: Held, number: int) -> None:
        assert number > next(reversed(self._rows.values()), 0), "a restart must find the letters in the same order"
        self._rows[held.id], held.lane = number, self._lane_of(held.sender)
        self.backlog.add(held)
        assert len(self._rows) == len(self.backlog.mails)

    async def _add(self, new: list[Held], letters: Sequence[tuple[str, bytes]], ttl: float) -> list[Held]:
        expires = self._store.clock.now() + ttl
        numbers = await self._store.add(self._receiver, new[0].sender, expires, letters[: len(new)])
        for held, number in zip(new, numbers, strict=True):
            self._hold(held, number)
        self._counts["stored"] += len(new)
        return new

    def _fitting(
        self, sender: str, letters: Sequence[tuple[str, bytes]], ttl: float, quota: tuple[int, int]
    ) -> list[Held]:
        """Return the first letters that are new and within the quota. Raises MailboxFull if there is none."""
        (count, size), mails = quota, self.backlog.mails
        count = count - len(mails)
        size = size - self.backlog.bytes
        if count < len(letters) or size < sum(len(sealed) for _, sealed in letters):
            # Another sender's letters that have no handler may wait for ever, so they must not lock this sender out.
            stuck = [held.size for held in mails.values() if held.is_stuck and held.sender != sender]
            count = count + len(stuck)
            size = size + sum(stuck)
        new: dict[str, Held] = {}
        for key, sealed in letters[: max(count, 0)]:
            if (size := size - len(sealed)) < 0 or key in self._rows or key in new:
                break
            new[key] = Held(key, sender, len(sealed), clock.uptime() + ttl)
        if not new:
            raise MailboxFull(
                f"{len(mails)} messages of {self.backlog.bytes} bytes wait for {self._receiver}, "
                f"and its quota is {quota[0]} of {quota[1]}: send again when it has collected some"
            )
        return list(new.values())
