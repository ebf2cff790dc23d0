"""Finds the handler of each arriving message, runs it, and sends its response.

The core calls `Handlers.deliver` with batches of messages from links. That is the hot path: a synchronous handler needs
no task, and an async handler starts eagerly. Messages that arrive by HTTP use `request`, and messages that a protocol
has carried use `dispatch`.

Peers can send faster than handlers finish, so `Handlers` also tells the core when to apply backpressure.
"""

from __future__ import annotations

import asyncio
import contextlib
import inspect
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator
from contextvars import copy_context
from types import CoroutineType
from typing import Any

from peercore import _core
from peercore.base import clock
from peercore.base.eager_task import start_eagerly
from peercore.base.logs import get_logger
from peercore.base.task_group import TaskGroup
from peercore.node.errors import MessageTooLarge, MessageTypeInUse, NodeError, SendQueueFull, VersionMismatch
from peercore.node.send_queues import SendQueues

logger = get_logger("peercore.node")

Handler = Callable[[Any], Any]
"""A handler receives a `peercore.Message`, or an object with the same attributes."""

DEFAULT_TYPE = "*"
"""The type whose handler receives the messages that have no handler of their own."""
_SYNC_TYPES = frozenset({type(None), bool, int, float, str, bytes, list, tuple, dict})
"""Checking a result for these types first saves the microsecond of `inspect.isawaitable`."""
_NO_HANDLER = "the peer has no handler for messages of type {!r}"
_CANCELLED = "the handler was cancelled"
_GRACE_PERIOD_S = 5.0
"""How long after the start a message may wait for its handler, since many programs set handlers after starting."""
_MAX_WARNINGS = 100
"""How many types without a handler are logged, once each. Peers may invent any number of types."""


class Hold:
    """Levels of backpressure: which peers have to wait. Numbered as `Node::Hold` in the core."""

    NONE = 0
    NOT_AWAITED = 1  # all peers except those that owe a response
    ALL_BUT_RESPONSES = 2  # those too, except on the urgent lane, which small responses then use
    ALL = 3


_LEVELS = ((Hold.ALL, 20_000), (Hold.ALL_BUT_RESPONSES, 5_000), (Hold.NOT_AWAITED, 0))
"""Each level, strictest first, with the number of handlers above `max_running` at which it begins."""


class NoHandler(LookupError):
    """The message's type has no handler."""


