"""Sends messages to peers that were added with an HTTP URL, and upgrades to a link where possible.

A URL may lead to a v1.2 service or to another node. Before the first message, this node posts a `capability_query` to
`<url>/message`. A node responds with the addresses of its listeners, and a link carries the messages from then on. If
that link is lost and does not come back quickly, the query is repeated: the peer may listen elsewhere now, or have been
replaced by a v1.2 service.

`Node` calls `HttpPeers.linked` to choose between link and HTTP, and then `send` or `request` for HTTP.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

from peercore import _core
from peercore.base import clock
from peercore.base.backoff import backoff_delay
from peercore.base.failures import unsent
from peercore.base.logs import get_logger
from peercore.base.url import parse_url, scheme_of
from peercore.node.errors import LinkLost, NodeClosed, NodeError, UnknownPeer
from peercore.node.http_post import MessageRefused, envelope, post
lazy from peercore.pool.manager import PooledConnectionManager

logger = get_logger("peercore.node")

QUERY = "capability_query"
RESPONSE = "capability_response"
LINKS = "peercore link 1"
"""The key under which a node lists its link addresses in a capability response."""

EVERYWHERE = ("//0.0.0.0:", "//[::]:")
"""The wildcard hosts, as they appear in a listener's address. Other machines cannot dial them."""

_RETRY_DELAYS_S = (1.0, 2.0)
"""The delays after a temporary refusal. v1.2's servers admit one message a second after the first ten."""
_QUERY_AGAIN_S = 60.0
"""How long until a peer that spoke only HTTP is asked again. A node may have replaced it."""
_LINK_TIMEOUT_S = 1.0
"""How long to wait for a link: for a lost one to come back before the peer is asked again, and for a new one."""
_POLL_DELAYS_S = (0.05, 1.0)
"""The first and the maximum delay between the attempts to find a peer that does not respond."""


@dataclass
class _Peer:
    """What this node has learned about the service at one URL."""

    url: str
    query_at: float = 0.0  # the earliest monotonic time of the next capability query
    searches: int = 0  # finished searches for a link, so that concurrent senders can share one result
    searching: asyncio.Lock = field(default_factory=asyncio.Lock)
    retrying: asyncio.Lock = field(default_factory=asyncio.Lock)
    is_node: bool = False
    needs_objects: bool = False  # the peer accepts only JSON objects as payloads


