"""MessageRouter: sends a message to one peer, to all, or to those with a capability.

A direct message to a known peer is the common case, so the C++ base class sends it by itself. For any other message,
the base class checks for a duplicate, calls `_deliver`, and builds the `RoutingResult` from the returned lists.

The base class also begins a multicast, or an anycast other than a round robin, in ``capability_routes.cpp``. If it
cannot choose the recipients, it calls `_deliver_multicast` or `_deliver_anycast` with the agents that it has found. If
a send fails, has to wait or needs the registry's address, it calls `_continue_multicast` or `_continue_anycast`.

The base class is in ``cpp/bindings/routing/message_router.cpp``. It implements the methods marked ``@native``, and
provides `_configure`, `_sent_count` and `_sent_ages`. Its `_choose` picks the least busy agent. It counts its own sends
for that, and `call` reports to `_begin_send` and `_end_send`. It also holds `_peer_service`, `_routing_table`,
`_agents` (the local handlers by id) and `_registry_peers` (the addresses that a node got from the registry).

An *endpoint* is an agent's address according to the registry.
"""

from __future__ import annotations

import asyncio
import inspect
import math
import sys
from collections.abc import Awaitable, Callable, Container, Iterable, Iterator, Mapping
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import islice
from operator import attrgetter
from typing import Any, Optional
from weakref import WeakSet

from peercore import _core
from peercore.base import clock
from peercore.base.logs import get_logger
from peercore.base.monitored import monitored
from peercore.base.native import native
from peercore.outbox.errors import RetryLater
from peercore.pool import unsent
from peercore.routing import addresses, stack
from peercore.routing.added_peers import AddedPeers
from peercore.routing.delivery import (
    Delivery,
    Outcome,
    all_arrived,
    describe,
    summarize,
    summarize_anycast,
    summarize_direct,
)
from peercore.routing.errors import NoAgentAvailable
from peercore.routing.failover import Failover
from peercore.routing.fan_out import OnWait, fan_out
from peercore.routing.http_service import HttpPeerService, collect_replies, returns_replies
from peercore.routing.options import FIRST, ROUND_ROBIN, RouterOptions
from peercore.routing.result import RoutingResult, RoutingStrategy, as_strategy
from peercore.routing.round_robin import RoundRobin
from peercore.routing.sampling import MIN_FLEET, sample_if_idle
from peercore.routing.steps import Begun, finish
lazy from peercore.base import randomness

logger = get_logger("services.message_router")

Message = dict[str, Any]

