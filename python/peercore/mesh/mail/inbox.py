"""The receiving side: opens the offered letters, and passes each to the `Dispatcher` once.

The sender and several hubs may offer the same letter, even at the same time. The inbox therefore processes one sender's
batches one after another, and checks each letter against the store's marks. `Mail` calls it for offers from the
network, and `Channel` for a member's letters to itself.

======== ============================================== ==========================================================
State    The offered letter                             Next
======== ============================================== ==========================================================
queued   waits for the earlier ones from its sender     opened; or left out, if its batch is abandoned or ends
opened   has a known sender, type and payload           running; or it is a duplicate, or skipped, or refused
running  is with its handler, or waits for a retry      marked (handled or a dead letter), skipped, or left out
marked   has a mark that survives this process          acknowledged, before the batch waits or yields to the loop
======== ============================================== ==========================================================

A sender's next letter stays queued until this one is marked, so a crash redelivers at most one letter of each sender.
"""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any
from weakref import WeakValueDictionary

from peercore import cbor
from peercore.base import clock
from peercore.base.log_throttle import LogThrottle
from peercore.base.logs import get_logger
from peercore.mailbox.envelope import MailMessage
from peercore.mesh.mail.dispatcher import Delivery, Dispatcher, Retry, Unfinished
from peercore.mesh.mail.letter import Letter, Serial, open_letter

if TYPE_CHECKING:
    from peercore.mesh.mail.store import Store
    from peercore.mesh.member_list import MemberList
    from peercore.node.protocol import Protocol

logger = get_logger("peercore.mesh")

_TIME_SLICE_S = 0.005  # a batch yields to the event loop after this time


@dataclass(eq=False)
class _Batch:
    """One offer in progress. `report` sends verdicts ahead of the response, along with the index of the first."""

    holder: str
    sender: str
    skipped_in: bytes | None
    report: Callable[[int, list[Any]], object]
    verdicts: list[Any] = field(default_factory=list)
    reported: int = 0  # how many of the verdicts have been sent ahead
    is_abandoned: bool = False  # the holder no longer waits for the response, or has made a newer offer
    has_begun: bool = False  # the batch has had its sender's turn, so a handler may be running
    turn: asyncio.Lock | None = None  # that lock, while the batch holds it

    def release_turn(self) -> None:
        """Release the sender's turn, if the batch holds it."""
        if self.turn is not None:
            self.turn.release()
            self.turn = None

    def report_progress(self) -> None:
        """Send the verdicts that the holder has not received yet."""
        if self.reported < len(self.verdicts) and not self.is_abandoned:
            start = self.reported
            self.reported = len(self.verdicts)
            self.report(start, self.verdicts[start:])


