"""Schedules exchanges with other members, and retries failed ones with exponential backoff.

A queue of messages per recipient would hold each message many times. Instead, the outbox has one `Contact` per group
and peer, which holds no message: each attempt sends whatever the peer lacks at that time. Sessions add entries through
`Contacts`, and wait for results with `Delivery.until`.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections import Counter
from collections.abc import Awaitable, Callable

from peercore.base import clock
from peercore.base.backoff import backoff_delay
from peercore.base.log_throttle import LogThrottle
from peercore.base.logs import get_logger
from peercore.groups.errors import NotPermitted
from peercore.node.errors import LinkLost, NodeClosed, NodeError
from peercore.outbox.memory import Entry, MemoryStore
from peercore.outbox.outbox import Outbox
from peercore.outbox.sender import Sender
from peercore.outbox.settings import Settings
from peercore.outbox.store import SendResult

logger = get_logger("peercore.groups")

_CONCURRENCY = 5000  # a member that does not respond occupies one attempt
_WARN_AFTER_S = 10.0  # while a member starts or stops, it has links but no handlers
_FAILURES = NodeError | OSError | ValueError | asyncio.CancelledError  # any other is our own bug


class Contact(Entry):
    """An outbox entry that says that one peer needs an exchange about one group.

    ===========  =========================================  =====================================================
    State        Begins when                                Ends when
    ===========  =========================================  =====================================================
    queued       it is added, or its back-off ends          the outbox has room for an attempt
    exchanging   an attempt begins                          `again` stays False after an exchange, or one fails
    backing off  an exchange fails, and `retry` is set      the time is up, or there is a reason to `hurry`
    ended        nothing is left, or it fails without that  never: it leaves `owner`, and a new need is a new one
    ===========  =========================================  =====================================================
    """

    def __init__(self, peer: str, exchange: Callable[[Contact], Awaitable[bool]], owner: dict[str, Contact]) -> None:
        self.peer = peer
        self.exchange = exchange
        self.owner = owner  # the `Contacts` that lists this entry until it ends
        self.again = False  # there is something new to send since the last request
        self.retry = False  # whether to retry a failed attempt; False for best-effort gossip
        self.informed = False  # the peer has confirmed this node's member list
        self.absent = False  # the last attempt has failed, and nobody needs to wait for the next
        self.failures = 0
        self.warn_at: float | None = None  # set while the peer has a link, and yet the attempts fail


class Delivery:
    """Calls `contact.exchange` until it returns False, which means that nothing is left to send.

    One instance serves all groups of a node, and is open while their protocol runs. A non-empty `refusal` suspends it
    and gives the reason, such as the node's removal from its mesh. No exchange starts then, and all waits end.
    """

    def __init__(self) -> None:
        self.is_open = False
        self.refusal = ""
        self._bug_throttle = LogThrottle(5, 60.0)
        self._refusal_throttle = LogThrottle(5, 60.0)

    def start(self) -> None:
        """Begin a run, with no contacts."""
        self._store: MemoryStore[Contact] = MemoryStore(in_order=False, clock=clock.monotonic, on_result=self._ended)
        self._progress = asyncio.Event()
        settings = Settings("groups", logger, lambda *_: _nothing(), _CONCURRENCY)
        self.outbox = Outbox(self._store, Sender(self._attempt), settings, Counter())
        self.is_open = True

    def stop(self) -> None:
        """Cancel the attempts, and end the waits."""
        self.is_open = False
        self.refusal = ""
        self.outbox.life.abort()
        self.notify()

    def check_open(self) -> None:
        """Raise NodeClosed unless it is open, and NotPermitted if it has a refusal."""
        if not self.is_open:
            raise NodeClosed(
                "Groups is not running: start the mesh, or use `async with Groups(node, directory)` on a started node"
            )
        if self.refusal:
            raise NotPermitted(self.refusal)

    def add(self, contact: Contact) -> None:
        """Contact a peer now, unless its back-off is running."""
        contact.again = True
        if contact.peer not in contact.owner:
            contact.owner[contact.peer] = contact
            self._store.put(contact, None)
            self._store.notify()

    def hurry(self, contact: Contact) -> None:
        """Retry a contact now if it is backing off."""
        if contact.due is not None and not contact.in_flight:
            self._store.remove(contact)
            contact.absent = False
            self._store.put(contact, None)
            self._store.notify()

    async def until(self, condition: Callable[[], bool], timeout: float) -> bool:
        """Wait for a condition that exchanges bring about, for at most `timeout` seconds. Returns whether it holds."""
        end = clock.monotonic() + timeout
        outbox = self.outbox  # the wait ends with this run, even if another follows
        with contextlib.suppress(TimeoutError):
            while not (condition() or outbox.life.is_stopping or self.refusal):
                await asyncio.wait_for(self._progress.wait(), end - clock.monotonic())
        return condition()

    def notify(self) -> None:
        """Let `until` check its condition."""
        self._progress.set()
        self._progress = asyncio.Event()

    async def _attempt(self, contact: Contact) -> bool:
        while contact.again and not self.refusal:
            contact.again = False  # reset first, so that an `add` during the exchange causes another one
            contact.again = await contact.exchange(contact) or contact.again
            contact.failures = 0
            contact.absent = False
            contact.warn_at = None
            self.notify()
        return True

    def _ended(self, contact: Contact, result: SendResult, _counted: bool) -> float | None:
        """Record an attempt's result. Return the seconds until the retry, or None to end the contact."""
        self.notify()
        if not isinstance(result.exception, _FAILURES | None) and self._bug_throttle.admit() is not None:
            logger.error("An exchange with the member %s has failed", contact.peer, exc_info=result.exception)
        if result.error is None or not contact.retry:
            del contact.owner[contact.peer]
            return None
        contact.again = contact.absent = True
        contact.failures += 1
        if isinstance(result.exception, LinkLost):
            contact.warn_at = None
        else:
            self._warn_if_lasting(contact, result)
        return backoff_delay(contact.failures - 1, 0.1, 3.0, jitter=0.2)

    def _warn_if_lasting(self, contact: Contact, result: SendResult) -> None:
        """Log once if a linked peer keeps failing."""
        now = clock.monotonic()
        if contact.warn_at is None:
            contact.warn_at = now + _WARN_AFTER_S
        if now >= contact.warn_at and self._refusal_throttle.admit() is not None:
            contact.warn_at = math.inf
            text = "The member %s takes no group messages (%.300s); they stay pending"
            logger.warning(text, contact.peer, result.error, extra={"peer_id": contact.peer})


class Contacts(dict[str, Contact]):
    """The contacts of one group that have not ended, by peer. They all make the same kind of `exchange`."""

    def __init__(self, delivery: Delivery, exchange: Callable[[Contact], Awaitable[bool]]) -> None:
        super().__init__()
        self._delivery = delivery
        self._exchange = exchange

    def add(self, peer: str, *, retry: bool = False, news: bool = False) -> None:
        """Schedule an exchange with a peer.

        With `retry`, failed attempts are repeated. With `news`, any backoff is skipped, and the peer counts as
        uninformed until it responds.
        """
        contact = self.get(peer) or Contact(peer, self._exchange, self)
        contact.retry |= retry
        self._delivery.add(contact)
        if news:
            contact.informed = False
            self._delivery.hurry(contact)

    def failures_of(self, peer: str) -> int:
        """Return how many attempts in a row have failed for a peer."""
        return self[peer].failures if peer in self else 0


async def _nothing() -> None:
    """Results need no report: the receipts have them."""
