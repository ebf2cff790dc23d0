"""Transports a session's requests to another member, even if the two cannot connect directly.

Members may be behind NAT or firewalls. The channel uses an existing link, dials the peer, or asks the peer to dial
back. If all of that fails, a third member forwards the request. Forwarded requests and responses are signed, because
the link then authenticates only the forwarder.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Collection, Iterator
from typing import Any

from peercore import cbor
from peercore.base import randomness
from peercore.groups import records
from peercore.groups.sending import PIECE_BYTES
from peercore.members import Members
from peercore.members.dial_back import ASK_AFTER_S
from peercore.node import Protocol
from peercore.node.errors import LinkLost, NodeError, RequestFailed, UnknownPeer
from peercore.signed import fields, id_of

_SYNC, _FORWARD, _FORWARDED = (f"peercore.groups.2.{name}" for name in ("sync", "forward", "forwarded"))
_TIMEOUT_S = 120.0  # for up to a megabyte; a dead link is noticed sooner
_DIAL_TIMEOUT_S = 15.0
_DIAL_BACK_S = 0.7  # how long to wait for a peer that was asked to dial back
_FORWARD_TIMEOUT_S = 5.0
_FORWARDERS_TRIED = 3


class Channel:
    """Sends and receives the requests of all groups of a node.

    ``respond(sender, payload)`` handles an incoming request, whose sender is authenticated. ``may_forward(group,
    sender, target)`` decides whether this node forwards requests between two peers.
    """

    def __init__(
        self,
        protocol: Protocol,
        respond: Callable[[str, Any], Awaitable[Any]],
        may_forward: Callable[[bytes, str, str], bool],
    ) -> None:
        self.linked: set[str] = set()
        self._protocol = protocol
        self._node = protocol.node
        self._respond = respond
        self._may_forward = may_forward
        self._members = Members.of(self._node)
        self._waits: dict[str, list[asyncio.Event]] = {}  # by peer; see `_link_event`
        self._forwarders: dict[tuple[bytes, str], str] = {}  # (group, peer) -> the last forwarder that worked
        protocol.claim(_SYNC, lambda message: respond(message.sender, message.payload))
        protocol.claim(_FORWARD, self._on_forward)
        protocol.claim(_FORWARDED, self._on_forwarded)

    def on_link(self, peer: str, up: bool) -> None:
        """Note that a link has opened or closed."""
        (self.linked.add if up else self.linked.discard)(peer)
        for ended in self._waits.get(peer, ()):
            ended.set()

    async def request(self, group: bytes, peer: str, payload: Any, members: Collection[str], is_urgent: bool) -> Any:
        """Return the peer's response. Raises NodeError, TimeoutError or ValueError.

        `members` are the possible forwarders. `is_urgent` means that messages are waiting for the peer.
        """
        # A forwarder that worked last time saves the slow dial. It is remembered again only if it succeeds.
        known = self._forwarders.pop((group, peer), "")
        if peer in self.linked or (known not in self.linked and await self._dial(peer, is_urgent)):
            return await self._request_while_reachable(peer, payload)
        others = [member for member in members if member in self.linked]
        for forwarder in (
            [known] if known in others else randomness.source.sample(others, min(len(others), _FORWARDERS_TRIED))
        ):
            try:
                response = await self._request_through(forwarder, group, peer, payload)
            except TimeoutError, NodeError, ValueError:
                continue
            self._forwarders[group, peer] = forwarder
            return response
        raise LinkLost(f"the member {peer} cannot be reached")

    async def request_directly(self, peer: str, message_type: str, payload: Any, timeout: float) -> Any:
        """As `Node.request`, but raises RequestFailed if the peer runs no groups."""
        response = await self._node.request(peer, message_type, payload, timeout=timeout)
        if response is None:  # `Groups` never responds so, but the program's own handler of "*" may
            raise RequestFailed(f"the peer has no handler of its own for {message_type!r}")
        return response

    def dial_nowait(self, peer: str, on_failure: Callable[[], None] = lambda: None) -> None:
        """Make one attempt to link to a peer that has no link."""
        try:
            self._protocol.if_unreachable(peer, on_failure)
        except NodeError:
            on_failure()

    async def _request_while_reachable(self, peer: str, payload: Any) -> Any:
        """Send a direct request, but raise LinkLost if the link closes and one redial fails.

        Otherwise the node would keep redialling for `give_up_after`, and no forwarder would be tried meanwhile.
        """
        request = asyncio.create_task(self.request_directly(peer, _SYNC, payload, _TIMEOUT_S))
        try:
            with self._link_event(peer) as changed:
                request.add_done_callback(lambda _: changed.set())
                while not request.done():
                    await changed.wait()
                    changed.clear()
                    if not (request.done() or peer in self.linked or await self._dial(peer)):
                        raise LinkLost(f"the member {peer} has lost its link")
            return request.result()
        finally:
            request.cancel()

    async def _dial(self, peer: str, is_urgent: bool = False) -> bool:
        """Dial once, then ask the peer to dial back. Return whether there is a link.

        An urgent request also asks while a slow dial is still running. Gossip does not, as that would worsen an
        overload.
        """
        timer = self._protocol.every(ASK_AFTER_S, lambda: is_urgent and self._members.ask_to_dial(peer))
        try:
            with self._link_event(peer) as ended, contextlib.suppress(TimeoutError):
                with contextlib.suppress(UnknownPeer):
                    self._protocol.if_unreachable(peer, ended.set)
                    await asyncio.wait_for(ended.wait(), _DIAL_TIMEOUT_S)
                if self._members.ask_to_dial(peer):
                    ended.clear()
                    await asyncio.wait_for(ended.wait(), _DIAL_BACK_S)
        finally:
            timer.cancel()
        return peer in self.linked

    @contextlib.contextmanager
    def _link_event(self, peer: str) -> Iterator[asyncio.Event]:
        """Give an event that is set when the peer's link opens or closes."""
        self._waits.setdefault(peer, []).append(event := asyncio.Event())
        try:
            yield event
        finally:
            self._waits[peer].remove(event)
            if not self._waits[peer]:
                del self._waits[peer]

    async def _request_through(self, forwarder: str, group: bytes, peer: str, payload: Any) -> Any:
        """Send a signed request through a forwarder, and verify that the peer signed the response to it."""
        data = cbor.encode(payload)
        proof = records.REQUEST.sign(self._node.identity, peer, records.digest(data), randomness.token(16))
        timeout = _FORWARD_TIMEOUT_S + _TIMEOUT_S * len(data) / PIECE_BYTES  # a silent forwarder must not hold it up
        response = await self._node.request(forwarder, _FORWARD, [group, peer, proof, data], timeout=timeout)
        if response is None:
            raise LinkLost(f"{forwarder} has no link to {peer}")
        response_proof, data = fields(response, bytes, bytes)
        author, _, content = records.RESPONSE.open(response_proof)
        if author != peer or content != [id_of(proof), records.digest(data)]:
            raise ValueError("the response is not the member's")
        return cbor.decode(data)

    async def _on_forward(self, message: Any) -> Any:
        """As the forwarder, relay a request and return its response, or None on failure."""
        try:
            group, target, *forwarded = fields(message.payload, bytes, str, bytes, bytes)
            if target in self.linked and self._may_forward(group, message.sender, target):
                return await self._node.request(target, _FORWARDED, forwarded, timeout=_TIMEOUT_S)
        except TimeoutError, NodeError, ValueError:
            pass  # the sender tries another way
        return None

    async def _on_forwarded(self, message: Any) -> Any:
        """As the target, verify a forwarded request and sign the response. Return None if it is invalid."""
        try:
            proof, data = fields(message.payload, bytes, bytes)
            sender, _, (target, digest, _) = records.REQUEST.open(proof)
            if (target, digest) != (self._node.peer_id, records.digest(data)):
                return None
            data = cbor.encode(await self._respond(sender, cbor.decode(data)))
        except ValueError:
            return None
        return [records.RESPONSE.sign(self._node.identity, id_of(proof), records.digest(data)), data]
