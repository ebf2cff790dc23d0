"""The interface on which onion routing, and any other protocol, runs on a node."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from typing import TYPE_CHECKING, Any, TypeVar

from peercore import _core
from peercore.base.log_throttle import LogThrottle
from peercore.base.logs import get_logger
from peercore.base.options import check_seconds, check_text
from peercore.base.task_group import TaskGroup
from peercore.node.arguments import check_message_handler, read_addresses
from peercore.node.errors import NodeClosed, version_mismatch
from peercore.node.handlers import DEFAULT_TYPE, Handler
from peercore.node.knocks import KnockHandler, KnockResponder, knock
from peercore.transports.addresses import advertised, public_form

if TYPE_CHECKING:
    from peercore.node.node import Node

logger = get_logger("peercore.node")

_Self = TypeVar("_Self", bound="Protocol")
_Result = TypeVar("_Result")


class Timer:
    """The handle of a timer, which `Protocol.call_later` and `Protocol.every` return."""

    def __init__(self, active: dict[Timer, asyncio.TimerHandle]) -> None:
        self._active = active

    def cancel(self) -> None:
        """Prevent further calls of the callback. A call that has already begun continues."""
        if handle := self._active.pop(self, None):
            handle.cancel()


class Protocol:
    """The base class for a protocol on a node. A protocol owns message types, timers and tasks.

    A protocol runs while it is attached to a running node, and runs again when that node restarts. To attach and detach
    it, use ``async with``, or call `start` and `stop`. docs/advanced/nodes.md shows how to write a protocol.

    A protocol sends with the methods of ``self.node``, such as `Node.send`, `Node.request` and `Node.post`. Its timers
    and tasks end when it stops. `call_later`, `every` and `spawn` raise `NodeClosed` while it is not running.

    The protocol's callbacks run on the node's event loop, in a copy of the `contextvars` context in which the node was
    started. Their exceptions are logged.
    """

    def __init__(self, node: Node) -> None:
        if not hasattr(node, "_protocols") and hasattr(getattr(node, "node", None), "_protocols"):
            raise TypeError(f"{type(self).__name__} runs on a Node: give it the `.node` of the {type(node).__name__}")
        self.node = node
        self.__handlers: dict[str, tuple[Handler, bool]] = {}
        self.__timers: dict[Timer, asyncio.TimerHandle] = {}
        self.__tasks = TaskGroup()
        self.__hooks: list[_core.ReceiveHook] = []
        self.__undo_at_stop: list[Callable[[], object]] = []
        self.__running = self.__started = False
        self._after_on_stop: list[Callable[[], object]] = []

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
        """Override this method, plain or async, to learn when a link opens or closes.

        The arguments are those of a callback of `Node.on_link`. The node calls the method between `on_start` and
        `on_stop`. It first reports the links that are already open.
        """
        return None

    def on_dial_failed(self, peer_id: str, address: str, cause: str) -> Awaitable[None] | None:
        """Override this method, plain or async, to learn of each failed dial to a given peer id.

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

    def on_type_claimed(self, message_type: str, owner: Protocol | None) -> None:
        """Override this method to learn when a message type gets a handler, while this protocol is attached.

        `owner` is the protocol that has claimed the type, or None if the application has set the handler.
        """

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

    # -- addresses

    def advertised_addresses(self) -> list[str]:
        """Return the node's addresses in a form that others can dial.

        The host's own addresses take the place of ``0.0.0.0``. Loopback addresses come last, and passwords are removed.
        """
        return advertised(self.node.addresses)

    def learn_addresses(self, peer_id: str, addresses: Iterable[str]) -> None:
        """Give the node untrusted hints of where a peer is. The node dials them when no other address works.

        The node keeps the newest eight hints of each peer, for up to 10,000 peers. It skips malformed addresses, Unix
        sockets, addresses with a password, and the schemes of plug-ins that are not in use. The peer appears in
        `Node.peers` once something is sent to it.
        """
        self.node._connector.learn(peer_id, addresses)

    def added_peers(self) -> set[str]:
        """Return the ids of the peers that the application has given to `Node.add_peer`, except those with a URL."""
        return set(self.node._peer_table.added)

    def url_of(self, peer_id: str) -> str | None:
        """Return the URL of a peer that the node reaches by HTTP, or None for any other peer."""
        peer = self.node._http.peers.get(peer_id)
        return None if peer is None else peer.url

    async def addresses_behind(self, url: str, peer_id: str) -> list[str]:
        """Ask the HTTP service at `url` for the addresses at which the node `peer_id` accepts links, and return them.

        Raises
        ------
        ValueError
            The URL is invalid.
        """
        return await self.node._http.ask_for_addresses(peer_id, url)

    def add_send_hook(self, hook: Callable[[str], None]) -> None:
        """Make the node call ``hook(peer_id)`` before it sends to an unknown peer or to a peer with a URL.

        The hook may add that peer with `Node.add_peer`. The node may also call the hook for other peers, but does not
        always do so. The hook applies until the protocol stops.
        """
        self.__loop()
        self.node._runtime.send_hooks.append(hook)
        self.__undo_at_stop.append(lambda: self.node._runtime.send_hooks.remove(hook))

    def set_listen(self, addresses: str | Iterable[str] | None, *, with_quic: bool = False) -> None:
        """Replace the addresses that the node was given as ``listen``. The change applies from the node's next start.

        With `with_quic` and the extra ``quic``, the node also listens on QUIC at the host and port of each TCP address.
        """
        self.node._connector.adds_quic = with_quic
        self.node._listen = [] if addresses is None else read_addresses(addresses)

    def add_listener(self, address: str) -> str:
        """Make the node listen at one more TCP, TLS or Unix address until the node stops.

        The result is that address with its real port.
        """
        bound = self.__core().listen(address)
        self.node.transport_host.add_address(bound)
        return bound

    # -- links

    def address_in_use(self, peer_id: str) -> str | None:
        """Return the address at which this node dialled its current or latest link to the peer.

        The result is None if the peer dialled that link, or if the node is not running.
        """
        core = self.node._runtime.live_core()
        return None if core is None else core.address_in_use(peer_id)

    def relay_to_punch_through(self, peer_id: str) -> tuple[str, bool] | None:
        """Return the address of the relay that carries the link to a peer, and whether this node dialled that link.

        Hole punching uses these two values. The result is None if the link does not go over a relay, or if the peer
        does not support hole punching.
        """
        core = self.node._runtime.live_core()
        return None if core is None else core.relay_of(peer_id)

    def dial_nowait(self, address: str, peer_id: str) -> None:
        """Begin to dial a peer at an address, and return without waiting.

        The node reports the outcome to `on_link` or `on_dial_failed`.

        Raises
        ------
        ValueError
            The address or the peer id is invalid.
        """
        self.__core().dial_nowait(self.node._connector.transports.check(address), peer_id)

    def release_link(self, peer_id: str) -> bool:
        """Close the link to a peer in an orderly way. Neither side dials again until it has something to send.

        Returns
        -------
        bool
            False means that the link stays open, because a message has yet to leave or a response is outstanding.
        """
        core = self.node._runtime.live_core()
        return core is None or core.release_link(peer_id)

    def serve_as_relay(self) -> None:
        """Make the node's TCP, Unix and WebSocket listeners also serve as a relay, until the protocol stops.

        The peers that the node's ``allow`` admits may hold reservations. To end a peer's reservations, make ``allow``
        refuse the peer, and then call `Node.remove_peer`.
        """
        core = self.__core()
        core.set_relaying(True)
        self.__undo_at_stop.append(lambda: core.set_relaying(False) if core.running else None)

    # -- knocks

    async def knock(self, address: str, peer_id: str, request: bytes) -> bytes:
        """Send one request to a peer on a separate connection, and return the response.

        A knock is not a link. Neither node consults its ``allow``, and a link between the two nodes is not disturbed.
        Both nodes still prove their peer ids, and the network key applies.

        The request and the response can each have at most 16,000 bytes. Connecting may take ``connection_timeout``
        seconds, and the rest of the exchange may take as long again.

        Raises
        ------
        ConnectionError
            The peer is not at the address, does not accept knocks, or has not responded in time.
        ValueError
            The address or the peer id is invalid, or the request is too long. The address may have come from the
            network, so it is also invalid if it has a password, or the scheme of a plug-in that is not in use.
        """
        check_text(address=address, peer_id=peer_id)
        if not self.node._connector.transports.may_learn(address):
            raise ValueError(
                f"cannot knock at {public_form(address)!r}: it is malformed, not safe to dial, "
                "or needs a plug-in on whose scheme this node does not listen"
            )
        return await knock(self.__core(), address, peer_id, request)

    def answer_knocks(self, handler: KnockHandler) -> None:
        """Respond to each `knock` with the result of ``await handler(peer_id, request)``, until the protocol stops.

        Any node may knock, even one that ``allow`` refuses. If the handler raises an exception or takes longer than
        ``connection_timeout``, the connection closes without a response.

        Raises
        ------
        RuntimeError
            The node already has a handler for knocks.
        """
        core, connector = self.__core(), self.node._connector
        if connector.knock_responder is not None:
            raise RuntimeError("a protocol on this node answers knocks already")
        responder = connector.knock_responder = KnockResponder(
            core, handler, self.spawn, connector.host.connection_timeout
        )

        def stop() -> None:
            connector.knock_responder = None
            responder.close()

        self.__undo_at_stop.append(stop)

    # -- lifecycle

    @property
    def running(self) -> bool:
        """Whether the protocol is attached to a running node. It stays True until the node has finished stopping."""
        return self.__running

    @property
    def has_outlived_its_loop(self) -> bool:
        """Whether the node's event loop was closed before the node was stopped."""
        return self.node._runtime.has_outlived_its_loop()

    def attached(self, kind: type[_Result]) -> list[_Result]:
        """Return the protocols on this node that are instances of the class `kind`."""
        return [protocol for protocol in self.node._protocols if isinstance(protocol, kind)]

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
        if self in self.node._protocols:
            raise RuntimeError(f"this {type(self).__name__} is attached already: call detach() first")
        try:
            self.node._protocols.append(self)
            for message_type, (handler, together) in self.__handlers.items():
                self.node._assign(message_type, handler, together, owner=self)
            if self.node._runtime.live_core() is not None and not self.node._runtime.has_outlived_its_loop():
                self._node_started()
        except BaseException:
            self.detach()
            raise

    def detach(self) -> None:
        """Stop the protocol, cancel its timers and tasks, and release its message types.

        The call does not wait for the tasks to end. It does nothing if the protocol is not attached.
        """
        if self in self.node._protocols:
            self.node._protocols.remove(self)
            self._node_stopped()
            self.node._handlers.release(self)

    # These call `async with`'s methods and not the reverse, since a subclass may have a `start` of another meaning.
    async def start(self) -> None:
        """Attach and start the protocol, as entering ``async with`` does."""
        await self.__aenter__()

    async def stop(self) -> None:
        """Detach the protocol and wait for its tasks, as leaving ``async with`` does. You can call it at any time."""
        await self.__aexit__(None, None, None)

    async def __aenter__(self: _Self) -> _Self:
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
        if self in self.node._protocols:
            self.node._assign(message_type, handler, together, owner=self)
        self.__handlers[message_type] = handler, together

    def claim_replaced(self, message_type: str, protocol: str, old: int, new: int) -> None:
        """Claim the message type of an older version of this protocol, and refuse the messages of that type.

        The node logs such a message as an error that names both versions. A request fails with the same text. A message
        without a payload is not logged, so a node of the new version can send one to learn a peer's version.

        Parameters
        ----------
        message_type
            The type that the older version uses.
        protocol
            The protocol's name in the text of the error.
        old, new
            The numbers of the older version and of this version.
        """
        throttle = LogThrottle(3, 60.0)

        def refuse(message: Any) -> None:
            error = version_mismatch(protocol, message.sender, old, new)
            if message.payload is not None and throttle.admit() is not None:
                logger.error("A message is refused, because %s", error)
            raise error

        self.claim(message_type, refuse)

    def add_receive_hook(self, hook: _core.ReceiveHook) -> None:
        """Let a C++ ``ReceiveHook`` see and consume messages before they are decoded, until the protocol stops."""
        self.__loop()
        assert self.node._core is not None
        self.node._core.add_hook(hook)
        self.__hooks.append(hook)

    def can_deliver(self, message_type: str) -> bool:
        """Return whether `deliver` would find a handler of the application for a message of this type."""
        return self.node._handlers.has_handler(message_type)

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
        self.node._handlers.dispatch(message, on_result, on_failure)

    async def wait_for_earlier_responses(self, request: _core.Message) -> None:
        """Wait until the earlier responses to the sender of `request` have found room in the send queue.

        Await this method in a handler before you build a large response. Responses to a slow peer then do not pile up
        in memory.
        """
        await self.node._handlers.wait_for_earlier_responses(request)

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
        core = self.__core()
        if peer_id in self.node._waiters:
            return 0
        return core.send_nowait(peer_id, message_type, list(payloads), undo)

    def if_unreachable(self, peer_id: str, callback: Callable[[], object]) -> None:
        """Dial a peer that has no link, and call ``callback()`` if the first attempt fails.

        Queued messages keep waiting for the peer after that failure. The method does nothing if the peer has a link.
        """

        def on_done(attempt: _core.LoopFuture) -> None:
            if attempt.exception() is not None and self.__running:
                self.__call(callback)

        if (attempt := self.__core().await_link(peer_id)) is not None:
            attempt.add_done_callback(on_done)

    def expect(self, peer_id: str) -> Callable[[], None]:
        """Exempt a peer from backpressure until you call the returned function.

        Use this method while you wait for a response that arrives as a one-way message. Without the exemption, busy
        handlers could keep the node from reading the very message that they wait for. A pending `Node.request` exempts
        its peer in the same way.
        """
        core = self.__core()
        core.expect(peer_id, True)
        return lambda: core.expect(peer_id, False) if core.running else None

    # -- timers and tasks; these raise NodeClosed unless the protocol is running

    def call_later(self, delay: float, callback: Callable[[], object]) -> Timer:
        """Call a plain or async `callback` once, after `delay` seconds. The returned `Timer` can cancel the call."""
        timer, loop = Timer(self.__timers), self.__loop()

        def fire() -> None:
            del self.__timers[timer]
            self.__call(callback)

        self.__timers[timer] = loop.call_later(delay, fire)
        return timer

    def every(self, interval: float, callback: Callable[[], object]) -> Timer:
        """Call a plain or async `callback` every `interval` seconds, until the returned `Timer` is cancelled.

        The first call comes after one interval. A call is skipped if the previous call is still running.
        """
        check_seconds("interval", interval)
        timer, loop = Timer(self.__timers), self.__loop()

        def fire(last: asyncio.Task[None] | None) -> None:
            self.__timers[timer] = loop.call_later(interval, lambda: fire(last))
            if last is None or last.done():
                last = self.__call(callback)

        self.__timers[timer] = loop.call_later(interval, fire, None)
        return timer

    def spawn(self, work: Coroutine[Any, Any, _Result]) -> asyncio.Task[_Result]:
        """Run a coroutine as a task of this protocol, and return the task. An exception in the task is logged.

        `detach` cancels the task. A node that stops cancels the task after its handlers have finished.
        """
        try:
            loop = self.__loop()
        except NodeClosed:
            work.close()
            raise
        task = self.__tasks.keep(self.node._handlers.context.copy().run(loop.create_task, work))
        task.add_done_callback(self.__on_task_done)
        return task

    def __on_task_done(self, task: asyncio.Task[Any]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            logger.error("A task of %s failed", type(self).__name__, exc_info=error)

    def __call(self, callback: Callable[..., object], *arguments: object) -> asyncio.Task[None] | None:
        try:
            result = self.node._handlers.context.copy().run(callback, *arguments)
            if inspect.isawaitable(result):
                return self.spawn(result if inspect.iscoroutine(result) else _await(result))
        except Exception:
            logger.exception("A callback of %s failed", type(self).__name__)
        return None

    def __loop(self) -> asyncio.AbstractEventLoop:
        """Return the node's loop, which may be paused. Raises NodeClosed."""
        if not self.__running or self.node._runtime.loop is None:
            raise NodeClosed(f"this {type(self).__name__} is not running: attach it and start its node")
        return self.node._runtime.loop

    def __core(self) -> _core.Node:
        self.__loop()
        return self.node._runtime.require_core()

    # -- called by the node

    @property
    def _is_started(self) -> bool:
        """Whether `on_start` has returned, and `on_stop` is yet to be called."""
        return self.__started

    def _node_started(self) -> None:
        if not self.__running:
            self.__running = True
            self.node._handlers.context.copy().run(self.on_start)
            self.__started = True
            for peer_id in list(self.node._linked):
                self._link_changed(peer_id, True)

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
        was_running, self.__running = self.__running, False
        self.__cancel_timers()
        while self.__undo_at_stop:
            self.__undo_at_stop.pop()()
        hooks, self.__hooks = self.__hooks, []
        if (core := self.node._core) is not None:
            for hook in hooks:
                core.remove_hook(hook)
        # A second cancellation would interrupt their clean-up.
        return self.__tasks.cancel() if was_running else self.__tasks.others()

    def __cancel_timers(self) -> None:
        for timer in list(self.__timers):
            timer.cancel()


async def _await(work: Awaitable[object]) -> None:
    await work