class HttpPeers:
    """The peers of one node that have an HTTP address. Belongs to its event loop.

    `timeout` is for connecting. `give_up_after` limits the search for a peer that had a link, and a message's wait for
    a retry. With `has_queue` the node keeps on disk what it cannot send, and retries from there.
    """

    def __init__(self, own_id: str, timeout: float, give_up_after: float, has_queue: bool = False) -> None:
        self._has_queue = has_queue
        self._own_id = own_id
        self._timeout = timeout
        self._give_up_after = give_up_after
        self.peers: dict[str, _Peer] = {}
        self._pool: PooledConnectionManager | None = None
        self.counts = {"http_sent": 0, "http_failed": 0}

    def add(self, peer_id: str, url: str) -> None:
        """Remember where a peer is, unless it is this node itself."""
        if peer_id != self._own_id:
            self.peers[peer_id] = _Peer(url)
            if self._pool is not None:
                self._register(self._pool, peer_id, url)

    async def close(self) -> None:
        """Close the connections, and forget the peers' capabilities."""
        self.peers.update({peer_id: _Peer(peer.url) for peer_id, peer in self.peers.items()})
        if self._pool is not None:
            pool = self._pool
            self._pool = None
            await pool.stop()

    def _find(self, peer_id: str) -> _Peer:
        if peer_id not in self.peers:
            raise UnknownPeer(f"the HTTP address of the peer {peer_id} was removed meanwhile")
        return self.peers[peer_id]

    def has_link(self, core: _core.Node, peer_id: str) -> bool:
        """Return whether a link to the peer is open. If it was lost, begin to redial it for later messages."""
        if not core.knows(peer_id):
            return False
        attempt = core.await_link(peer_id)
        return attempt is None or not _cancel_unless_linked(attempt)

    async def linked(self, core: _core.Node, peer_id: str) -> bool:
        """Return whether to send over a link instead of HTTP. Try to open one, unless that has failed recently."""
        peer = self._find(peer_id)
        searches = peer.searches
        async with peer.searching:  # keeps the order of the senders that wait for the link
            if self.has_link(core, peer_id):
                return True
            if peer.searches != searches or clock.monotonic() < peer.query_at:
                return False
            found = await self._look_for_link(core, peer_id, peer)
            peer.searches += 1
            return found

    async def ask_for_addresses(self, peer_id: str, url: str) -> list[str]:
        """Return where the node behind a URL takes links, without making it an HTTP peer."""
        if peer_id in self.peers:  # `linked` asks at the URL that the application gave
            return []
        self._register(self._connections(), peer_id, url)
        return [_dialable(address, url) for address in await self._query_addresses(peer_id, _Peer(url)) or ()]

    async def _look_for_link(self, core: _core.Node, peer_id: str, peer: _Peer) -> bool:
        """Try to open a link, and return whether that worked.

        A peer that had a link and does not respond may be restarting, so it is polled for up to `give_up_after`.
        """
        give_up_at = clock.monotonic() + self._give_up_after
        attempts = itertools.count()
        while True:
            known = core.knows(peer_id)
            if known and await self._reconnects(core, peer_id):
                return True
            addresses = await self._query_addresses(peer_id, peer)
            if addresses is not None or not known:
                linked = await self._dial(core, peer_id, [_dialable(each, peer.url) for each in addresses or ()])
                peer.query_at = 0.0 if linked else clock.monotonic() + _QUERY_AGAIN_S
                return linked
            pause = backoff_delay(next(attempts), *_POLL_DELAYS_S)
            if clock.monotonic() + pause > give_up_at:
                return False  # the HTTP request that follows reports the failure
            await asyncio.sleep(pause)

    async def _reconnects(self, core: _core.Node, peer_id: str) -> bool:
        """Wait briefly for the core to restore the link, and return whether it did."""
        attempt = core.await_link(peer_id)
        if attempt is None:
            return True
        try:
            await asyncio.wait([attempt], timeout=_LINK_TIMEOUT_S)  # type: ignore[type-var]  # it acts as a Future
        finally:
            failed = _cancel_unless_linked(attempt)
        return not failed

    async def _query_addresses(self, peer_id: str, peer: _Peer) -> list[str] | None:
        """Return the addresses at which the peer takes links; None when it does not respond."""
        peer.is_node = peer.needs_objects = False
        try:
            response = await self._post(peer_id, peer, QUERY, {})
        except MessageRefused as refusal:
            peer.needs_objects = refusal.status in (400, 500)  # how v1.2's two servers fail at this question
            return None if refusal.status == 503 else []
        except NodeError:
            return None
        capabilities = (
            response.get("payload") if isinstance(response, dict) and response.get("type") == RESPONSE else None
        )
        if not isinstance(capabilities, dict) or not isinstance(capabilities.get(LINKS), list):
            return []
        peer.is_node = True
        return [str(address) for address in capabilities[LINKS]] if capabilities.get("peer_id") == peer_id else []

    async def _dial(self, core: _core.Node, peer_id: str, addresses: Iterable[str]) -> bool:
        for address in addresses:
            try:
                # If the dial is slow, messages go by HTTP meanwhile. A link that opens later is used from then on.
                await asyncio.wait_for(core.dial(address, peer_id), _LINK_TIMEOUT_S)
            except NodeError, OSError, ValueError:
                continue  # for example, the address may work only on the peer's own machine
            return True
        return False

    async def send(self, peer_id: str, message_type: str, payload: Any) -> bool:
        """Post a message; True when the peer responds with 200. A refusal is logged.

        Raises LinkLost when the peer does not respond, and for a temporary refusal if the node has a queue.
        """
        try:
            await self._deliver(peer_id, message_type, payload, 0.0 if self._has_queue else self._give_up_after)
        except MessageRefused as refusal:
            logger.warning("Not delivered: %s", refusal, extra={"peer_id": peer_id, "message_type": message_type})
            if refusal.temporary and self._has_queue:
                raise LinkLost(str(refusal)) from refusal
            unsent.report(unsent.reason_of(refusal))
            return False
        return True

    async def request(self, peer_id: str, message_type: str, payload: Any, timeout: float) -> Any:
        """Post a message and return the JSON of the response, its `reply` if it has one. Raises RequestFailed."""
        response = await asyncio.wait_for(
            self._deliver(peer_id, message_type, payload, min(timeout, self._give_up_after)), timeout
        )
        return response["reply"] if isinstance(response, dict) and "reply" in response else response

    async def _deliver(self, peer_id: str, message_type: str, payload: Any, retry_for: float) -> Any:
        """As `_post`, with retries after a temporary refusal, as long as they begin within `retry_for` seconds."""
        peer = self._find(peer_id)
        give_up_at = clock.monotonic() + retry_for
        try:
            return await self._post(peer_id, peer, message_type, payload)
        except MessageRefused as error:
            refusal = error
        try:
            if not refusal.temporary:
                raise refusal
            async with peer.retrying:  # one at a time, or the retries would exceed the peer's rate again
                for delay in _RETRY_DELAYS_S:
                    if not refusal.temporary or clock.monotonic() + delay >= give_up_at:
                        break
                    await asyncio.sleep(delay)
                    if self._pool is None:
                        raise NodeClosed("the node was stopped before the peer accepted the message") from refusal
                    try:
                        return await self._post(peer_id, peer, message_type, payload)
                    except NodeError as error:
                        unsent.mark(
                            error, unsent.reason_of(refusal) and unsent.reason_of(error)
                        )  # every attempt counts
                        if not isinstance(error, MessageRefused):
                            raise
                        refusal = error
            raise refusal
        finally:
            del refusal  # its traceback holds this frame, and that cycle would keep the payload in memory

    async def _post(self, peer_id: str, peer: _Peer, message_type: str, payload: Any) -> Any:
        """Return the JSON of the response, {} if it has none. Raises LinkLost and MessageRefused."""
        wrap = peer.needs_objects
        message = envelope(self._own_id, peer_id, message_type, payload, wrap)
        message |= {"type": message_type, "sender": self._own_id}  # endpoints written for earlier nodes read these
        try:
            response = await post(self._connections(), peer_id, message)
        except LinkLost:
            self.counts["http_failed"] += 1
            peer.needs_objects = False  # a node may come back in its place
            raise
        except MessageRefused as refusal:
            self.counts["http_failed"] += 1
            # Status 422 may mean that the server accepts only objects as payloads, so try again with a wrapped one.
            if refusal.status == 422 and not wrap and not isinstance(payload, dict):
                peer.needs_objects = True
                return await self._post(peer_id, peer, message_type, payload)
            if peer.is_node and refusal.status == 500:  # the peer's handler has run
                refusal.temporary = False
            raise
        self.counts["http_sent"] += 1
        return response

    def _connections(self) -> PooledConnectionManager:
        if self._pool is None:
            self._pool = PooledConnectionManager(compat="native")
            for peer_id, peer in self.peers.items():
                self._register(self._pool, peer_id, peer.url)
        return self._pool

    def _register(self, pool: PooledConnectionManager, peer_id: str, url: str) -> None:
        # Probe an unresponsive peer often, and close its circuit breaker at the first response.
        pool.register_peer(
            peer_id, url, max_retries=1, connect_timeout=self._timeout, recovery_timeout=0.5, half_open_max_calls=1
        )


def _dialable(address: str, url: str) -> str:
    """Replace the wildcard host in a listener's address with the host of `url`, so that it can be dialled."""
    host = parse_url(url).host if scheme_of(url) in ("http", "https") else None
    for everywhere in EVERYWHERE if host else ():
        address = address.replace(everywhere, f"//[{host}]:" if ":" in str(host) else f"//{host}:", 1)
    return address


def _cancel_unless_linked(attempt: _core.LoopFuture) -> bool:
    """Stop waiting for an attempt; return whether it has not produced a link."""
    return attempt.cancel() or attempt.exception() is not None
