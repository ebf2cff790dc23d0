"""MessageRouter: sends a message to one peer, to all, or to those with a capability.

A direct message to a known peer is the common case, so the C++ base class sends it by itself. For any other message,
the base class checks for a duplicate, calls `_deliver`, and builds the `RoutingResult` from the returned lists.

The base class is in ``cpp/bindings/routing/message_router.cpp``. It implements the methods marked ``@native``, and
provides `_configure`, `_rank`, `_sent_count` and `_sent_ages`. It also holds `_peer_service`, `_routing_table`,
`_agents` (the local handlers by id) and `_registry_peers` (the addresses that were copied from the registry).

Several methods take `unconfirmed`, which has the registry's address for each peer whose address in the peer service is
missing, temporary or different.
"""

from __future__ import annotations

import asyncio
import inspect
import math
import sys
import time
from collections.abc import Callable, Container, Iterable, Mapping
from datetime import datetime, timedelta, timezone
from itertools import islice
from operator import length_hint
from typing import Any, Optional

from peercore import _core
from peercore.base.logs import get_logger
from peercore.base.monitored import monitored
from peercore.base.native import native
from peercore.base.waiting import wait_for
from peercore.registry import moves
from peercore.routing import addresses, stack
from peercore.routing.added_peers import AddedPeers
from peercore.routing.delivery import Delivery, Outcome, describe, failed_direct, summarize
from peercore.routing.options import FIRST, ROUND_ROBIN, RouterOptions
from peercore.routing.result import RoutingResult, RoutingStrategy, as_strategy
from peercore.routing.round_robin import RoundRobin

logger = get_logger("services.message_router")

Message = dict[str, Any]

_NO_SERVICE = "PeerService not available"
_MAX_ANYCAST_ATTEMPTS = 3
_MAX_ROUND_ROBINS = 10_000
_MAX_BUSY_S = 0.005
"""How long sends that never wait may block the event loop."""
# Looking up an enum member is slow.
_BROADCAST = RoutingStrategy.BROADCAST
_MULTICAST = RoutingStrategy.MULTICAST
_ANYCAST = RoutingStrategy.ANYCAST


