"""What a node does with the messages that arrive: finds their handler, runs it, sends its answer back."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import time
from collections.abc import Awaitable, Callable, Coroutine
from contextvars import copy_context
from typing import TYPE_CHECKING, Any

from peercore import _core
from peercore.base.eager_task import start_eagerly
from peercore.base.logs import get_logger
from peercore.node.errors import MessageTooLarge, NodeError, SendQueueFull
from peercore.node.message import HttpMessage
from peercore.node.turns import Turns

if TYPE_CHECKING:
    from peercore.onion.message import AnonymousMessage

logger = get_logger("peercore.node")

Handler = Callable[[Any], Any]
"""Takes a `_core.Message`, or an HttpMessage, which looks the same."""

OTHERS = "*"
"""The type under which the handler stands that takes what no other one does."""
PLAIN = frozenset({type(None), bool, int, float, str, bytes, list, tuple, dict})
"""Results of these types are never awaitable. To know that saves a call of `inspect.isawaitable`, a microsecond."""
_NO_HANDLER = "the peer has no handler for messages of type {!r}"
_PATIENCE_S = 5.0
"""For so long after the node's start messages wait for their handler: many nodes are given theirs a moment later."""
_MOST_WARNINGS = 100
"""Types without a handler that are logged, each once: strangers may invent any number."""


class Hold:
    """Which peers have to wait, as `Node::Hold` in the core numbers them."""

    NONE, NOT_AWAITED, ALL_BUT_RESPONSES, ALL = range(4)


_LEVELS = ((Hold.ALL, 20_000), (Hold.ALL_BUT_RESPONSES, 5_000), (Hold.NOT_AWAITED, 0))
"""Who has to wait once so many handlers above `max_running` run."""


def failure_text(error: Exception) -> str:
    """Return what the sender of a message is told. Names of files may have surrogates in them, which UTF-8 has not."""
    return f"{type(error).__name__}: {error}".encode(errors="backslashreplace").decode()


class NoHandler(LookupError):
    """Nobody takes messages of this type."""


