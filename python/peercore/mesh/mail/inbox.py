"""The receiving side: opens letters, and runs the handler of each once.

======== ============================================== ==========================================================
State    The offered letter                             Next
======== ============================================== ==========================================================
queued   waits for the earlier ones from its sender     opened; or left out, if its batch is given up or ends early
opened   has a known sender, type and payload           running; or it is a repeat, or skipped, or refused
running  is with its handler                            noted, also after an exception; gone, if a stop ends it
noted    has a mark that outlives this process          confirmed, before the batch waits or after `_SLICE_S`
======== ============================================== ==========================================================

A sender's next letter stays queued until this one is noted. So a crash repeats at most one letter of each sender.
"""

from __future__ import annotations

import asyncio
import inspect
import math
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any
from weakref import WeakValueDictionary

from peercore import cbor
from peercore.base import clock, randomness
from peercore.base.blocking import warning_if_blocking
from peercore.base.eager_task import start_eagerly
from peercore.base.log_throttle import LogThrottle
from peercore.base.logs import get_logger
from peercore.base.loop_thread import user_errors
from peercore.base.waiting import poll_until
from peercore.mailbox.envelope import MailMessage
from peercore.mesh.mail.crashes import ALONE_AFTER, FILE, MAX_CRASHES, Crashes
from peercore.mesh.mail.letter import Letter, Serial, open_letter
from peercore.mesh.mail.order import EPOCH_BYTES
from peercore.node.handlers import DEFAULT_TYPE, Handler

if TYPE_CHECKING:
    from peercore.mesh.mail.store import Store
    from peercore.mesh.member_list import MemberList
    from peercore.node.protocol import Protocol

logger = get_logger("peercore.mesh")

_GRACE_PERIOD_S = 5.0  # many programs set their handlers just after the start
_SLOW_HANDLER_S = 60.0
_SLICE_S = 0.005  # a batch keeps the loop for so long at a time
_HANDLER: ContextVar[asyncio.Task[Any] | None] = ContextVar("mail handler", default=None)


def is_in_handler() -> bool:
    """Return whether the caller is a running handler, or a task that one has started."""
    return (task := _HANDLER.get()) is not None and not task.done()


def _id_of(sender: str, item: Any) -> str:
    """Return the id that an item of an offer claims, or "" if it is malformed."""
    with suppress(LookupError, TypeError, ValueError):
        return (item.serial if isinstance(item, Letter) else Serial.read(item[0])).message_id(sender)
    return ""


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

    def confirm(self) -> None:
        if self.reported < len(self.verdicts) and not self.is_given_up:
            start, self.reported = self.reported, len(self.verdicts)
            self.report(start, self.verdicts[start:])