class Inbox:
    """Processes the offers that a member receives, one letter of each sender at a time."""

    def __init__(
        self, protocol: Protocol, members: MemberList, store: Store, dispatcher: Dispatcher, counts: Counter[str]
    ) -> None:
        self._protocol = protocol
        self._members = members
        self._store = store
        self._dispatcher = dispatcher
        self._counts = counts
        # Each offer in progress, with the task that processes it and the future that its response waits for.
        self._batches: dict[_Batch, tuple[asyncio.Task[Any], asyncio.Future[Any]]] = {}
        # By sender. Unlike the sender's turn, which replays need too, a batch keeps this lock between retries.
        self._order_locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._throttle = LogThrottle(10, 60.0)

    @property
    def epoch(self) -> bytes:
        """Changes whenever skipped letters should be offered again."""
        return self._dispatcher.epoch

    def running(self) -> list[asyncio.Task[Any]]:
        """Return the tasks of the running handlers."""
        return list(self._dispatcher.running.values())

    async def close(self, timeout: float) -> None:
        """Take no more letters, give the running handlers `timeout` seconds, and let the batches respond."""
        self._dispatcher.stop_accepting()
        if handlers := set(self.running()) - {asyncio.current_task()}:
            await asyncio.wait(handlers, timeout=timeout)
        finishing = []
        for batch, (task, response) in list(self._batches.items()):
            if batch.sender in self._dispatcher.running:
                # The handler may be stopping the mesh, whose node would wait for this response.
                batch.report_progress()
                response.cancel()
            else:
                finishing.append(task)
        if finishing:
            await asyncio.wait(finishing)
        self._dispatcher.close()

    async def receive(
        self, holder: str, skipped_in: bytes | None, sender: str, items: list[Any], report: Callable[..., object]
    ) -> list[Any]:
        """Process an offer of one sender's letters, and return ``["taken", verdicts, ending]``.

        The verdicts cover the first letters. `ending` is None, or the response that says why the rest was left out.
        """
        for earlier in self._batches:  # a holder makes one offer at a time for each sender
            earlier.is_abandoned |= (earlier.holder, earlier.sender) == (holder, sender)
        batch = _Batch(holder, sender, skipped_in, report)
        # A handler outlives a request that is given up, so that a lost link does not make it run twice.
        work = self._protocol.spawn(self._process_batch(batch, items))
        response = asyncio.shield(work)
        self._batches[batch] = work, response
        work.add_done_callback(lambda _: self._batches.pop(batch))
        try:
            return ["taken", batch.verdicts, await response]
        finally:
            batch.is_abandoned = True
            if not (batch.has_begun or self._protocol.has_outlived_its_loop):
                work.cancel()  # or abandoned offers would pile up behind a message that is retried for hours

    def on_empty_offer(self, skipped_in: bytes | None) -> list[Any]:
        """Tell a holder whether the epoch has changed since it skipped letters."""
        return ["skip" if skipped_in in (None, self.epoch) else "rewind", self.epoch]

    async def _process_batch(self, batch: _Batch, items: list[Any]) -> list[Any] | None:
        """Add a verdict on each letter to the batch. Return the response that ends the batch early, if any."""
        async with self._order_locks.setdefault(batch.sender, asyncio.Lock()):
            try:
                pause_at = math.inf
                for item in items:
                    if batch.turn is None:
                        await self._acquire_turn(batch)
                        pause_at = clock.monotonic() + _TIME_SLICE_S
                    if ending := self._reason_to_stop(batch):
                        return ending
                    verdict = self._process_letter(batch, item)
                    if type(verdict) is Delivery:
                        unfinished = await self._finish(batch, verdict)
                        if unfinished is Unfinished.INTERRUPTED:
                            return self._reason_to_stop(batch) or ["invalid", "the delivery was interrupted"]
                        verdict = True if unfinished is None else self._skip(batch)
                    batch.verdicts.append(verdict)

                    if clock.monotonic() > pause_at and item is not items[-1]:
                        batch.report_progress()
                        await asyncio.sleep(0)
                        pause_at = clock.monotonic() + _TIME_SLICE_S
            finally:
                batch.release_turn()
        return None

    async def _acquire_turn(self, batch: _Batch) -> None:
        batch.report_progress()
        turn = self._dispatcher.turn(batch.sender)
        await turn.acquire()
        batch.turn = turn
        batch.has_begun = True
        await self._dispatcher.until_ready(batch.sender)

    async def _finish(self, batch: _Batch, delivery: Delivery) -> Unfinished | None:
        """Run a letter's remaining attempts. Replays can run between them, since the letter may depend on one."""
        batch.report_progress()
        result = await self._dispatcher.finish(delivery, lambda: not self._reason_to_stop(batch))
        if not isinstance(result, Retry):
            return result
        batch.release_turn()
        return await self._dispatcher.retry(delivery, result, partial(self._dispatcher.turn, batch.sender))

    def _reason_to_stop(self, batch: _Batch) -> list[Any] | None:
        """Return the response that ends a batch, if its next letter must not be handled."""
        if batch.is_abandoned or not self._dispatcher.accepts_from(batch.sender):
            return ["invalid", "the receiver is stopping, or has a newer offer"]
        if batch.skipped_in is not None and batch.skipped_in != self.epoch:
            return ["rewind", self.epoch]
        return None

    def _process_letter(self, batch: _Batch, item: Any) -> Any:
        """Return the verdict on a letter, or a `Delivery` that has yet to finish."""
        sender = batch.sender
        try:
            letter = self._open(batch, item)
            payload = None if letter is None else cbor.decode(letter.payload)
        except ValueError as error:
            return self._refuse(batch.holder, error)
        if letter is None:
            self._counts["repeats"] += 1
            return True

        member = self._members.acting(sender)
        # A sender that the member list lacks may have left long ago, so its letter carries a proof of its name.
        name = member.name if member and member.peer_id == sender else self._members.name_in(sender, letter.proof)
        if name is None:
            self._counts["dropped"] += 1
            return ["refused", "its sender is no member"]
        if (registration := self._dispatcher.registration_for(letter.type)) is None:
            self._counts["unhandled"] += 1
            self._dispatcher.report_missing_handler(letter.type)
            return self._skip(batch)

        message = MailMessage(name, letter.type, payload, letter.serial.message_id(sender))
        delivery = Delivery(sender, letter, message, registration)
        return True if self._dispatcher.start(delivery) else delivery

    def _skip(self, batch: _Batch) -> list[Any]:
        # Once the epoch changes, no later letter of the batch may overtake the first one that was skipped.
        batch.skipped_in = batch.skipped_in or self.epoch
        return ["skip", batch.skipped_in]

    def _open(self, batch: _Batch, item: Any) -> Letter | None:
        """Return the letter in an item of an offer, or None for a duplicate. Raises ValueError."""
        match item:
            # An unsealed letter is accepted only from its sender, whom the link has authenticated.
            case [serial, message_type, payload, *_] if (  # class patterns are slow, and every letter passes here
                type(message_type) is str and type(payload) is bytes and batch.holder == batch.sender
            ):
                letter = Letter(Serial.read(serial), message_type, payload, [])
            case [serial, bytes(sealed), *_]:
                if self._store.is_handled(batch.sender, Serial.read(serial)):  # which saves opening it
                    return None
                sender, letter = open_letter(self._protocol.node.identity, sealed)
                if sender != batch.sender:
                    raise ValueError("the letter is signed by another sender")
            case _:
                raise ValueError("a letter is sealed, unless it comes from its sender")
        return None if self._store.is_handled(batch.sender, letter.serial) else letter

    def _refuse(self, holder: str, error: ValueError) -> list[str]:
        """Count and log an invalid letter, and return the verdict that makes its holder drop it."""
        self._counts["invalid"] += 1
        if self._throttle.admit() is not None:
            logger.warning("Rejected a message delivered by %s: %s", holder, error)
        return ["refused", str(error)]
