"""peercore.Node: one participant in a network of agents, with encrypted links to its peers."""

from __future__ import annotations

import asyncio
import contextlib
import os
import time
from collections.abc import Awaitable, Callable, Iterable
from types import TracebackType
from typing import TYPE_CHECKING, Any, TypeVar, overload

from peercore import _core
from peercore.base.loop_io import io_of, sweep
from peercore.base.native import native
from peercore.base.url import HTTP_SCHEMES, scheme_of
from peercore.base.waiting import wait_for
from peercore.identity import Identity
from peercore.node.arguments import (
    BLOCK,
    NORMAL,
    check_handler,
    check_options,
    check_text,
    is_urgent,
    read_addresses,
    read_count,
    read_flag,
    read_interval,
    read_number,
    read_timeout,
)
from peercore.node.asgi import NodeApplication
from peercore.node.errors import LinkLost, NodeClosed, NodeError, SendQueueFull
from peercore.node.handlers import OTHERS, Handler, Handlers
from peercore.node.http_peers import HttpPeers
from peercore.node.peers import Peers
from peercore.node.posting import Posting, send_rest, send_some
from peercore.node.spill import Spill
from peercore.node.turns import Turns

if TYPE_CHECKING:
    from peercore.onion.router import OnionRouter
    from peercore.queue.offline_queue import PersistentOfflineQueue

_Self = TypeVar("_Self", bound="Node")
_Handler = TypeVar("_Handler", bound=Handler)

_MOST_POSTING = 1000
"""Calls of `post` to a peer that may be under way by HTTP or to a queue."""
_SHORTEST_S = 0.001
"""Shortest time-out that is passed on when finding the peer has used up the caller's time."""
_MAX_SPIN_US = 10_000


