"""MessageRouter: sends a message to one peer, to all, or to those with a capability.

A direct message to a known peer is the common case, so the C++ base class sends it by itself. For any other message,
the base class checks for a duplicate, calls `_deliver`, and builds the `RoutingResult` from the returned lists.

The base class also begins a multicast, in ``multicast.cpp``. If it cannot choose the recipients, it calls
`_deliver_multicast` with the agents that it has found. If a send fails or has to wait, it calls `_continue_multicast`.

``dispatch.cpp`` does the whole of a `call` or an anycast whose first agent takes the job. It calls the methods under
"one agent" below, of which `_continue_call` and `_continue_anycast` take over after a failure or a full fleet.

The base class is in ``cpp/bindings/routing/message_router.cpp``. It implements the methods marked ``@native``, and
provides `_configure`, `_sent_count` and `_sent_ages`. It also holds `_peer_service`, `_routing_table`, `_agents` (the
local handlers by id), `_registry_peers` (the addresses that a node got from the registry), `_calls` and `_balancer`, to
which it reports its own sends.

An *endpoint* is an agent's address according to the registry.
"""

from __future__ import annotations

import asyncio
import inspect
import math
import sys
from collections.abc import Awaitable, Callable, Container, Iterable, Mapping
from datetime import UTC, datetime, timedelta
from functools import partial
from types import EllipsisType
from typing import Any, Literal, Optional
from weakref import WeakSet

from peercore import _core
from peercore._core import Send
from peercore.base.failures import unsent
from peercore.base.failures.unsent import Unsent
from peercore.base.logs import get_logger
from peercore.base.monitored import monitored
from peercore.base.native import native
from peercore.compat import v1_2_defaults
from peercore.routing import addresses, stack
from peercore.routing.added_peers import AddedPeers
from peercore.routing.anycast import NO_CANDIDATE, Anycast, anycast_rule
from peercore.routing.call import Call, read_message, read_options, read_rule
from peercore.routing.call_counts import CallCounts, CallTable
from peercore.routing.delivery import Delivery, Outcome, all_arrived, describe, summarize, summarize_direct
from peercore.routing.fan_out import OnWait, fan_out
from peercore.routing.fleets import Fleets
from peercore.routing.http_service import HttpPeerService, RequestOptions
from peercore.routing.line import Line
from peercore.routing.options import DEFAULT_PRIORITY, LEAST_BUSY, POLICIES, V1_2_DEFAULTS, RouterOptions
from peercore.routing.result import RoutingResult, RoutingStrategy, as_strategy
from peercore.routing.search import Choice, Rule, first_choice
from peercore.routing.steps import Begun, finish
lazy from peercore.pool.response import PooledResponse
lazy from peercore.routing.streams import RunningStream

logger = get_logger("services.message_router")

Message = dict[str, Any]