class Inbox:
    """Handles each sender's letters one at a time. The store notes which were handled."""

    def __init__(
        self, protocol: Protocol, members: MemberList, store: Store, crashes: Crashes, counts: Counter[str]
    ) -> None:
        self._protocol, self._members, self._store, self._counts = protocol, members, store, counts
        self.on_success: Callable[[str], object] = lambda peer_id: None  # gets the other end of each message
        self._handlers: dict[str, Handler] = {}
        self.epoch = randomness.token(EPOCH_BYTES)
        self._senders: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._batches: dict[_Batch, tuple[asyncio.Task[Any], asyncio.Future[Any]]] = {}  # with task and response
        self._running: dict[str, tuple[asyncio.Task[Any] | None, _Batch]] = {}  # each sender's handler, and its batch
        self._gate = protocol.node._gate
        self._crashes, self._named = crashes, set[str]()  # the skipped letters that this run has logged
        self._is_one_alone: Callable[[], bool] = bool
        self._is_open = False
        self._throttle = LogThrottle(10, 60.0)

    def open(self) -> None:
        """Take letters. The store must be open, or a repeat would pass for a new letter."""
        self._crashes.open(lambda key: self._store.is_handled(key.partition(".")[0], Serial.of(key)))
        self._is_open, self._named, self.epoch = True, set(), randomness.token(EPOCH_BYTES)

    def running(self) -> list[asyncio.Task[Any]]:
        """Return the tasks of the running handlers."""
        return [task for task, _ in self._running.values() if task]

    async def close(self, timeout: float) -> None:
        """Take no more letters, give the running handlers `timeout` seconds, and let the batches respond."""
        self._is_open = False
        if handlers := set(self.running()) - {asyncio.current_task()}:
            await asyncio.wait(handlers, timeout=timeout)
        busy = [batch for _, batch in self._running.values() if batch in self._batches]
        for batch in busy:  # its handler may be stopping the mesh, whose node would wait for this response
            batch.confirm()
            self._batches[batch][1].cancel()
        if tasks := [task for batch, (task, _) in self._batches.items() if batch.sender not in self._running]:
            await asyncio.wait(tasks)
        if not self._running:  # a handler that stops the mesh may go on to end the process
            self._crashes.close()

    def assign(self, message_type: str, handler: Handler) -> None:
        """Set the handler of a type."""
        self._handlers[message_type] = warning_if_blocking(handler, f"the handler of {message_type!r}", logger)
        self.epoch = randomness.token(EPOCH_BYTES)  # tells the holders to offer what they have passed over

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
        async with self._senders.setdefault(batch.sender, asyncio.Lock()):
            if self._gate.is_starting:
                await self._gate.until_started()
            if earlier := self._running.get(batch.sender, (None,))[0]:  # it has stopped the mesh, and started it again
                await asyncio.wait([earlier])
            pause_at = clock.monotonic() + _SLICE_S
            for item in items:
                if self._crashes.counts:
                    await self._wait_for_turn(batch, item)
                if batch.is_given_up or not self._takes_from(batch.sender) or self._members.own.is_removed:
                    return ["invalid", "the receiver is stopping, or has a newer offer"]
                if batch.skipped_in not in (None, self.epoch):
                    return ["rewind", self.epoch]
                if isinstance(outcome := self._take(batch, item), asyncio.Task):
                    outcome = await self._wait_for(batch, outcome)
                batch.verdicts.append(outcome)
                if clock.monotonic() > pause_at and item is not items[-1]:
                    batch.confirm()
                    await asyncio.sleep(0)
                    pause_at = clock.monotonic() + _SLICE_S
        return None

    def _takes_from(self, sender: str) -> bool:
        return self._is_open and (self._gate.takes_more or (self._cannot_wait(sender) and not self._gate.is_closed))

    def _cannot_wait(self, sender: str) -> bool:
        """Without a folder, what running code sends to its own member cannot wait for the next start."""
        return sender == self._members.own.peer_id and not self._store.has_folder

    async def _wait_for_turn(self, batch: _Batch, item: Any) -> None:
        """Let a letter that has met several crashes run alone, so that the next one is blamed on no other letter."""

        def is_alone() -> bool:
            return batch in self._batches and len(batch.verdicts) == place and clock.monotonic() < end

        async def wait_while(condition: Callable[[], object], timeout: float) -> None:
            if condition():
                batch.confirm()
                await poll_until(lambda: not (condition() and self._is_open), timeout)

        await wait_while(lambda: self._is_one_alone(), math.inf)
        if ALONE_AFTER <= self._crashes.counts.get(_id_of(batch.sender, item), 0) < MAX_CRASHES:
            self._is_one_alone, place, end = is_alone, len(batch.verdicts), math.inf
            await wait_while(lambda: self._running, _SLOW_HANDLER_S)
            self._crashes.take_back(self._crashes.running)
            end = clock.monotonic() + _SLOW_HANDLER_S

    def _take(self, batch: _Batch, item: Any) -> Any:
        """Return the verdict on a letter, or the task of a handler that has yet to end."""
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
        if (handler := self._handlers.get(letter.type) or self._handlers.get(DEFAULT_TYPE)) is None:
            self._protocol.call_later(_GRACE_PERIOD_S, partial(self._warn_if_unhandled, letter.type))
            return self._skip(batch)
        message = MailMessage(name, letter.type, payload, letter.serial.message_id(sender))
        if self._crashes.counts and self._crashes.counts.get(message.id, 0) >= MAX_CRASHES:
            self._name_once(message)
            return self._skip(batch)
        # Naming the loop saves a system call before CPython 3.12.
        task = start_eagerly(self._handle(batch, letter.serial, handler, message), self._protocol.node._runtime.loop)
        return task.result() if task.done() else task

    def _skip(self, batch: _Batch) -> list[Any]:
        self._counts["unhandled"] += 1
        batch.skipped_in = self.epoch  # after a new handler, no later letter of the batch may overtake this one
        return ["skip", self.epoch]

    def _open(self, batch: _Batch, item: Any) -> Letter | None:
        """Return a letter, or None for a repeat. Raises ValueError."""
        match item:
            case Letter():
                letter = item
            case [serial, str(message_type), bytes(payload), *_] if batch.holder == batch.sender:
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

    async def _wait_for(self, batch: _Batch, task: asyncio.Task[bool]) -> bool:
        batch.confirm()
        try:
            return await asyncio.shield(task)
        except asyncio.CancelledError:
            if task not in self._gate.stoppers:
                task.cancel()
                await asyncio.wait([task])
            raise

    async def _handle(self, batch: _Batch, serial: Serial, handler: Handler, message: MailMessage) -> bool:
        sender = batch.sender
        assert sender not in self._running, "the letters of one sender are handled one at a time"
        _HANDLER.set(task := asyncio.current_task(self._protocol.node._runtime.loop))
        self._running[sender] = task, batch
        self._crashes.before_handler(sender, self.epoch, message.id)
        try:
            try:
                if (result := handler(message)) is not None and inspect.isawaitable(result):
                    await self._with_warning(result, message)
            except asyncio.CancelledError:
                self._warn("The handler of %.300r was cancelled, so the message will come again", message)
                raise
            except user_errors():
                self._counts["handlers_failed"] += 1
                logger.exception("The handler of %.300r failed", message)
                if not self._cannot_wait(sender) and await self._gate.postpones():
                    self._warn("This member was stopping when its handler failed, so %.300r will come again", message)
                    self._crashes.after_failure_at_stop(message.id)
                    raise asyncio.CancelledError from None
            self._counts["received"] += 1
            self.on_success(sender)
            if not self._store.note_received(sender, serial):
                await self._store.flush()
            if self._crashes.counts:
                self._crashes.after_handler(message.id, None)
        except asyncio.CancelledError:
            self._crashes.after_cancellation(message.id)
            raise
        except BaseException as error:
            self._crashes.after_handler(message.id, error)
            raise
        finally:
            del self._running[sender]
        return True

    async def _with_warning(self, handling: Any, message: MailMessage) -> None:
        text = "The handler of %.300r has not returned for %g s, and later mail waits for it"
        warning = asyncio.get_running_loop().call_later(_SLOW_HANDLER_S, self._warn, text, message, _SLOW_HANDLER_S)
        try:
            await handling
        finally:
            warning.cancel()

    def _refuse(self, holder: str, error: ValueError) -> list[str]:
        self._counts["invalid"] += 1
        self._warn("A message that %s has delivered is refused: %s", holder, error)
        return ["refused", str(error)]

    def _name_once(self, message: MailMessage) -> None:
        if message.id not in self._named:
            self._named.add(message.id)
            logger.error(
                "%.500r is skipped, because the process has ended %d times under its handler. "
                "To try it again, stop this member and delete mail/%s in its folder",
                message,
                MAX_CRASHES,
                FILE,
            )

    def _warn_if_unhandled(self, message_type: str) -> None:
        if self._handlers.keys().isdisjoint((message_type, DEFAULT_TYPE)):
            self._warn("Mail of the type %.100r waits until mesh.on sets a handler for it", message_type)

    def _warn(self, text: str, *arguments: object) -> None:
        if self._throttle.admit() is not None:
            logger.warning(text, *arguments)
