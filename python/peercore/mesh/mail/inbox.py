"""The receiving side: opens letters, and runs the handler of each once.

======== ============================================== ==========================================================
State    The offered letter                             Next
======== ============================================== ==========================================================
offered  is opened, and its sender is looked up         queued; or refused, if it is forged or from no member
queued   waits for the earlier offers from its sender   running; or a response by `order.verdict` or for a stop
running  is with its handler                            noted, also after an exception; gone, if it is cancelled
noted    has its mark in memory, and waits for the disk confirmed, also if the mark cannot be written yet
======== ============================================== ==========================================================

A sender's next letter stays queued until this one is confirmed. So a crash repeats at most one letter of each sender.
"""

from __future__ import annotations

import asyncio
import inspect
from collections import Counter
from collections.abc import Callable
from contextvars import ContextVar
from functools import partial
from typing import TYPE_CHECKING, Any
from weakref import WeakValueDictionary

from peercore import cbor
from peercore.base import randomness
from peercore.base.log_throttle import LogThrottle
from peercore.base.logs import get_logger
from peercore.mailbox.envelope import MailMessage
from peercore.mesh.mail.letter import Serial, open_letter
from peercore.mesh.mail.order import EPOCH_BYTES, verdict
from peercore.node.handlers import DEFAULT_TYPE, Handler

if TYPE_CHECKING:
    from peercore.mesh.mail.store import Store
    from peercore.mesh.member_list import MemberList
    from peercore.node.protocol import Protocol

logger = get_logger("peercore.mesh")

_GRACE_PERIOD_S = 5.0  # many programs set their handlers just after the start
_SLOW_HANDLER_S = 60.0
_HANDLER: ContextVar[asyncio.Task[Any] | None] = ContextVar("mail handler", default=None)


def is_in_handler() -> bool:
    """Return whether the caller is a running handler, or a task that one has started."""
    return (task := _HANDLER.get()) is not None and not task.done()


class Inbox:
    """Handles each sender's letters one at a time. The store notes which were handled."""

    def __init__(self, protocol: Protocol, members: MemberList, store: Store, counts: Counter[str]) -> None:
        self._protocol, self._members, self._store, self._counts = protocol, members, store, counts
        self.on_success: Callable[[str], object] = lambda peer_id: None  # gets the other end of each message
        self._handlers: dict[str, Handler] = {}
        self.epoch = randomness.token(EPOCH_BYTES)
        self._senders: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._responses: dict[asyncio.Task[Any], asyncio.Future[list[Any]]] = {}  # by the task that makes each
        self._running: set[str] = set()  # the senders whose letter is with its handler
        self._is_open = False
        self._throttle = LogThrottle(10, 60.0)

    def open(self) -> None:
        """Take letters. The store must be open, or a repeat would pass for a new letter."""
        self._is_open = True

    async def close(self, timeout: float) -> None:
        """Take no more letters, and give the running handlers `timeout` seconds."""
        self._is_open = False
        caller = asyncio.current_task()
        if caller in self._responses:  # a handler stops the mesh, whose node would wait for this response
            self._responses[caller].cancel()
        if tasks := [task for task in self._responses if task is not caller]:
            await asyncio.wait(tasks, timeout=timeout)

    def assign(self, message_type: str, handler: Handler) -> None:
        """Set the handler of a type."""
        self._handlers[message_type] = handler
        self.epoch = randomness.token(EPOCH_BYTES)  # tells the holders to offer what they have passed over

    async def receive(self, holder: str, skipped_in: bytes | None, sealed: bytes | None) -> list[Any]:
        """Return the response to an offer. One without a letter asks whether the handlers have changed."""
        if sealed is None:
            return [verdict(skipped_in, self.epoch, is_repeat=False, has_handler=False), self.epoch]
        try:
            sender, letter = open_letter(self._protocol.node.identity, sealed)
            payload = cbor.decode(letter.payload)
        except ValueError as error:
            self._counts["invalid"] += 1
            self._warn("A message that %s has delivered is refused: %s", holder, error)
            return ["refused", str(error)]
        member = self._members.get(sender)
        name = self._members.name_in(sender, letter.proof) if member is None else member.name
        if name is None or self._members.is_removed(sender):
            self._counts["dropped"] += 1
            return ["refused", "its sender is no member"]
        message = MailMessage(name, letter.type, payload, letter.serial.message_id(sender))
        # The handler outlives a request that is given up, so that a lost link does not make it run twice.
        work = self._protocol.spawn(self._take(sender, letter.serial, message, skipped_in))
        response = self._responses[work] = asyncio.shield(work)
        work.add_done_callback(self._responses.pop)
        return await response

    async def _take(self, sender: str, serial: Serial, message: MailMessage, skipped_in: bytes | None) -> list[Any]:
        async with self._senders.setdefault(sender, asyncio.Lock()):
            if not self._is_open:
                return ["invalid", "the receiver is stopping"]
            handler = self._handlers.get(message.type, self._handlers.get(DEFAULT_TYPE))
            is_repeat = self._store.is_handled(sender, serial)
            word = verdict(skipped_in, self.epoch, is_repeat=is_repeat, has_handler=handler is not None)
            if word == "handled":
                self._counts["repeats"] += 1
            elif word == "skip":
                self._counts["unhandled"] += 1
                self._protocol.call_later(_GRACE_PERIOD_S, partial(self._warn_if_unhandled, message.type))
            elif word is None and handler is not None:
                await self._run(sender, handler, message)
                self._counts["received"] += 1
                self.on_success(sender)
                self._store.note_handled(sender, serial)
                await self._store.flush()  # before the response, on which the holder deletes its copy
            return [word or "handled", self.epoch]

    async def _run(self, sender: str, handler: Handler, message: MailMessage) -> None:
        assert sender not in self._running, "the letters of one sender are handled one at a time"
        self._running.add(sender)
        text = "The handler of %.300r has not returned for %g s, and later mail waits for it"
        warning = asyncio.get_running_loop().call_later(_SLOW_HANDLER_S, self._warn, text, message, _SLOW_HANDLER_S)
        _HANDLER.set(asyncio.current_task())
        try:
            if inspect.isawaitable(result := handler(message)):
                await result
        except asyncio.CancelledError:
            self._warn("The handler of %.300r was cancelled, so the message will come again", message)
            raise
        except Exception:
            self._counts["handlers_failed"] += 1
            logger.exception("The handler of %.300r failed", message)
        finally:
            warning.cancel()
            self._running.remove(sender)

    def _warn_if_unhandled(self, message_type: str) -> None:
        if self._handlers.keys().isdisjoint((message_type, DEFAULT_TYPE)):
            self._warn("Mail of the type %.100r waits until mesh.on sets a handler for it", message_type)

    def _warn(self, text: str, *arguments: object) -> None:
        if self._throttle.admit() is not None:
            logger.warning(text, *arguments)
