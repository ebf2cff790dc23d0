"""`Protocol`, the public base class for components that run on a node, such as onion routing.

The lifecycle, timers and tasks come from `base_protocol.py`. This class adds the operations that need the `Node` itself
(addresses, links and knocks), so that subclasses need not touch the node's private attributes.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from peercore.base.log_throttle import LogThrottle
from peercore.base.logs import get_logger
from peercore.base.options import check_text
from peercore.node.arguments import read_addresses
from peercore.node.base_protocol import BaseProtocol
from peercore.node.base_protocol import Timer as Timer
from peercore.node.errors import version_mismatch
from peercore.node.knocks import KnockHandler, KnockResponder, knock
from peercore.transports.addresses import advertised, public_form

if TYPE_CHECKING:
    from peercore.node.node import Node

logger = get_logger("peercore.node")


class Protocol(BaseProtocol):
    """The base class for a protocol on a node. A protocol owns message types, timers and tasks.

    A protocol runs while it is attached to a running node, and runs again when that node restarts. To attach and detach
    it, use ``async with``, or call `start` and `stop`. docs/advanced/nodes.md shows how to write a protocol.

    A protocol sends with the methods of ``self.node``, such as `Node.send`, `Node.request` and `Node.post`. Its timers
    and tasks end when it stops. `call_later`, `every` and `spawn` raise `NodeClosed` while it is not running.

    The protocol's callbacks run on the node's event loop, in a copy of the `contextvars` context in which the node was
    started. Their exceptions are logged.
    """

    def __init__(self, node: Node) -> None:
        protocols = getattr(node, "_protocols", None)
        if protocols is None and hasattr(getattr(node, "node", None), "_protocols"):
            raise TypeError(f"{type(self).__name__} runs on a Node: give it the `.node` of the {type(node).__name__}")
        super().__init__(protocols)
        self.node = node

    def on_type_claimed(self, message_type: str, owner: Protocol | None) -> None:
        """Override this method to learn when a message type gets a handler, while this protocol is attached.

        `owner` is the protocol that has claimed the type, or None if the application has set the handler.
        """

    def _type_claimed(self, message_type: str, owner: BaseProtocol | None) -> None:
        if owner is None or isinstance(owner, Protocol):
            self.on_type_claimed(message_type, owner)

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
        return self.node._connector.add_listener(self._node_core(), address)

    # -- links

    def address_in_use(self, peer_id: str) -> str | None:
        """Return the address at which this node dialled its current or latest link to the peer.

        The result is None if the peer dialled that link, or if the node is not running.
        """
        core = self.node._runtime.live_core()
        return None if core is None else core.address_in_use(peer_id)

    def dial_nowait(self, address: str, peer_id: str) -> None:
        """Begin to dial a peer at an address, and return without waiting.

        The node reports the outcome to `on_link` or `on_dial_failed`.

        Raises
        ------
        ValueError
            The address or the peer id is invalid.
        """
        self._node_core().dial_nowait(self.node._connector.transports.check(address), peer_id)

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
        core = self._node_core()
        core.set_relaying(True)
        self._undo_at_stop.append(lambda: core.set_relaying(False) if core.running else None)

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
        transports = self.node._connector.transports
        if not transports.may_learn(address):
            raise ValueError(f"cannot knock at {public_form(address)!r}: {transports.why_not_learned(address)}")
        return await knock(self._node_core(), address, peer_id, request)

    def answer_knocks(self, handler: KnockHandler) -> None:
        """Respond to each `knock` with the result of ``await handler(peer_id, request)``, until the protocol stops.

        Any node may knock, even one that ``allow`` refuses. If the handler raises an exception or takes longer than
        ``connection_timeout``, the connection closes without a response.

        Raises
        ------
        RuntimeError
            The node already has a handler for knocks.
        """
        core = self._node_core()
        connector = self.node._connector
        if connector.knock_responder is not None:
            raise RuntimeError("a protocol on this node answers knocks already")
        responder = connector.knock_responder = KnockResponder(
            core, handler, self.spawn, connector.host.connection_timeout
        )

        def stop() -> None:
            connector.knock_responder = None
            responder.close()

        self._undo_at_stop.append(stop)
