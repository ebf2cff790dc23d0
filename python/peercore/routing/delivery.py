"""What the strategies do with a message (contract message_router, A3), one function each."""

from __future__ import annotations

import inspect
import time
from collections.abc import Iterator, MutableMapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from peercore.registry import moves
from peercore.routing.fan_out import send_to_each
from peercore.routing.options import FIRST
from peercore.routing.stack import agents_with

if TYPE_CHECKING:
    from peercore.routing.router import MessageRouter

Message = dict[str, Any]

NO_SERVICE = "PeerService not available"
ANYCAST_TRIES = 3
"""Candidates that are tried one after the other before a message counts as failed."""


@dataclass
class Delivery:
    """Who got a message, who did not, and why."""

    recipients: list[str] = field(default_factory=list)
    failed: list[str] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)


async def direct(router: MessageRouter, message: Message, target: str | None, endpoint: str | None = None) -> Delivery:
    """To the target: an agent of this process, a peer, or the peer that the routing table names."""
    if not target:
        return Delivery(errors=["Target required for direct routing"])
    if not router.peer_service and target not in router._agents:
        return Delivery(failed=[target], errors=[NO_SERVICE])
    if endpoint:
        (reason,) = await send_to_each(router, message, [target], {target: endpoint})
    else:
        reason = await router._send(target, message, None)
    if reason is None:
        return Delivery([target])
    return Delivery(failed=[target], errors=["Send failed", *([reason] if reason else [])])


async def broadcast(router: MessageRouter, message: Message) -> Delivery:
    """To all peers: by the peer service, or one by one if it cannot."""
    service = router.peer_service
    if not service:
        return Delivery(errors=[NO_SERVICE])
    if hasattr(service, "broadcast_message"):
        try:
            sent = service.broadcast_message(_type_of(message), message)
            answers = await sent if inspect.isawaitable(sent) else sent
            reasons = {peer: None if success else "" for peer, success in answers.items()}
        except Exception as error:
            if router._options.raise_transport_errors:
                raise
            return Delivery(errors=["All sends failed", _text(error)])
        delivery = _of_several(list(reasons), list(reasons.values()))
    else:
        peers = list(service.peers)
        delivery = _of_several(peers, await send_to_each(router, message, peers, {}))
    if router._options.v1_2 and delivery.recipients:
        delivery.errors.clear()
    elif not delivery.recipients:
        delivery.errors = ["All sends failed", *([] if router._options.v1_2 else delivery.errors)]
    return delivery


async def multicast(router: MessageRouter, message: Message, capability: str | None) -> Delivery:
    """To every agent that the registry knows to have the capability, except this node."""
    if not capability:
        return Delivery(errors=["Capability required for multicast routing"])
    service = router.peer_service
    endpoints = router._audience(capability)
    if not endpoints:
        return Delivery(errors=[f"No agents found with capability: {capability}"])
    if not service and endpoints.keys().isdisjoint(router._agents):
        return Delivery(failed=list(endpoints))
    peers = list(endpoints)
    return _of_several(peers, await send_to_each(router, message, peers, endpoints))


async def anycast(router: MessageRouter, message: Message, target: str | None, capability: str | None) -> Delivery:
    """To the target if it can be reached, else to one agent with the capability: the best first, then the next."""
    notes = []
    if target:
        if _is_reachable(router, target):
            return await direct(router, message, target)
        if not router._options.v1_2:
            notes = [f"Target not reachable: {target}"]
    candidates = {}
    if capability and not (target and router._options.anycast_strict_target):
        candidates = agents_with(router.registry, capability)
    if not candidates:
        return Delivery(errors=["No suitable peer found for anycast", *notes])
    if router._options.anycast == FIRST:
        delivery = await direct(router, message, *next(iter(candidates.items())))
        return Delivery(delivery.recipients, delivery.failed, delivery.errors + notes)
    if not router.peer_service and candidates.keys().isdisjoint(router._agents):
        return Delivery(failed=[next(iter(candidates))], errors=[NO_SERVICE, *notes])
    delivery = Delivery(errors=notes)
    for peer in router._ranked(list(candidates), _reachable_peers(router))[:ANYCAST_TRIES]:
        (reason,) = await send_to_each(router, message, [peer], candidates)
        if reason is None:
            delivery.recipients.append(peer)
            return delivery
        delivery.failed.append(peer)
        delivery.errors.append(_failed(peer, reason))
    delivery.errors.insert(0, "Send failed")
    return delivery


