"""The routing strategies: whom a message goes to, and what the caller is told."""

from __future__ import annotations

import asyncio
import inspect
import time
from collections.abc import Callable, Iterable, Mapping
from itertools import islice
from operator import length_hint
from typing import TYPE_CHECKING, Any

from peercore.registry import moves
from peercore.routing import addresses
from peercore.routing.options import FIRST, ROUND_ROBIN
from peercore.routing.round_robin import RoundRobin
from peercore.routing.stack import agents_with

if TYPE_CHECKING:
    from peercore.routing.router import MessageRouter

Message = dict[str, Any]
Delivery = tuple[list[str], list[str], list[str]]
"""Recipients, failed recipients, errors."""
Outcome = bool | Exception
"""Of one send: whether the message arrived, or what the send raised."""

_NO_SERVICE = "PeerService not available"
_MAX_ANYCAST_ATTEMPTS = 3
_MAX_ROUND_ROBINS = 10_000
_MAX_BUSY_S = 0.005
"""How long sends that never wait may block the event loop."""


async def direct(router: MessageRouter, message: Message, target: str | None, endpoint: str | None = None) -> Delivery:
    """Send to the target: a local agent, a peer, or the next hop that the routing table names."""
    if not target:
        return [], [], ["Target required for direct routing"]
    service = router.peer_service
    if not service and target not in router._agents:
        return [], [target], [_NO_SERVICE]
    if not endpoint and target in router._registry_peers:
        addresses.refresh(service, router.registry, router._registry_peers, target)
    (outcome,) = await _send_to_each(router, message, {target: endpoint})
    return ([target], [], []) if outcome is True else failed_direct(target, outcome)


def failed_direct(target: str, outcome: Outcome) -> Delivery:
    """Return what the caller is told when the only recipient was not reached."""
    return [], [target], ["Send failed", *([_describe(outcome)] if isinstance(outcome, Exception) else [])]


async def broadcast(router: MessageRouter, message: Message) -> Delivery:
    """Send to all peers: through the peer service's `broadcast_message`, or one by one if it has none."""
    service = router.peer_service
    if not service:
        return [], [], [_NO_SERVICE]
    for peer in list(router._registry_peers):
        addresses.refresh(service, router.registry, router._registry_peers, peer)
    if hasattr(service, "broadcast_message"):
        try:
            sent = service.broadcast_message(message.get("msg_type", "message"), message)
            responses = await sent if inspect.isawaitable(sent) else sent
            if type(responses) is dict and responses and all(responses.values()):
                return list(responses), [], []
            outcomes: dict[str, Outcome] = {peer: bool(arrived) for peer, arrived in responses.items()}
        except Exception as error:
            if router._options.raise_transport_errors:
                raise
            return [], [], ["All sends failed", _describe(error)]
    else:
        peers = dict.fromkeys(service.peers)
        outcomes = dict(zip(peers, await _send_to_each(router, message, peers), strict=True))
    recipients, failed, errors = _summarize(outcomes)
    return recipients, failed, ([] if recipients else ["All sends failed"]) + ([] if router._options.v1_2 else errors)


async def multicast(router: MessageRouter, message: Message, capability: str | None) -> Delivery:
    """Send to every agent that has the capability in the registry, except this node."""
    if not capability:
        return [], [], ["Capability required for multicast routing"]
    service = router.peer_service
    endpoints = agents_with(router.registry, capability)
    if not router._options.multicast_self:
        endpoints.pop(getattr(service, "entity_id", ""), None)
    if not endpoints:
        return [], [], [f"No agents found with capability: {capability}"]
    if not service and endpoints.keys().isdisjoint(router._agents):
        return [], list(endpoints), []
    outcomes = await _send_to_each(router, message, endpoints)
    if outcomes.count(True) == len(outcomes):
        return list(endpoints), [], []
    return _summarize(dict(zip(endpoints, outcomes, strict=True)))


async def anycast(router: MessageRouter, message: Message, target: str | None, capability: str | None) -> Delivery:
    """Send to the target if it is reachable, or else to one agent with the capability."""
    options, service = router._options, router.peer_service
    peers = getattr(service, "peers", ())
    notes = []
    if target:
        if target in peers or (not options.v1_2 and (target in router._agents or _route_to(router, target))):
            return await direct(router, message, target)
        if not options.v1_2:
            notes = [f"Target not reachable: {target}"]
    candidates = {}
    if capability and not (target and options.anycast_strict_target):
        candidates = agents_with(router.registry, capability)
    if not candidates:
        return [], [], ["No suitable peer found for anycast", *notes]
    if options.anycast == FIRST:
        recipients, failed, errors = await direct(router, message, *next(iter(candidates.items())))
        return recipients, failed, errors + notes
    if not service and candidates.keys().isdisjoint(router._agents):
        return [], [next(iter(candidates))], [_NO_SERVICE, *notes]
    turns = _round_robin(router, capability) if options.anycast == ROUND_ROBIN else None
    order: Iterable[str]
    if turns:
        order = islice(turns.attempts(list(candidates)), _MAX_ANYCAST_ATTEMPTS)
    else:
        local = router._agents
        reachable = {peer for peer in candidates if peer in local or peer in peers} if local else peers
        order = router._rank(tuple(candidates), reachable)[:_MAX_ANYCAST_ATTEMPTS]
    outcomes: dict[str, Outcome] = {}
    for peer in order:
        (outcomes[peer],) = await _send_to_each(router, message, {peer: candidates[peer]})
        if turns:
            turns.record(peer, outcomes[peer] is True)
        if outcomes[peer] is True:
            break
    recipients, failed, errors = _summarize(outcomes)
    return recipients, failed, ([] if recipients else ["Send failed"]) + notes + errors


