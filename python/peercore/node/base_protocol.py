"""The lifecycle of a protocol on a node: its message types, timers and tasks, and the events that it gets.

A protocol must leave nothing behind when it is detached or its node stops, and must run again after a restart.
`BaseProtocol` tracks what a subclass starts, and cleans it up. Its own attributes have two leading underscores, so that
they cannot collide with those of users' subclasses. `Node` drives it through these states:

======== ======================================================== =================================================
State    The protocol                                             The state ends when
======== ======================================================== =================================================
idle     is detached, or its node does not run                    it is attached and the node runs
starting may send, set timers and spawn tasks                     `on_start` returns, or raises and makes it idle
started  also gets `on_link` and `on_dial_failed`                 `detach` or `Node.stop` begins
stopping has lost its timers, gets `on_stop`, and may still send  it is detached, or the node's links are closed
======== ======================================================== =================================================
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Self

from peercore import _core
from peercore.base.logs import get_logger
from peercore.base.options import check_seconds
from peercore.base.task_group import TaskGroup
from peercore.node.arguments import check_message_handler
from peercore.node.errors import NodeClosed
from peercore.node.handlers import DEFAULT_TYPE, Handler, Handlers
from peercore.node.runtime import Runtime
from peercore.node.send_queues import SendQueues

logger = get_logger("peercore.node")


class Timer:
    """The handle of a timer, which `Protocol.call_later` and `Protocol.every` return."""

    def __init__(self, active: dict[Timer, asyncio.TimerHandle]) -> None:
        self._active = active

    def cancel(self) -> None:
        """Prevent further calls of the callback. A call that has already begun continues."""
        if handle := self._active.pop(self, None):
            handle.cancel()


class Protocols:
    """The protocols of one node, and the parts of the node that they share. Passes the node's events on to them."""

    def __init__(self, runtime: Runtime, handlers: Handlers, queues: SendQueues) -> None:
        self.runtime = runtime
        self.handlers = handlers
        self.queues = queues
        self.attached: list[BaseProtocol] = []
        self.link_callbacks: list[Callable[[str, bool], object]] = []  # the callbacks of `Node.on_link`
        self.linked: set[str] = set()  # the peers whose link was last reported as open

    def assign(self, message_type: str, handler: Handler, together: bool, owner: BaseProtocol | None = None) -> None:
        """Set the handler of a type, and report that. Without an owner, the handler is the application's."""
        self.handlers.assign(message_type, handler, together, owner)
        for protocol in self.attached:
            protocol._type_claimed(message_type, owner)

    def report_link(self, peer_id: str, up: bool) -> None:
        """Report that a link has opened or closed, first to the protocols and then to the application."""
        if up == (peer_id in self.linked):  # one link has replaced another, or a handshake has failed
            return
        self.linked ^= {peer_id}  # adds the peer if the link is up, and removes it otherwise
        for protocol in list(self.attached):
            protocol._link_changed(peer_id, up)
        self.handlers.notify("on_link", self.link_callbacks, peer_id, up)

    def report_links_down(self) -> None:
        """Report all open links as closed."""
        for peer_id in list(self.linked):
            self.report_link(peer_id, False)


