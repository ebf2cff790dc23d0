"""The fast path of `send`: an in-memory queue of a member's own letters for one receiver.

Sealing and storing a letter costs far more than sending it. While the receiver is reachable and no stored letter is
ahead, letters are therefore offered unsealed over the encrypted link, and most never touch a disk. Those that are not
handled in time are sealed and stored in batches. The `Route` that owns this queue delivers them from there.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial
from typing import TYPE_CHECKING, Any

from peercore.base import clock, randomness
from peercore.mailbox.errors import MailboxError
from peercore.mesh.mail.channel import FAILURES, Channel, first_batch, status_of
from peercore.mesh.mail.letter import (
    MAX_BATCH_BYTES,
    SESSION_BYTES,
    Letter,
    Serial,
    seal_letter,
)

if TYPE_CHECKING:
    from peercore.base.task_group import TaskGroup
    from peercore.node.protocol import Protocol


_MAX_SEALED_AT_ONCE = 100  # letters that are sealed without yielding to the event loop, which takes about 20 ms


@dataclass(slots=True)
class _Queued:
    """A letter in the queue. Its `send` call awaits `outcome`."""

    letter: Letter
    size: int
    key: bytes  # the receiver's public key
    outcome: asyncio.Future[Any]
    sealed: bytes = b""  # the envelope, once it has been needed
    is_skipped: bool = False

    def resolve(self, outcome: object) -> None:
        """Complete the `send` call with a result or an exception."""
        if self.outcome.done():  # its caller was cancelled
            return
        if isinstance(outcome, Exception):
            self.outcome.set_exception(outcome)
        else:
            self.outcome.set_result(outcome)


@dataclass(slots=True)
class _Offer:
    """A batch that is offered directly."""

    batch: list[_Queued]
    waiting_since: float  # the start of the timeout: the time of the offer, or of its latest verdict
    is_withdrawn: bool = False  # a verdict that is still to come must leave the queue alone


class _Disk(Enum):
    """Whether letters that prefer the disk go there."""

    USABLE = auto()
    FAILED = auto()  # from a failed write until the queue is empty, they are offered like any other


class Outgoing[Stored]:
    """Queues letters until they are handled or stored. It is truthy while it has any.

    One task in `writes` empties the queue, so letters keep their order, and are sent even if their caller is cancelled.

    Parameters
    ----------
    timeout
        How long calls wait for the receiver's next verdict.
    may_offer
        Returns whether the receiver can be reached, and no stored letter is ahead.
    store
        Stores the first of the letters that it gets, and returns something for each of those. It also gets the times
        at which their calls stop waiting for the receiver. It returns None for a letter that was handled instead, and
        raises MailboxError if it stores none.
    """

    def __init__(
        self,
        protocol: Protocol,
        channel: Channel,
        writes: TaskGroup,
        receiver: str,
        timeout: float,
        may_offer: Callable[[], bool],
        store: Callable[[list[tuple[Serial, bytes]], list[float]], Awaitable[Sequence[Stored | None]]],
    ) -> None:
        self._protocol = protocol
        self._channel = channel
        self._writes = writes
        self._receiver = receiver
        self._timeout = timeout
        self._may_offer = may_offer
        self._store = store
        self._session = randomness.token(SESSION_BYTES)
        self._numbers = itertools.count()
        self._queue: dict[int, _Queued] = {}  # by serial number, oldest first
        self._task: asyncio.Task[None] | None = None
        self._changed = asyncio.Event()
        self._store_below = 0  # letters with a lower number are stored without waiting for a first offer
        self._prefer_disk_below = 0  # the same, but only while the disk is usable
        self._disk = _Disk.USABLE

    def __bool__(self) -> bool:
        return bool(self._queue)

    def add(
        self,
        key: bytes,
        message_type: str,
        payload: bytes,
        proof: list[bytes],
        *,
        store_at_once: bool,
        prefers_disk: bool,
    ) -> asyncio.Future[Stored | None]:
        """Queue a letter, and return a future of what `store` returns for it, or of None if it is handled directly.

        `key` is the receiver's public key. With `store_at_once`, this letter and all before it are stored without
        waiting for the receiver. `prefers_disk` does the same, but the letters are still offered if they cannot be
        stored. Raises ValueError, for example if the letter is too large.
        """
        number = next(self._numbers)
        letter = Letter(Serial(self._session, number), message_type, payload, proof)
        size = len(message_type.encode()) + len(payload)
        queued = _Queued(letter, size, key, asyncio.get_running_loop().create_future())
        if queued.size > MAX_BATCH_BYTES:
            self._seal(queued)  # now, so that the caller gets the error if it is too large

        self._queue[number] = queued
        if store_at_once:
            self._stop_waiting(number)
        elif prefers_disk and self._disk is _Disk.USABLE:
            self._prefer_disk_below = number + 1
            self._changed.set()
        if self._task is None or self._task.done():
            self._task = self._writes.spawn(self._run())
            self._task.add_done_callback(self._on_done)
        return queued.outcome

    def notify(self) -> None:
        """Check `may_offer` again."""
        self._changed.set()

    def _stop_waiting(self, number: int) -> None:
        """Stop waiting for verdicts on the letters up to this number, so that they are stored at once."""
        self._store_below = max(self._store_below, number + 1)
        self._changed.set()

    def _prefers_disk(self, number: int) -> bool:
        return self._disk is _Disk.USABLE and number < self._prefer_disk_below

    def _may_wait_for(self, number: int) -> bool:
        """Whether a letter may wait for the receiver's verdict instead of being stored."""
        return number >= self._store_below and not self._prefers_disk(number) and self._may_offer()

    def _seal(self, queued: _Queued) -> bytes:
        queued.sealed = queued.sealed or seal_letter(self._protocol.node.identity, queued.key, queued.letter)
        return queued.sealed

    async def _run(self) -> None:
        while self._queue:
            number, first = next(iter(self._queue.items()))
            # On a slow link, a large letter would travel twice.
            if first.size > MAX_BATCH_BYTES or not self._may_wait_for(number):
                await self._store_batch(clock.monotonic())
                continue
            offer = await self._offer_batch()
            if any(each.letter.serial.number in self._queue for each in offer.batch):
                await self._store_batch(offer.waiting_since)  # the time spent on the offer counts towards the timeout
        self._disk = _Disk.USABLE

    def _on_done(self, task: asyncio.Task[None]) -> None:
        """Fail the remaining calls if the task has ended before the queue was empty."""
        while task is self._task and self._queue:  # it was cancelled, as when the loop ends
            self._queue.popitem()[1].resolve(MailboxError("the message was not sent, because its task was ended"))

    async def _offer_batch(self) -> _Offer:
        """Offer the next batch directly, and wait for its verdicts. Letters that are handled leave the queue."""
        first_number = next(iter(self._queue))
        offer = _Offer(self._channel.batch_for(self._receiver, self._queue.values()), clock.monotonic())
        task = self._protocol.spawn(self._send(offer))
        while not task.done() and self._may_wait_for(first_number):
            if (left := offer.waiting_since + self._timeout - clock.monotonic()) <= 0:
                break
            self._changed.clear()
            timer = asyncio.get_running_loop().call_later(left, self._changed.set)
            await self._changed.wait()
            timer.cancel()

        offer.is_withdrawn = True
        task.cancel()  # a running handler goes on, and the receiver will recognize the stored copy as a duplicate
        return offer

    async def _send(self, offer: _Offer) -> None:
        items = [[bytes(each.letter.serial), each.letter.type, each.letter.payload] for each in offer.batch]
        on_verdicts = partial(self._on_verdicts, offer)
        with suppress(*FAILURES):
            await self._channel.offer(self._receiver, None, self._protocol.node.peer_id, items, on_verdicts)
        self._changed.set()

    def _on_verdicts(self, offer: _Offer, start: int, verdicts: list[Any]) -> None:
        if offer.is_withdrawn:
            return
        offer.waiting_since = clock.monotonic()
        for queued, verdict in zip(offer.batch[start:], verdicts, strict=False):
            if verdict is True:
                self._queue.pop(queued.letter.serial.number).resolve(None)
            else:  # its call must not wait for the handlers of later letters
                queued.is_skipped = status_of(verdict) == "skip"
                self._stop_waiting(queued.letter.serial.number)

    async def _store_batch(self, since: float) -> None:
        """Seal and store the next batch, whose timeout began at `since`.

        If nothing can be stored, only the first letter's call fails.
        """
        batch = first_batch(self._queue.values(), _MAX_SEALED_AT_ONCE, MAX_BATCH_BYTES)
        # Waiting for a skipped letter is pointless.
        overdue_at = [since if each.is_skipped else since + self._timeout for each in batch]
        try:
            envelopes = [(queued.letter.serial, self._seal(queued)) for queued in batch]
            outcomes: Sequence[Any] = await self._store(envelopes, overdue_at)
        except MailboxError as error:
            if self._prefers_disk(batch[0].letter.serial.number) and self._may_offer():
                self._disk = _Disk.FAILED
                return
            outcomes = [error]
        assert outcomes, "or the queue would never move"
        for queued, outcome in zip(batch, outcomes, strict=False):
            self._queue.pop(queued.letter.serial.number).resolve(outcome)
