"""MultiHopRouter: v1.2's store-and-forward over several hops on the native decider (contract, part B)."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable
from datetime import datetime, timezone
from typing import TYPE_CHECKING, Any, Dict, List, Optional  # noqa: UP035  # v1.2's annotations

from peercore import _core
from peercore.base.logs import get_logger
from peercore.base.native import native
from peercore.originals import Originals
from peercore.queue.errors import QueueFull
from peercore.routing.multi_hop_arrivals import HopArrivals
from peercore.routing.multi_hop_asgi import HopApplication, OnMessage
from peercore.routing.multi_hop_backlog import Backlog
from peercore.routing.multi_hop_dispatch import HopDispatcher
from peercore.routing.multi_hop_endpoints import Endpoints
from peercore.routing.multi_hop_learning import RouteLearner
from peercore.routing.multi_hop_links import HopLinks, PrivateHops
from peercore.routing.multi_hop_options import HopOptions
from peercore.routing.multi_hop_sending import HopSending
from peercore.routing.multi_hop_signatures import Signatures
from peercore.routing.multi_hop_trace import HopTrace
from peercore.routing.multi_hop_transport import HopTransport
from peercore.routing.multi_hop_types import (
    DeliveryConfirmation,
    QueuedMessage,
    RoutingEntry,
    SendOutcome,
    entry_of,
    message_of,
)

if TYPE_CHECKING:
    from pathlib import Path

    from peercore.routing.multi_hop_file import HopFile

logger = get_logger("services.multi_hop_router")

Handler = Callable[[Dict[str, Any]], "Awaitable[Any] | Any"]  # noqa: UP006

_LONGEST_TTL = 10**10  # seconds; beyond any calendar


class MultiHopRouter(_core.HopRouter):
    """Sends messages to peers that only other peers can reach, and forwards those of others.

    storage_path: JSON file of the queue, read here (a large one, on a running loop, by `start` in slices) and saved
    while the router runs. default_ttl: seconds, also the longest life that others' messages are granted.

    transport: a `peercore.Node`, whose links carry the messages to the next hops that it has links with; `entity_id` is
    its peer id. The others are reached by HTTP. privacy: "onion" sends every message over relays that do not know both
    ends, to destinations whose onion card the node knows, which need the option too, and this node's card to confirm
    anything; no routes are needed. resolver: plain or async callable, peer id -> URL or None (default: the peer
    service's `peers`, then the registry); endpoint: one URL for all instead. queue: a PersistentOfflineQueue that keeps
    the messages, on disk before `send_message` returns; one for an unreachable hop then waits until it expires.
    max_retries: most sends of a message (default 3; with `queue`: no limit). confirm_timeout: seconds after which an
    unconfirmed message is sent anew. route_max_age: seconds after which a route that is not used gives way to any
    other. clamp_incoming: others' ttl and hop limits are cut to this node's. keep_forwarded: what was handed over stays
    in the queue, as in v1.2. save_on_stop_only, save_delay (seconds): when the file is written. max_payload_bytes: of a
    payload's JSON, this node's and others'; at most 2 MB with `privacy`. signer, verifier: see `multi_hop_signatures`;
    with a verifier unsigned messages and routes are dropped.
    learn_routes: seconds between advertisements of routes to and from neighbours (default: none are sent or believed);
    neighbours: callable giving the ids of those (default: the peers of `transport` and every next hop that is known).
    last_result: called with (message id, what became of it) for each incoming message. trace: number of messages whose
    way `trace(id)` tells. clock: callable giving epoch seconds. compat: "v1.2" selects v1.2's side of these decisions.

    Raises ValueError for options out of range. Source: contract parts B, D, E.
    """

    def __init__(
        self,
        entity_id: str,
        storage_path: Optional[str] = None,  # noqa: UP045
        max_queue_size: int = 1000,
        default_ttl: int = 3600,
        **options: Any,
    ) -> None:
        chosen = HopOptions(**options).resolved()
        self._options = chosen
        self.entity_id = entity_id
        self.storage_path: Path | None = None
        clock = None if chosen.clock is HopOptions.clock else chosen.clock
        config = chosen.forwarding(max_queue_size, default_ttl)
        self._forwarding = _core.HopForwarding(entity_id, config, clock, chosen.max_payload_bytes)
        self._forwarding.direct = not chosen.watched
        self._message_handlers: dict[Any, Handler] = {}
        self._confirmations: dict[str, DeliveryConfirmation] = {}
        self._trace = HopTrace(chosen.trace, chosen.clock)
        self._signatures = Signatures(chosen.signer, chosen.verifier)
        self._backlog = Backlog(chosen.queue, self._forwarding) if chosen.queue is not None else None
        self._file: HopFile | None = None
        self._transport: HopTransport | HopLinks | PrivateHops | None = None
        self._dispatcher = HopDispatcher(self._forwarding)
        self._learner = None if chosen.learn_routes is None else RouteLearner(self, chosen.learn_routes)
        self._life: tuple[asyncio.AbstractEventLoop, asyncio.Lock] | None = None
        self._ending: asyncio.Task[None] | None = None
        self._stopped = False
        self._refused = 0
        self._handling = 0
        if storage_path:  # few routers have one, and pathlib is slow to import
            from peercore.routing.multi_hop_file import HopFile

            self._file = HopFile(storage_path, self._forwarding, chosen.max_retries or 1)
            self.storage_path = self._file.path

    # -- life

    async def start(self) -> None:
        """Begin to send, on the running loop. A second call does nothing but wait for the first (fault B-F21)."""
        async with self._one_at_a_time():
            if self._transport is None or not self._dispatcher.running:
                self._stopped = False
                if self._file is not None:
                    await self._file.load()
                if self._backlog is not None:
                    await self._backlog.load(self._options.max_retries or 1)
                if not self._stopped:  # meanwhile
                    self._begin()

    def _begin(self) -> None:
        node = self._options.transport
        if self._options.privacy is not None:
            self._transport = PrivateHops(node, HopArrivals(self))
        else:
            http = HopTransport(Endpoints(self._options))
            self._transport = http if node is None else HopLinks(node, HopArrivals(self, over_link=True), http)
        self._dispatcher.start(HopSending(self).serve, self._settled)
        if self._learner is not None:
            self._dispatcher.own(self._learner.run())
        if self._file is not None and not self._options.save_on_stop_only:
            self._dispatcher.own(self._file.keep_saved(self._options.save_delay))

    async def stop(self) -> None:
        """End what `start` began and wait for it; save the queue. Whoever waits for a confirmation gets False.

        What is sent afterwards waits in the queue for another `start`.
        """
        self._stopped = True
        if self._dispatcher.goes_on(asyncio.current_task()):
            await self._end()  # another `stop` may be waiting for this handler
        else:
            turn = self._one_at_a_time()
            await turn.acquire()
            # Whoever waits may be cancelled, even by this: on CPython 3.11 a handler's `wait_for` has its own task.
            self._ending = asyncio.ensure_future(self._end())
            self._ending.add_done_callback(lambda _: turn.release())
            await asyncio.shield(self._ending)

    def _one_at_a_time(self) -> asyncio.Lock:
        """Return the lock that `start` and `stop` take: a new one for a new event loop, as asyncio wants it."""
        loop = asyncio.get_running_loop()
        if self._life is None or self._life[0] is not loop:
            self._life = loop, asyncio.Lock()
        return self._life[1]

    async def _end(self) -> None:
        await self._dispatcher.stop()
        if self._transport is not None:
            await self._transport.close()
            self._transport = None
        self._settled()
        self._give_up_waiting()
        if self._backlog is not None:
            await self._backlog.settle()
        if self._file is not None:
            await self._file.save()

    # -- routes

    def add_route(
        self,
        destination: str,
        next_hop: str,
        metric: int,
        path: List[str],  # noqa: UP006
        is_direct: bool = False,
    ) -> None:
        """Learn a route. The next hop's newest word replaces its older one; others must be strictly better (B-F9).

        Worse ones are kept as alternatives, for when the best hop does not answer or has had the message already.
        """
        self._forwarding.add_route(destination, next_hop, metric, list(path), is_direct)
        self._wake()

    def remove_route(self, destination: str) -> None:
        """Forget every route to a destination. Messages for it wait for another one (fault B-F7)."""
        self._forwarding.remove_route(destination)

    def get_route(self, destination: str) -> Optional[RoutingEntry]:  # noqa: UP045
        """Return the best route, or None."""
        route = self._forwarding.route(destination) if isinstance(destination, str) else None
        return None if route is None else entry_of(route)

    # -- messages

    @native("multi_hop.send_message")
    async def send_message(
        self,
        destination: str,
        payload: Dict,  # type: ignore[type-arg]  # noqa: UP006
        ttl: Optional[int] = None,  # noqa: UP045
    ) -> Optional[str]:  # noqa: UP045
        """Queue a message and return its id; None without a route or room, or for what no hop would take.

        payload: dict that JSON can hold, in `max_payload_bytes`; `payload["type"]` selects the destination's handler.
        ttl: seconds, more than 0; None for `default_ttl`. Raises TypeError for a payload that is no JSON, ValueError if
        it is nested deeper than 500, and with `queue` the errors of its `enqueue`, but for QueueFull. Source: contract
        B2.
        """
        message_id, _ = await self._submit(destination, payload, ttl, None)
        return message_id

    async def send_message_ex(
        self,
        destination: str,
        payload: Dict,  # type: ignore[type-arg]  # noqa: UP006
        ttl: Optional[int] = None,  # noqa: UP045
    ) -> SendOutcome:
        """`send_message` that says why not, and whose `confirmation` can be awaited: True once the destination has it.

        Until then the message is sent again, under ids by which the destination knows it, so that a hop that dies with
        it loses nothing. After `stop` nobody sends it, and the confirmation is False at once.
        """
        confirmation = DeliveryConfirmation()
        message_id, reason = await self._submit(destination, payload, ttl, confirmation)
        if message_id is None:
            confirmation.settle(False, reason)
        elif self._stopped and not self._dispatcher.running:
            self._give_up_waiting()
        return SendOutcome(message_id, reason, confirmation)

    async def _submit(
        self, destination: str, payload: Any, ttl: Any, confirmation: DeliveryConfirmation | None
    ) -> tuple[str | None, str | None]:
        if self._file is not None:
            await self._file.load()
        given = ttl if ttl is not None and (ttl or not self._options.v1_2) else self.default_ttl
        seconds = max(min(math.ceil(given), _LONGEST_TTL), 0)
        reason, text = "no_route", b""
        if isinstance(destination, str) and self._ask_for_route(destination):
            reason = self._forwarding.refusal(destination, seconds)
        if not reason:
            text = _core.json_body(payload)
            if not isinstance(payload, dict):
                reason = "malformed"
            elif len(text) > self._options.max_payload_bytes:
                reason = "too_large"
            self._refused += bool(reason)
        if reason:
            self._warn_refused(destination, reason)
            return None, reason
        message_id: str = self._forwarding.submit(destination, text.decode(), seconds, confirmation is not None)
        if confirmation is not None:
            self._confirmations[message_id] = confirmation
        self._trace.note(message_id, "submitted", destination)
        try:
            self._signatures.sign(self._forwarding, message_id)
            if self._backlog is not None:
                await self._backlog.keep(message_id)
                self._settled()
        except BaseException as error:
            self._forwarding.withdraw(message_id)
            self._confirmations.pop(message_id, None)
            if isinstance(error, QueueFull):
                self._refused += 1
                self._warn_refused(destination, "queue_full")
                return None, "queue_full"
            raise
        self._wake()
        return message_id, None

    @native("multi_hop.handle_incoming_message")
    async def handle_incoming_message(
        self,
        sender: str,
        message_data: Dict,  # type: ignore[type-arg]  # noqa: UP006
    ) -> bool:
        """Deliver a forwarded message, or queue it for its next hop. False if it is none, or malformed.

        True also for what is dropped; `get_stats` counts the reasons (fault B-F6). Raises nothing for any content.
        Source: contract B3.
        """
        if self._file is not None:
            await self._file.load()
        return await HopArrivals(self).receive(sender, message_data) not in ("", "malformed")

    def register_handler(self, message_type: str, handler: Handler) -> None:
        """Have `handler(payload)`, plain or async, take the messages for this node whose payload has that type.

        "default" takes those without a type.
        """
        self._message_handlers[message_type] = handler

    # -- what it tells

    def get_stats(self) -> Dict[str, Any]:  # noqa: UP006
        """Return v1.2's numbers, `messages_refused`, and `dropped_<reason>` for every reason.

        With `learn_routes` also `learning`: a dict with the numbers of neighbours, of destinations that they told of,
        and of lines that were refused.
        """
        stats: dict[str, Any] = self._loaded().stats()
        stats["messages_refused"] += self._refused
        if self._learner is not None:
            stats["learning"] = self._learner.stats()
        return stats

    def trace(self, message_id: str) -> list[tuple[datetime, str, str]]:
        """Return the way of a message to this node, and what happened to it here. Needs the option `trace`.

        Each event is (time, event, peer). The nodes before the last hop are "passed", at the time of the arrival here:
        at its destination the peers are the whole path.
        """
        return self._trace.of(message_id)

    def __repr__(self) -> str:
        stats = self._forwarding.stats()
        return f"<{type(self).__name__} {self.entity_id!r} queued={stats['queue_size']}>"

    # -- the receiving side

    def asgi_app(self, app: Any = None, *, on_message: OnMessage | None = None, **limits: int) -> HopApplication:
        """Return an ASGI application that answers `POST /message` as v1.2 peers expect.

        app: application that gets all other requests, and messages that are not forwarded ones unless `on_message`, a
        plain or async callable, takes their JSON. limits: `max_body_bytes` (default 16 MiB).
        """
        return HopApplication(HopArrivals(self), app, on_message, **limits)

    def add_to(self, app: Any, *, on_message: OnMessage | None = None, **limits: int) -> None:
        """Let a FastAPI or Starlette application answer `POST /message`, before its other routes."""
        from starlette.routing import Route

        endpoint = HopApplication(HopArrivals(self), None, on_message, **limits)
        app.router.routes.insert(0, Route("/message", endpoint=endpoint, methods=["POST"]))

    # -- v1.2's private methods, which callers override

    async def _forward_message(self, message_id: str) -> bool:
        """Send one message now, out of its turn; whether the next hop took it (contract B4)."""
        return await HopSending(self).forward(message_id)

    async def _send_to_peer(self, peer_id: str, message: Dict) -> bool:  # type: ignore[type-arg]  # noqa: UP006
        """Send a message to a peer; False for every error, and before `start`."""
        if self._transport is None:
            return False
        (answer,) = await self._transport.send(peer_id, [_core.json_body(message)])
        return answer in ("accepted", "accepted_ex")

    # -- inside

    def _loaded(self) -> _core.HopForwarding:
        """Return the decider with all of the storage file in it, for callers that cannot wait."""
        if self._file is not None:
            self._file.load_now()
        return self._forwarding

    def _warn_refused(self, destination: str, reason: str) -> None:
        """Log that a message of this node's own was not taken. Also called by the native methods."""
        logger.warning(
            "Message to %s not taken: %s", destination, reason, extra={"peer_id": destination, "reason": reason}
        )

    def _wake(self) -> None:
        """Let the sending begin. Also called by the native methods."""
        may_start = not self._dispatcher.running and asyncio._get_running_loop() is not None
        if may_start and self._overrides("_send_to_peer"):
            self._dispatcher.start(HopSending(self).serve, self._settled)  # the caller's own transport needs no `start`
            if self._file is not None and not self._file.loaded:
                self._dispatcher.own(self._file.load()).add_done_callback(lambda _: self._dispatcher.wake())
        self._dispatcher.wake()

    def _settled(self) -> None:
        """Tell those who wait for a confirmation, and the lasting queue, what has ended; sign own confirmations."""
        self._signatures.sign_answers(self._forwarding)
        for message_id, delivered, reason in self._forwarding.confirmations():
            confirmation = self._confirmations.pop(message_id, None)
            if confirmation is not None:
                confirmation.settle(delivered, reason or None)
            self._trace.note(message_id, "delivered" if delivered else reason, "")
        if self._backlog is not None and self._dispatcher.running:
            self._backlog.release(self._dispatcher)

    def _keeps_on(self) -> bool:
        """Whether messages that come after `stop` are kept for the next `start`, or are sent all the same."""
        return self._backlog is not None or self._overrides("_send_to_peer")

    def _give_up_waiting(self) -> None:
        for confirmation in self._confirmations.values():
            confirmation.settle(False, "stopped")
        self._confirmations.clear()

    def _overrides(self, *names: str) -> bool:
        """Whether somebody has put a method of his own in the place of one of these."""
        return _METHODS.overridden(self, *names)

    def _ask_for_route(self, destination: str) -> bool:
        """Whether there may be a route: what an overriding `get_route` says is learnt first."""
        if self._options.privacy is not None:
            if not self._options.transport.onion.knows(destination):
                return False
            self._forwarding.add_route(destination, destination, 1, [destination], True)
            return True
        if not self._overrides("get_route"):
            return True
        route = self.get_route(destination)
        if route is not None:
            known = self._forwarding.route(destination)
            if known is None or known[1] != route.next_hop:
                self._forwarding.remove_route(destination)
                self._forwarding.add_route(destination, route.next_hop, route.metric, list(route.path), route.is_direct)
        return route is not None

    # -- v1.2's attributes

    @property
    def max_queue_size(self) -> int:
        """Most messages in the queue."""
        return self._forwarding.max_queue_size

    @max_queue_size.setter
    def max_queue_size(self, size: int) -> None:
        self._forwarding.max_queue_size = size

    @property
    def default_ttl(self) -> int:
        """Seconds that a message lives unless told otherwise."""
        return self._forwarding.default_ttl

    @default_ttl.setter
    def default_ttl(self, seconds: int) -> None:
        self._forwarding.default_ttl = seconds

    @property
    def _message_queue(self) -> dict[str, QueuedMessage]:
        return {fields[0]: message_of(fields) for fields in self._loaded().messages()}

    @property
    def _routing_table(self) -> dict[str, RoutingEntry]:
        return {route[0]: entry_of(route) for route in self._forwarding.routes()}

    @property
    def _forwarded_messages(self) -> dict[str, datetime]:
        passed = self._loaded().passed()
        return {message_id: datetime.fromtimestamp(at, timezone.utc) for message_id, at in passed.items()}


_METHODS = Originals(MultiHopRouter, "_send_to_peer", "_forward_message", "get_route")