class BaseProtocol:
    """A protocol that does not know its `Node`. The node's own protocols derive from it, and so does `Protocol`."""

    def __init__(self, protocols: Protocols | None) -> None:
        if protocols is not None:  # a unit test may give a `Protocol` a fake node, which has none
            self.__protocols = protocols
            self.__runtime = protocols.runtime
            self.__handlers = protocols.handlers
        self.__claims: dict[str, tuple[Handler, bool]] = {}  # message type -> the handler and `together`
        self.__timers: dict[Timer, asyncio.TimerHandle] = {}
        self.__tasks = TaskGroup()
        self._undo_at_stop: list[Callable[[], object]] = []  # clean-ups, run in reverse order on becoming idle
        self.__running = False  # the protocol is not idle
        self.__started = False  # the protocol is in the state started
        self._after_on_stop: list[Callable[[], object]] = []  # run after `on_stop`, while sending still works

    # -- for subclasses to override

    def on_start(self) -> None:
        """Override this method to set timers and spawn tasks when the protocol starts.

        An exception makes `attach` or `Node.start` fail.
        """

    def on_stop(self) -> None:
        """Override this method to act when the protocol stops.

        It is called by `detach`, and at the beginning of `Node.stop`. Messages that it posts are still sent.
        """

    def on_link(self, peer_id: str, up: bool) -> Awaitable[None] | None:
        """Override this method, sync or async, to learn when a link opens or closes.

        The arguments are those of a callback of `Node.on_link`. The node calls the method between `on_start` and
        `on_stop`. It first reports the links that are already open.
        """
        return None

    def on_dial_failed(self, peer_id: str, address: str, cause: str) -> Awaitable[None] | None:
        """Override this method, sync or async, to learn of each failed dial to a given peer id.

        The node keeps dialling while messages wait for the peer.

        Parameters
        ----------
        cause
            ``"refused"`` means that the peer has proved its id and then turned this node away, because of its ``allow``
            or a limit on links. ``"gone"`` means that nothing listens at the address, that another node listens there,
            or that the relay at the address has just seen the peer go. ``"other"`` stands for any other cause, such as
            a timeout or a relay that is down.
        """
        return None

    def node_stats(self) -> dict[str, int]:
        """Override this method to return counters that `Node.get_stats` includes while the protocol runs."""
        return {}

    async def find_addresses(self, peer_id: str) -> list[str]:
        """Override this method to return the addresses at which a peer may be, with the best address first.

        The node calls the method while messages wait for a peer that has no working address. It repeats the call with
        backoff, and gives each call at most ``connection_timeout`` seconds. It dials the returned addresses after those
        from `Node.add_peer`. If no protocol knows the peer, the messages fail with `UnknownPeer`.
        """
        return []

    # -- lifecycle

    @property
    def running(self) -> bool:
        """Whether the protocol is attached to a running node. It stays True until the node has finished stopping."""
        return self.__running

    @property
    def has_outlived_its_loop(self) -> bool:
        """Whether the node's event loop was closed before the node was stopped."""
        return self.__runtime.has_outlived_its_loop()

    def attached[Result](self, kind: type[Result]) -> list[Result]:
        """Return the protocols on this node that are instances of the class `kind`."""
        return [protocol for protocol in self.__protocols.attached if isinstance(protocol, kind)]

    def attach(self) -> None:
        """Attach the protocol to its node, and claim its message types.

        The protocol starts at once if the node is running. Otherwise it starts with the node.

        Raises
        ------
        MessageTypeInUse
            One of the types already has a handler on this node. No type is claimed in that case.
        RuntimeError
            The protocol is already attached.
        """
        if self in self.__protocols.attached:
            raise RuntimeError(f"this {type(self).__name__} is attached already: call detach() first")
        try:
            self.__protocols.attached.append(self)
            for message_type, (handler, together) in self.__claims.items():
                self.__protocols.assign(message_type, handler, together, owner=self)
            if self.__runtime.live_core() is not None and not self.__runtime.has_outlived_its_loop():
                self._node_started()
        except BaseException:
            self.detach()
            raise

    def detach(self) -> None:
        """Stop the protocol, cancel its timers and tasks, and release its message types.

        The call does not wait for the tasks to end. It does nothing if the protocol is not attached.
        """
        if self in self.__protocols.attached:
            self.__protocols.attached.remove(self)
            self._node_stopped()
            self.__handlers.release(self)

    # `start` and `stop` call `__aenter__` and `__aexit__`, and not the reverse, because a subclass may define a `start`
    # with another meaning.
    async def start(self) -> None:
        """Attach and start the protocol, as entering ``async with`` does."""
        await self.__aenter__()

    async def stop(self) -> None:
        """Detach the protocol and wait for its tasks, as leaving ``async with`` does. You can call it at any time."""
        await self.__aexit__(None, None, None)

    async def __aenter__(self) -> Self:
        self.attach()
        return self

    async def __aexit__(self, *exception: object) -> None:
        self.detach()
        if tasks := self._node_stopped():
            await asyncio.wait(tasks)

    # -- receiving

    def claim(self, message_type: str, handler: Handler, *, together: bool = False) -> None:
        """Set the protocol's handler for a message type. The arguments are those of `Node.on`.

        The handler applies while the protocol is attached, and nobody else can replace it during that time. It receives
        only messages that arrive over a link, so their ``sender`` is authenticated.

        Raises
        ------
        MessageTypeInUse
            The protocol is attached, and another protocol or the application already has a handler for the type.
        ValueError
            The type is ``"*"``.
        """
        check_message_handler(message_type, handler, together)
        if message_type == DEFAULT_TYPE:
            raise ValueError('a protocol cannot claim "*": name each of its message types')
        if self in self.__protocols.attached:
            self.__protocols.assign(message_type, handler, together, owner=self)
        self.__claims[message_type] = handler, together

    def add_receive_hook(self, hook: _core.ReceiveHook) -> None:
        """Let a C++ ``ReceiveHook`` see and consume messages before they are decoded, until the protocol stops."""
        self.__loop()  # raises NodeClosed unless the protocol is running
        core = self.__runtime.core
        assert core is not None
        core.add_hook(hook)
        self._undo_at_stop.append(lambda: core.remove_hook(hook) if core is self.__runtime.core else None)

    def can_deliver(self, message_type: str) -> bool:
        """Return whether `deliver` would find a handler of the application for a message of this type."""
        return self.__handlers.has_handler(message_type)

    def deliver(self, message: Any, on_result: Callable[[Any], object], on_failure: Callable[[str], object]) -> None:
        """Run the application's handler for a message that this protocol has carried.

        Parameters
        ----------
        message
            An object with the attributes of a `peercore.Message`.
        on_result
            A function that receives the handler's result.
        on_failure
            A function that receives an error text for the sender. It is called if there is no handler, if the handler
            is cancelled, or if the handler or `on_result` raises an exception.
        """
        self.__handlers.dispatch(message, on_result, on_failure)

    async def wait_for_earlier_responses(self, request: _core.Message) -> None:
        """Wait until the earlier responses to the sender of `request` have found room in the send queue.

        Await this method in a handler before you build a large response. Responses to a slow peer then do not pile up
        in memory.
        """
        await self.__handlers.wait_for_earlier_responses(request)

    # -- sending, beyond the node's methods

    def send_nowait(
        self, peer_id: str, message_type: str, *payloads: Any, undo: list[Callable[[], object]] | None = None
    ) -> int:
        """Queue one message for each payload while the peer's send queue has room, and return how many were queued.

        The caller gets no confirmation of these messages. If other senders already wait for room, nothing is queued.

        Parameters
        ----------
        undo
            A list to which the method appends a function. That function withdraws the messages that have not left this
            node yet.

        Raises
        ------
        UnknownPeer
            The node knows no address of the peer, and has no link to it.
        MessageTooLarge
            A message is larger than 64 MiB.
        NodeClosed
            The protocol is not running.
        """
        core = self._node_core()
        if peer_id in self.__protocols.queues.waiters:
            return 0
        return core.send_nowait(peer_id, message_type, list(payloads), undo)

    def add_send_hook(self, hook: Callable[[str], None]) -> None:
        """Make the node call ``hook(peer_id)`` before it sends to an unknown peer or to a peer with a URL.

        The hook may add that peer with `Node.add_peer`. The node may also call the hook for other peers, but does not
        always do so. The hook applies until the protocol stops.
        """
        self.__loop()  # raises NodeClosed unless the protocol is running
        self.__runtime.send_hooks.append(hook)
        self._undo_at_stop.append(lambda: self.__runtime.send_hooks.remove(hook))

    def relay_to_punch_through(self, peer_id: str) -> tuple[str, bool] | None:
        """Return the address of the relay that carries the link to a peer, and whether this node dialled that link.

        Hole punching uses these two values. The result is None if the link does not go over a relay, or if the peer
        does not support hole punching.
        """
        core = self.__runtime.live_core()
        return None if core is None else core.relay_of(peer_id)

    def if_unreachable(self, peer_id: str, callback: Callable[[], object]) -> None:
        """Dial a peer that has no link, and call ``callback()`` if the first attempt fails.

        Queued messages keep waiting for the peer after that failure. The method does nothing if the peer has a link.
        """

        def on_done(attempt: _core.LoopFuture) -> None:
            if attempt.exception() is not None and self.__running:
                self.__call(callback)

        if (attempt := self._node_core().await_link(peer_id)) is not None:
            attempt.add_done_callback(on_done)

    def expect(self, peer_id: str) -> Callable[[], None]:
        """Exempt a peer from backpressure until you call the returned function.

        Use this method while you wait for a response that arrives as a one-way message. Without the exemption, busy
        handlers could keep the node from reading the very message that they wait for. A pending `Node.request` exempts
        its peer in the same way.
        """
        core = self._node_core()
        core.expect(peer_id, True)
        return lambda: core.expect(peer_id, False) if core.running else None

    # -- timers and tasks; these raise NodeClosed unless the protocol is running

    def call_later(self, delay: float, callback: Callable[[], object]) -> Timer:
        """Call a sync or async `callback` once, after `delay` seconds. The returned `Timer` can cancel the call."""
        timer = Timer(self.__timers)
        loop = self.__loop()

        def fire() -> None:
            del self.__timers[timer]
            self.__call(callback)

        self.__timers[timer] = loop.call_later(delay, fire)
        return timer

    def every(self, interval: float, callback: Callable[[], object]) -> Timer:
        """Call a sync or async `callback` every `interval` seconds, until the returned `Timer` is cancelled.

        The first call comes after one interval. A call is skipped if the previous call is still running.
        """
        check_seconds("interval", interval)
        timer = Timer(self.__timers)
        loop = self.__loop()

        def fire(last: asyncio.Task[None] | None) -> None:
            # Schedule first, so that the callback can cancel the timer. The lambda sees the `last` assigned below.
            self.__timers[timer] = loop.call_later(interval, lambda: fire(last))
            if last is None or last.done():
                last = self.__call(callback)

        self.__timers[timer] = loop.call_later(interval, fire, None)
        return timer

    def spawn[Result](self, work: Coroutine[Any, Any, Result]) -> asyncio.Task[Result]:
        """Run a coroutine as a task of this protocol, and return the task. An exception in the task is logged.

        `detach` cancels the task. A node that stops cancels the task after its handlers have finished.
        """
        try:
            loop = self.__loop()
        except NodeClosed:
            work.close()
            raise
        task = self.__tasks.keep(self.__handlers.context.copy().run(loop.create_task, work))
        task.add_done_callback(self.__on_task_done)
        return task

    def __on_task_done(self, task: asyncio.Task[Any]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            logger.error("A task of %s failed", type(self).__name__, exc_info=error)

    def __call(self, callback: Callable[..., object], *arguments: object) -> asyncio.Task[None] | None:
        """Run a callback and log its exception. If the callback is async, return the task that runs it."""
        try:
            result = self.__handlers.context.copy().run(callback, *arguments)
            if inspect.isawaitable(result):
                return self.spawn(result if inspect.iscoroutine(result) else _await(result))
        except Exception:
            logger.exception("A callback of %s failed", type(self).__name__)
        return None

    def __loop(self) -> asyncio.AbstractEventLoop:
        """Return the node's loop, which may be paused. Raises NodeClosed."""
        if not self.__running or self.__runtime.loop is None:
            raise NodeClosed(f"this {type(self).__name__} is not running: attach it and start its node")
        return self.__runtime.loop

    def _node_core(self) -> _core.Node:
        """Return the node's core. Raises NodeClosed unless the protocol is running."""
        self.__loop()
        return self.__runtime.require_core()

    # -- called by the node

    @property
    def _is_started(self) -> bool:
        """Whether `on_start` has returned, and `on_stop` is yet to be called."""
        return self.__started

    def _node_started(self) -> None:
        if not self.__running:
            self.__running = True
            self.__handlers.context.copy().run(self.on_start)
            self.__started = True
            for peer_id in list(self.__protocols.linked):
                self._link_changed(peer_id, True)

    def _type_claimed(self, message_type: str, owner: BaseProtocol | None) -> None:
        """Do nothing. `Protocol` passes this event to its `on_type_claimed`."""

    def _link_changed(self, peer_id: str, up: bool) -> None:
        if self.__started:
            self.__call(self.on_link, peer_id, up)

    def _dial_failed(self, peer_id: str, address: str, cause: str) -> None:
        if self.__started:
            self.__call(self.on_dial_failed, peer_id, address, cause)

    def _node_stopping(self) -> None:
        self.__cancel_timers()
        if self.__started:
            self.__started = False
            self.__call(self.on_stop)
            for callback in self._after_on_stop:
                self.__call(callback)

    def _node_stopped(self) -> set[asyncio.Task[Any]]:
        """Cancel what is left, and return the tasks that have yet to end."""
        self._node_stopping()
        was_running = self.__running
        self.__running = False
        self.__cancel_timers()
        while self._undo_at_stop:
            self._undo_at_stop.pop()()
        # Cancel the tasks only once, because a second cancellation would interrupt their clean-up.
        return self.__tasks.cancel() if was_running else self.__tasks.others()

    def __cancel_timers(self) -> None:
        for timer in list(self.__timers):
            timer.cancel()


async def _await(work: Awaitable[object]) -> None:
    await work