@monitored
class MessageRouter(_core.MessageRouter):
    """Sends messages through a peer service to one peer, to all peers, or to the peers with a capability.

    Use the router only from its event loop's thread. It remembers the ids of sent messages, and refuses another message
    with the same id.

    Parameters
    ----------
    peer_service
        The object that sends the messages. It needs the dict ``peers``, from peer ids to URLs. It also needs the
        methods ``send_message(peer, type, payload)`` and ``broadcast_message(type, payload)``, which may be plain or
        async. By default, the router uses the process's peer service as soon as there is one.
    dedup_failed
        Also remember the id of a message that reached no peer. A retry of that message is then refused.
    dedup_ttl
        The seconds for which the router remembers an id. With None, it remembers all ids and ignores `dedup_max_ids`.
    dedup_max_ids
        How many ids the router remembers.
    raise_transport_errors
        Raise the peer service's exceptions instead of listing them in the result's ``errors``.
    anycast
        With ``"ranked"``, an anycast tries up to three candidates, the best one first. With ``"first"``, it tries only
        the first candidate in the registry. With ``"round_robin"``, the candidates of each capability take turns. An
        anycast then tries up to three too, and the share of a candidate that fails is spread evenly over the others.
    anycast_strict_target
        Let an anycast fail if its target is unreachable, even if it also names a capability.
    multicast_self
        Send a multicast to this node too.
    multicast_concurrency
        How many sends of a multicast may run at once.
    use_routing_table
        If a message's target is not in ``peers``, send the message to the next hop of the target's route.
    compat
        ``"v1.2"`` selects v1.2's behaviour for all of these options.

    Raises
    ------
    ValueError
        An option is out of range.

    Examples
    --------
    .. code-block:: python

        import asyncio

        from peercore.services.message_router import MessageRouter

        class PeerService:
            peers = {"bob": "http://127.0.0.1:8001"}

            async def send_message(self, peer, message_type, payload):
                return True  # a real service sends the message here

        async def main() -> None:
            router = MessageRouter(PeerService())
            result = await router.route_message({"text": "hello"}, target="bob")
            print(result.recipients)  # ['bob']

        asyncio.run(main())
    """

    __slots__ = ("_added_peers", "_message_handlers", "_options", "_registry", "_round_robins")

    def __init__(
        self,
        peer_service: Optional[Any] = None,  # noqa: UP045
        *,
        dedup_failed: bool = False,
        dedup_ttl: float | None = 3600.0,
        dedup_max_ids: int = 100_000,
        raise_transport_errors: bool = False,
        anycast: str = "ranked",
        anycast_strict_target: bool = False,
        multicast_self: bool = False,
        multicast_concurrency: int = 100,
        use_routing_table: bool = True,
        compat: str | None = None,
    ) -> None:
        options = RouterOptions(
            dedup_failed,
            dedup_ttl,
            dedup_max_ids,
            raise_transport_errors,
            anycast,
            anycast_strict_target,
            multicast_self,
            multicast_concurrency,
            use_routing_table,
            compat,
        ).resolved()
        ttl = options.dedup_ttl
        max_ids = options.dedup_max_ids
        if ttl is None:
            ttl = math.inf
            max_ids = sys.maxsize
        self._configure(options.v1_2, options.raise_transport_errors, ttl, max_ids, options.dedup_failed)
        self._options = options
        self._registry: Any = None
        self._round_robins: dict[str | None, RoundRobin] = {}
        self._message_handlers: dict[str, Any] = {}
        self._added_peers = AddedPeers(self._registry_peers)
        self.peer_service = peer_service

    @property
    def peer_service(self) -> Any:
        """The peer service, or None while there is none."""
        if self._peer_service is None:
            self._peer_service = stack.find_peer_service()
        return self._peer_service

    @peer_service.setter
    def peer_service(self, service: Any) -> None:
        self._peer_service = service or stack.find_peer_service()
        self._registry_peers.clear()
        self._added_peers = AddedPeers(self._registry_peers)

    @property
    def registry(self) -> Any:
        """The registry that a multicast or anycast searches. The default is the process's service registry."""
        if self._registry is None:
            self._registry = stack.find_registry()
        return self._registry

    @registry.setter
    def registry(self, registry: Any) -> None:
        self._registry = registry

    # -- messages

    @native("message_router.route_message")
    async def route_message(
        self,
        message: dict[str, Any],
        strategy: RoutingStrategy | str = RoutingStrategy.DIRECT,
        target: Optional[str] = None,  # noqa: UP045
        capability: Optional[str] = None,  # noqa: UP045
    ) -> RoutingResult:
        """Send a message to the recipients that `strategy` selects.

        Parameters
        ----------
        message
            The dict that the recipients get as the payload. Its key ``msg_type`` is the message's type. Its id is its
            ``msg_id``, or else its ``nonce``, or else a new id. While the message is in flight, and after it has
            arrived, the router refuses other messages with that id as duplicates.
        strategy
            A `RoutingStrategy`, or its value such as ``"broadcast"``.
        target
            The recipient's peer id, for ``DIRECT`` and ``ANYCAST``.
        capability
            The capability that the recipients must have, for ``MULTICAST`` and ``ANYCAST``.

        Returns
        -------
        RoutingResult
            The outcome. Failed sends are listed there, and raise no exception unless the router has
            `raise_transport_errors`.

        Raises
        ------
        TypeError
            The message's id is not hashable.
        """
        raise _not_a_router(self)  # for a router, the native operation always runs

    # -- local agents

    def register_agent(self, agent_id: str, handler: Callable[[dict[str, Any]], Any]) -> None:
        """Register a local agent, whose `handler` gets the messages for `agent_id`.

        The handler is a sync or async function that takes the message. A local agent takes precedence over a peer with
        the same id.
        """
        if not callable(handler):
            raise TypeError(f"handler must be callable, not {type(handler).__name__}")
        self._agents[agent_id] = handler

    def unregister_agent(self, agent_id: str) -> bool:
        """Remove a local agent, and return whether it was registered."""
        return self._agents.pop(agent_id, None) is not None

    @native("message_router.request")
    async def request(self, agent_id: str, message: dict[str, Any], timeout: float | None = None) -> Any:
        """Pass `message` to a local agent, and return the result of its handler. The handler's exceptions propagate.

        Raises
        ------
        LookupError
            No local agent has this id.
        asyncio.TimeoutError
            An async handler has taken longer than `timeout` seconds.
        """
        handler = self._agents.get(agent_id)
        if handler is None:
            raise LookupError(f"no agent {agent_id!r} is registered: call register_agent first")
        reply = handler(message)
        return await wait_for(reply, timeout) if inspect.isawaitable(reply) else reply

    # -- routes

    def add_route(self, destination: str, next_hop: str, metric: int = 1) -> None:
        """Send the messages for `destination` to the peer `next_hop`. The route replaces an earlier one.

        The router uses the route only if `destination` is not a peer itself. The next hop gets the message unchanged,
        and has to forward it. `metric` is stored, but has no effect.
        """
        self._routing_table[destination] = {
            "next_hop": next_hop,
            "metric": metric,
            "updated_at": datetime.now(timezone.utc).isoformat(),
        }

    def get_routing_table(self) -> dict[str, dict[str, Any]]:
        """Return a dict from each destination to its route.

        A route is a dict with the keys ``next_hop``, ``metric`` and ``updated_at``, which is a time in ISO 8601. The
        outer dict is a copy, but changing a route's dict changes the router's route.
        """
        return dict(self._routing_table)

    def get_stats(self) -> dict[str, int]:
        """Return the router's counters.

        ``routing_table_size`` is the number of routes, and ``peers`` is the number of the peer service's peers.
        ``sent_messages`` is the number of remembered ids, including those of messages in flight.
        """
        service = self.peer_service
        return {
            "routing_table_size": len(self._routing_table),
            "sent_messages": self._sent_count(),
            "peers": len(service.peers) if service else 0,
        }

    @property
    def _sent_messages(self) -> dict[Any, datetime]:
        """A copy of the known ids, under v1.2's private name: id -> when its message was begun."""
        now = datetime.now(timezone.utc)
        return {message_id: now - timedelta(seconds=age) for message_id, age in self._sent_ages().items()}

    def __repr__(self) -> str:
        sends = "no peer service" if self._peer_service is None else f"peers={len(self._peer_service.peers)}"
        return f"<{type(self).__name__} {sends} routes={len(self._routing_table)} sent={self._sent_count()}>"

    # -- the strategies

    async def _deliver(self, message: Any, strategy: Any, target: Any, capability: Any) -> tuple[Any, ...]:
        """Choose the recipients and send. `route_message` calls this unless the message goes straight to its target."""
        known = as_strategy(strategy)
        if known is None:
            return [], [], [f"Unknown routing strategy: {strategy}"]
        if known is _BROADCAST:
            outcome = await self._deliver_broadcast(message)
        elif known is _MULTICAST:
            outcome = await self._deliver_multicast(message, capability)
        elif known is _ANYCAST:
            outcome = await self._deliver_anycast(message, target, capability)
        else:
            outcome = await self._deliver_direct(message, target)
        # An optional fourth item replaces the result's `message_id`.
        return (*outcome, message.get("msg_id", "unknown")) if self._options.v1_2 else outcome

    _failed = staticmethod(failed_direct)  # called by `route_message`

    async def _deliver_direct(self, message: Message, target: str | None, endpoint: str | None = None) -> Delivery:
        """Send to the target: a local agent, a peer, or the next hop that the routing table names."""
        if not target:
            return [], [], ["Target required for direct routing"]
        service = self.peer_service
        if not service and target not in self._agents:
            return [], [target], [_NO_SERVICE]
        if not endpoint and target in self._registry_peers:
            if target in self._added_peers.departed:
                self._added_peers.add_if_listed(service, self.registry, target)
            else:
                addresses.refresh(service, self.registry, self._registry_peers, target)
        outcome = await self._send_to_one(message, target, endpoint)
        return ([target], [], []) if outcome is True else failed_direct(target, outcome)

    async def _deliver_broadcast(self, message: Message) -> Delivery:
        """Send to all peers: through the peer service's `broadcast_message`, or one by one if it has none."""
        service = self.peer_service
        if not service:
            return [], [], [_NO_SERVICE]
        if self._registry_peers or self._added_peers.present:
            self._update_registry_peers(service)
        if hasattr(service, "broadcast_message"):
            try:
                sent = service.broadcast_message(message.get("msg_type", "message"), message)
                responses = await sent if inspect.isawaitable(sent) else sent
                if type(responses) is dict and responses and all(responses.values()):
                    return list(responses), [], []
                outcomes: dict[str, Outcome] = {peer: bool(arrived) for peer, arrived in responses.items()}
            except Exception as error:
                if self._options.raise_transport_errors:
                    raise
                return [], [], ["All sends failed", describe(error)]
            finally:  # also if the caller's timeout cancels the wait for a crashed agent
                if self._added_peers.present:
                    self._added_peers.remove_crashed(self._peer_service, self.registry)
        else:
            peers = dict.fromkeys(service.peers)
            outcomes = dict(zip(peers, await self._send_to_each(message, peers), strict=True))
        recipients, failed, errors = summarize(outcomes)
        return recipients, failed, ([] if recipients else ["All sends failed"]) + ([] if self._options.v1_2 else errors)

    async def _deliver_multicast(self, message: Message, capability: str | None) -> Delivery:
        """Send to every agent that has the capability in the registry, except this node."""
        if not capability:
            return [], [], ["Capability required for multicast routing"]
        service = self.peer_service
        endpoints = stack.agents_with(self.registry, capability)
        if not self._options.multicast_self:
            endpoints.pop(getattr(service, "entity_id", ""), None)
        if not endpoints:
            return [], [], [f"No agents found with capability: {capability}"]
        if not service and endpoints.keys().isdisjoint(self._agents):
            return [], list(endpoints), []
        if len(endpoints) == 1:
            (peer,) = endpoints
            outcomes = [await self._send_to_one(message, peer, endpoints[peer])]
        else:
            outcomes = await self._send_to_each(message, endpoints)
        if outcomes.count(True) == len(outcomes):
            return list(endpoints), [], []
        return summarize(dict(zip(endpoints, outcomes, strict=True)))

    async def _deliver_anycast(self, message: Message, target: str | None, capability: str | None) -> Delivery:
        """Send to the target if it is reachable, or else to one agent with the capability."""
        options = self._options
        service = self.peer_service
        peers = getattr(service, "peers", ())
        notes = []
        if target:
            if target in self._added_peers.departed:
                self._added_peers.add_if_listed(service, self.registry, target)
            if target in peers or (not options.v1_2 and (target in self._agents or self._route_to(target))):
                return await self._deliver_direct(message, target)
            if not options.v1_2:
                notes = [f"Target not reachable: {target}"]
        candidates = {}
        if capability and not (target and options.anycast_strict_target):
            candidates = stack.agents_with(self.registry, capability)
        if not candidates:
            return [], [], ["No suitable peer found for anycast", *notes]
        if options.anycast == FIRST:
            recipients, failed, errors = await self._deliver_direct(message, *next(iter(candidates.items())))
            return recipients, failed, errors + notes
        if not service and candidates.keys().isdisjoint(self._agents):
            return [], [next(iter(candidates))], [_NO_SERVICE, *notes]
        round_robin = self._round_robin(capability) if options.anycast == ROUND_ROBIN else None
        order: Iterable[str]
        if round_robin:
            order = islice(round_robin.attempts(list(candidates)), _MAX_ANYCAST_ATTEMPTS)
        elif len(candidates) == 1:
            order = candidates
        else:
            local = self._agents
            reachable = {peer for peer in candidates if peer in local or peer in peers} if local else peers
            order = _ranked_attempts(self._rank(tuple(candidates), reachable), reachable)
        outcomes: dict[str, Outcome] = {}
        for peer in order:
            try:
                outcomes[peer] = await self._send_to_one(message, peer, candidates[peer])
            finally:  # a send that the caller's timeout cancels has failed too
                if round_robin:
                    round_robin.record(peer, outcomes.get(peer) is True)
            if outcomes[peer] is True:
                if len(outcomes) == 1:
                    return [peer], [], notes
                break
        recipients, failed, errors = summarize(outcomes)
        return recipients, failed, ([] if recipients else ["Send failed"]) + notes + errors

    def _update_registry_peers(self, service: Any) -> None:
        """Follow the departures, returns and moves of the peers whose addresses came from the registry."""
        added = self._added_peers
        if added.departed:
            added.add_returned(service, self.registry)
        if added.present:
            added.remove_unregistered(service, self.registry)
        for peer in self._registry_peers.keys() - added.departed.keys():
            addresses.refresh(service, self.registry, self._registry_peers, peer)

    def _round_robin(self, capability: str | None) -> RoundRobin:
        """Return the rotation of a capability, from an LRU cache."""
        known = self._round_robins  # the least recently used capability comes first
        round_robin = known[capability] = known.pop(capability) if capability in known else RoundRobin()
        if len(known) > _MAX_ROUND_ROBINS:
            del known[next(iter(known))]
        return round_robin

    def _route_to(self, target: str) -> dict[str, Any] | None:
        return self._routing_table.get(target) if self._options.use_routing_table else None

    # -- sending

    @native("message_router.send")
    async def _send(
        self, peer: str, message: dict[str, Any], next_hop: str, on_wait: Callable[[], None] | None
    ) -> Outcome:
        """Send to a local agent, or to a peer through `next_hop`. Calls `on_wait` if the send has to wait."""
        raise _not_a_router(self)

    async def _send_to_one(self, message: Message, peer: str, endpoint: str | None) -> Outcome:
        """Like `_send_to_each` for one peer, but without the cost of a fan-out if the peer service has its address."""
        configured = addresses.configured(self._peer_service, (peer,))
        if configured is None:
            (outcome,) = await self._sync_and_send(message, {peer: endpoint})
        elif (outcome := await self._send(peer, message, peer, None)) is not True:
            (outcome,) = await self._resend_to_moved(message, [outcome], {peer: endpoint}, configured)
        return outcome

    async def _send_to_each(self, message: Message, endpoints: Mapping[str, Any]) -> list[Outcome]:
        """Send to each peer, and follow those that moved. `endpoints` has their addresses in the registry, or None."""
        configured = addresses.configured(self._peer_service, endpoints)
        if configured is None:
            return await self._sync_and_send(message, endpoints)
        outcomes = await self._fan_out(message, list(endpoints), {})
        if outcomes.count(True) < len(outcomes):
            return await self._resend_to_moved(message, outcomes, endpoints, configured)
        return outcomes

    async def _sync_and_send(self, message: Message, endpoints: Mapping[str, Any]) -> list[Outcome]:
        """Send through a peer service that may first need the registry's addresses."""
        service = self._peer_service
        unconfirmed = {} if self._options.v1_2 else addresses.sync(service, endpoints, self._agents, self._added_peers)
        if not unconfirmed:
            return await self._fan_out(message, list(endpoints), unconfirmed)
        known = addresses.known_to(service)
        tried = {peer: known.get(peer) for peer in unconfirmed}
        outcomes = await self._fan_out(message, list(endpoints), unconfirmed)
        if outcomes.count(True) < len(outcomes):
            return await self._resend(message, dict(zip(endpoints, outcomes, strict=True)), unconfirmed, tried)
        addresses.remember(service, unconfirmed, self._registry_peers, self._added_peers)
        return outcomes

    async def _resend_to_moved(
        self, message: Message, outcomes: list[Outcome], endpoints: Mapping[str, Any], tried: Mapping[str, str]
    ) -> list[Outcome]:
        """After a failed send, `_resend` if the registry has other addresses than those that were `tried`."""
        moved = {
            peer: endpoint
            for peer, endpoint in endpoints.items()
            if endpoint and endpoint != tried[peer] and peer not in self._agents
        }
        if self._options.v1_2 or not moved:
            return outcomes
        return await self._resend(message, dict(zip(endpoints, outcomes, strict=True)), moved, tried)

    async def _resend(
        self, message: Message, outcomes: dict[str, Outcome], unconfirmed: Mapping[str, str], tried: Mapping[str, Any]
    ) -> list[Outcome]:
        """Try the registry's address of the peers that were not reached, and return all outcomes."""

        async def send(peers: list[str]) -> list[bool]:
            return [outcome is True for outcome in await self._fan_out(message, peers, unconfirmed)]

        failed = {peer: address for peer, address in unconfirmed.items() if outcomes[peer] is not True}
        outcomes |= dict.fromkeys(await moves.resend(self._peer_service, failed, send, tried), True)
        addresses.remember(self._peer_service, unconfirmed, self._registry_peers, self._added_peers)
        return list(outcomes.values())

    async def _fan_out(self, message: Message, peers: list[str], unconfirmed: Mapping[str, str]) -> list[Outcome]:
        """Send to `peers` and return the outcomes in their order.

        The caller's own task sends for as long as no send has to wait; from then on, tasks share the rest. An
        exception that is meant for the caller cancels them all.
        """
        outcomes: list[Outcome] = [False] * len(peers)
        pending = iter(range(len(peers)))
        tasks: list[asyncio.Task[None]] = []
        known = addresses.known_to(self._peer_service) if unconfirmed else {}
        yield_at = time.monotonic() + _MAX_BUSY_S

        async def work(on_wait: Callable[[], None] | None) -> None:
            nonlocal yield_at
            send = self._send
            routes = self._routing_table
            for index in pending:
                peer = peers[index]
                sending = send(peer, message, self._next_hop(peer) if peer in routes else peer, on_wait)
                if peer in unconfirmed and type(known.get(peer)) is not str:  # the address is missing or temporary
                    sending = self._send_introduced(peer, unconfirmed[peer], sending)
                outcomes[index] = await sending
                if on_wait and tasks:  # this is the caller's task, and the worker tasks have taken over
                    return
                if time.monotonic() > yield_at and asyncio._get_running_loop() is not None:
                    await asyncio.sleep(0)
                    yield_at = time.monotonic() + _MAX_BUSY_S

        def add_tasks() -> None:
            if loop := asyncio._get_running_loop():  # under another async library the sends stay sequential
                count = min(self._options.multicast_concurrency - 1, length_hint(pending))
                tasks.extend(loop.create_task(work(None)) for _ in range(count))

        try:
            await work(add_tasks)
            if tasks:
                tasks.append(asyncio.create_task(work(None)))  # the caller's task now only watches for exceptions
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

    async def _send_introduced(self, peer: str, address: str, sending: Any) -> Outcome:
        """Await the coroutine `sending` while the peer service knows the peer."""
        try:
            with addresses.introduced(self._peer_service, peer, address, self._added_peers):
                outcome: Outcome = await sending
        except Exception as error:
            sending.close()
            if self._options.raise_transport_errors:
                raise
            return error
        return outcome

    def _next_hop(self, target: str) -> str:
        """Return the peer to send to: the next hop if `target` has a route and is not a peer, or else `target`."""
        route = self._route_to(target)
        if route is None or target in getattr(self._peer_service, "peers", ()):
            return target
        next_hop: str = route["next_hop"]
        if next_hop in self._added_peers.departed:
            self._added_peers.add_if_listed(self._peer_service, self.registry, next_hop)
        return next_hop


def _ranked_attempts(ranked: list[str], known: Container[str]) -> list[str]:
    """Return the best candidates of an anycast, with at least one of the `known` peers if any is a candidate.

    The registry's addresses may all be unreachable from here. They must not use up every attempt just because a
    working peer has failed once.
    """
    attempts = ranked[:_MAX_ANYCAST_ATTEMPTS]
    for peer in ranked:
        if peer in known:
            if peer not in attempts:
                attempts[-1] = peer
            break
    return attempts


def _not_a_router(value: object) -> TypeError:
    return TypeError(f"self must be a MessageRouter, got {type(value).__name__}")


# Register the class with the C++ core, along with the strategy that the core handles by itself.
MessageRouter._bind(RoutingStrategy.DIRECT)
