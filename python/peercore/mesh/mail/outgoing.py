"""A member's own letters for one receiver, from the call of `send` until they are handled or stored.

Most never touch a disk or get a seal: while no stored letter is ahead, they are offered as they are. The others are
stored in batches, and their `Route` takes them from there.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from peercore.base import clock, randomness
from peercore.mailbox.errors import MailboxError
from peercore.mesh.mail.channel import FAILURES, Channel, first_of, word_of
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

_Stored = TypeVar("_Stored")

_MAX_SEALED = 100  # letters that are sealed without a pause, which takes about 20 ms


@dataclass(slots=True)
class _Queued:
    letter: Letter
    size: int
    key: bytes  # of its receiver
    outcome: asyncio.Future[Any]
    sealed: bytes = b""
    is_skipped: bool = False

    def end(self, outcome: object) -> None:
        if self.outcome.done():  # its caller was cancelled
            return
        if isinstance(outcome, Exception):
            self.outcome.set_exception(outcome)
        else:
            self.outcome.set_result(outcome)


class Outgoing(Generic[_Stored]):
    """One task in `writes` empties the queue, so letters keep their order, and go on if their caller is cancelled.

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
        store: Callable[[list[tuple[Serial, bytes]], list[float]], Awaitable[Sequence[_Stored | None]]],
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
        self._queue: dict[int, _Queued] = {}  # by number
        self._task: asyncio.Task[None] | None = None
        self._changed = asyncio.Event()
        self._hurried_through = -1  # up to this number, letters are stored without waiting for a first offer
        self._heard_at: float | None = None  # from the receiver, if the first letter of the queue has been offered

    def __bool__(self) -> bool:
        return bool(self._queue)

    def add(
        self, key: bytes, message_type: str, payload: bytes, proof: list[bytes], *, hurries: bool
    ) -> asyncio.Future[_Stored | None]:
        """Queue a letter. The result is None if it is handled without being stored. Raises ValueError."""
        letter = Letter(Serial(self._session, number := next(self._numbers)), message_type, payload, proof)
        queued = _Queued(
            letter, len(message_type.encode()) + len(payload), key, asyncio.get_running_loop().create_future()
        )
        if queued.size > MAX_BATCH_BYTES:
            self._seal(queued)
        self._queue[number] = queued
        if hurries:
            self._hurry(number)
        if self._task is None or self._task.done():
            self._task = self._writes.spawn(self._run())
            self._task.add_done_callback(self._on_done)
        return queued.outcome

    def notify(self) -> None:
        """Check `may_offer` again."""
        self._changed.set()

    def _hurry(self, number: int) -> None:
        self._hurried_through = max(self._hurried_through, number)
        self._changed.set()

    def _seal(self, queued: _Queued) -> bytes:
        queued.sealed = queued.sealed or seal_letter(self._protocol.node.identity, queued.key, queued.letter)
        return queued.sealed

    async def _run(self) -> None:
        while self._queue:
            if not await self._offer_some():
                await self._store_some()

    def _on_done(self, task: asyncio.Task[None]) -> None:
        while task is self._task and self._queue:  # it was cancelled, as when the loop ends
            self._queue.popitem()[1].end(MailboxError("the message was not sent, because its task was ended"))

    async def _offer_some(self) -> bool:
        """Offer the first letters if they may be, and return whether all were handled."""
        number, first = next(iter(self._queue.items()))

        def may_wait() -> bool:
            return number > self._hurried_through and self._may_offer()

        def on_verdicts(start: int, verdicts: list[Any]) -> None:
            if batch:
                self._heard_at = clock.monotonic()
            for queued, verdict in zip(batch[start:], verdicts, strict=False):
                if verdict is True:
                    self._queue.pop(queued.letter.serial.number).end(None)
                else:  # its call must not wait for the handlers of later letters
                    queued.is_skipped = word_of(verdict) == "skip"
                    self._hurry(queued.letter.serial.number)

        async def offer(items: list[list[Any]]) -> None:
            with suppress(*FAILURES):
                await self._channel.offer(self._receiver, None, self._protocol.node.peer_id, items, on_verdicts)
            self._changed.set()

        if first.size > MAX_BATCH_BYTES or not may_wait():  # on a slow link, a large letter would travel twice
            return False
        if self._channel.takes_batches(self._receiver):
            batch = self._channel.batch_for(self._receiver, self._queue.values())
            items = [[bytes(each.letter.serial), each.letter.type, each.letter.payload] for each in batch]
        else:
            batch, items = [first], [[bytes(first.letter.serial), self._seal(first)]]
        task = self._protocol.spawn(offer(items))
        last = batch[-1].letter.serial.number
        self._heard_at = clock.monotonic()
        while not task.done() and may_wait() and (left := self._heard_at + self._timeout - clock.monotonic()) > 0:
            self._changed.clear()
            timer = asyncio.get_running_loop().call_later(left, self._changed.set)
            await self._changed.wait()
            timer.cancel()
        batch = []  # a verdict that is still to come must leave the queue alone
        task.cancel()  # a running handler goes on, and the receiver will know the stored copy as a repeat
        if next(iter(self._queue), last + 1) <= last:
            return False
        self._heard_at = None
        return True

    async def _store_some(self) -> None:
        """Store the first letters, or end the first one's call with the cause."""
        batch = first_of(self._queue.values(), _MAX_SEALED, MAX_BATCH_BYTES)
        since = self._heard_at or clock.monotonic()
        self._heard_at = None
        overdue_at = [since if each.is_skipped else since + self._timeout for each in batch]
        try:
            outcomes: Sequence[Any] = await self._store([(q.letter.serial, self._seal(q)) for q in batch], overdue_at)
        except MailboxError as error:
            outcomes = [error]
        assert outcomes, "or the queue would never move"
        for queued, outcome in zip(batch, outcomes, strict=False):
            self._queue.pop(queued.letter.serial.number).end(outcome)