_NO_SERVICE = "PeerService not available"
_MAX_ANYCAST_ATTEMPTS = 3
_MAX_ROUND_ROBINS = 10_000
_V1_2_STRATEGY_METHODS = ("_route_direct", "_route_broadcast", "_route_multicast", "_route_anycast")
_checked_classes: WeakSet[type] = WeakSet()
_id_of = attrgetter("entity_id")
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
        The object that sends the messages, such as an `HttpPeerService` or a `Node`. By default, the router uses the
        process's peer service once there is one.

        An object of your own needs the dict ``peers``, from peer ids to URLs. It also needs the method
        ``send_message(peer, type, payload)``, and may have ``broadcast_message(type, payload)``. Both may be
        synchronous or async. If ``send_message`` also has a parameter ``registry_address``, it gets the registry's URL
        of an agent that is not in ``peers``.
    dedup_failed
        Also remember the id of a message that reached no peer. A retry of that message is then refused.
    dedup_ttl
        The seconds for which the router remembers an id. With None, it remembers all ids and ignores `dedup_max_ids`.
    dedup_max_ids
        How many ids the router remembers.
    raise_transport_errors
        Raise the peer service's exceptions instead of listing them in the result's ``errors``.
    anycast
        With ``"ranked"``, an anycast tries up to three candidates, the least busy one first. An agent's load is its
        running sends plus its recent failures. With ``"first"``, an anycast tries only the first candidate in the
        registry. With ``"round_robin"``, the candidates of each capability take turns. An anycast then tries up to
        three too, and the share of a candidate that fails is spread evenly over the others.

        An anycast goes on to the next candidate only if the previous one certainly did not take the message. A `Node`,
        ``peer_messaging`` and the connection pool's errors tell the router so. Any other ``send_message`` or handler
        can raise `peercore.errors.RetryLater`. Any other failure ends the anycast.
    anycast_strict_target
        Let an anycast fail if its target is unreachable, even if it also names a capability.
    multicast_self
        Send a multicast to this node too.
    multicast_concurrency
        How many sends of a multicast may run at once.
    use_routing_table
        If a message's target is not in ``peers``, send the message to the next hop of the target's route. The
        message does not name its target, so set this only if your hops know how to forward it.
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

    __slots__ = (
        "_added_peers",
        "_address_parameter",
        "_call_anycast",
        "_message_handlers",
        "_options",
        "_registry",
        "_round_robins",
    )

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
        use_routing_table: bool = False,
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
        self._configure(
            options.v1_2,
            options.raise_transport_errors,
            ttl,
            max_ids,
            options.dedup_failed,
            options.multicast_self,
            options.anycast,
            options.use_routing_table,
        )
        self._options = options
        self._call_anycast = anycast  # `compat` does not override it for `call`
        self._registry: Any = None
        self._round_robins: dict[str | None, RoundRobin] = {}
        self._message_handlers: dict[str, Any] = {}
        self._added_peers = AddedPeers(self._registry_peers)
        self.peer_service = peer_service
        _warn_of_overrides(type(self))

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
        self._address_parameter = addresses.AddressParameter()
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

    async def call(self, message: dict[str, Any], *, capability: str) -> Any:
        """Send a message to one agent with a capability, and return the agent's reply.

        The agent is chosen as for an ``ANYCAST``. If it certainly did not take the message, the router tries another.
        It gives up when no agent is left, or when two have had no free connection. The message is not checked for
        duplicates, and ``compat`` has no effect.

        Returns
        -------
        object
            The body of the response to an `HttpPeerService`, the result of a local agent's handler, or the result of
            any other peer service's ``send_message``.

        Raises
        ------
        peercore.errors.NoAgentAvailable
            No agent has the capability, or none got the message.
        ConnectionError
            The result of another peer service's ``send_message`` is false, or a local handler has raised
            `NoAgentAvailable`. The agent may have got the message.
        TypeError
            `message` is not a dict, or `capability` is not a string.
        Exception
            Whatever the send or the handler raises, if the agent may have got the message.
        """
        if type(message) is not dict and not isinstance(message, Mapping):
            raise TypeError(f"message must be a dict, not {type(message).__name__}")
        if not isinstance(capability, str):
            raise TypeError(f"capability must be str, not {type(capability).__name__}")
        listed_at = clock.monotonic()
        agents = fleet = list(self.registry.find_by_capability(capability))
        if not fleet:
            raise NoAgentAvailable(f"no agent has the capability {capability!r}")
        service = self.peer_service
        is_http = returns_replies(service)
        reaches_all = is_http or self._takes_addresses()
        if len(fleet) >= MIN_FLEET and reaches_all and self._call_anycast not in (ROUND_ROBIN, FIRST):
            agents = sample_if_idle(fleet, self._is_idle)
        ids = list(map(_id_of, agents))
        order: Iterator[str] | None = None  # None: the least busy first
        round_robin = None
        if self._call_anycast == ROUND_ROBIN:
            round_robin = self._round_robin(capability)
            order = round_robin.attempts(ids)
        elif self._call_anycast == FIRST:
            order = iter(ids)
        failover = None
        while True:
            if order is None:
                known = None if reaches_all else self._known_among(ids)
                choose = self._choose_at_random if failover and failover.was_slow else self._choose
                peer = choose(ids, known)
            else:
                peer = next(filter(ids.__contains__, order), ids[0])
            # Reading every agent's endpoint, as an anycast does, would cost a tenth of an HTTP request.
            endpoint = getattr(agents[ids.index(peer)], "endpoint", None)
            is_local = peer in self._agents
            has_replied = False
            began_at = self._begin_send(peer)
            try:
                if is_local:
                    reply = await self.request(peer, message)
                elif is_http and peer not in self._routing_table:
                    reply = await service._post(peer, message, endpoint)
                else:
                    reply = await self._call_through_service(peer, message, endpoint)
                has_replied = True
                return reply
            except Exception as error:
                if is_local and isinstance(error, NoAgentAvailable):  # the caller would send the message again
                    raise ConnectionError(f"agent {peer!r} took the message, and then failed: {error}") from error
                if not self._was_not_taken(error, is_local=is_local):
                    raise
                failover = failover or Failover(self.registry, capability, fleet, listed_at)
                failover.remove_failed(peer, error)
                agents, ids = failover.agents, failover.ids
                if failover.is_exhausted:
                    text = f"no agent with the capability {capability!r} took the message"
                    raise NoAgentAvailable(f"{text}; the last one tried was {peer!r} ({describe(error)})") from error
            finally:  # a send that the caller's timeout cancels has failed too
                self._end_send(peer, has_replied, began_at)
                if round_robin:
                    round_robin.record(peer, has_replied)

    async def _call_through_service(self, peer: str, message: Message, endpoint: Any) -> Any:
        """Return the reply that the peer service gets. Raises ConnectionError if ``send_message`` returns none."""
        service = self.peer_service
        if not service:
            raise unsent.mark(ConnectionError(_NO_SERVICE))
        next_hop, address = self._prepare_send(peer, endpoint)
        if returns_replies(service):
            return await service._post(next_hop, message, address)
        keywords = {"registry_address": address} if address else {}
        with collect_replies() as replies:
            sent = service.send_message(next_hop, message.get("msg_type", "message"), message, **keywords)
            result = await sent if inspect.isawaitable(sent) else sent
        if not result:
            error = ConnectionError(f"sending to {peer!r} failed: send_message returned {result!r}")
            raise unsent.mark(error, unsent.was_reported(service.send_message))
        return replies.get(next_hop, True) if result is True else result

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
        return await asyncio.wait_for(reply, timeout) if inspect.isawaitable(reply) else reply

    # -- routes

    def add_route(self, destination: str, next_hop: str, metric: int = 1) -> None:
        """Record that `destination` is reached through the peer `next_hop`. The route replaces an earlier one.

        The router uses the route only with `use_routing_table`, and only if `destination` is not a peer itself. The
        next hop gets the message unchanged, and has to forward it. `metric` is stored, but has no effect.
        """
        self._routing_table[destination] = {
            "next_hop": next_hop,
            "metric": metric,
            "updated_at": datetime.now(UTC).isoformat(),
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
        now = datetime.now(UTC)
        return {message_id: now - timedelta(seconds=age) for message_id, age in self._sent_ages().items()}

    def __repr__(self) -> str:
        sends = "no peer service" if self._peer_service is None else f"peers={len(self._peer_service.peers)}"
        return f"<{type(self).__name__} {sends} routes={len(self._routing_table)} sent={self._sent_count()}>"

    # -- the strategies

    def _deliver(self, message: Any, strategy: RoutingStrategy, target: Any, capability: Any) -> Awaitable[Delivery]:
        """Choose the recipients and send. `route_message` calls this unless the message goes straight to its target.

        It returns the strategy's coroutine for `route_message` to await, which is cheaper than a coroutine of its own.
        """
        if strategy is _MULTICAST:
            return self._deliver_multicast(message, capability)
        if strategy is _ANYCAST and target:
            return self._deliver_anycast_to(message, target, capability)
        if strategy is _ANYCAST:
            return self._deliver_anycast(message, capability)
        if strategy is _BROADCAST:
            return self._deliver_broadcast(message)
        return self._deliver_direct(message, target)

    _failed = staticmethod(summarize_direct)  # called by `route_message`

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
                self._added_peers.refresh(service, self.registry, target)
        return summarize_direct(target, await self._send_to(target, message, endpoint))

    async def _deliver_broadcast(self, message: Message) -> Delivery:
        """Send to all peers: through the peer service's `broadcast_message`, or one by one if it has none."""
        service = self.peer_service
        if not service:
            return [], [], [_NO_SERVICE]
        if self._registry_peers or self._added_peers.present:
            self._update_registry_peers(service)
        if hasattr(service, "broadcast_message"):
            try:
                broadcast = service.broadcast_message
                if self._added_peers.present:
                    broadcast = partial(self._added_peers.broadcast, service, self.registry)
                sent = broadcast(message.get("msg_type", "message"), message)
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
            outcomes = await self._fan_out(message, dict.fromkeys(service.peers))
        recipients, failed, errors = summarize(outcomes)
        return recipients, failed, ([] if recipients else ["All sends failed"]) + ([] if self._options.v1_2 else errors)

    async def _deliver_multicast(
        self, message: Message, capability: str | None, endpoints: dict[str, Any] | None = None
    ) -> Delivery:
        """Send to every agent that has the capability, except this node. `endpoints` has them if they are known."""
        if not capability:
            return [], [], ["Capability required for multicast routing"]
        service = self.peer_service
        if endpoints is None:
            endpoints = stack.agents_with(self.registry, capability)
        if not self._options.multicast_self:
            endpoints.pop(getattr(service, "entity_id", ""), None)
        if not endpoints:
            return [], [], [f"No agents found with capability: {capability}"]
        if not service and endpoints.keys().isdisjoint(self._agents):
            return [], list(endpoints), []
        outcomes = await self._fan_out(message, endpoints)
        return (list(outcomes), [], []) if all_arrived(outcomes) else summarize(outcomes)

    async def _continue_multicast(
        self, message: Message, endpoints: dict[str, Any], reached: list[str], begun: Begun
    ) -> Delivery:
        """Finish a multicast of the base class, which has `reached` the first peers and `begun` the next send."""
        remaining = list(endpoints)[len(reached) :]

        def send(peer: str, message: Message, next_hop: str, on_wait: OnWait) -> Awaitable[Outcome]:
            return finish(begun, on_wait) if peer is remaining[0] else self._send(peer, message, next_hop, on_wait)

        outcomes: dict[str, Outcome] = dict.fromkeys(reached, True)
        outcomes |= await fan_out(send, message, remaining, self._options.multicast_concurrency)
        return (list(outcomes), [], []) if all_arrived(outcomes) else summarize(outcomes)

    async def _deliver_anycast_to(self, message: Message, target: str, capability: str | None) -> Delivery:
        """Send to the target if it is reachable, or else to one agent with the capability."""
        options = self._options
        service = self.peer_service
        if target in self._added_peers.departed:
            self._added_peers.add_if_listed(service, self.registry, target)
        is_peer = target in getattr(service, "peers", ())
        if is_peer or (not options.v1_2 and (target in self._agents or self._route_to(target))):
            return await self._deliver_direct(message, target)
        notes = [] if options.v1_2 else [f"Target not reachable: {target}"]
        return await self._deliver_anycast(message, None if options.anycast_strict_target else capability, notes=notes)

    async def _deliver_anycast(
        self,
        message: Message,
        capability: str | None,
        candidates: dict[str, Any] | None = None,
        notes: Iterable[str] = (),
    ) -> Delivery:
        """Send to one agent with the capability. `candidates` has them if they are known. `notes` join the errors."""
        service = self.peer_service
        if candidates is None and capability:
            candidates = stack.agents_with(self.registry, capability)
        if not candidates:
            return [], [], ["No suitable peer found for anycast", *notes]
        if self._options.anycast == FIRST:
            recipients, failed, errors = await self._deliver_direct(message, *next(iter(candidates.items())))
            return recipients, failed, [*errors, *notes]
        if not service and candidates.keys().isdisjoint(self._agents):
            return [], [next(iter(candidates))], [_NO_SERVICE, *notes]
        if self._options.anycast == ROUND_ROBIN:
            round_robin = self._round_robin(capability)
            order = islice(round_robin.attempts(list(candidates)), _MAX_ANYCAST_ATTEMPTS)
            return summarize_anycast(await self._try_in_order(message, candidates, order, round_robin), notes)
        return summarize_anycast(
            await self._try_in_order(message, candidates, self._ranked_attempts(candidates)), notes
        )

    async def _continue_anycast(
        self, message: Message, candidates: dict[str, Any], best: str, begun: Begun | None
    ) -> Delivery:
        """Finish an anycast of the base class, which has chosen the `best` candidate and may have `begun` the send."""
        outcome = await (self._send_to(best, message, candidates[best]) if begun is None else finish(begun))
        if outcome is True or self._options.anycast == FIRST:
            return summarize_direct(best, outcome)
        outcomes: dict[str, Outcome] = {best: outcome}
        if self._was_not_taken(outcome, is_local=False):
            outcomes |= await self._try_in_order(message, candidates, self._ranked_attempts(candidates, best))
        return summarize_anycast(outcomes)

    async def _try_in_order(
        self, message: Message, candidates: dict[str, Any], order: Iterable[str], round_robin: RoundRobin | None = None
    ) -> dict[str, Outcome]:
        """Send to one candidate after the other, until one may have taken the message."""
        outcomes: dict[str, Outcome] = {}
        for peer in order:
            is_local = peer in self._agents
            try:
                outcomes[peer] = await self._send_to(peer, message, candidates[peer])
            finally:  # a send that the caller's timeout cancels has failed too
                if round_robin:
                    round_robin.record(peer, outcomes.get(peer) is True)
            if not self._was_not_taken(outcomes[peer], is_local=is_local):
                break
        return outcomes

    def _ranked_attempts(self, candidates: Iterable[str], *tried: str) -> Iterator[str]:
        """Yield the candidates for the attempts that an anycast has left, with a known peer if any is a candidate.

        The registry's addresses may all be unreachable from here. They must not use up every attempt just because a
        working peer has failed once.
        """
        known = self._known_among(candidates)
        while len(tried) < _MAX_ANYCAST_ATTEMPTS and (choices := [each for each in candidates if each not in tried]):
            if len(tried) == _MAX_ANYCAST_ATTEMPTS - 1 and not any(each in known for each in tried):
                choices = [each for each in choices if each in known] or choices
            choose = self._choose_at_random if tried else self._choose
            yield (peer := choose(choices, None if self._takes_addresses() else known))
            tried += (peer,)

    def _choose_at_random(self, candidates: list[str], known: Container[str] | None) -> str:
        """Choose like `_choose`, but at random among idle agents. This is for a failover.

        Agents that registered together have their turns together, and often fail together, as when their host does.
        """
        idle = [each for each in filter(self._is_idle, candidates) if known is None or each in known]
        return self._choose([randomness.source.choice(idle)] if idle else candidates, known)

    def _known_among(self, candidates: Iterable[str]) -> Container[str]:
        """Return a container that has those of the candidates that are local agents or the service's peers."""
        local = self._agents
        peers: Container[str] = getattr(self._peer_service, "peers", ())
        return {peer for peer in candidates if peer in local or peer in peers} if local else peers

    def _takes_addresses(self) -> bool:
        """Return whether the peer service can reach an agent at the registry's address. The base class calls it too."""
        service = self._peer_service
        return self._address_parameter.exists_in(service) or addresses.is_node(service)

    def _was_not_taken(self, outcome: Outcome, *, is_local: bool) -> bool:
        """Return whether the agent certainly did not take the message of the send that has just ended in this task."""
        if isinstance(outcome, bool):
            return not outcome and unsent.was_reported(self._peer_service.send_message)
        if is_local:  # a handler may have done its work before a request or a `call` of its own failed
            return isinstance(outcome, RetryLater) and not isinstance(outcome, NoAgentAvailable)
        return isinstance(outcome, RetryLater) or unsent.is_marked(outcome)

    def _update_registry_peers(self, service: Any) -> None:
        """Follow the departures, returns and moves of the peers whose addresses came from the registry."""
        added = self._added_peers
        if added.departed:
            added.add_returned(service, self.registry)
        for peer in self._registry_peers.keys() - added.departed.keys():
            added.refresh(service, self.registry, peer)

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
    async def _send(self, peer: str, message: Message, next_hop: str, on_wait: OnWait, address: str = "") -> Outcome:
        """Send to a local agent, or to a peer through `next_hop`. Calls `on_wait` if the send has to wait.

        If an `address` is given, the peer service's ``send_message`` gets it as ``registry_address``.
        """
        raise _not_a_router(self)

    def _send_to(self, peer: str, message: Message, endpoint: Any, on_wait: OnWait = None) -> Awaitable[Outcome]:
        """Send once to a peer: by its route, at its configured address, or at `endpoint` if the service takes that."""
        if self._options.v1_2 and not isinstance(self._peer_service, HttpPeerService):
            endpoint = None
        try:
            next_hop, address = self._prepare_send(peer, endpoint)
        except Exception as error:
            self._end_send(peer, False, 0.0)
            if self._options.raise_transport_errors:
                raise
            return finish(error)
        if address:
            return self._send(peer, message, next_hop, on_wait, address)
        return self._send(peer, message, next_hop, on_wait)

    def _prepare_send(self, peer: str, endpoint: Any) -> tuple[str, str | None]:
        """Return the next hop for a peer, and the ``registry_address`` to pass, if any. A `Node` is given it here."""
        next_hop = self._next_hop(peer) if peer in self._routing_table else peer
        has_endpoint = endpoint and isinstance(endpoint, str)  # a registry can hold anything
        if not has_endpoint or next_hop != peer or peer in self._agents:
            return next_hop, None
        service = self._peer_service
        if self._address_parameter.exists_in(service):
            return peer, None if addresses.has_address(service, peer) else endpoint
        if addresses.is_node(service):
            try:
                self._added_peers.offer(service, peer, endpoint)
            except Exception as error:
                unsent.mark(error)
                raise
        return peer, None

    def _fan_out(self, message: Message, endpoints: Mapping[str, Any]) -> Awaitable[dict[str, Outcome]]:
        """Send to several peers. `endpoints` has None for those that the registry has no address for."""

        def send(peer: str, message: Message, _next_hop: str, on_wait: OnWait) -> Awaitable[Outcome]:
            return self._send_to(peer, message, endpoints[peer], on_wait)

        is_plain = addresses.are_configured(self._peer_service, endpoints)
        return fan_out(self._send if is_plain else send, message, endpoints, self._options.multicast_concurrency)

    def _next_hop(self, target: str) -> str:
        """Return the peer to send to: the next hop if `target` has a route and is not a peer, or else `target`."""
        route = self._route_to(target)
        if route is None or target in getattr(self._peer_service, "peers", ()):
            return target
        next_hop: str = route["next_hop"]
        if next_hop in self._added_peers.departed:
            self._added_peers.add_if_listed(self._peer_service, self.registry, next_hop)
        return next_hop


def _warn_of_overrides(router_class: type) -> None:
    """Warn, once for each subclass, if it overrides methods that only v1.2's `route_message` calls."""
    if router_class in _checked_classes:
        return
    _checked_classes.add(router_class)
    if overridden := [name for name in _V1_2_STRATEGY_METHODS if hasattr(router_class, name)]:
        logger.warning(
            "%s overrides %s, which peercore's MessageRouter never calls; override route_message instead",
            router_class.__qualname__,
            ", ".join(overridden),
        )


def _not_a_router(value: object) -> TypeError:
    return TypeError(f"self must be a MessageRouter, got {type(value).__name__}")


# Register the class with the C++ core, along with the strategies whose usual cases the core handles.
MessageRouter._bind(RoutingStrategy.DIRECT, _MULTICAST, _ANYCAST, as_strategy)
