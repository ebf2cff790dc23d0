"""Who has to be contacted, and when again after a failure: the outbox, with one entry for each group and peer.

An entry holds no message. An attempt sends whatever the peer lacks by then, so one copy of a message serves all.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter
from collections.abc import Awaitable, Callable
from logging import ERROR, WARNING

from peercore.base import clock
from peercore.base.backoff import backoff_delay
from peercore.base.log_throttle import LogThrottle
from peercore.base.logs import get_logger
from peercore.base.waiting import wait_for
from peercore.node.errors import LinkLost, VersionMismatch
from peercore.outbox.memory import Entry, MemoryStore
from peercore.outbox.outbox import Outbox, Settings
from peercore.outbox.sender import Sender
from peercore.outbox.store import SendResult

logger = get_logger("peercore.groups")

_CONCURRENCY = 5000  # a member that does not respond occupies one attempt


class Contact(Entry):
    """The need to talk to one peer about one group."""

    def __init__(self, peer: str, exchange: Callable[[Contact], Awaitable[bool]], owner: dict[str, Contact]) -> None:
        self.peer, self.exchange, self.owner = peer, exchange, owner
        self.again = False  # there is news since the last request was made
        self.retry = False  # a failed attempt is repeated; gossip's is not
        self.informed = False  # it has the member list
        self.absent = False  # the last attempt has failed, and nobody needs to wait for the next
        self.failures = 0


class Delivery:
    """Calls `contact.exchange` until it returns False, which means that nothing is left to send."""

    def __init__(self) -> None:
        self._store: MemoryStore[Contact] = MemoryStore(in_order=False, clock=clock.monotonic, on_result=self._ended)
        self._progress = asyncio.Event()
        self._throttle = LogThrottle(5, 60.0)
        settings = Settings("groups", logger, lambda *_: _nothing(), _CONCURRENCY)
        self.outbox = Outbox(self._store, Sender(self._attempt), settings, Counter())

    def add(self, contact: Contact) -> None:
        """Contact a peer now, unless its back-off is running."""
        contact.again = True
        if contact.peer not in contact.owner:
            contact.owner[contact.peer] = contact
            self._store.put(contact, None)
            self._store.notify()

    def hurry(self, contact: Contact) -> None:
        """End a back-off."""
        if contact.due is not None and not contact.in_flight:
            self._store.remove(contact)
            contact.absent = False
            self._store.put(contact, None)
            self._store.notify()

    async def until(self, condition: Callable[[], bool], timeout: float) -> bool:
        """Wait for a condition that exchanges bring about, for at most `timeout` seconds. Returns whether it holds."""
        end = clock.monotonic() + timeout
        with contextlib.suppress(asyncio.TimeoutError):
            while not (condition() or self.outbox.is_stopping):
                await wait_for(self._progress.wait(), end - clock.monotonic())
        return condition()

    def notify(self) -> None:
        """Let `until` check its condition."""
        self._progress.set()
        self._progress = asyncio.Event()

    async def _attempt(self, contact: Contact) -> bool:
        while contact.again:
            contact.again = False
            contact.again = await contact.exchange(contact) or contact.again
            contact.failures, contact.absent = 0, False
            self.notify()
        return True

    def _ended(self, contact: Contact, result: SendResult, _counted: bool) -> float | None:
        self.notify()
        if result.error is None or not contact.retry:
            del contact.owner[contact.peer]
            return None
        contact.again = contact.absent = True
        contact.failures += 1
        is_final = isinstance(result.exception, VersionMismatch)
        is_worth_a_line = contact.failures == (1 if is_final else 3) and not isinstance(result.exception, LinkLost)
        if is_worth_a_line and self._throttle.admit() is not None:
            text = "The member %s takes no group messages (%.300s); they stay pending"
            logger.log(
                ERROR if is_final else WARNING, text, contact.peer, result.error, extra={"peer_id": contact.peer}
            )
        return backoff_delay(contact.failures - 1, 0.1, 3.0, jitter=0.2)


async def _nothing() -> None:
    """Results need no report: the receipts have them."""
