"""MessageRouter: v1.2's router (contract message_router, part A)."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable
from datetime import datetime, timedelta, timezone
from typing import Any, Optional

from peercore import _core
from peercore.base.logs import get_logger
from peercore.base.native import native
from peercore.base.waiting import wait_for
from peercore.routing import delivery, fan_out, stack
from peercore.routing.delivery import Delivery
from peercore.routing.options import RouterOptions
from peercore.routing.result import RoutingResult, RoutingStrategy, as_strategy

logger = get_logger("services.message_router")


class MessageRouter(_core.MessageRouter):
    """Sends messages through a peer service to one peer, to all, or to those who can do something.

    peer_service: any object with `peers` (mapping of peer id to URL), `send_message(peer, type, payload)` and
    `broadcast_message(type, payload)`, async or plain. None, or a falsy one: the process's own, as soon as there is one
    (fault A-F10).

    dedup_ttl: seconds for which the id of a sent message marks another one as a duplicate; None: for good, however many
    there are. dedup_max_ids: most ids kept. dedup_failed: messages that nobody got count as sent.
    raise_transport_errors: let the peer service's exceptions through instead of noting them in `errors`. anycast:
    "ranked" tries up to three candidates, the likeliest first; "first" takes the registry's first and no other.
    anycast_strict_target: an unreachable target is an error even if a capability is given. multicast_self: send to this
    node as well. multicast_concurrency: most sends at a time. use_routing_table: send what is for nobody in `peers` to
    the next hop of its route. compat: "v1.2" selects v1.2's side of every one of these decisions.

    Belongs to the event loop's thread. Raises ValueError for an option out of range. Source: contract parts A and E.
    """

    __slots__ = ("_message_handlers", "_options", "_registry")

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
        super().__init__(
            shortcut=options.use_routing_table,
            raise_errors=options.raise_transport_errors,
            keep_for=options.dedup_ttl,
            max_ids=sys.maxsize if options.dedup_ttl is None else options.dedup_max_ids,
            keep_failed=options.dedup_failed,
        )
        self._options = options
        self._registry: Any = None
        self._message_handlers: dict[str, Any] = {}
        self.peer_service = peer_service

    # -- what it works with

    @property
    def peer_service(self) -> Any:
        """What sends, or None while there is none."""
        if self._peer_service is None:
            self._peer_service = stack.find_peer_service()
        return self._peer_service

    @peer_service.setter
    def peer_service(self, service: Any) -> None:
        self._peer_service = service or stack.find_peer_service()

    @property
    def registry(self) -> Any:
        """Whom MULTICAST and ANYCAST ask for agents: the process's service registry unless it is set."""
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
        """Send `message`, a dict that goes out whole, under the type in its `msg_type`.

        strategy: a RoutingStrategy or its value. target: peer id, for DIRECT and ANYCAST. capability: for MULTICAST and
        ANYCAST. The message's id, its `msg_id` or `nonce` or else a new one, blocks others of the same id while it is
        on its way and after it arrived. What goes wrong is in the result. Raises TypeError for an id that cannot be
        hashed. Source: contract A3, E.
        """
        message_id = message.get("msg_id") or message.get("nonce") or self._new_id()
        if not self._begin(message_id):
            return self._result(message_id, [], [], ["Duplicate message"])  # type: ignore[no-any-return]
        outcome = Delivery()
        known = as_strategy(strategy)
        try:
            if known is RoutingStrategy.DIRECT:
                outcome = await delivery.direct(self, message, target)
            elif known is RoutingStrategy.BROADCAST:
                outcome = await delivery.broadcast(self, message)
            elif known is RoutingStrategy.MULTICAST:
                outcome = await delivery.multicast(self, message, capability)
            elif known is RoutingStrategy.ANYCAST:
                outcome = await delivery.anycast(self, message, target, capability)
            else:
                outcome.errors.append(f"Unknown routing strategy: {strategy}")
        finally:
            self._end(message_id, bool(outcome.recipients))
        if self._options.v1_2 and known is not None:
            message_id = message.get("msg_id", "unknown")
        return self._result(  # type: ignore[no-any-return]
            message_id, outcome.recipients, outcome.failed, outcome.errors
        )

    @native("message_router.send")
    async def _send(self, peer: str, message: dict[str, Any], endpoint: str | None = None) -> str | None:
        """Send to one peer or agent. None when it arrived, otherwise the reason, empty if there is none.

        endpoint: where the peer is, in case the peer service does not know it.
        """
        return await delivery.attempt(self, peer, message, endpoint)

    @native("message_router.send_some")
    async def _send_some(
        self,
        message: dict[str, Any],
        peers: list[str],
        endpoints: dict[str, Any],
        go_on: type[fan_out.Rest],
    ) -> list[str | None]:
        """Send to `peers`, one after the other; what `_send` says of each.

        May return before the last one, to let the event loop have a turn. Once a send has to wait, `go_on` sends to the
        peers after it.
        """
        return [await self._send(peer, message, endpoints.get(peer)) for peer in peers]

    def _audience(self, capability: str) -> dict[str, Any]:
        """Whom a MULTICAST goes to: agent -> where it is, None where nobody knows."""
        endpoints = stack.agents_with(self.registry, capability)
        if not self._options.multicast_self:
            endpoints.pop(getattr(self._peer_service, "entity_id", ""), None)
        return endpoints

    # -- agents of this process

    def register_agent(self, agent_id: str, handler: Callable[[dict[str, Any]], Any]) -> None:
        """Let `handler`, async or plain, take the messages for `agent_id`, in the place of a peer of that id."""
        if not callable(handler):
            raise TypeError(f"handler must be callable, not {type(handler).__name__}")
        self._agents[agent_id] = handler

    def unregister_agent(self, agent_id: str) -> bool:
        """Forget an agent; whether there was one."""
        return self._agents.pop(agent_id, None) is not None

    @native("message_router.request")
    async def request(self, agent_id: str, message: dict[str, Any], timeout: float | None = None) -> Any:
        """Give `message` to an agent of this process and return its handler's reply.

        timeout: seconds; None: for ever. Raises LookupError if there is no such agent, TimeoutError (asyncio's before
        CPython 3.11), and whatever the handler raises.
        """
        handler = self._agents.get(agent_id)
        if handler is None:
            raise LookupError(f"no agent {agent_id!r} is registered here")
        reply = handler(message)
        return await wait_for(reply, timeout) if inspect.isawaitable(reply) else reply

    # -- routes

    def add_route(self, destination: str, next_hop: str, metric: int = 1) -> None:
        """Send what is for `destination`, if that is no peer, to the peer `next_hop`. Replaces an earlier route.

        The next hop gets the message as it is and has to pass it on. metric: kept for the reader.
        """
        self._routing_table[destination] = {
            "next_hop": next_hop,
            "metric": metric,
            "updated_at": datetime.now(timezone.utc).isoformat(),
        }

    def get_routing_table(self) -> dict[str, dict[str, Any]]:
        """Return a new dict: destination -> dict, live, of `next_hop`, `metric` and `updated_at` (ISO 8601)."""
        return dict(self._routing_table)

    def get_stats(self) -> dict[str, int]:
        """Return `routing_table_size`, `sent_messages` (ids known as sent or on their way), `peers`."""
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


_core._bind_message_router(
    RoutingStrategy.DIRECT, RoutingStrategy.BROADCAST, RoutingStrategy.MULTICAST, fan_out.send_to_each
)
