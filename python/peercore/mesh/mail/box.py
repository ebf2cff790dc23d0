"""The letters that a member holds for one receiver: their rows in the store, and the backlog that mirrors those."""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from typing import Literal

from peercore.base import clock
from peercore.base.logs import get_logger
from peercore.mailbox.backlog import Backlog
from peercore.mailbox.backlog import Mail as Held
from peercore.mailbox.errors import MailboxFull
from peercore.mesh.mail.migration import Stored
from peercore.mesh.mail.store import Store, is_full

logger = get_logger("peercore.mesh")

End = Literal["delivered", "dropped", "expired", "dead", "purged"]


class Box:
    """`counts` is added to: each letter once as `stored` or `found`, and once under its end."""

    def __init__(self, store: Store, receiver: str, counts: Counter[str]) -> None:
        self.backlog = Backlog()
        self._store, self._receiver, self._counts = store, receiver, counts
        self._rows: dict[str, int] = {}  # by the letter's id
        self._lock = asyncio.Lock()  # held from the check of the quota until the letter counts towards it

    def adopt(self, entry: Stored) -> None:
        """Take over a letter that an earlier run has left."""
        if entry.id in self._rows:  # a commit seemed to fail, and the letter was stored again
            self._store.end(entry.number)
            return
        # The file has the wall clock. A running member follows one that is never set.
        left = math.inf if entry.expires is None else entry.expires - clock.wall()
        self._hold(Held(entry.id, entry.sender, entry.size, clock.uptime() + left), entry.number)
        self._counts["found"] += 1

    async def put(self, sender: str, message_id: str, sealed: bytes, ttl: float, quota: tuple[int, int]) -> Held:
        """Store a letter, unless it waits already. quota: in letters and bytes. Raises MailboxFull and OSError."""
        async with self._lock:
            if message_id in self._rows:
                return self.backlog.mails[message_id]
            self.expire()
            held = Held(message_id, sender, len(sealed), clock.uptime() + ttl)
            self._check_quota(held, *quota)
            try:
                number = await self._store.add(self._receiver, sender, message_id, clock.wall() + ttl, sealed)
            except OSError as error:
                if is_full(error):
                    raise MailboxFull("the message cannot be stored: the disk is full") from error
                raise
            self._hold(held, number)
            self._counts["stored"] += 1
            return held

    async def read(self, held: Held) -> bytes | None:
        """Return a letter's envelope; None if the letter has ended instead. Raises OSError."""
        if held.expires <= clock.uptime():
            self.end(held, "expired")
        if self.backlog.mails.get(held.id) is not held:
            return None
        if isinstance(sealed := await self._store.read(self._rows[held.id]), bytes):
            return sealed
        self.end(held, "purged" if sealed is None else "dead")
        return None

    def end(self, held: Held, end: End) -> None:
        """Take a letter out of the backlog, if it is there. Its row follows with the store's next `flush`."""
        if self.backlog.mails.get(held.id) is not held:
            return
        self.backlog.remove(held)
        self._store.end(self._rows.pop(held.id), "its row holds no envelope" if end == "dead" else None)
        self._counts[end] += 1
        if end == "dead":
            logger.warning("Message %r for %s is a dead letter: its row holds no envelope", held.id, self._receiver)
        elif end == "expired" and held.is_stuck:
            logger.warning("Message %r for %s has expired: no handler took it", held.id, self._receiver)

    def expire(self) -> None:
        """End the letters whose time is over."""
        for held in self.backlog.expired(clock.uptime()):
            self.end(held, "expired")

    def _hold(self, held: Held, number: int) -> None:
        assert number > next(reversed(self._rows.values()), 0), "a restart must find the letters in the same order"
        self._rows[held.id] = number
        self.backlog.add(held)
        assert len(self._rows) == len(self.backlog.mails)

    def _check_quota(self, new: Held, max_count: int, max_bytes: int) -> None:
        count, size = len(self.backlog.mails) + 1, self.backlog.bytes + new.size
        if count > max_count or size > max_bytes:
            # Another sender's letters that have no handler may wait for ever, so they must not lock this sender out.
            stuck = [held.size for held in self.backlog.mails.values() if held.is_stuck and held.sender != new.sender]
            if count - len(stuck) > max_count or size - sum(stuck) > max_bytes:
                raise MailboxFull(
                    f"{count - 1} messages of {self.backlog.bytes} bytes wait for {self._receiver}, "
                    f"and its quota is {max_count} of {max_bytes}: send again when it has collected some"
                )