class Node(_core.NodeCalls):
    """Sends messages to other nodes, asks them, and answers them, over links that are encrypted and authenticated.

    identity: who this node is; its peers know it by `identity.peer_id`. listen: an address or several of them,
    ``tcp://host:port`` (port 0: any that is free), ``unix:///path``, or ``tls://host:port`` for networks that let only
    TLS through; None: others cannot dial this node.

    Payloads are whatever `peercore.cbor` encodes, for peers with an HTTP address whatever JSON has. What is sent to a
    peer that is away waits for it; the node dials it again and again, and gives up after `give_up_after` seconds. A
    message that was acknowledged arrived exactly once, unless the peer's process died: its next one may get the last of
    them again.

    queue_policy: when `max_queue_bytes` wait for a peer, "block" lets `send` and `request` wait, "error" makes them
    raise SendQueueFull, and "spill" puts messages into `queue`, a PersistentOfflineQueue for this node alone, those for
    peers that stay away too. max_handlers: async handlers at a time; beyond that the peers are asked to wait.
    max_message_rate: messages a second that each peer may send in the long run; 0: any number. max_links_per_source:
    links from one IP address, which may be a load balancer's. keep_alive_interval: a link that was silent for so long
    is tested; no answer within `answer_timeout` ends it. Times are in seconds.

    spin_us: microseconds (at most 10,000; 50 is a good value) for which a request that is alone looks for its answer,
    and the node for the next message after one has come, in place of sleeping: quicker than to wake an idle core. The
    loop's other work waits meanwhile, up to a millisecond. tls_certificate: PEM file with certificate and key that
    ``tls://`` shows; None: one made for the occasion, as links do not rely on it. onion_relay: pass on onion packets.
    shared_memory: a link to a loopback address goes over a Unix socket and shared memory if both nodes allow it;
    False makes ``tcp://127.0.0.1`` real TCP, which a packet capture or a firewall sees.

    Belongs to the event loop it was started on: use ``async with``, or `start` and `stop`. A node that was started
    lives until it is stopped or its loop is closed. Raises ValueError for an option out of range.
    """

    def __init__(
        self,
        identity: Identity,
        listen: str | Iterable[str] | None = "tcp://127.0.0.1:0",
        *,
        queue_policy: str = BLOCK,
        max_queue_bytes: int = 64 << 20,
        max_handlers: int = 1000,
        connection_timeout: float = 10.0,
        keep_alive_interval: float = 30.0,
        answer_timeout: float = 10.0,
        max_idle_time: float = 300.0,
        max_connections_per_peer: int = 3,
        max_peers: int = 10_000,
        max_links_per_source: int = 5_000,
        give_up_after: float = 30.0,
        max_message_rate: float = 0.0,
        queue: PersistentOfflineQueue | None = None,
        spin_us: float = 0.0,
        tls_certificate: str | None = None,
        onion_relay: bool = False,
        shared_memory: bool = True,
    ) -> None:
        check_options(identity, queue_policy, queue)
        self._identity = identity
        self._listen = read_addresses(listen) if listen or listen == "" else []
        max_queue_bytes = read_count("max_queue_bytes", max_queue_bytes)
        connection_timeout = read_interval("connection_timeout", connection_timeout)
        give_up_after = read_interval("give_up_after", give_up_after)
        self._spin = read_number("spin_us", spin_us, 0, _MAX_SPIN_US) / 1e6
        self._options: dict[str, float | str] = {
            "max_queue_bytes": max_queue_bytes,
            "connection_timeout": connection_timeout,
            "handshake_timeout": connection_timeout,
            "keep_alive_interval": read_interval("keep_alive_interval", keep_alive_interval),
            "answer_timeout": read_interval("answer_timeout", answer_timeout),
            "max_idle_time": read_interval("max_idle_time", max_idle_time),
            "max_connections_per_peer": read_count("max_connections_per_peer", max_connections_per_peer),
            "max_peers": read_count("max_peers", max_peers),
            "max_links_per_source": read_count("max_links_per_source", max_links_per_source),
            "give_up_after": give_up_after,
            "max_message_rate": read_number("max_message_rate", max_message_rate, 0),
            "tls_certificate": os.fspath(tls_certificate or ""),
            "linger": self._spin,
            "shared_memory": read_flag("shared_memory", shared_memory),
        }
        self._handlers = Handlers(read_count("max_handlers", max_handlers))
        self._turns = Turns(queue_policy == BLOCK, max_queue_bytes)
        self._http = HttpPeers(identity.peer_id, connection_timeout, give_up_after, has_queue=queue is not None)
        self._http_peers, self._lines = self._http.peers, self._turns.lines  # the native calls look there
        self._spill: Spill | None = Spill(identity.peer_id, queue, self._send_now) if queue is not None else None
        self._is_onion_relay = read_flag("onion_relay", onion_relay)
        self._onion: OnionRouter | None = None
        self._addresses: list[str] = []
        self._added: dict[str, str] = {}
        self._loop: asyncio.AbstractEventLoop | None = None
        self._stopping: asyncio.Future[None] | None = None
        self._posting = Posting()

    # -- life

    async def start(self) -> None:
        """Listen, and be there for others. Raises PeerConnectError when an address cannot be listened on."""
        if self._has_outlived_its_loop():
            await self.stop()
        if self._stopping is not None:
            await asyncio.shield(self._stopping)
        if self._core is None and self._spill is not None:
            await self._spill.open()
        if self._core is not None:
            raise RuntimeError("this node has been started already")
        self._loop = asyncio.get_running_loop()
        core = _core.Node(io_of(self._loop), self._identity._key, self._handlers.deliver, **self._options)
        try:
            self._addresses = [core.listen(address) for address in self._listen]
            for peer_id, address in self._added.items():
                core.add_peer(peer_id, address)
        except BaseException:
            core.close()
            raise
        self._core = core
        self._handlers.serve(core)
        if self._onion is not None:
            self._onion.start()
        if self._spill is not None:
            await self._spill.start(lambda peer_id: peer_id in self._http.peers or self._http.has_link(core, peer_id))

    async def stop(self, timeout: float = 5.0) -> None:
        """End in good order: let handlers finish, let peers have what was sent to them.

        timeout: seconds, after which what is left is cut. Does nothing when the node does not run.
        """
        timeout = read_timeout(timeout)
        if self._has_outlived_its_loop():
            sweep()  # ends the core, and frees its ports
            self._loop, self._stopping, self._posting = asyncio.get_running_loop(), None, Posting()
            self._turns.lines.clear()
            self._handlers.forget_running()
            if self._onion is not None:
                self._onion._forget_waiting()
        if self._stopping is not None:
            await asyncio.shield(self._stopping)
            return
        if self._core is None:
            return
        core, loop = self._running(), asyncio.get_running_loop()
        stopped = self._stopping = loop.create_future()
        end = loop.time() + timeout
        try:
            if self._onion is not None:
                self._onion.stop()
            if self._spill is not None:
                await self._spill.stop(timeout)
            await self._handlers.drain(end - loop.time())
            if core.running:
                await asyncio.wait([core.leave()], timeout=max(end - loop.time(), 0.0))
            await self._handlers.drain(end - loop.time())
        finally:
            core.close()
            self._core = self._handlers.core = None
            self._addresses = []
            try:
                await self._http.close()
            finally:
                self._stopping = None
                stopped.set_result(None)
                await self._handlers.cancel()

    def _has_outlived_its_loop(self) -> bool:
        """Whether the node was not stopped before its loop was closed. Nothing that ran there goes on."""
        return self._core is not None and self._loop is not None and self._loop.is_closed()

    async def __aenter__(self: _Self) -> _Self:
        await self.start()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.stop()

    # -- who

    @property
    def peer_id(self) -> str:
        """By which others know this node."""
        return self._identity.peer_id

    entity_id = peer_id

    @property
    def addresses(self) -> list[str]:
        """Where the node listens, with the ports that the system chose; empty while it does not run."""
        return list(self._addresses)

    @property
    def peers(self) -> Peers:
        """Peer id -> address of every peer that is known, linked or not."""
        return Peers(self)

    def add_peer(self, peer_id: str, address: str) -> None:
        """Remember where a peer is. It is dialled when something is sent to it. Raises ValueError for a bad address
        or peer id. A peer that gets another address is dialled there, even while its old link lasts.

        address: as the node itself listens on, that of a relay (``relay://…``), or the ``http://`` URL of a v1.2
        service. What is sent to the latter is posted to its ``/message``; a native node there tells where it takes
        links, and gets one. Its own id, which registries list too, a node passes over.
        """
        check_text(peer_id=peer_id, address=address)
        address = address.strip()
        if scheme_of(address) in HTTP_SCHEMES:
            self._http.add(peer_id, address)
            self._added.pop(peer_id, None)
        elif peer_id != self.peer_id:
            _core.Node.check_peer(peer_id, address)
            self._http.peers.pop(peer_id, None)
            if self._core is not None:
                self._core.add_peer(peer_id, address)
            self._added[peer_id] = address

    async def dial(self, address: str, peer_id: str | None = None) -> str:
        """Make a link to the node at `address` and return its peer id.

        peer_id: who has to be there. Raises WrongPeerError if it is somebody else, HandshakeError if no node answers,
        PeerConnectError if nobody does, ValueError for a bad address.
        """
        check_text(address=address, peer_id=peer_id or "")
        found: str = await self._running().dial(address.strip(), peer_id or "")
        return found

    # -- sending

    @native("node.send")
    async def send(self, peer_id: str, message_type: str, payload: Any = None, *, priority: str = NORMAL) -> bool:
        """Send a message; True when the peer has it, and has called its handler if there is one for this type.

        priority: "urgent" lets it overtake all that are "normal", up to 65,000 bytes; over HTTP it makes no difference.
        With a `queue` False means that the message is on disk there and follows later. A v1.2 service that refuses it
        is False as well. Messages of a similar size arrive in the order of the calls. When the caller is cancelled the
        message may still arrive. Raises UnknownPeer, LinkLost when the peer stays away (WrongPeerError, which is one,
        when somebody else has its address), MessageTooLarge (64 MB), SendQueueFull, and TypeError or ValueError for a
        payload that cannot be encoded.
        """
        core = self._running(peer_id, message_type)
        urgent = priority != NORMAL and is_urgent(priority)
        if self._spill is None and peer_id not in self._http.peers:
            return await self._over_link(core, peer_id, message_type, payload, urgent)
        if self._spill is None:
            return await self._send_now(peer_id, message_type, payload, urgent)
        if not self._spill.behind(peer_id):
            with contextlib.suppress(LinkLost, SendQueueFull):
                return await self._send_now(peer_id, message_type, payload, urgent)
        await self._spill.keep(peer_id, message_type, payload, urgent)
        return False

    async def send_many(self, peer_id: str, message_type: str, payloads: Iterable[Any]) -> bool:
        """Send messages of one type; True when the peer's node has all of them. Ten times as fast as calls of `send`.

        They arrive as if sent one by one. Raises what `send` raises; the messages before the faulty one are sent.
        """
        core, waiting = self._running(peer_id, message_type), list(payloads)
        if self._spill is not None or peer_id in self._http.peers:
            return all([await self.send(peer_id, message_type, payload) for payload in waiting])
        return await send_rest(core, self._turns, peer_id, message_type, waiting, 0, [])

    @native("node.post")
    def post(self, peer_id: str, message_type: str, *payloads: Any) -> Awaitable[bool]:
        """Send messages of one type here and now, from wherever the loop runs: quickest for a few at a time.

        Return a future of what `send_many` returns; it may be left alone. Raises SendQueueFull when there is no
        room and others wait for it or nobody may, and what `send` raises for the peer's name and the payloads.
        """
        core, waiting = self._running(peer_id, message_type), list(payloads)
        if self._spill is not None or peer_id in self._http.peers:
            if (others := self._posting.counts[peer_id]) >= _MOST_POSTING:
                raise SendQueueFull(f"{others} messages are being posted to the peer {peer_id} already")
            return self._posting.begin(peer_id, self.send_many(peer_id, message_type, waiting))
        if peer_id in self._turns.lines:
            raise self._turns.full(peer_id)
        futures, following = send_some(core, peer_id, message_type, waiting, 0)
        if following == len(waiting) and len(futures) == 1:
            return futures[0]
        return self._posting.begin_rest(core, self._turns, peer_id, message_type, waiting, following, list(futures))

    def _tell(
        self, peer_id: str, message_type: str, *payloads: Any, undo: list[Callable[[], object]] | None = None
    ) -> int:
        """Send messages over a link, as many as there is room for; return how many. Their arrival goes unnoticed.

        undo: gets a function that withdraws those that have not left this node.
        """
        if self._core is None:
            raise NodeClosed("the node is not running")
        return 0 if peer_id in self._turns.lines else self._core.tell(peer_id, message_type, list(payloads), undo)

    def _expect(self, peer_id: str) -> Callable[[], None]:
        """Let a peer bring an answer, as a message, though many handlers run, until what this returns is called."""
        core = self._running()
        core.expect(peer_id, True)
        return lambda: core.expect(peer_id, False) if core.running else None

    def _unless_reached(self, peer_id: str, away: Callable[[], object]) -> None:
        """Call `away` if a peer has no link and the first try to make one fails. What was sent waits all the same."""
        attempt = self._running().await_link(peer_id)
        if attempt is not None:
            attempt.add_done_callback(lambda ended: ended.exception() is not None and away())

    @native("node.request")
    async def request(
        self,
        peer_id: str,
        message_type: str,
        payload: Any = None,
        *,
        timeout: float | None = 30.0,
        priority: str = NORMAL,
    ) -> Any:
        """Ask a peer; return what its handler returns.

        timeout: seconds, None for no limit. priority: as in `send`, for the answer too. A v1.2 service is posted the
        message; its answer's JSON is returned. Raises TimeoutError (asyncio's before CPython 3.11), RequestFailed with
        the text of the exception that the handler raised, and what `send` raises.

        A request that times out or is cancelled before it has left this node never runs; one that has left may.
        """
        core = self._running(peer_id, message_type)
        urgent = priority != NORMAL and is_urgent(priority)
        timeout = read_timeout(timeout)
        if timeout <= 0:
            raise ValueError(f"timeout must be above zero, or None for no limit, not {timeout:g}")
        if peer_id in self._http.peers and not self._http.has_link(core, peer_id):
            end = time.monotonic() + timeout
            linked = await wait_for(self._http.linked(core, peer_id), timeout)
            timeout = max(end - time.monotonic(), _SHORTEST_S)
            if not linked:
                return await self._http.request(peer_id, message_type, payload, timeout)
        sent = None
        if urgent or peer_id not in self._turns.lines:
            sent = core.request(peer_id, message_type, payload, timeout, self._spin, urgent)
        end = time.monotonic() + timeout

        def attempt() -> tuple[_core.LoopFuture, int] | None:
            nonlocal sent  # the caller may be cancelled between this and the return of `take_within`
            sent = core.request(peer_id, message_type, payload, max(end - time.monotonic(), _SHORTEST_S), 0.0, urgent)
            return sent

        try:
            future, _ = sent or await self._turns.take_within(core, peer_id, attempt, timeout)
            return await future
        except BaseException:
            if sent is not None:
                core.forget(sent[1])
            raise

    @property
    def onion(self) -> OnionRouter:
        """Messages over relays that do not know both ends: ``await node.onion.send(…)``, ``.request(…)``."""
        if self._onion is None:
            from peercore.onion.router import OnionRouter

            self._onion = OnionRouter(self, self._identity, self._handlers, self._is_onion_relay)
        return self._onion

    async def broadcast(self, message_type: str, payload: Any = None) -> dict[str, bool]:
        """Send to every peer that is known, all at once. Return peer id -> whether its node has the message."""
        return await self.broadcast_message(message_type, payload)

    async def _send_now(self, peer_id: str, message_type: str, payload: Any, urgent: bool = False) -> bool:
        """Send by the way that there is to the peer."""
        core = self._running()
        if peer_id in self._http.peers and not await self._http.linked(core, peer_id):
            return await self._http.send(peer_id, message_type, payload)
        return await self._over_link(core, peer_id, message_type, payload, urgent)

    def _over_link(
        self, core: _core.Node, peer_id: str, message_type: str, payload: Any, urgent: bool
    ) -> Awaitable[bool]:
        behind = peer_id in self._turns.lines and not urgent
        sent = None if behind else core.send(peer_id, message_type, payload, urgent)
        return self._in_turn(core, peer_id, message_type, payload, urgent) if sent is None else sent

    async def _in_turn(self, core: _core.Node, peer_id: str, message_type: str, payload: Any, urgent: bool) -> bool:
        sent = await self._turns.take(core, peer_id, lambda: core.send(peer_id, message_type, payload, urgent))
        arrived: bool = await sent
        return arrived

    # -- receiving

    @overload
    def on(self, message_type: str, *, together: bool = False) -> Callable[[_Handler], _Handler]: ...

    @overload
    def on(self, message_type: str, handler: _Handler, *, together: bool = False) -> _Handler: ...

    def on(self, message_type: str, handler: Any = None, *, together: bool = False) -> Any:
        """Let `handler` take the messages of a type, "*" for all that have no other; a decorator without `handler`.

        It is called with the message, which has `sender` (peer id), `type`, `payload` and `id`. It may be async. What
        it returns is the answer if the sender asked for one. A later handler takes the place of an earlier one. What
        comes in the first five seconds after the start waits for its handler; later on what has none is dropped.
        Each call runs in a copy of the context (`contextvars`) in which the node was started.

        together: it is called with a list of the messages that arrived together, in order, and cannot answer;
        quicker for many small ones. Not for "*".
        """
        check_text(message_type=message_type)
        if handler is None:
            return lambda decorated: self.on(message_type, decorated, together=together)
        check_handler(handler)
        if together and message_type == OTHERS:
            raise ValueError('a handler of "*" takes messages one by one')
        self._handlers.assign(message_type, handler, together)
        return handler

    def asgi_app(self, app: Any = None, **limits: int) -> NodeApplication:
        """Return an ASGI application that gives what v1.2 peers post to ``/message`` to this node's handlers.

        Such a message has `verified` False: anybody can name any sender. What the handler returns is the answer's
        `reply`. app: application that gets all other requests. limits: `max_body_bytes` (default 16 MiB).
        """
        return NodeApplication(self, app, **limits)

    def speaks_links(self, peer_id: str) -> bool:
        """Whether what is sent to the peer now goes over a link; else by HTTP, or the peer is unknown."""
        if self._core is None:
            return False
        return self._http.has_link(self._core, peer_id) if peer_id in self._http.peers else self._core.knows(peer_id)

    # -- as v1.2's peer service, for MessageRouter

    async def send_message(self, target_id: str, message_type: str, payload: Any) -> bool:
        """As `send`, but False whenever the peer does not get the message."""
        self._running()
        try:
            return await self.send(target_id, message_type, payload)
        except NodeError:
            return False

    async def broadcast_message(
        self, message_type: str, payload: Any, exclude_peers: Iterable[str] | None = None
    ) -> dict[str, bool]:
        """Send to all peers but some, all at once. Return peer id -> whether it arrived.

        Raises TypeError or ValueError for a payload that can be encoded for none of them.
        """
        excluded = {exclude_peers} if isinstance(exclude_peers, str) else set(exclude_peers or ())
        targets = [peer_id for peer_id in self.peers if peer_id not in excluded]
        sends = (self.send_message(peer_id, message_type, payload) for peer_id in targets)
        outcomes = await asyncio.gather(*sends, return_exceptions=True)
        errors = [outcome for outcome in outcomes if isinstance(outcome, BaseException)]
        if errors and len(errors) == len(outcomes):
            raise errors[0]
        return {peer_id: outcome is True for peer_id, outcome in zip(targets, outcomes, strict=True)}

    # -- looking at it

    @property
    def links(self) -> dict[str, float | None]:
        """Peer id -> seconds that a ping and its answer took, of every peer that there is a link with.

        Measured after the first message, and every `keep_alive_interval` from then on; None until then.
        """
        return self._core.links() if self._core is not None else {}

    def get_stats(self) -> dict[str, int]:
        """Return counts since the start (links, messages, bytes, failures), and of what there is (peers, links).

        `round_trip_us` is the median of `links` in microseconds, `longest_round_trip_us` the slowest; 0 without any.
        """
        core = self._core
        if core is None:
            raise NodeClosed("the node is not running")
        counts = core.stats() | self._http.counts | self._handlers.counts
        return counts | {"handlers_running": self._handlers.running}

    def _known(self) -> dict[str, str]:
        linked = self._core.peers() if self._core is not None else self._added
        return {**self._http.addresses(), **linked} if self._http.peers else linked

    def _running(self, peer_id: object = "", message_type: object = "") -> _core.Node:
        if not (isinstance(peer_id, str) and isinstance(message_type, str)):
            check_text(peer_id=peer_id, message_type=message_type)
        if self._core is None:
            raise NodeClosed("the node is not running: use `async with node`, or await node.start()")
        if asyncio.get_running_loop() is not self._loop:
            raise RuntimeError("this node belongs to another event loop, the one on which it was started")
        return self._core

    def __repr__(self) -> str:
        state = ", ".join(self._addresses) or ("running" if self._core is not None else "not running")
        return f"<{type(self).__name__} {self.peer_id[:16]}… {state}>"