class Handlers:
    """The handlers of one node. Belongs to its event loop.

    max_running: async handlers at a time. Beyond that the peers are asked to wait, until half of them are done. Those
    from whom an answer is awaited may go on for longer, since handlers may be waiting for just that.
    """

    def __init__(self, max_running: int) -> None:
        self._by_type: dict[str, Handler] = {}
        self._together: dict[str, Handler] = {}
        self.max_running = max_running
        self.context = copy_context()
        """In which the node was started. Each call of a handler gets a copy of its own."""
        self.counts = {"handlers_failed": 0, "messages_unhandled": 0}
        self._unhandled: set[str] = set()  # types that were logged
        self.core: _core.Node | None = None
        self._running: set[asyncio.Task[None]] = set()
        self._late: set[asyncio.Task[None]] = set()  # answers that wait for room
        self._late_turns = Turns(True, 0)
        self._held = Hold.NONE
        self._patience: asyncio.TimerHandle | None = None  # while messages may wait for their handler
        self._early: list[_core.Message] = []  # these do

    def serve(self, core: _core.Node) -> None:
        """Take the messages of a node that has just started."""
        self.lose_patience()
        self.core = core
        self.context = copy_context()
        self._patience = asyncio.get_running_loop().call_later(_PATIENCE_S, self.lose_patience)

    def assign(self, message_type: str, handler: Handler, together: bool) -> None:
        """Let `handler` take the messages of a type, one by one or as they arrive."""
        for handlers in (self._by_type, self._together):
            handlers.pop(message_type, None)
        (self._together if together else self._by_type)[message_type] = handler
        if self._early and self.core is not None and self.core.running:
            early, self._early = self._early, []
            self.core.deliver_again(early)  # those that still have no handler come back
            self._regulate()

    def lose_patience(self) -> None:
        """Refuse what waits for a handler, and from now on all that has none."""
        if self._patience is not None:
            self._patience.cancel()
            self._patience = None
        early, self._early = self._early, []
        for message in early:
            self._refuse(message)
        self._regulate()

    def deliver(self, messages: list[_core.Message], message_type: str | None) -> None:
        """Run the handlers of `messages`, in order and here: async ones up to where they first wait.

        message_type: of all of them; None when they differ, or one of them is a request.
        """
        if message_type is not None and (handler := self._together.get(message_type)) is not None:
            self.context.copy().run(self._deliver_together, handler, messages)
            return
        rest, copy, by_type, batched = iter(messages), self.context.copy, self._by_type, self._together
        try:
            for message in rest:
                context = copy()
                if message.type in batched:
                    if message._request:  # such a handler cannot answer
                        self._refuse(message)
                    else:
                        context.run(self._deliver_together, batched[message.type], [message])
                    continue
                handler = by_type.get(message.type) or by_type.get(OTHERS)
                if handler is None:
                    self._miss(message)
                    continue
                try:
                    result = context.run(handler, message)
                except Exception as error:
                    context.run(self._failed, message, error)
                    continue
                if result is not None and type(result) not in PLAIN and inspect.isawaitable(result):
                    context.run(self.start, self._finish(message, result))
                elif message._request:
                    self._answer(message, result)
        except BaseException:  # KeyboardInterrupt: the loop may go on, and then so do the others
            if left := list(rest):
                asyncio.get_running_loop().call_soon(self.deliver, left, None)
            raise

    def _deliver_together(self, handler: Handler, messages: list[_core.Message]) -> None:
        try:
            result = handler(messages)
        except Exception as error:
            self._log_together(messages, error)
        else:
            if result is not None and inspect.isawaitable(result):
                self.start(self._finish_together(messages, result))

    async def _finish_together(self, messages: list[_core.Message], work: Awaitable[Any]) -> None:
        try:
            await work
        except Exception as error:
            self._log_together(messages, error)

    async def ask(self, message: HttpMessage) -> Any:
        """Run the handler of a message that came another way and return what it returns; raise what it raises.

        Raises NoHandler if there is none.
        """
        context = self.context.copy()
        result = context.run(self.begin, message)
        if not inspect.isawaitable(result):
            return result
        return await context.run(asyncio.create_task, self.finish(message, result))

    def begin(self, message: HttpMessage | AnonymousMessage) -> Any:
        """As `ask`, in the current context and without waiting: what an async handler returns is for `finish`."""
        if together := self._together.get(message.type):
            return together([message])
        handler = self._by_type.get(message.type) or self._by_type.get(OTHERS)
        if handler is None:
            self._note_unhandled(message)
            raise NoHandler(_NO_HANDLER.format(message.type))
        try:
            return handler(message)
        except Exception as error:
            self._log(message, error)
            raise

    async def finish(self, message: HttpMessage | AnonymousMessage, work: Awaitable[Any]) -> Any:
        """Wait for what `begin` returned."""
        try:
            return await work
        except Exception as error:
            self._log(message, error)
            raise

    async def drain(self, timeout: float) -> None:
        """Wait for the handlers that run, then for answers that wait for room, at most `timeout` seconds."""
        end = time.monotonic() + timeout
        self.lose_patience()
        for tasks in (self._running, self._late):
            if others := tasks - {asyncio.current_task()}:  # a handler may stop the node
                await asyncio.wait(others, timeout=max(end - time.monotonic(), 0.0))

    async def cancel(self) -> None:
        """Cancel what still runs and wait for its end."""
        others = (self._running | self._late) - {asyncio.current_task()}
        for task in others:
            task.cancel()
        if others:
            await asyncio.wait(others)

    def forget_running(self) -> None:
        """Count no handler any more: their loop was closed, and they never end."""
        self._running.clear()
        self._late.clear()
        self._late_turns.lines.clear()
        self._held = Hold.NONE
        self._patience = None
        self._early.clear()

    @property
    def running(self) -> int:
        """How many async handlers have not ended."""
        return len(self._running)

    # -- running them

    def start(self, work: Coroutine[Any, Any, None]) -> None:
        """Run `work` as a handler: counted, waited for by `drain`, and others have to wait when there are too many."""
        task = start_eagerly(work)
        if task.done():
            return
        self._running.add(task)
        task.add_done_callback(self._ended)
        self._regulate()

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._running.discard(task)
        self._regulate()

    def _regulate(self) -> None:
        running = len(self._running) + len(self._early)  # what waits for a handler counts as if that were running
        held = Hold.NONE
        for level, more in _LEVELS:
            if running >= self.max_running + more or (self._held >= level and running > self.max_running // 2 + more):
                held = level
                break
        if held != self._held:
            self._held = held
            if self.core is not None and self.core.running:
                self.core.hold(held)

    async def _finish(self, message: _core.Message, work: Awaitable[Any]) -> None:
        try:
            result = await work
        except Exception as error:
            self._failed(message, error)
        except asyncio.CancelledError:
            self._tell(message, "the handler was cancelled", failed=True)
            raise
        else:
            if message._request:
                self._answer(message, result)

    # -- what the sender gets

    def _answer(self, message: _core.Message, result: Any) -> None:
        try:
            self._tell(message, result)
        except Exception as error:  # it has no CBOR form, or code of its own that raises anything, as time zones have
            self._failed(message, error)

    def _log(self, message: Any, error: Exception) -> None:
        self.counts["handlers_failed"] += 1
        logger.error(
            "The handler of %s failed",
            message,
            exc_info=error,
            extra={"peer_id": message.sender, "message_type": message.type},
        )

    def _log_together(self, messages: list[_core.Message], error: Exception) -> None:
        self.counts["handlers_failed"] += 1
        count, kind = len(messages), messages[0].type
        logger.error(
            "The handler of %d messages of type %r failed",
            count,
            kind,
            exc_info=error,
            extra={"count": count, "message_type": kind},
        )

    def _failed(self, message: _core.Message, error: Exception) -> None:
        self._log(message, error)
        self._tell(message, failure_text(error), failed=True)

    def _note_unhandled(self, message: Any) -> None:
        """Count it, and tell of its type once: its sender only learns that the message arrived."""
        self.counts["messages_unhandled"] += 1
        if message.type not in self._unhandled and len(self._unhandled) < _MOST_WARNINGS:
            self._unhandled.add(message.type)
            logger.warning(
                "There is no handler for %.300s",
                repr(message),
                extra={"peer_id": message.sender, "message_type": message.type},
            )

    def _miss(self, message: _core.Message) -> None:
        """There is no handler for this message, or not yet."""
        if self._patience is None:
            self._refuse(message)
        else:
            self._early.append(message)
            self._regulate()

    def _refuse(self, message: _core.Message) -> None:
        self._note_unhandled(message)
        self._tell(message, _NO_HANDLER.format(message.type), failed=True)

    def _tell(self, message: _core.Message, payload: Any, *, failed: bool = False) -> None:
        if not message._request or self.core is None:
            return
        try:
            self.core.answer(message, payload, failed)
        except SendQueueFull:  # the peer may ask nothing more meanwhile
            late = asyncio.get_running_loop().create_task(self._tell_later(self.core, message, payload, failed))
            self._late.add(late)
            late.add_done_callback(self._late.discard)
        except MessageTooLarge:
            raise
        except NodeError as error:
            logger.debug("Nobody gets the answer to %r: %s", message, error)

    async def _tell_later(self, core: _core.Node, message: _core.Message, payload: Any, failed: bool) -> None:
        def attempt() -> bool | None:
            try:
                core.answer(message, payload, failed)
            except SendQueueFull:
                return None
            return True

        # One after the other: if all tried whenever there is room, each would be encoded as often as there are others.
        with contextlib.suppress(NodeError):
            await self._late_turns.take(core, message.sender, attempt)
