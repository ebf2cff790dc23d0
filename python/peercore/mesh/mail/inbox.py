"""The receiving side: opens the offered letters, and passes each to the `Dispatcher` once.

======== ============================================== ==========================================================
State    The offered letter                             Next
======== ============================================== ==========================================================
queued   waits for the earlier ones from its sender     opened; or left out, if its batch is given up or ends early
opened   has a known sender, type and payload           running; or it is a repeat, or skipped, or refused
running  is with its handler, or waits for a retry      noted, if handled or a dead letter; else skipped or gone
noted    has a mark that outlives this process          confirmed, before the batch waits or after `_SLICE_S`
======== ============================================== ==========================================================

A sender's next letter stays queued until this one is noted. So a crash repeats at most one letter of each sender.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from peercore import cbor
from peercore.base import clock
from peercore.base.log_throttle import LogThrottle
from peercore.base.logs import get_logger
from peercore.mailbox.envelope import MailMessage
from peercore.mesh.mail.dispatcher import Delivery, Dispatcher, Unfinished
from peercore.mesh.mail.letter import Letter, Serial, open_letter

if TYPE_CHECKING:
    from peercore.mesh.mail.store import Store
    from peercore.mesh.member_list import MemberList
    from peercore.node.protocol import Protocol

logger = get_logger("peercore.mesh")

_SLICE_S = 0.005  # a batch keeps the loop for so long at a time


@dataclass(eq=False)
class _Batch:
    """One offer. `report` gets the place of the first verdict that it has not had yet, and the verdicts from there."""

    holder: str
    sender: str
    skipped_in: bytes | None
    report: Callable[[int, list[Any]], object]
    verdicts: list[Any] = field(default_factory=list)
    reported: int = 0
    is_given_up: bool = False  # by its holder
    has_turn: bool = False

    def confirm(self) -> None:
        if self.reported < len(self.verdicts) and not self.is_given_up:
            start, self.reported = self.reported, len(self.verdicts)
            self.report(start, self.verdicts[start:])


class Inbox:
    """Handles each sender's letters one at a time. The store notes which were handled."""

    def __init__(
        self, protocol: Protocol, members: MemberList, store: Store, dispatcher: Dispatcher, counts: Counter[str]
    ) -> None:
        self._protocol = protocol
        self._members = members
        self._store = store
        self._dispatcher = dispatcher
        self._counts = counts
        self._batches: dict[_Batch, tuple[asyncio.Task[Any], asyncio.Future[Any]]] = {}  # with task and response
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
                batch.confirm()
                response.cancel()
            else:
                finishing.append(task)
        if finishing:
            await asyncio.wait(finishing)
        self._dispatcher.close()

    async def receive(
        self, holder: str, skipped_in: bytes | None, sender: str, items: list[Any], report: Callable[..., object]
    ) -> list[Any]:
        """Return the response to an offer of one sender's letters."""
        for earlier in self._batches:  # a holder makes one offer at a time for each sender
            earlier.is_given_up |= (earlier.holder, earlier.sender) == (holder, sender)
        batch = _Batch(holder, sender, skipped_in, report)
        # A handler outlives a request that is given up, so that a lost link does not make it run twice.
        work = self._protocol.spawn(self._take_all(batch, items))
        self._batches[batch] = work, (response := asyncio.shield(work))
        work.add_done_callback(lambda _: self._batches.pop(batch))
        try:
            return ["taken", batch.verdicts, await response]
        finally:
            batch.is_given_up = True
            if not (batch.has_turn or self._protocol.has_outlived_its_loop):
                work.cancel()  # or abandoned offers would pile up behind a message that is retried for hours

    async def receive_one(self, holder: str, skipped_in: bytes | None, sealed: bytes | None) -> Any:
        """Return the response to an offer as 0.7.0 makes it. One without a letter asks for a change of handlers."""
        if sealed is None:
            return ["skip" if skipped_in in (None, self.epoch) else "rewind", self.epoch]
        try:
            sender, letter = open_letter(self._protocol.node.identity, sealed)
        except ValueError as error:
            return self._refuse(holder, error)
        _, verdicts, ending = await self.receive(holder, skipped_in, sender, [letter], lambda *_: None)
        return ending if not verdicts else ["handled", self.epoch] if verdicts[0] is True else verdicts[0]

    async def _take_all(self, batch: _Batch, items: list[Any]) -> list[Any] | None:
        """Return the response that ends the batch early, if any."""
        async with self._dispatcher.turn(batch.sender):
            batch.has_turn = True
            await self._dispatcher.until_ready(batch.sender)
            pause_at = clock.monotonic() + _SLICE_S
            for item in items:
                if ending := self._ending_of(batch):
                    return ending
                verdict = self._take(batch, item)
                if type(verdict) is Delivery:
                    batch.confirm()
                    unfinished = await self._dispatcher.finish(verdict, lambda: not self._ending_of(batch))
                    if unfinished is None:
                        verdict = True
                    elif unfinished is Unfinished.SKIPPED:
                        verdict = self._skip(batch)
                    else:
                        return self._ending_of(batch) or ["invalid", "the delivery was interrupted"]
                batch.verdicts.append(verdict)
                if clock.monotonic() > pause_at and item is not items[-1]:
                    batch.confirm()
                    await asyncio.sleep(0)
                    pause_at = clock.monotonic() + _SLICE_S
        return None

    def _ending_of(self, batch: _Batch) -> list[Any] | None:
        """Return the response that ends a batch, if its next letter must not be handled."""
        if batch.is_given_up or not self._dispatcher.accepts_from(batch.sender):
            return ["invalid", "the receiver is stopping, or has a newer offer"]
        if batch.skipped_in is not None and batch.skipped_in != self.epoch:
            return ["rewind", self.epoch]
        return None

    def _take(self, batch: _Batch, item: Any) -> Any:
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
        """Return a letter, or None for a repeat. Raises ValueError."""
        match item:
            case _ if type(item) is Letter:  # class patterns are slow, and every letter passes here
                letter = item
            case [serial, message_type, payload, *_] if (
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
        self._counts["invalid"] += 1
        if self._throttle.admit() is not None:
            logger.warning("A message that %s has delivered is refused: %s", holder, error)
        return ["refused", str(error)]