def _round_robin(router: MessageRouter, capability: str | None) -> RoundRobin:
    known = router._round_robins  # the least recently used comes first
    turns = known[capability] = known.pop(capability) if capability in known else RoundRobin()
    if len(known) > _MAX_ROUND_ROBINS:
        del known[next(iter(known))]
    return turns


def _summarize(outcomes: Mapping[str, Outcome]) -> Delivery:
    recipients, failed, errors = [], [], []
    for peer, outcome in outcomes.items():
        if outcome is True:
            recipients.append(peer)
        else:
            failed.append(peer)
            reason = f": {_describe(outcome)}" if isinstance(outcome, Exception) else ""
            errors.append(f"Failed to send to {peer}{reason}")
    return recipients, failed, errors


def _describe(error: Exception) -> str:
    try:
        return f"{type(error).__name__}: {error}"
    except Exception:  # its __str__ raises
        return type(error).__name__


def _route_to(router: MessageRouter, target: str) -> dict[str, Any] | None:
    return router._routing_table.get(target) if router._options.use_routing_table else None


# -- sending


async def _send_to_each(router: MessageRouter, message: Message, endpoints: Mapping[str, Any]) -> list[Outcome]:
    """Send to each peer of `endpoints` (peer -> its address in the registry, or None), following those that moved."""
    service = router._peer_service
    unsettled = {} if router._options.v1_2 else addresses.sync(service, endpoints, router._agents)
    known = addresses.known_to(service) if unsettled else {}
    tried = {peer: known.get(peer) for peer in unsettled}
    outcomes = await _fan_out(router, message, list(endpoints), unsettled)
    if unsettled:
        if outcomes.count(True) < len(outcomes):
            outcomes = await _resend(router, message, dict(zip(endpoints, outcomes, strict=True)), unsettled, tried)
        addresses.remember(service, unsettled, router._registry_peers)
    return outcomes


async def _resend(
    router: MessageRouter,
    message: Message,
    outcomes: dict[str, Outcome],
    unsettled: Mapping[str, str],
    tried: Mapping[str, Any],
) -> list[Outcome]:
    """Try the registry's address of the peers that were not reached, and return all outcomes."""

    async def send(peers: list[str]) -> list[bool]:
        return [outcome is True for outcome in await _fan_out(router, message, peers, unsettled)]

    failed = {peer: address for peer, address in unsettled.items() if outcomes[peer] is not True}
    outcomes |= dict.fromkeys(await moves.resend(router._peer_service, failed, send, tried), True)
    return list(outcomes.values())


async def _fan_out(
    router: MessageRouter, message: Message, peers: list[str], unsettled: Mapping[str, str]
) -> list[Outcome]:
    """Send to `peers` and return the outcomes in their order.

    The caller's own task sends for as long as no send has to wait; from then on, tasks share the rest. An exception
    that is meant for the caller cancels them all.
    """
    outcomes: list[Outcome] = [False] * len(peers)
    pending = iter(range(len(peers)))
    tasks: list[asyncio.Task[None]] = []
    known = addresses.known_to(router._peer_service) if unsettled else {}
    yield_at = time.monotonic() + _MAX_BUSY_S

    async def work(on_wait: Callable[[], None] | None) -> None:
        nonlocal yield_at
        send, routes = router._send, router._routing_table
        for index in pending:
            peer = peers[index]
            sending = send(peer, message, _next_hop(router, peer) if peer in routes else peer, on_wait)
            if peer in unsettled and type(known.get(peer)) is not str:  # a plain address stays as it is
                sending = _introducing(router, peer, unsettled[peer], sending)
            outcomes[index] = await sending
            if on_wait and tasks:
                return
            if time.monotonic() > yield_at and asyncio._get_running_loop() is not None:
                await asyncio.sleep(0)
                yield_at = time.monotonic() + _MAX_BUSY_S

    def add_tasks() -> None:
        if loop := asyncio._get_running_loop():  # under another async library the sends stay sequential
            count = min(router._options.multicast_concurrency - 1, length_hint(pending))
            tasks.extend(loop.create_task(work(None)) for _ in range(count))

    try:
        await work(add_tasks)
        if tasks:
            tasks.append(asyncio.create_task(work(None)))  # in the caller's place, which now watches for exceptions
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_EXCEPTION)
            for task in done:
                task.result()
    except BaseException as error:
        for task in tasks:
            task.cancel()
        if tasks and not isinstance(error, GeneratorExit):
            await asyncio.gather(*tasks, return_exceptions=True)
        raise
    return outcomes


async def _introducing(router: MessageRouter, peer: str, address: str, sending: Any) -> Outcome:
    """Await the coroutine `sending` while the peer service knows the peer."""
    try:
        with addresses.introduced(router._peer_service, peer, address):
            outcome: Outcome = await sending
    except Exception as error:
        sending.close()
        if router._options.raise_transport_errors:
            raise
        return error
    return outcome


def _next_hop(router: MessageRouter, target: str) -> str:
    route = _route_to(router, target)
    return target if route is None or target in getattr(router._peer_service, "peers", ()) else route["next_hop"]
