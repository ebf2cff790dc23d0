"""MessageRouter: sends a message to one peer, to all, or to those with a capability."""

from __future__ import annotations

import inspect
import math
import sys
from collections.abc import Callable
from datetime import datetime, timedelta, timezone
from typing import Any, Optional

from peercore import _core
from peercore.base.logs import get_logger
from peercore.base.monitored import monitored
from peercore.base.native import native
from peercore.base.waiting import wait_for
from peercore.routing import delivery, stack
from peercore.routing.options import RouterOptions
from peercore.routing.result import RoutingResult, RoutingStrategy, as_strategy

logger = get_logger("services.message_router")

# Looking up an enum member is slow.
_BROADCAST, _MULTICAST, _ANYCAST = RoutingStrategy.BROADCAST, RoutingStrategy.MULTICAST, RoutingStrategy.ANYCAST


@monitored
class MessageRouter(_core.MessageRouter):
    """Sends messages through a peer service to one peer, to all, or to those with a capability.

    Use it from the event loop's thread.

    Parameters
    ----------
    peer_service
        Any object with `peers` (peer id -> URL), `send_message(peer, type, payload)` and
        `broadcast_message(type, payload)`, async or plain. If falsy: the process's own, as soon as there is one.
    dedup_failed
        Whether the id of a message that reached no peer blocks a retry too.
    dedup_ttl, dedup_max_ids
        For how many seconds, and how many, ids of sent messages are kept. With `dedup_ttl=None` all are kept.
    raise_transport_errors
        Raise the peer service's exceptions instead of listing them in `errors`.
    anycast
        "ranked" tries up to three candidates, best first; "first" tries only the registry's first.
    anycast_strict_target
        An unreachable target is an error even if a capability is given.
    multicast_self, multicast_concurrency
        Whether a multicast goes to this node too, and the maximum number of concurrent sends.
    use_routing_table
        Send a message whose target is not in `peers` to the next hop of its route.
    compat
        "v1.2" selects v1.2's behaviour for all of these options.

    Raises
    ------
    ValueError
        For an option out of range.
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
        ttl, max_ids = options.dedup_ttl, options.dedup_max_ids
        if ttl is None:
            ttl, max_ids = math.inf, sys.maxsize
        self._configure(options.v1_2, options.raise_transport_errors, ttl, max_ids, options.dedup_failed)
        self._options = options
        self._registry: Any = None
        self._message_handlers: dict[str, Any] = {}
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

    @property
    def registry(self) -> Any:
        """The registry that MULTICAST and ANYCAST search; by default the process's service registry."""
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
        """Send `message` whole, under the type in its `msg_type`.

        Parameters
        ----------
        message
            Its id is its `msg_id`, its `nonce`, or a new one. While it is in flight and after it has arrived, other
            messages with that id are refused as duplicates.
        strategy
            A RoutingStrategy or its value.
        target
            Peer id, for DIRECT and ANYCAST.
        capability
            For MULTICAST and ANYCAST.

        Returns
        -------
        RoutingResult
            Failures are listed in it, not raised.

        Raises
        ------
        TypeError
            For an id that cannot be hashed.
        """
        raise _not_a_router(self)  # for a router, the native operation always runs

    async def _deliver(self, message: Any, strategy: Any, target: Any, capability: Any) -> tuple[Any, ...]:
        """Choose the recipients and send. `route_message` calls this unless the message goes straight to its target."""
        known = as_strategy(strategy)
        if known is None:
            return [], [], [f"Unknown routing strategy: {strategy}"]
        if known is _BROADCAST:
            outcome = await delivery.broadcast(self, message)
        elif known is _MULTICAST:
            outcome = await delivery.multicast(self, message, capability)
        elif known is _ANYCAST:
            outcome = await delivery.anycast(self, message, target, capability)
        else:
            outcome = await delivery.direct(self, message, target)
        return (*outcome, message.get("msg_id", "unknown")) if self._options.v1_2 else outcome

    _failed = staticmethod(delivery.failed_direct)  # called by `route_message`

    @native("message_router.send")
    async def _send(
        self, peer: str, message: dict[str, Any], next_hop: str, on_wait: Callable[[], None] | None
    ) -> delivery.Outcome:
        """Send to a local agent, or to a peer through `next_hop`. Calls `on_wait` if the send has to wait."""
        raise _not_a_router(self)

    # -- local agents

    def register_agent(self, agent_id: str, handler: Callable[[dict[str, Any]], Any]) -> None:
        """Have `handler`, async or plain, receive the messages for `agent_id`, ahead of a peer with that id."""
        if not callable(handler):
            raise TypeError(f"handler must be callable, not {type(handler).__name__}")
        self._agents[agent_id] = handler

    def unregister_agent(self, agent_id: str) -> bool:
        """Remove a local agent; return whether it was registered."""
        return self._agents.pop(agent_id, None) is not None

    @native("message_router.request")
    async def request(self, agent_id: str, message: dict[str, Any], timeout: float | None = None) -> Any:
        """Pass `message` to a local agent and return its handler's reply.

        Raises
        ------
        LookupError
            If there is no such agent.
        asyncio.TimeoutError
            After `timeout` seconds. The handler's own exceptions propagate too.
        """
        handler = self._agents.get(agent_id)
        if handler is None:
            raise LookupError(f"no agent {agent_id!r} is registered: call register_agent first")
        reply = handler(message)
        return await wait_for(reply, timeout) if inspect.isawaitable(reply) else reply

    # -- routes

    def add_route(self, destination: str, next_hop: str, metric: int = 1) -> None:
        """Send messages for `destination`, unless it is a peer, to the peer `next_hop`. Replaces an earlier route.

        The next hop gets the message as it is and has to forward it. `metric` is only stored.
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
        """Return `routing_table_size`, `sent_messages` (ids of sent and in-flight messages), `peers`."""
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


def _not_a_router(value: object) -> TypeError:
    return TypeError(f"self must be a MessageRouter, got {type(value).__name__}")


MessageRouter._bind(RoutingStrategy.DIRECT)
