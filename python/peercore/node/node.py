"""peercore.Node: one participant in a network of agents, with encrypted links to its peers.

`Node` is the public facade. It validates arguments, starts and stops the other parts of this package in order, and
decides whether a message goes over a link, by HTTP, or to the offline queue. Each start creates a new C++ core.

Methods marked `@native` have a C++ fast path for the common case. Their Python bodies handle all other cases, so the
two must behave alike.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import Any, overload

from peercore import _core
from peercore.base import clock, life_cycle
from peercore.base.failures import unsent
from peercore.base.failures.unsent import Unsent
from peercore.base.loop_io import io_of, sweep
from peercore.base.monitored import monitored
from peercore.base.native import native
from peercore.base.options import check_text, read_count, read_flag, read_interval, read_number, read_timeout
from peercore.base.paths import user_path
from peercore.identity import Identity
from peercore.node.arguments import (
    BLOCK,
    NORMAL,
    SendOptions,
    check_handler,
    check_message_handler,
    check_options,
    check_ported,
    read_addresses,
    read_send_options,
)
from peercore.node.asgi import NodeApplication
from peercore.node.bandwidth import Bandwidth, Limits
from peercore.node.base_protocol import Protocols
from peercore.node.connector import Allow, Connector, read_network_key
from peercore.node.errors import LinkLost, NodeClosed, NodeError, SendQueueFull, UnknownPeer
from peercore.node.gate import Gate
from peercore.node.handlers import Handler, Handlers
from peercore.node.http_peers import HttpPeers
from peercore.node.nat.traversal import Traversal
from peercore.node.peers import Peers, PeerTable
from peercore.node.runtime import Runtime
from peercore.node.send_queues import Batch, SendQueues, key_of, wait_until
from peercore.node.spill import Spill
from peercore.transports.host import Host
lazy from peercore.onion.router import OnionRouter
lazy from peercore.queue.offline_queue import PersistentOfflineQueue

_MAX_POSTING = 1000
"""How many calls of `post` to one peer may be in progress over HTTP or to a queue."""
_MIN_TIMEOUT_S = 0.001
"""The timeout that is left to a request when finding the peer has used up its own."""
_MAX_SPIN_US = 10_000


@monitored
class Node(_core.NodeCalls):
    """Exchanges messages and requests with other nodes, over encrypted and authenticated links.

    Use it with ``async with``, or call `start` and `stop`. A started node belongs to its event loop, and lives until it
    is stopped or that loop is closed. docs/advanced/nodes.md shows how to use it.

    A payload is any value that `peercore.cbor` encodes. For a peer with an HTTP address, it must be JSON. An
    acknowledged message has arrived exactly once, unless the peer's process died. In that case the peer's next process
    may get the last messages again.

    Parameters
    ----------
    identity
        The node's key pair. Peers know this node by ``identity.peer_id``.
    listen
        The address or addresses to listen on, such as ``tcp://host:port`` or ``unix:///path``. Port 0 means any free
        port. docs/advanced/transports.md has the other schemes. With None, nobody can dial this node.
    allow
        The peer ids that get a link, whichever side dials, or a quick, sync function of the peer id. An empty list
        admits nobody.
    network_key
        32 secret bytes. The node links only with nodes that have the same key. Other nodes do not even learn its id.
    relays
        The ``relay://host:port`` addresses at which the node keeps a reservation, so that peers reach it behind a NAT.
    upnp
        Ask the router for a port that leads to this node, even if `listen` has no port for it. This needs the extra
        ``upnp``.
    stun
        Servers as ``stun:HOST:PORT``, for a node that listens on ``quic://``. The node asks them for its outside
        address, and adds that to `addresses`.
    turn
        Servers as ``turn:USER:PASSWORD@HOST:PORT``, for a node that listens on ``quic://``. They carry links that would
        otherwise stay on a relay. Append ``?transport=tcp`` for TCP, or write ``turns:`` for TLS. Percent-encode the
        user and the password.
    queue_policy
        What happens when a peer's send queue is full. ``"block"`` makes senders wait, and ``"error"`` raises
        `SendQueueFull`. ``"spill"`` stores the messages in `queue`, and also stores messages for absent peers there.
    max_queue_bytes
        The size of one send queue. Each peer has a queue for each priority, so one peer can take five times as much.
    queue
        The `PersistentOfflineQueue` for ``"spill"``. Only this node may use it.
    max_handlers
        How many async handlers may run at once. Beyond that, peers have to wait.
    max_message_rate
        How many messages a second each peer may send. Beyond that, the peer has to wait. 0 sets no limit.
    keep_alive_interval, answer_timeout
        The seconds of silence after which the node pings a link, and the seconds after which it then closes the link.
    connection_timeout
        The seconds that one attempt to connect may take.
    max_idle_time
        The seconds after which the node closes a link that has carried no message.
    max_peers
        How many peers the node keeps state for. When the table is full, the node forgets the peer that has been absent
        longest. If it can forget none, it refuses the links of new peers that dial it.
    max_connections_per_peer
        How many connections one peer may have at a time. A link needs two while it moves to another address.
    max_links_per_source
        How many links may come from one IP address. Behind a load balancer, all links come from its address.
    give_up_after
        The seconds for which messages wait for an unreachable peer, while the node redials it.
    spin_us
        The microseconds for which the node polls for a response or the next message instead of sleeping. The limit is
        10,000, and 50 is a good first value. Polling lowers latency, but delays the loop's other work by up to a
        millisecond.
    tls_certificate
        A PEM file with the certificate and key for ``tls://``. With None, the node uses an ephemeral self-signed
        certificate. The security of a link does not rely on the certificate.
    onion_relay
        Forward the onion packets of other nodes.
    shared_memory
        Let a link to a loopback address use shared memory, if both nodes allow it. With False, the link stays on TCP.
    max_bandwidth
        The limit in bytes a second for all that the node sends. The peers share it evenly. None sets no limit.
    shared_compression
        Compress the small messages to a peer against each other. Their lengths can then betray a secret to someone who
        adds text of their own, as in the CRIME attack. Send secrets with ``compress=False``.

    Raises
    ------
    ValueError
        An option is out of range.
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
        allow: Allow = None,
        network_key: bytes | None = None,
        relays: str | Iterable[str] | None = None,
        upnp: bool = False,
        stun: str | Iterable[str] | None = None,
        turn: str | Iterable[str] | None = None,
        max_bandwidth: float | None = None,
        shared_compression: bool = False,
    ) -> None:
        check_options(identity, queue_policy, queue)
        self._identity = identity
        # "" is an invalid address, not None.
        self._listen = read_addresses(listen) if listen or listen == "" else []
        check_ported(self._listen, stun, turn)
        max_queue_bytes = read_count("max_queue_bytes", max_queue_bytes)
        connection_timeout = read_interval("connection_timeout", connection_timeout)
        give_up_after = read_interval("give_up_after", give_up_after)
        self._spin_s = read_number("spin_us", spin_us, 0, _MAX_SPIN_US) / 1e6
        self._network_key = read_network_key(network_key)
        self._handlers = Handlers(read_count("max_handlers", max_handlers))
        self._limits = Limits(max_bandwidth, self._handlers)
        certificate = user_path("tls_certificate", tls_certificate or "")
        self._core_options: dict[str, float | str | bytes] = {
            "max_queue_bytes": max_queue_bytes,
            "senders_wait": queue_policy == BLOCK,
            "connection_timeout": connection_timeout,
            "keep_alive_interval": read_interval("keep_alive_interval", keep_alive_interval),
            "answer_timeout": read_interval("answer_timeout", answer_timeout),
            "max_idle_time": read_interval("max_idle_time", max_idle_time),
            "max_connections_per_peer": read_count("max_connections_per_peer", max_connections_per_peer),
            "max_peers": read_count("max_peers", max_peers),
            "max_links_per_source": read_count("max_links_per_source", max_links_per_source),
            "give_up_after": give_up_after,
            "max_message_rate": read_number("max_message_rate", max_message_rate, 0),
            "tls_certificate": certificate,
            "linger": self._spin_s,
            "max_bandwidth": self._limits.max_rate,
            "shared_compression": read_flag("shared_compression", shared_compression),
            "shared_memory": read_flag("shared_memory", shared_memory),
            "network_key": self._network_key or b"",
        }
        self._queues = SendQueues(queue_policy == BLOCK, max_queue_bytes)
        self._http = HttpPeers(identity.peer_id, connection_timeout, give_up_after, has_queue=queue is not None)
        # The native fast paths read these two dicts, so they must never be replaced.
        self._http_peers = self._http.peers
        self._waiters = self._queues.waiters
        self._spill: Spill | None = Spill(identity.peer_id, queue, self._send_now) if queue is not None else None
        self._is_onion_relay = read_flag("onion_relay", onion_relay)
        self._onion: OnionRouter | None = None
        self._runtime = Runtime()
        self._starting: asyncio.Future[None] | None = None  # done when the start in progress has opened its listeners
        self._stopping: asyncio.Future[None] | None = None  # done when the stop in progress has closed everything
        self._protocols = Protocols(self._runtime, self._handlers, self._queues)
        self._gate = Gate()
        host = Host(identity.peer_id, connection_timeout, certificate, identity)
        self._connector = Connector(host, allow, self._protocols)
        self._peer_table = PeerTable(self._runtime, self._connector, self._http, self._handlers)
        self._traversal = Traversal(
            self._connector, self._request_urgently, relays, read_flag("upnp", upnp), stun, turn
        )
        if self._listen:
            self._traversal.check(self._listen)

    # -- lifecycle

    async def start(self) -> None:
        """Listen on the node's addresses, and start the attached protocols.

        Raises
        ------
        OSError
            The node cannot listen on an address.
        ValueError
            An address is invalid, or has an unknown scheme.
        ImportError
            A scheme or an option needs an extra that is not installed.
        RuntimeError
            The node is already running.
        """
        if self._runtime.has_outlived_its_loop():
            await self.stop()
        if self._stopping is not None:
            await asyncio.shield(self._stopping)
        if self._core is None and self._spill is not None:
            await self._spill.open()
        if self._core is not None or self._starting is not None:
            raise RuntimeError("this node has been started already")
        loop = self._runtime.loop = asyncio.get_running_loop()
        driver = io_of(loop)
        deliver = self._handlers.deliver
        make = partial(_core.Node, driver, self._identity._key, deliver, self._link_changed, self._connector)
        started = self._starting = loop.create_future()
        try:
            core = await self._connector.start(self._listen, partial(make, **self._core_options))
        finally:
            self._starting = None
            started.set_result(None)
        self._core = self._runtime.core = core  # the native fast paths read `self._core`
        self._handlers.serve(core)
        self._limits.serve(core)
        try:
            for peer_id, addresses in self._peer_table.added.items():
                core.add_peer(peer_id, addresses)
            for protocol in list(self._protocols.attached):
                protocol._node_started()
        except BaseException:
            await self.stop()
            raise
        if self._spill is not None:
            await self._spill.start(lambda peer_id: peer_id in self._http.peers or self._http.has_link(core, peer_id))
        try:
            await self._traversal.first_attempts()
        except asyncio.CancelledError:
            await self.stop()
            raise

    async def stop(self, timeout: float = 5.0) -> None:
        """Stop the node, and close its links. You can call this method at any time.

        Running handlers and queued messages first get up to `timeout` seconds to finish. Handlers that are still
        running after that are cancelled.
        """
        timeout = read_timeout(timeout)
        if self._starting is not None:
            await asyncio.shield(self._starting)
        if self._runtime.has_outlived_its_loop():
            sweep()  # ends the core, and frees its ports
            self._runtime.loop = asyncio.get_running_loop()
            self._stopping = None
            self._queues.clear()
            self._handlers.forget_running()
        if self._stopping is not None:
            await asyncio.shield(self._stopping)
            return
        if self._core is None:
            return
        core = self._runtime.require_core()
        loop = asyncio.get_running_loop()
        stopped = self._stopping = loop.create_future()
        end = loop.time() + timeout
        try:
            for protocol in self._protocols.attached[::-1]:
                protocol._node_stopping()
            if self._spill is not None:
                await self._spill.stop(timeout)
            await self._handlers.drain(end - loop.time())
            await self._queues.drain(end - loop.time())
            if core.running:
                await asyncio.wait([core.leave()], timeout=max(end - loop.time(), 0.0))
            self._protocols.report_links_down()
            await self._handlers.drain(end - loop.time())  # the `on_link` callbacks may have started tasks
        finally:
            core.close()
            self._core = self._runtime.core = self._handlers.core = None
            self._protocols.report_links_down()
            tasks = [task for protocol in self._protocols.attached for task in protocol._node_stopped()]
            try:
                await self._connector.stop()
                await self._http.close()
            finally:
                self._stopping = None
                stopped.set_result(None)
                await self._handlers.cancel()
                if tasks:
                    await asyncio.wait(tasks)

    __aenter__ = life_cycle.enter
    __aexit__ = life_cycle.leave

    # -- this node and its peers

    @property
    def peer_id(self) -> str:
        """The id by which others know this node."""
        return self._identity.peer_id

    entity_id = peer_id

    @property
    def identity(self) -> Identity:
        """The node's key pair, for protocols that sign."""
        return self._identity

    @property
    def addresses(self) -> list[str]:
        """The addresses at which the node can be reached, with the ports that the system chose.

        The list is empty while the node is not running.
        """
        return list(self._connector.addresses)

    @property
    def network_key(self) -> bytes | None:
        """The key that was given as ``network_key``, or None."""
        return self._network_key

    @property
    def transport_host(self) -> Host:
        """The node's `Host`, through which your code can hand open streams to the node, or add addresses to it."""
        return self._connector.host

    @property
    def peers(self) -> Peers:
        """A read-only mapping from the id of each known peer to its address, whether or not the peer has a link.

        The mapping follows later changes. The address is empty for a peer that has only dialled this node.
        """
        return Peers(self._peer_table)

    def add_peer(self, peer_id: str, address: str | Iterable[str]) -> None:
        """Set the addresses of a peer, in place of those from an earlier call.

        The node dials the peer when it has something to send. If you replace the address that is in use, the node dials
        at once.

        Parameters
        ----------
        peer_id
            The peer's id. The node ignores its own id, so you can pass every entry of a registry.
        address
            One address or several. An address has a form of ``listen``, or is the ``relay://`` address of a relay.
            Among several addresses, the node uses the best that works, whatever their order.

            The address may also be the ``http://`` or ``https://`` URL of a v1.2 service, and must then be the only
            address. The node posts that peer's messages to ``/message``. If a peercore node responds at the URL, the
            two nodes switch to a link.

        Raises
        ------
        ValueError
            The peer id or an address is invalid, or the list of addresses is empty.
        """
        self._peer_table.add(peer_id, address)

    def remove_peer(self, peer_id: str) -> None:
        """Forget the addresses of a peer.

        An open link stays. If there is no link, the messages that wait for the peer fail with `LinkLost`.

        The node also asks ``allow`` about the peer again. If ``allow`` refuses the peer, the link closes at once. The
        node then drops the peer's messages that no handler has received yet.
        """
        check_text(peer_id=peer_id)
        self._peer_table.remove(peer_id)

    async def dial(self, address: str, peer_id: str | None = None) -> str:
        """Open a link to the node at `address` and return its peer id.

        Raises
        ------
        WrongPeerError
            `peer_id` is given, and the node at the address has another id.
        HandshakeError
            The program at the address is not a node, or the node does not belong to this network.
        PeerConnectError
            Nothing listens at the address.
        ValueError
            The address is invalid.
        """
        check_text(address=address, peer_id=peer_id or "")
        core = self._runtime.require_core()
        found: str = await core.dial(self._connector.transports.check(address.strip()), peer_id or "")
        return found

    # -- sending

    async def send(
        self,
        peer_id: str,
        message_type: str,
        payload: Any = None,
        *,
        priority: str = NORMAL,
        deadline: float | None = None,
        compress: bool = True,
    ) -> bool:
        """Send a message to a peer, and wait until the peer has it.

        Messages keep their order if they have the same priority and size class. The classes are up to 64 KiB, up to
        4 MiB, and larger. A cancelled call may still deliver the message.

        Parameters
        ----------
        message_type
            The type that selects the peer's handler.
        priority
            ``"critical"``, ``"high"``, ``"normal"``, ``"low"`` or ``"background"``. ``"urgent"`` is another name for
            ``"critical"``. Under load, each priority gets twice the bandwidth of the next lower one. Background
            messages also yield to the traffic of other programs. The priority has no effect over HTTP.
        deadline
            The seconds within which the message must begin to leave this node. After that, the message is never sent. A
            message with a deadline is never stored in the node's ``queue``.
        compress
            With False, the node does not compress the message.

        Returns
        -------
        bool
            True means that the peer has the message, and has called its handler if it has one. False means that the
            message was stored in the node's ``queue`` for later, or that a v1.2 service has refused it.

        Raises
        ------
        UnknownPeer
            The node knows no address of the peer, and has no link to it.
        LinkLost
            The peer has stayed unreachable for ``give_up_after`` seconds. If another node responds at the peer's
            address, the error is the subclass `WrongPeerError`.
        TimeoutError
            The deadline has passed.
        SendQueueFull
            The peer's send queue is full, and ``queue_policy`` does not let senders wait.
        MessageTooLarge
            The message is larger than 64 MiB.
        TypeError, ValueError
            An argument is invalid, or the payload cannot be encoded.
        NodeClosed
            The node is not running.
        """
        self._runtime.require_core(peer_id, message_type)
        options = read_send_options(priority, compress)
        if deadline is not None:
            if (seconds := read_timeout(deadline, "deadline")) <= 0:
                raise ValueError(f"deadline must be seconds above zero, or None for no limit, not {seconds:g}")
            return await self._send_now(peer_id, message_type, payload, options, clock.monotonic() + seconds)
        if self._spill is None:
            return await self._send_now(peer_id, message_type, payload, options)
        if not self._spill.has_backlog(peer_id):  # a new message must not overtake stored ones
            with contextlib.suppress(LinkLost, SendQueueFull):
                return await self._send_now(peer_id, message_type, payload, options)
        await self._spill.store(peer_id, message_type, payload, options)
        return False

    async def send_many(
        self, peer_id: str, message_type: str, payloads: Iterable[Any], *, priority: str = NORMAL, compress: bool = True
    ) -> bool:
        """Send one message for each payload, and return whether the peer has all of them.

        Over a link, this is faster than one `send` for each payload. It is not faster over HTTP, or with
        ``queue_policy="spill"``.

        The options and errors are those of `send`. If one payload causes an error, the messages before it are still
        sent.
        """
        core = self._runtime.require_core(peer_id, message_type)
        batch = list(payloads)
        options = read_send_options(priority, compress)
        if self._spill is not None or peer_id in self._http.peers:
            send = partial(self.send, peer_id, message_type, priority=priority, compress=compress)
            return all([await send(payload) for payload in batch])
        return await Batch(core, self._queues, peer_id, message_type, batch, options).send()

    @native("node.post")
    def post(self, peer_id: str, message_type: str, *payloads: Any) -> Awaitable[bool]:
        """Queue one message for each payload, and return without waiting.

        This is the fastest way to send a few messages at a time. It also works in a plain callback.

        Returns
        -------
        Awaitable
            Awaiting it gives the same result as `send_many`. You need not await it.

        Raises
        ------
        SendQueueFull
            The send queue has no room, and either other senders already wait for room or ``queue_policy`` does not let
            senders wait. Over HTTP or with ``"spill"``, it means that 1,000 calls for this peer are in progress.
        NodeError, TypeError, ValueError
            The other errors are those of `send`.
        """
        core = self._runtime.require_core(peer_id, message_type)
        if self._spill is None and peer_id not in self._http.peers:
            return Batch(core, self._queues, peer_id, message_type, list(payloads)).post()
        if (others := self._queues.posting[peer_id]) >= _MAX_POSTING:
            raise SendQueueFull(f"{others} messages are being posted to the peer {peer_id} already: await some first")
        return self._queues.in_background(peer_id, self.send_many(peer_id, message_type, payloads))

    @native("node.request")
    async def request(
        self,
        peer_id: str,
        message_type: str,
        payload: Any = None,
        *,
        timeout: float | None = 30.0,
        priority: str = NORMAL,
        compress: bool = True,
    ) -> Any:
        """Send a request, and return what the peer's handler returns.

        For a v1.2 service, the result is the JSON of its response.

        If the call times out or is cancelled before the request has left this node, the peer never runs the request. A
        request that has already left may still run.

        Parameters
        ----------
        timeout
            The seconds to wait for the response. None sets no limit.
        priority, compress
            They have the same meaning as in `send`, and also apply to the response.

        Raises
        ------
        RequestFailed
            The peer's handler has raised an exception, whose text the error contains. Or the peer has no handler for
            the type.
        TimeoutError
            No response has arrived within `timeout` seconds.
        NodeError, TypeError, ValueError
            The other errors are those of `send`.
        """
        core = self._runtime.require_core(peer_id, message_type)
        options = read_send_options(priority, compress)
        timeout = read_timeout(timeout)
        if timeout <= 0:
            raise ValueError(f"timeout must be above zero, or None for no limit, not {timeout:g}")
        end = clock.monotonic() + timeout
        sent = None  # once the request is queued: the response's future, and the id for `core.forget`

        def time_left() -> float:
            return max(end - clock.monotonic(), _MIN_TIMEOUT_S)

        def attempt(spin: float = 0.0) -> _core.LoopFuture | None:
            nonlocal sent  # the caller may be cancelled between this and the return of `wait_for`
            sent = core.request(peer_id, message_type, payload, time_left(), spin, *options)
            return None if sent is None else sent[0]

        may_use_http = peer_id in self._http.peers and not self._http.has_link(core, peer_id)
        if may_use_http and not await asyncio.wait_for(self._http.linked(core, peer_id), timeout):
            await self._limits.pace_http_post(core, peer_id, payload, end)
            return await self._http.request(peer_id, message_type, payload, time_left())
        try:
            # Do not overtake senders that already wait for room.
            response = attempt(self._spin_s) if key_of(peer_id, options.priority) not in self._waiters else None
            if response is None:
                response = await self._queues.retry_until(end, core, peer_id, attempt, options.priority)
            return await response
        except BaseException:
            if sent is not None:
                core.forget(sent[1])
            raise

    def _request_urgently(self, peer_id: str, message_type: str, payload: object, timeout: float) -> Awaitable[object]:
        return self.request(peer_id, message_type, payload, timeout=timeout, priority="urgent")

    @property
    def onion(self) -> OnionRouter:
        """The node's `OnionRouter`, which sends messages over relays to hide who talks to whom."""
        if self._onion is None:
            self._onion = OnionRouter(self, self._is_onion_relay)
        return self._onion

    async def broadcast(self, message_type: str, payload: Any = None) -> dict[str, bool]:
        """Send a message to all known peers concurrently.

        The result is a dict from each peer id to whether that peer has confirmed the message. The errors are those of
        `broadcast_message`.
        """
        return await self.broadcast_message(message_type, payload)

    async def _send_now(
        self, peer_id: str, message_type: str, payload: Any, options: SendOptions, end: float = math.inf
    ) -> bool:
        """Send over HTTP or the link, never to the spill queue. `end`: the deadline, on the monotonic clock."""
        core = self._runtime.require_core()
        if peer_id in self._http.peers and not await wait_until(end, self._http.linked(core, peer_id)):
            await self._limits.pace_http_post(core, peer_id, payload, end)
            return await self._http.send(peer_id, message_type, payload)

        def attempt() -> _core.LoopFuture | None:
            return core.send(peer_id, message_type, payload, *options, end - clock.monotonic())

        try:
            sent = attempt() if key_of(peer_id, options.priority) not in self._waiters else None
            if sent is None:
                sent = await self._queues.retry_until(end, core, peer_id, attempt, options.priority)
        except (UnknownPeer, SendQueueFull) as error:
            unsent.mark(error, Unsent.INVALID if isinstance(error, UnknownPeer) else Unsent.SATURATED)
            raise
        arrived: bool = await sent
        return arrived

    # -- receiving

    @overload
    def on[Function: Handler](self, message_type: str, *, together: bool = False) -> Callable[[Function], Function]: ...

    @overload
    def on[Function: Handler](self, message_type: str, handler: Function, *, together: bool = False) -> Function: ...

    def on(self, message_type: str, handler: Any = None, *, together: bool = False) -> Any:
        """Set the handler for messages of one type. Without a handler argument, this method returns a decorator.

        The handler replaces any earlier handler of that type. During the first five seconds after the start, a message
        without a handler waits for one. After that, the node drops such messages.

        Parameters
        ----------
        message_type
            The handler for the type ``"*"`` receives every type that has no handler of its own.
        handler
            A sync or async function that receives a `peercore.Message`. For a request, its result is the response.
            Each call runs in a copy of the `contextvars` context in which the node was started.
        together
            Give the handler a list of the messages that arrived together, which is faster for small messages. Such a
            handler cannot respond, and its type cannot be ``"*"``.

        Raises
        ------
        MessageTypeInUse
            A protocol has claimed the type.
        """
        if handler is None:
            check_text(message_type=message_type)
            return lambda decorated: self.on(message_type, decorated, together=together)
        check_message_handler(message_type, handler, together)
        self._protocols.assign(message_type, handler, together)
        return handler

    def on_link[Callback: Callable[[str, bool], object]](self, callback: Callback) -> Callback:
        """Add a callback that the node calls as ``callback(peer_id, up)`` when a link opens or closes.

        The callback may be sync or async, and its exceptions are logged. This method also works as a decorator.

        The calls for one peer alternate, whichever side has dialled. ``up`` is True before the first message of a link,
        and False after its last message. A link closes when the peer is lost or restarts, when either node stops, or
        when the link has been idle for ``max_idle_time``.
        """
        check_handler(callback)
        self._protocols.link_callbacks.append(callback)
        return callback

    def _link_changed(self, peer_id: str, up: bool) -> None:
        """Report a link. The core holds this bound method, which keeps a started node alive."""
        self._protocols.report_link(peer_id, up)

    def asgi_app(self, app: Any = None, **limits: int) -> NodeApplication:
        """Return an ASGI application that passes what v1.2 peers post to ``/message`` to this node's handlers.

        The sender of such a message is not authenticated, so the message's ``verified`` is False. The handler's result
        becomes the field ``reply`` of the HTTP response. A node with ``allow`` or ``network_key`` takes no posts, and
        leaves them to `app`.

        The application also accepts links. A WebSocket at ``/link`` with the subprotocol ``peercore`` becomes a link,
        provided that the node runs on the server's event loop.

        Parameters
        ----------
        app
            An ASGI application that receives all other requests and WebSockets.
        **limits
            The only limit is ``max_body_bytes``, the largest size of a request's body. Its default is 16 MiB.
        """
        takes_posts = self._connector.allows_all and self._network_key is None
        return NodeApplication(
            self._runtime, self.transport_host, self._handlers, lambda: self.addresses, app, takes_posts, **limits
        )

    def speaks_links(self, peer_id: str) -> bool:
        """Return whether messages to the peer go over a link, which need not be open yet.

        The result is False for a peer that is reached only by HTTP, for an unknown peer, and while the node is not
        running.
        """
        if self._core is None:
            return False
        return self._http.has_link(self._core, peer_id) if peer_id in self._http.peers else self._core.knows(peer_id)

    # -- as v1.2's peer service, for MessageRouter

    @unsent.reporter
    async def send_message(self, target_id: str, message_type: str, payload: Any) -> bool:
        """Send a message like `send`, but return False where `send` raises a `NodeError`. This is v1.2's method.

        It still raises `NodeClosed` if the node is not running at the time of the call.
        """
        self._runtime.require_core()
        unsent.report(None)  # `send` also returns False for a message that it has stored for later
        try:
            return await self.send(target_id, message_type, payload)
        except NodeError as error:
            unsent.report(unsent.reason_of(error))
            return False

    async def broadcast_message(
        self, message_type: str, payload: Any, exclude_peers: Iterable[str] | None = None
    ) -> dict[str, bool]:
        """Send a message concurrently to all known peers, except those in `exclude_peers`.

        Returns
        -------
        dict[str, bool]
            For each peer id, whether that peer has confirmed the message.

        Raises
        ------
        TypeError, ValueError
            The payload cannot be encoded for any of the peers.
        """
        excluded = {exclude_peers} if isinstance(exclude_peers, str) else set(exclude_peers or ())
        targets = [peer_id for peer_id in self.peers if peer_id not in excluded]
        sends = (self.send_message(peer_id, message_type, payload) for peer_id in targets)
        outcomes = await asyncio.gather(*sends, return_exceptions=True)
        errors = [outcome for outcome in outcomes if isinstance(outcome, BaseException)]
        if errors and len(errors) == len(outcomes):
            raise errors[0]
        return {peer_id: outcome is True for peer_id, outcome in zip(targets, outcomes, strict=True)}

    # -- bandwidth

    def set_bandwidth(self, peer_id: str, rate: float | None) -> None:
        """Limit what the node sends to one peer to `rate` bytes a second. A `rate` of None removes the limit.

        You can set the limit before the node knows the peer.

        Raises
        ------
        ValueError
            The rate is zero or less, or the peer id is invalid.
        """
        check_text(peer_id=peer_id)
        if peer_id not in self._http.peers:
            _core.Node.check_peer_id(peer_id)
        self._limits.set(self._core, peer_id, rate)

    def bandwidth(self, peer_id: str) -> Bandwidth:
        """Return the measurements of the network path to a peer. Raises `UnknownPeer` if the peer is not known."""
        check_text(peer_id=peer_id)
        figures = self._core.bandwidth(peer_id) if self._core is not None else None
        if figures is None and peer_id not in self._peer_table.addresses():
            raise UnknownPeer(f'the peer "{peer_id}" is not known: add it, or wait for its link')
        return Bandwidth(*figures or ())

    def on_congestion[Callback: Callable[[str, str], object]](self, callback: Callback) -> Callback:
        """Add a callback that the node calls as ``callback(peer_id, level)`` when a peer's congestion changes.

        The callback may be sync or async, and its exceptions are logged. This method also works as a decorator.

        The levels are those of ``congestion`` in `Bandwidth`. The node reports a higher level at once, and a lower
        level after a second. When a link closes, its level becomes ``"none"``.
        """
        check_handler(callback)
        self._limits.callbacks.append(callback)
        return callback

    # -- statistics

    @property
    def links(self) -> dict[str, float | None]:
        """A dict from the id of each peer with an open link to the round-trip time in seconds.

        The time is None until the link has carried a message. From then on, the node measures it every
        ``keep_alive_interval`` seconds.
        """
        return self._core.links() if self._core is not None else {}

    @property
    def transports(self) -> dict[str, str]:
        """A dict from the id of each peer with an open link to the scheme of that link, such as ``"tcp"``.

        A peer is missing for a moment while a new link replaces its old link, as after both nodes have dialled at once.
        """
        return self._core.transports() if self._core is not None else {}

    def get_stats(self) -> dict[str, int]:
        """Return the node's counters and gauges.

        The counters count links, messages, bytes and failures since the start. The gauges include the current numbers
        of peers and links. ``round_trip_us`` is the median of the times in `links`, and ``longest_round_trip_us`` is
        the longest of them. Both are in microseconds, and are 0 if no time has been measured.

        Raises
        ------
        NodeClosed
            The node is not running.
        """
        core = self._core
        if core is None:
            raise NodeClosed("the node is not running")
        counts = self._connector.transports.stats() | core.stats() | self._http.counts | self._handlers.counts
        counts |= {"handlers_running": self._handlers.running, "circuits_carried": 0, "cells_carried": 0}
        for protocol in self._protocols.attached:
            counts |= protocol.node_stats() if protocol.running else {}
        return counts

    def __repr__(self) -> str:
        state = ", ".join(self.addresses) or ("running" if self._core is not None else "not running")
        return f"<{type(self).__name__} {self.peer_id[:16]}… {state}>"