_NO_SERVICE = "PeerService not available"
_HTTP_ARGUMENTS = "bytes, path, read_response, timeout and headers"
_MAX_CALL_AGENTS = 32
_V1_2_STRATEGY_METHODS = ("_route_direct", "_route_broadcast", "_route_multicast", "_route_anycast")
_checked_classes: WeakSet[type] = WeakSet()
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
        With ``"ranked"``, an anycast goes to the agent with the fewest running sends, and tries up to three agents. If
        all agents of an `HttpPeerService` are full, it waits as `call` does. With ``"first"``, an anycast tries only
        the first candidate in the registry. With ``"round_robin"``, the candidates of each capability take turns. An
        anycast then tries up to three too, and the share of a candidate that fails is spread evenly over the others.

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
        ``"v1.2"`` selects v1.2's behaviour for the options that you do not pass.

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
        "_anycast_rule",
        "_call_rule",
        "_fleets",
        "_line",
        "_message_handlers",
        "_options",
        "_registry",
    )

    @v1_2_defaults(**V1_2_DEFAULTS)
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
        # The peer service sets the waits. `compat` does not override the policy of `call`.
        self._anycast_rule = anycast_rule(options)
        self._call_rule = Rule(POLICIES.get(anycast, LEAST_BUSY), _MAX_CALL_AGENTS)
        self._configure(
            options.v1_2,
            options.raise_transport_errors,
            ttl,
            max_ids,
            options.dedup_failed,
            options.multicast_self,
            options.use_routing_table,
            self._call_rule.policy,
            self._anycast_rule.policy,
        )
        self._options = options
        self._fleets = Fleets(self._balancer)
        self._calls: CallTable = CallTable(self._balancer)
        self._line = Line(self._balancer)
        self._registry: Any = None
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
        wait = service._default_wait() if isinstance(service, HttpPeerService) else 0.0
        self._anycast_rule = self._anycast_rule._replace(wait=wait)
        self._call_rule = self._call_rule._replace(wait=wait)
        self._fleets.forget_listings()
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
        self._fleets.forget_listings()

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

    @native("message_router.call")
    async def call(
        self,
        message: dict[str, Any] | bytes,
        *,
        capability: str,
        key: str | None = None,
        priority: int = DEFAULT_PRIORITY,
        wait: float | EllipsisType | None = ...,
        path: str | None = None,
        read_response: bool = True,
        timeout: Any = ...,
        headers: Mapping[Any, str] | Iterable[tuple[str, str]] | None = None,
    ) -> Any:
        """Send a message to one agent with a capability, and return the agent's reply.

        The least busy agent gets the message. If all agents of an `HttpPeerService` are full or refuse it, the call
        waits for the first that has room. If an agent certainly did not take the message, the router tries another, and
        gives up after 32 that it could not reach. The message is not checked for duplicates, and ``compat`` has no
        effect.

        Parameters
        ----------
        message
            The job. Bytes are sent as they are, as ``application/json`` unless a header says otherwise, and the reply
            is then returned as bytes.
        capability
            The capability that the agent must have.
        key
            Calls with equal keys go to the same agent, from every router that knows the same agents. While that agent
            is full or failing, another gets the job. So a key suits caches, but not state.
        priority
            Waiting calls with a lower number go first, and equal ones in order of arrival. It interrupts no job.
        wait
            The seconds for which the call may wait for room, or None for no limit. The default is the
            `HttpPeerService`'s ``connect_timeout``. If you pass a finite number, the call also waits while no agent is
            registered or reachable. The wait does not count toward ``total_timeout``.
        path
            It replaces the `HttpPeerService`'s ``path``, and may have a query.
        read_response
            With False, return the pool's open `PooledResponse` as soon as a 2xx has arrived. It occupies one of the
            agent's slots until its body ends, or until you release or drop it. Without a `timeout`, ``total_timeout``
            limits the wait for the headers, and ``read_timeout`` or else ``total_timeout`` limits each pause.
        timeout
            The seconds for each agent's whole response, as for ``pool.post``. It replaces ``total_timeout``, but not
            ``connect_timeout``.
        headers
            Headers to send, which win over the `HttpPeerService`'s own.

        Returns
        -------
        object
            The body of the response to an `HttpPeerService`, the result of a local agent's handler, or the result of
            any other peer service's ``send_message``.

        Raises
        ------
        peercore.errors.NoAgentAvailable
            No agent has the capability, none could be reached, or none had room in time.
        ConnectionError
            The result of another peer service's ``send_message`` is false, or a local handler has raised
            `NoAgentAvailable`. The agent may have got the message.
        TypeError, ValueError
            An argument is invalid. Bytes, `path`, `read_response`, `timeout` and `headers` need an `HttpPeerService`,
            and a capability without a local agent. Nothing was sent.
        Exception
            Whatever the send or the handler raises, if the agent may have got the message. The error's text names the
            agent, or a note does if the error is the application's own.
        """
        message = read_message(message)
        if not isinstance(capability, str):
            raise TypeError(f"capability must be str, not {type(capability).__name__}")
        rule = read_rule(self._call_rule, key, priority, wait)
        options = read_options(path, read_response, timeout, headers)
        if type(message) is bytes or not options.are_defaults():
            self._check_http(capability)
        choice = await first_choice(self, capability, rule)
        counts = self._calls[capability]
        counts.active += 1
        return await Call(self, message, capability, rule, options, counts).finish(choice)

    def _check_http(self, capability: str) -> None:
        """Raise TypeError unless every agent with a capability is reached by an HTTP request of the pool."""
        if not isinstance(service := self._peer_service or self.peer_service, HttpPeerService):
            raise TypeError(f"{_HTTP_ARGUMENTS} need an HttpPeerService, not {type(service).__name__}")
        if self._agents and self._fleets.has_local_agent(self, capability):
            raise TypeError(
                f"{_HTTP_ARGUMENTS} do not apply to local agents, and one has the capability {capability!r}"
            )

    # -- local agents

    def register_agent(self, agent_id: str, handler: Callable[[dict[str, Any]], Any]) -> None:
        """Register a local agent, whose `handler` gets the messages for `agent_id`.

        The handler is a sync or async function that takes the message. A local agent takes precedence over a peer with
        the same id.
        """
        if not callable(handler):
            raise TypeError(f"handler must be callable, not {type(handler).__name__}")
        self._agents[agent_id] = handler
        self._fleets.forget_listings()

    def unregister_agent(self, agent_id: str) -> bool:
        """Remove a local agent, and return whether it was registered."""
        self._fleets.forget_listings()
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

    def _call_figures(self) -> dict[str, Any]:
        """Return the metrics of `call`. Any thread may call this."""
        return self._calls.figures(self._fleets.ejections.count_ejected())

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

    async def _deliver_direct(self, message: Message, target: str | None) -> Delivery:
        """Send to the target: a local agent, a peer, or the next hop that the routing table names."""
        if not target:
            return [], [], ["Target required for direct routing"]
        service = self.peer_service
        if not service and target not in self._agents:
            return [], [target], [_NO_SERVICE]
        if target in self._registry_peers:
            if target in self._added_peers.departed:
                self._added_peers.add_if_listed(service, self.registry, target)
            else:
                self._added_peers.refresh(service, self.registry, target)
        return summarize_direct(target, await self._send_to(target, message, None))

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

    @native("message_router.anycast")
    async def _anycast(self, message: Message, capability: str) -> Delivery:
        """Send to one agent with the capability."""
        return await self._deliver_anycast(message, capability)

    async def _deliver_anycast(self, message: Message, capability: str | None, notes: Iterable[str] = ()) -> Delivery:
        """Do all of `_anycast` in Python. `notes` join the errors."""
        if not capability:
            return [], [], [NO_CANDIDATE, *notes]
        if self._peer_service is None and not self.peer_service:
            candidates = stack.agents_with(self.registry, capability)
            if candidates and candidates.keys().isdisjoint(self._agents):
                return [], [next(iter(candidates))], [_NO_SERVICE, *notes]
        choice = await first_choice(self, capability, self._anycast_rule)
        return await Anycast(self, message, capability, notes).finish(choice)

    def _known_peers(self) -> Container[str] | None:
        """Return the ids that the peer service can reach, or None if it also reaches agents by their endpoints."""
        service = self._peer_service or self.peer_service
        if self._address_parameter.reaches_all(service):
            return None
        peers = getattr(service, "peers", ())
        return peers if isinstance(peers, Container) else ()

    def _update_registry_peers(self, service: Any) -> None:
        """Follow the departures, returns and moves of the peers whose addresses came from the registry."""
        added = self._added_peers
        if added.departed:
            added.add_returned(service, self.registry)
        for peer in self._registry_peers.keys() - added.departed.keys():
            added.refresh(service, self.registry, peer)

    def _route_to(self, target: str) -> dict[str, Any] | None:
        return self._routing_table.get(target) if self._options.use_routing_table else None

    # -- one agent

    def _refresh(self, capability: str) -> None:
        self._fleets.refresh(self, capability)

    def _end_succeeded(self, send: Send) -> None:
        self._fleets.ejections.end_succeeded(send)

    def _watch_stream(self, response: PooledResponse, send: Send, counts: CallCounts, key: str | None) -> None:
        """Let the end of a call's open response end its send."""
        may_eject = key is not None or self._call_rule.policy == LEAST_BUSY
        response._watch(RunningStream(self._fleets, self._line, counts, send, may_eject))

    def _continue_call(
        self,
        counts: CallCounts,
        choice: Choice,
        error: BaseException | None,
        message: Message | bytes,
        capability: str,
        key: str | None,
        priority: int | None,
        wait: object,
        *options: Any,
    ) -> Awaitable[Any]:
        """Finish a native `call`, whose `choice` is no send, or one that has failed with `error`."""
        rule = read_rule(self._call_rule, key, DEFAULT_PRIORITY if priority is None else priority, wait)
        return Call(self, message, capability, rule, RequestOptions(*options), counts).finish(choice, error)

    def _continue_anycast(
        self, message: Message, capability: str, choice: Choice, failure: BaseException | Literal[False] | None
    ) -> Awaitable[Delivery]:
        return Anycast(self, message, capability).finish(choice, failure)

    def _way_to(self, agent: str, endpoint: Any) -> tuple[Any, str, dict[str, str]]:
        """Return the peer service, the next hop and the keywords for its ``send_message``."""
        service = self.peer_service
        if not service:
            raise unsent.mark(ConnectionError(_NO_SERVICE), Unsent.INVALID)
        next_hop, address = self._prepare_send(agent, endpoint)
        return service, next_hop, {"registry_address": address} if address else {}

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
                unsent.mark(error, Unsent.INVALID)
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