async def attempt(router: MessageRouter, peer: str, message: Message, endpoint: str | None = None) -> str | None:
    """What `MessageRouter._send` does, where that does not do it natively."""
    if router._options.v1_2:
        endpoint = None
    begun = time.monotonic()
    try:
        if peer in router._agents:
            await router.request(peer, message)
            return None
        service = router.peer_service
        with _introduced(service, peer, endpoint):
            sent = service.send_message(_next_hop(router, peer), _type_of(message), message)
            arrived = bool(await sent if inspect.isawaitable(sent) else sent)
        reason = ""
    except Exception as error:
        if router._options.raise_transport_errors:
            raise
        arrived, reason = False, _text(error)
    router._note(peer, arrived, begun)
    return None if arrived else reason


def _of_several(peers: list[str], reasons: list[str | None]) -> Delivery:
    """Tell those who got it, whose reason is None, from the others."""
    if reasons.count(None) == len(peers):
        return Delivery(peers)
    delivery = Delivery()
    for peer, reason in zip(peers, reasons, strict=True):
        if reason is None:
            delivery.recipients.append(peer)
        else:
            delivery.failed.append(peer)
            delivery.errors.append(_failed(peer, reason))
    return delivery


def _failed(peer: str, reason: str) -> str:
    return f"Failed to send to {peer}{': ' if reason else ''}{reason}"


def _text(error: BaseException) -> str:
    try:
        return f"{type(error).__name__}: {error}"
    except Exception:  # it has no text of its own
        return type(error).__name__


def _type_of(message: Message) -> Any:
    return message.get("msg_type", "message")


# -- who can be reached


def _reachable_peers(router: MessageRouter) -> Any:
    peers = getattr(router.peer_service, "peers", {})
    return {*peers, *router._agents} if router._agents else peers


def _is_reachable(router: MessageRouter, target: str) -> bool:
    if target in getattr(router.peer_service, "peers", ()):
        return True
    options = router._options
    return not options.v1_2 and (
        target in router._agents or (options.use_routing_table and target in router._routing_table)
    )


def _next_hop(router: MessageRouter, target: str) -> str:
    """The peer that a message for `target` goes to: itself if it is a peer, or if no route says otherwise."""
    route = router._routing_table.get(target) if router._options.use_routing_table else None
    return target if route is None or target in router.peer_service.peers else route["next_hop"]


class _Endpoint(str):
    """A URL that a router has entered in `peers`, told by its type from an equal one that somebody else has entered."""

    senders = 0


@contextmanager
def _introduced(service: Any, peer: str, endpoint: str | None) -> Iterator[None]:
    """Let the peer service know an agent that only the registry knows, for as long as it is sent to (fault A-F7).

    A `peercore.Node` is told by `add_peer`, and keeps it.
    """
    peers, own = service.peers, None
    if endpoint and isinstance(peers, MutableMapping):
        own = peers.setdefault(peer, _Endpoint(endpoint))
        if isinstance(own, _Endpoint) and own != endpoint:  # it has moved while earlier sends are still under way
            own = peers[peer] = _Endpoint(endpoint)
    elif endpoint and peer not in peers and hasattr(service, "add_peer"):
        service.add_peer(peer, endpoint)
        if hasattr(type(service), "speaks_links"):
            moves.follow(service, peer, endpoint)
    if not isinstance(own, _Endpoint):
        yield
        return
    own.senders += 1
    try:
        yield
    finally:
        own.senders -= 1
        if not own.senders and peers.get(peer) is own:
            del peers[peer]
