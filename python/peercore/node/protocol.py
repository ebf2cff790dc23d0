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
    """What `Protocol.call_later` and `Protocol.every` return."""

    def __init__(self, active: dict[Timer, asyncio.TimerHandle]) -> None:
        self._active = active

    def cancel(self) -> None:
        """Prevent further calls. One that has begun goes on."""
        if handle := self._active.pop(self, None):
            handle.cancel()


class Protocol:
    """Base class of a protocol on a node: it owns message types, timers and tasks, which end when it does.

    It runs while it is attached and its node runs, also again after a restart of the node. ``async with``, or
    `start` and `stop`, attach and detach it. It sends with ``self.node.send``, ``request`` and ``post``. Its callbacks
    run on the node's event loop, in a copy of the context in which the node was started; their exceptions are logged.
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

    # -- for subclasses to override

    def on_start(self) -> None:
        """Set timers and spawn tasks here. An exception fails `attach` or `Node.start`."""

    def on_stop(self) -> None:
        """Called at `detach` and at the beginning of `Node.stop`. What is posted here is still sent."""

    def on_link(self, peer_id: str, up: bool) -> Awaitable[None] | None:
        """As a callback of `Node.on_link`, from `on_start` to `on_stop`; first for the links that are open already."""
        return None

    def on_dial_failed(self, peer_id: str, address: str, cause: str) -> Awaitable[None] | None:
        """Called for each failed dial that named a peer. The node goes on dialling while messages wait.

        Parameters
        ----------
        cause
            "refused": the peer proved its id and turned this node away, by its `allow` or a limit on links.
            "gone": nothing listens at this address, another node does, or the relay there has just seen the peer go.
            "other": anything else, such as a timeout or a relay that is down.
        """
        return None

    def on_type_claimed(self, message_type: str, owner: Protocol | None) -> None:
        """Called while attached, when a message type gets a handler: a protocol's, or (None) the application's."""

    def node_stats(self) -> dict[str, int]:
        """Return counters to add to `Node.get_stats`."""
        return {}

    async def find_addresses(self, peer_id: str) -> list[str]:
        """Return where a peer may be, the best first; they are used after those from `Node.add_peer`.

        The node asks while messages wait for a peer that has no address, or none that works: again with back-off,
        and for `connection_timeout` at most. If no protocol knows the peer, the messages fail with UnknownPeer.
        """
        return []

    # -- addresses

    def advertised_addresses(self) -> list[str]:
        """Return the node's addresses, fit to tell others: the host's own for 0.0.0.0, loopback last, no passwords."""
        return advertised(self.node.addresses)

    def learn_addresses(self, peer_id: str, addresses: Iterable[str]) -> None:
        """Give the node untrusted hints of where a peer is, to be dialled when no other address works.

        The newest eight are kept, for 10,000 peers. Bad ones are skipped, and so are Unix sockets, passwords, and
        schemes of plug-ins that are not in use. The peer appears in `Node.peers` once something is sent to it.
        """
        self.node._connector.learn(peer_id, addresses)

    def added_peers(self) -> set[str]:
        """Return the nodes whose addresses the application has given to `Node.add_peer`."""
        return set(self.node._added)

    def url_of(self, peer_id: str) -> str | None:
        """Return the URL at which the node reaches a v1.2 service, or None if it has none."""
        peer = self.node._http.peers.get(peer_id)
        return None if peer is None else peer.url

    async def addresses_behind(self, url: str, peer_id: str) -> list[str]:
        """Ask the HTTP service at `url` where the node `peer_id` takes links. Raises ValueError for a bad URL."""
        return await self.node._http.ask_for_addresses(peer_id, url)

    def add_send_hook(self, hook: Callable[[str], None]) -> None:
        """Have `hook` called with the peer id before each send, until the protocol stops. It may add that peer."""
        self.__loop()
        self.node._before_send.append(hook)
        self.__undo_at_stop.append(lambda: self.node._before_send.remove(hook))

    def set_listen(self, addresses: str | Iterable[str] | None, *, with_quic: bool = False) -> None:
        """Replace the node's `listen`, from its next start on.

        With `with_quic` and the extra ``quic``, it also listens on QUIC at the host and port of each TCP address.
        """
        self.node._connector.adds_quic = with_quic
        self.node._listen = [] if addresses is None else read_addresses(addresses)

    def add_listener(self, address: str) -> str:
        """Listen at one more TCP, TLS or Unix address until the node stops, and return it with its port."""
        bound = self.__core().listen(address)
        self.node.transport_host.add_address(bound)
        return bound

    # -- links

    def address_in_use(self, peer_id: str) -> str | None:
        """Return the address at which the node dialled the peer's link, or its last one. None if the peer dialled."""
        core = self.__live_core()
        return None if core is None else core.address_in_use(peer_id)

    def relay_to_punch_through(self, peer_id: str) -> tuple[str, bool] | None:
        """Return the relay of a link and whether this node dialled. None without one, or if the peer cannot punch."""
        core = self.__live_core()
        return None if core is None else core.relay_of(peer_id)

    def dial_nowait(self, address: str, peer_id: str) -> None:
        """Begin what `Node.dial` does. `on_link` or `on_dial_failed` gets the outcome. Raises ValueError."""
        self.__core().dial_nowait(self.node._connector.transports.check(address), peer_id)

    def release_link(self, peer_id: str) -> bool:
        """Close a link in good order. Neither side dials again until it has something to send.

        Returns False if the link stays, because a message has yet to leave or a response is outstanding.
        """
        core = self.__live_core()
        return core is None or core.release_link(peer_id)

    def serve_as_relay(self) -> None:
        """Make the node's TCP and Unix listeners a relay's too, until the protocol stops.

        Those whom the node's `allow` admits get reservations. `Node.remove_peer` ends those of a peer that it refuses.
        """
        core = self.__core()
        core.set_relaying(True)
        self.__undo_at_stop.append(lambda: core.set_relaying(False) if core.running else None)

    # -- knocks

    async def knock(self, address: str, peer_id: str, request: bytes) -> bytes:
        """Send one request on a connection of its own, and return the response. Each has at most 16,000 bytes.

        Both nodes prove their ids, and the network key applies. It is no link: neither node's `allow` is asked, and a
        link between them is not disturbed. Connecting, and then the rest, may each take `connection_timeout`.

        Raises
        ------
        ConnectionError
            The peer is not there, answers no knocks, or does not respond in time.
        ValueError
            A bad address or peer id, or too long a request. The address may come from the network, so one with a
            password, or of a plug-in that is not in use, is bad too.
        """
        check_text(address=address, peer_id=peer_id)
        if not self.node._connector.transports.may_learn(address):
            raise ValueError(
                f"cannot knock at {public_form(address)!r}: it is malformed, not safe to dial, "
                "or needs a plug-in on whose scheme this node does not listen"
            )
        return await knock(self.__core(), address, peer_id, request)

    def answer_knocks(self, handler: KnockHandler) -> None:
        """Respond to knocks with ``await handler(peer_id, request)``, until the protocol stops. Anybody may knock.

        If the handler raises, or takes longer than `connection_timeout`, the connection closes without a response.

        Raises
        ------
        RuntimeError
            The node has such a handler already.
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
        """Whether it is attached to a running node. True until the node has finished stopping."""
        return self.__running

    @property
    def has_outlived_its_loop(self) -> bool:
        """Whether the node's event loop was closed before the node was stopped."""
        return self.node._has_outlived_its_loop()

    def attached(self, kind: type[_Result]) -> list[_Result]:
        """Return the protocols of a class that are attached to this node."""
        return [protocol for protocol in self.node._protocols if isinstance(protocol, kind)]

    def attach(self) -> None:
        """Claim the message types, and start now or when the node does.

        Raises
        ------
        MessageTypeInUse
            A type has a handler on this node already. Nothing is claimed then.
        """
        if self in self.node._protocols:
            raise RuntimeError(f"this {type(self).__name__} is attached already: call detach() first")
        try:
            self.node._protocols.append(self)
            for message_type, (handler, together) in self.__handlers.items():
                self.node._assign(message_type, handler, together, owner=self)
            if self.node._core is not None and self.node._core.running and not self.node._has_outlived_its_loop():
                self._node_started()
        except BaseException:
            self.detach()
            raise

    def detach(self) -> None:
        """Stop, cancel timers and tasks, and release the message types. Does nothing if it is not attached."""
        if self in self.node._protocols:
            self.node._protocols.remove(self)
            self._node_stopped()
            self.node._handlers.release(self)

    # These call `async with`'s methods and not the reverse, since a subclass may have a `start` of another meaning.
    async def start(self) -> None:
        """Do what entering ``async with`` does."""
        await self.__aenter__()

    async def stop(self) -> None:
        """Do what leaving ``async with`` does. Safe to call at any time."""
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
        """Handle a message type as with `Node.on`, but exclusively, and only while attached.

        The handler gets only messages that arrive over a link, so their `sender` is authenticated.

        Raises
        ------
        MessageTypeInUse
            The protocol is attached, and the type has another protocol's or the application's handler.
        """
        check_message_handler(message_type, handler, together)
        if message_type == DEFAULT_TYPE:
            raise ValueError('a protocol cannot claim "*": name each of its message types')
        if self in self.node._protocols:
            self.node._assign(message_type, handler, together, owner=self)
        self.__handlers[message_type] = handler, together

    def claim_replaced(self, message_type: str, protocol: str, old: int, new: int) -> None:
        """Claim the message type of version `old` of a protocol, of which this is version `new`.

        Such a message is logged as an error that names both versions, and a request fails with the same text.
        One without a payload is not logged, so that a node of version `new` can send it to learn a peer's version.
        """
        throttle = LogThrottle(3, 60.0)

        def refuse(message: Any) -> None:
            error = version_mismatch(protocol, message.sender, old, new)
            if message.payload is not None and throttle.admit() is not None:
                logger.error("A message is refused, because %s", error)
            raise error

        self.claim(message_type, refuse)

    def add_receive_hook(self, hook: _core.ReceiveHook) -> None:
        """Let native code see and consume messages before they are decoded, until the protocol stops."""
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
            Has the attributes of a `peercore.Message`.
        on_result
            Gets what the handler returns.
        on_failure
            Gets a text for the sender if there is no handler, or it or `on_result` raises, or it is cancelled.
        """
        self.node._handlers.dispatch(message, on_result, on_failure)

    async def wait_for_earlier_responses(self, request: _core.Message) -> None:
        """Return when no response to the sender of `request` waits for room on its link.

        A handler awaits this before it makes a large response, so that those of a slow peer do not pile up.
        """
        await self.node._handlers.wait_for_earlier_responses(request)

    # -- sending, beyond the node's methods

    def send_nowait(
        self, peer_id: str, message_type: str, *payloads: Any, undo: list[Callable[[], object]] | None = None
    ) -> int:
        """Queue as many messages as the peer's link has room for, and return how many. Nothing confirms them.

        Parameters
        ----------
        undo
            Gets a function that withdraws those that have not left this node.

        Raises
        ------
        NodeClosed, UnknownPeer, MessageTooLarge
        """
        core = self.__core()
        if peer_id in self.node._waiters:
            return 0
        return core.send_nowait(peer_id, message_type, list(payloads), undo)

    def if_unreachable(self, peer_id: str, callback: Callable[[], object]) -> None:
        """Dial a peer that has no link, and call `callback` if the first attempt fails. Queued messages still wait."""

        def on_done(attempt: _core.LoopFuture) -> None:
            if attempt.exception() is not None and self.__running:
                self.__call(callback)

        if (attempt := self.__core().await_link(peer_id)) is not None:
            attempt.add_done_callback(on_done)

    def expect(self, peer_id: str) -> Callable[[], None]:
        """Exempt a peer from backpressure, as a pending request does, until the returned function is called.

        For responses that arrive as one-way messages: the busy handlers may be waiting for them.
        """
        core = self.__core()
        core.expect(peer_id, True)
        return lambda: core.expect(peer_id, False) if core.running else None

    # -- timers and tasks; these raise NodeClosed unless the protocol is running

    def call_later(self, delay: float, callback: Callable[[], object]) -> Timer:
        """Call `callback`, plain or async, after `delay` seconds."""
        timer, loop = Timer(self.__timers), self.__loop()

        def fire() -> None:
            del self.__timers[timer]
            self.__call(callback)

        self.__timers[timer] = loop.call_later(delay, fire)
        return timer

    def every(self, interval: float, callback: Callable[[], object]) -> Timer:
        """Call `callback`, plain or async, every `interval` seconds; not while its last call is still running."""
        check_seconds("interval", interval)
        timer, loop = Timer(self.__timers), self.__loop()

        def fire(last: asyncio.Task[None] | None) -> None:
            self.__timers[timer] = loop.call_later(interval, lambda: fire(last))
            if last is None or last.done():
                last = self.__call(callback)

        self.__timers[timer] = loop.call_later(interval, fire, None)
        return timer

    def spawn(self, work: Coroutine[Any, Any, _Result]) -> asyncio.Task[_Result]:
        """Run a task, which is cancelled at `detach`, or when the stopping node's handlers have finished."""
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
        if not self.__running or self.node._loop is None:
            raise NodeClosed(f"this {type(self).__name__} is not running: attach it and start its node")
        return self.node._loop

    def __core(self) -> _core.Node:
        self.__loop()
        return self.node._running()

    def __live_core(self) -> _core.Node | None:
        core = self.node._core
        return core if core is not None and core.running else None

    # -- called by the node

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