class Handlers:
    """The handlers of one node. Belongs to its event loop.

    Beyond `max_running` async handlers, backpressure applies until half of them are done. It applies later to peers
    that owe a response, since the handlers may be waiting for that.
    """

    def __init__(self, max_running: int) -> None:
        self._by_type: dict[str, Handler] = {}
        self._together: dict[str, Handler] = {}  # the handlers that take a list of messages
        self._owners: dict[str, object] = {}  # message type -> the protocol that has claimed it
        self.max_running = max_running
        self.context = copy_context()  # the context of the node's start; each call gets its own copy
        self.counts = {"handlers_failed": 0, "messages_unhandled": 0}
        self._warned_types: set[str] = set()
        self.quiet_prefixes: tuple[str, ...] = ()  # types with these prefixes may lack a handler without a warning
        self.core: _core.Node | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._running: set[asyncio.Task[None]] = set()
        self.blocked_responses = TaskGroup()  # each task waits for room in a send queue
        self._response_queues = SendQueues()
        self._backpressure = Hold.NONE
        self._grace_period: asyncio.TimerHandle | None = None
        self._awaiting_handler: list[_core.Message] = []  # empty after the grace period
        self._undelivered: Iterator[_core.Message] = iter(())  # the rest of the batch that is being delivered

    def serve(self, core: _core.Node) -> None:
        """Begin to handle the messages of a node that has just started."""
        self.end_grace_period()
        self.core = core
        self._loop = asyncio.get_running_loop()
        self.context = copy_context()
        self._grace_period = asyncio.get_running_loop().call_later(_GRACE_PERIOD_S, self.end_grace_period)

    def assign(self, message_type: str, handler: Handler, together: bool, owner: object = None) -> None:
        """Set the handler of a type, for a protocol or (None) the application. Raises MessageTypeInUse."""
        holder = self._owners.get(message_type)
        if holder is not owner and (message_type in self._by_type or message_type in self._together):
            name = "a handler of node.on()" if holder is None else f"the protocol {type(holder).__name__}"
            raise MessageTypeInUse(f"the message type {message_type!r} is in use by {name}: choose another type")
        self._remove(message_type)
        (self._together if together else self._by_type)[message_type] = handler
        if owner is not None:
            self._owners[message_type] = owner
        if self._awaiting_handler and self.core is not None and self.core.running:
            waiting = self._awaiting_handler
            self._awaiting_handler = []
            self.core.deliver_again(waiting)  # messages that still have no handler come back
            self._update_backpressure()

    def release(self, owner: object) -> None:
        """Remove a protocol's handlers."""
        for message_type in [each for each, holder in self._owners.items() if holder is owner]:
            self._remove(message_type)
            self._warned_types.add(message_type)  # messages that are still in flight deserve no warning

    def _remove(self, message_type: str) -> None:
        for table in (self._by_type, self._together, self._owners):
            table.pop(message_type, None)

    def end_grace_period(self) -> None:
        """Refuse the messages that wait for a handler, and from now on all that have none."""
        if self._grace_period is not None:
            self._grace_period.cancel()
            self._grace_period = None
        waiting = self._awaiting_handler
        self._awaiting_handler = []
        for message in waiting:
            self._refuse(message)
        self._update_backpressure()

    def has_handler(self, message_type: str) -> bool:
        """Return whether the application, and no protocol, would get a message of this type."""
        has_own = message_type in self._by_type or message_type in self._together
        return message_type not in self._owners and (has_own or DEFAULT_TYPE in self._by_type)

    # -- messages from links

    def deliver(self, messages: list[_core.Message], message_type: str | None) -> None:
        """Run the handlers in order. An async handler runs until it first suspends, and then continues as a task.

        `message_type` is given only if all the messages have that type.
        """
        if message_type is not None and (handler := self._together.get(message_type)) is not None:
            self._deliver_together(handler, messages)
            return
        rest = iter(messages)
        copy = self.context.copy
        by_type = self._by_type
        batched = self._together
        self._undelivered = rest
        try:
            for message in rest:
                if message.type in batched:
                    if message._request:  # such a handler cannot respond
                        self._refuse(message)
                    else:
                        self._deliver_together(batched[message.type], [message])
                    continue
                handler = by_type.get(message.type) or by_type.get(DEFAULT_TYPE)
                if handler is None:
                    self._defer_or_refuse(message)
                    continue
                context = copy()
                try:
                    result = context.run(handler, message)
                except Exception as error:
                    context.run(self._fail, message, error)
                    continue
                if (kind := type(result)) not in _SYNC_TYPES and (kind is CoroutineType or inspect.isawaitable(result)):
                    context.run(self._spawn, self._await_and_respond(message, result))
                elif message._request:
                    self._respond(message, result)
        except BaseException:  # after a KeyboardInterrupt the loop may continue, so keep the remaining messages
            if left := list(rest):
                asyncio.get_running_loop().call_soon(self.deliver, left, None)
            raise

    def drop_from(self, peer_id: str) -> None:
        """Drop a peer's messages that no handler has got yet."""
        self._awaiting_handler = [message for message in self._awaiting_handler if message.sender != peer_id]
        others = [message for message in self._undelivered if message.sender != peer_id]  # ends the loop in `deliver`
        if others and self.core is not None:
            self.core.deliver_again(others)
        self._update_backpressure()

    def _deliver_together(self, handler: Handler, messages: list[_core.Message]) -> None:
        def log(error: Exception) -> None:
            self.counts["handlers_failed"] += 1
            count = len(messages)
            kind = messages[0].type
            extra = {"count": count, "message_type": kind}
            logger.error("The handler of %d messages of type %r failed", count, kind, exc_info=error, extra=extra)

        self._run(log, handler, messages)

    def notify(self, event: str, callbacks: Iterable[Callable[..., object]], peer_id: str, value: object) -> None:
        """Run the application's callbacks for an event about a peer, and log their exceptions."""

        def log(error: Exception) -> None:
            logger.error("An %s callback failed for %s", event, peer_id, exc_info=error, extra={"peer_id": peer_id})

        for callback in list(callbacks):
            self._run(log, callback, peer_id, value)

    def _run(self, on_error: Callable[[Exception], None], callback: Callable[..., object], *arguments: object) -> None:
        """Run a sync or async callback as a handler whose result is ignored."""

        async def finish(work: Awaitable[object]) -> None:
            try:
                await work
            except Exception as error:
                on_error(error)

        context = self.context.copy()
        try:
            result = context.run(callback, *arguments)
        except Exception as error:
            context.run(on_error, error)
        else:
            if result is not None and inspect.isawaitable(result):
                context.run(self._spawn, finish(result))

    async def _await_and_respond(self, message: _core.Message, work: Awaitable[Any]) -> None:
        try:
            result = await work
        except Exception as error:
            self._fail(message, error)
        except asyncio.CancelledError:
            self._send_response(message, _CANCELLED, failed=True)
            raise
        else:
            if message._request:
                self._respond(message, result)

    # -- messages from elsewhere: HTTP, or a protocol

    async def request(self, message: Any) -> Any:
        """Run the handler and return its result. Raises what it raises, or NoHandler."""
        context = self.context.copy()
        result = context.run(self._call_handler, message)
        if not inspect.isawaitable(result):
            return result
        return await context.run(asyncio.create_task, self._await_result(message, result))

    def dispatch(self, message: Any, on_result: Callable[[Any], object], on_failure: Callable[[str], object]) -> None:
        """Do the work of `Protocol.deliver`."""

        async def finish(work: Awaitable[Any]) -> None:
            try:
                on_result(await self._await_result(message, work))
            except Exception as error:
                on_failure(_failure_text(error))
            except asyncio.CancelledError:
                on_failure(_CANCELLED)
                raise

        context = self.context.copy()
        try:
            result = context.run(self._call_handler, message)
            if type(result) not in _SYNC_TYPES and inspect.isawaitable(result):
                context.run(self._spawn, finish(result))
            else:
                on_result(result)
        except Exception as error:
            on_failure(_failure_text(error))

    def _call_handler(self, message: Any) -> Any:
        together = self._together.get(message.type)
        handler = together or self._by_type.get(message.type) or self._by_type.get(DEFAULT_TYPE)
        if handler is None or message.type in self._owners:  # protocols rely on an authenticated sender
            self._record_unhandled(message)
            raise NoHandler(_NO_HANDLER.format(message.type))
        try:
            return handler([message] if together else message)
        except Exception as error:
            self._record_failure(message, error)
            raise

    async def _await_result(self, message: Any, work: Awaitable[Any]) -> Any:
        try:
            return await work
        except Exception as error:
            self._record_failure(message, error)
            raise

    # -- the async handlers

    @property
    def running(self) -> int:
        """The number of async handlers that have not ended."""
        return len(self._running)

    async def drain(self, timeout: float) -> None:
        """Wait for the handlers, then for responses that wait for room, for at most `timeout` seconds."""
        end = clock.monotonic() + timeout
        self.end_grace_period()
        for tasks in (self._running, self.blocked_responses):
            if others := tasks - {asyncio.current_task()}:  # a handler may stop the node
                await asyncio.wait(others, timeout=max(end - clock.monotonic(), 0.0))

    async def cancel(self) -> None:
        """Cancel what still runs and wait for its end."""
        others = (self._running | self.blocked_responses) - {asyncio.current_task()}
        for task in others:
            task.cancel()
        if others:
            await asyncio.wait(others)

    def forget_running(self) -> None:
        """Forget the handlers of a closed loop, which never end."""
        self._running.clear()
        self.blocked_responses.clear()
        self._response_queues.clear()
        self._backpressure = Hold.NONE
        self._grace_period = None
        self._awaiting_handler.clear()

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Start an async handler at once, and count it towards backpressure if it suspends."""
        task = start_eagerly(work, self._loop)
        if not task.done():
            self._running.add(task)
            task.add_done_callback(self._on_done)
            self._update_backpressure()

    def _on_done(self, task: asyncio.Task[None]) -> None:
        self._running.discard(task)
        self._update_backpressure()

    def _update_backpressure(self) -> None:
        """Tell the core if the level has changed. A level ends at a lower count than it begins, to avoid flapping."""
        running = len(self._running) + len(self._awaiting_handler)  # a waiting message counts as a handler
        new = Hold.NONE
        for level, more in _LEVELS:
            if running >= more + (self.max_running // 2 + 1 if self._backpressure >= level else self.max_running):
                new = level
                break
        if new != self._backpressure:
            self._backpressure = new
            if self.core is not None and self.core.running:
                self.core.hold(new)

    # -- responses

    def _respond(self, message: _core.Message, result: Any) -> None:
        try:
            self._send_response(message, result)
        except Exception as error:  # the result cannot be encoded, or its own code (such as a tzinfo) has raised
            self._fail(message, error)

    def _record_failure(self, message: Any, error: Exception) -> None:
        self.counts["handlers_failed"] += 1
        logger.error("The handler of %s failed", message, exc_info=error, extra=_log_fields(message))

    def _fail(self, message: _core.Message, error: Exception) -> None:
        if not isinstance(error, VersionMismatch):  # `Protocol.claim_replaced` has logged the mismatch
            self._record_failure(message, error)
        self._send_response(message, _failure_text(error), failed=True)

    def _record_unhandled(self, message: Any) -> None:
        """Count the message, and log its type once: the sender only learns that the message arrived."""
        self.counts["messages_unhandled"] += 1
        if message.type.startswith(self.quiet_prefixes):
            logger.debug("There is no handler for %.300r", message, extra=_log_fields(message))
        elif message.type not in self._warned_types and len(self._warned_types) < _MAX_WARNINGS:
            self._warned_types.add(message.type)
            logger.warning("There is no handler for %.300s", repr(message), extra=_log_fields(message))

    def _defer_or_refuse(self, message: _core.Message) -> None:
        if self._grace_period is None:
            self._refuse(message)
        else:
            self._awaiting_handler.append(message)
            self._update_backpressure()

    def _refuse(self, message: _core.Message) -> None:
        self._record_unhandled(message)
        self._send_response(message, _NO_HANDLER.format(message.type), failed=True)

    def _send_response(self, message: _core.Message, payload: Any, *, failed: bool = False) -> None:
        if not message._request or self.core is None:
            return
        try:
            self.core.respond(message, payload, failed)
        except SendQueueFull:  # the core takes no more requests from the peer meanwhile
            self.blocked_responses.spawn(self._send_when_room(self.core, message, payload, failed))
        except MessageTooLarge:
            raise
        except NodeError as error:
            logger.debug("The response to %r cannot be sent: %s", message, error)

    async def wait_for_earlier_responses(self, request: _core.Message) -> None:
        """Return when no response to the sender of `request` waits for room on its link."""
        if self.blocked_responses and self.core is not None:
            await asyncio.sleep(0)  # lets the newest blocked response enter the wait queue
            await self._response_queues.retry(self.core, request.sender, lambda: True, priority=request._priority)

    async def _send_when_room(self, core: _core.Node, message: _core.Message, payload: Any, failed: bool) -> None:
        def attempt() -> bool | None:
            try:
                core.respond(message, payload, failed)
            except SendQueueFull:
                return None
            return True

        # Retry one response at a time. If all retried whenever there is room, the cost of encoding would be quadratic.
        with contextlib.suppress(NodeError):
            await self._response_queues.retry(core, message.sender, attempt, priority=message._priority)


def _log_fields(message: Any) -> dict[str, str]:
    return {"peer_id": message.sender, "message_type": message.type}


def _failure_text(error: Exception) -> str:
    """Return what the sender is told. File names may contain surrogates, which UTF-8 cannot encode."""
    return f"{type(error).__name__}: {error}".encode(errors="backslashreplace").decode()
