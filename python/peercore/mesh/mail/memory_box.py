"""The letters of a member without a folder."""

from __future__ import annotations

from collections import Counter

from peercore.base import clock
from peercore.mailbox.backlog import Backlog, Mail
from peercore.mailbox.errors import MailboxFull


class MemoryBox:
    """Does what a `Box` does, in memory."""

    def __init__(self, counts: Counter[str]) -> None:
        self.backlog, self._counts = Backlog(), counts
        self._sealed: dict[Mail, bytes] = {}

    async def put(self, sender: str, sealed: bytes, ttl: float, max_messages: int, max_bytes: int, key: str) -> Mail:
        """Keep a letter. Raises MailboxFull."""
        if len(self._sealed) >= max_messages or self.backlog.bytes + len(sealed) > max_bytes:
            raise MailboxFull(f"at most {max_messages} messages of {max_bytes} bytes may wait for one receiver")
        self.backlog.add(mail := Mail(key, sender, len(sealed), clock.uptime() + ttl))
        self._sealed[mail] = sealed
        self._counts["stored"] += 1
        return mail

    async def read(self, mail: Mail) -> bytes | None:
        """Return a letter's envelope; None if it has ended."""
        return self._sealed.get(mail)

    def end(self, mail: Mail, end: str) -> None:
        """Forget a letter, and count it under its end."""
        if self._sealed.pop(mail, None) is not None:
            self.backlog.remove(mail)
            self._counts[end] += 1

    async def flush(self) -> None:
        """Do nothing, since there are no rows."""

    async def maintain(self, pending_rows: int) -> None:
        """Forget the letters that have expired."""
        for mail in self.backlog.expired(clock.uptime()):
            self.end(mail, "expired")
