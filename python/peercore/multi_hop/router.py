"""MultiHopRouter: store-and-forward delivery over several hops.

The native `HopForwarding` holds the queue and the routes. `HopSubmitter` and `HopReceiver` bring messages in,
`HopDispatcher` runs a task for each next hop, and `HopSender` sends. The router joins them. It keeps the methods that
callers override, and the Python twins of the fast paths in `cpp/bindings/routing/multi_hop_router.cpp`.

State    Shown by             Own messages  Messages that a transport brings to relay  It leaves on
-------  -------------------  ------------  -----------------------------------------  ---------------
new      neither sign below   wait          wait                                       `start`, `stop`
started  `_sender.transport`  are sent      are sent                                   `stop`
stopped  `_stopped`           wait          wait in `queue`, or else are refused       `start`

A router whose `_send_to_peer` is overridden needs no transport, and sends in every state. A stopped router refuses the
messages that HTTP or a node brings for its handlers.
"""

from __future__ import annotations

import asyncio
import inspect
import math
from collections.abc import Awaitable, Callable, Hashable
from datetime import UTC, datetime
from typing import Any, Dict, List, Optional, Unpack  # noqa: UP035  # v1.2's annotations
lazy from pathlib import Path

from peercore import _core
from peercore.base import life_cycle
from peercore.base.log_throttle import LogThrottle
from peercore.base.logs import get_logger
from peercore.base.monitored import monitored
from peercore.base.native import native
from peercore.multi_hop.asgi import HopApplication, OnMessage
from peercore.multi_hop.backlog import Backlog
from peercore.multi_hop.dispatch import HopDispatcher
from peercore.multi_hop.drain import drain, warn_of_unsent
from peercore.multi_hop.learning import RouteLearner
from peercore.multi_hop.links import HopLinks, PrivateHops
from peercore.multi_hop.options import HopKeywords, HopOptions
from peercore.multi_hop.receiver import HopReceiver, destination_of
from peercore.multi_hop.sender import ACCEPTED, HopSender
from peercore.multi_hop.signatures import Signatures
from peercore.multi_hop.submitter import HopSubmitter
from peercore.multi_hop.trace import HopTrace
from peercore.multi_hop.transport import NO_RESPONSE, Endpoints, HopTransport
from peercore.multi_hop.types import (
    CONFIRMATION,
    DeliveryConfirmation,
    QueuedMessage,
    RoutingEntry,
    SendOutcome,
    message_of,
)
from peercore.originals import Originals
lazy from peercore.multi_hop.file import HopFile

logger = get_logger("services.multi_hop_router")

Handler = Callable[[Dict[str, Any]], "Awaitable[Any] | Any"]  # noqa: UP006

_MAX_TTL_S = 10**10  # keeps deadlines within the range of datetime


@monitored
class MultiHopRouter(_core.HopRouter):
    """Sends messages to peers that only other peers can reach, and forwards the messages of other nodes.

    docs/advanced/multi_hop_router.md shows how to use it.

    Parameters
    ----------
    entity_id
        This node's id.
    storage_path
        The JSON file in which the router saves its queue. The constructor reads the file. If the file is large and an
        event loop is running, `start` reads it instead. While the disk is full, the router refuses new messages as if
        its queue were full.
    max_queue_size
        How many messages may wait in the queue. Those that wait for a route, or for another next hop that is
        unreachable or busy, do not count against a new message. In total, the queue holds at most four times as many.
    default_ttl
        The seconds for which a message lives, unless `send_message` is given a `ttl`.
    transport
        A `peercore.Node` that carries the messages. Its peer id must be `entity_id`. The router uses HTTP for next hops
        to which the node has no link.
    privacy
        With ``"onion"``, the router sends every message through onion relays, and uses no routes. The node must know
        the destination's card. The destination needs this option too. To confirm a message, it also needs this node's
        card.
    resolver
        A sync or async function that takes a peer id, and returns the peer's URL or None. By default, the router looks
        in the peer service's ``peers``, and then in the registry.
    endpoint
        One URL to use for all next hops.
    queue
        A `PersistentOfflineQueue`. With it, a message is on disk before `send_message` returns.
    max_retries
        How many times a message is sent at most. By default, the router retries until the next hop accepts the message
        or the message expires. `send_message_ex` describes the limit for messages that are not confirmed.
    confirm_timeout
        The seconds after which `send_message_ex` sends an unconfirmed message again.
    route_max_age
        The seconds after which an unused route can be replaced by any other route, even a worse one.
    clamp_incoming
        Lower the TTL and the hop limit of incoming messages to this node's own values. The default is True.
    keep_forwarded
        Keep messages in the queue after they were forwarded, as v1.2 does.
    save_on_stop_only
        Write the file `storage_path` only in `stop`.
    save_delay
        The seconds between writes of that file. The router writes it only if the queue has changed.
    max_payload_bytes
        The size limit for the JSON of a sent or received payload. With `privacy`, it is at most 2 MB.
    signer
        An `Identity`, or another object with the method ``sign(data)``, that signs this node's messages.
    verifier
        A sync or async function ``verifier(sender_id, data, signature)`` that returns whether a signature is valid.
        With a verifier, the router drops the messages and route advertisements that have no valid signature.
    learn_routes
        The seconds between route advertisements. By default, the router neither sends nor accepts them.
    neighbours
        A function that returns the ids of the peers that get the advertisements. The default is the peers of
        `transport` and every known next hop.
    last_result
        A function that is called with the id and the outcome of each incoming message.
    trace
        For how many recent messages the method `trace` keeps the events.
    clock
        A function that returns the seconds since the epoch.
    compat
        ``"v1.2"`` selects v1.2's behaviour for these options.

    Raises
    ------
    ValueError
        An option is out of range.
    """

    def __init__(
        self,
        entity_id: str,
        storage_path: Optional[str] = None,  # noqa: UP045
        max_queue_size: int = 1000,
        default_ttl: int = 3600,
        **options: Unpack[HopKeywords],
    ) -> None:
        chosen = HopOptions(**options).resolved()
        self._options = chosen
        self.entity_id = entity_id
        self.storage_path: Path | None = None
        clock = None if chosen.clock is HopOptions.clock else chosen.clock
        config = chosen.forwarding(max_queue_size, default_ttl)
        self._forwarding = _core.HopForwarding(entity_id, config, clock, chosen.max_payload_bytes)
        self._forwarding.direct = not chosen.needs_python
        self._max_queue_size = self._forwarding.max_queue_size
        self._disk_full = False
        self._message_handlers: dict[Any, Handler] = {}
        self._refusal_throttle = LogThrottle(10, 60.0)
        self._trace = HopTrace(chosen)
        self._signatures = Signatures(chosen.signer, chosen.verifier)
        self._dispatcher = HopDispatcher(self._forwarding)
        self._backlog = None if chosen.queue is None else Backlog(chosen.queue, self._forwarding, self._dispatcher)
        self._submitter = HopSubmitter(self._forwarding, self._signatures, self._backlog, self._trace)
        self._sender = HopSender(self._forwarding, self._dispatcher, self._trace, self._submitter.report_outcomes)
        self._file: HopFile | None = None
        self._learner: RouteLearner | None = None
        if chosen.learn_routes is not None:
            self._learner = RouteLearner(entity_id, self._forwarding, chosen, self._send_advertisement, self._wake)
        self._start_stop_lock: tuple[asyncio.AbstractEventLoop, asyncio.Lock] | None = None
        self._shutdown_task: asyncio.Task[None] | None = None
        self._stopped = False
        self._handling = 0  # the number of handlers that are running
        if storage_path:
            self._file = HopFile(storage_path, self._forwarding, chosen.max_sends)
            self.storage_path = self._file.path

    # -- start and stop

    async def start(self) -> None:
        """Start to send messages, on the running event loop. A second call only waits until the first has ended."""
        async with self._lifecycle_lock():
            if self._sender.transport is None or not self._dispatcher.running:
                self._stopped = False
                if self._file is not None:
                    await self._file.load()
                if self._backlog is not None:
                    await self._backlog.load(self._options.max_sends)
                if not self._stopped:  # `stop` may have been called during the loading
                    self._start_sending()

    def _start_sending(self) -> None:
        node = self._options.transport
        if self._options.privacy is not None:
            self._sender.transport = PrivateHops(node, self._receiver(over_link=False))
        else:
            http = HopTransport(Endpoints(self._options))
            self._sender.transport = http if node is None else HopLinks(node, self._receiver(over_link=True), http)
        self._dispatcher.start(self._serve_hop, self._submitter.report_outcomes)
        if self._learner is not None:
            self._dispatcher.spawn(self._learner.run(self._dispatcher))
        if self._file is not None and not self._options.save_on_stop_only:
            self._dispatcher.spawn(self._file.keep_saved(self._options.save_delay, self._set_disk_full))

    def _set_disk_full(self, full: bool) -> None:
        """Refuse new messages while the file cannot be saved. With `queue`, a restart does not depend on the file."""
        self._disk_full = full and self._backlog is None
        self._forwarding.max_queue_size = 0 if self._disk_full else self._max_queue_size

    async def stop(self) -> None:
        """Stop the router, and save its queue.

        Running handlers and queued messages first get up to 5 s to finish, except for the messages that the option
        `queue` holds. Handlers that are still running after that are cancelled, and all pending confirmations become
        False. A message that you send afterwards waits in the queue until the next `start`.
        """
        self._stopped = True
        if self._dispatcher.owns(asyncio.current_task()):
            await self._shut_down()  # another `stop` may be waiting for this handler
        else:
            lock = self._lifecycle_lock()
            await lock.acquire()
            # The shutdown itself may cancel the caller, if that is a task for which a handler waits.
            self._shutdown_task = asyncio.ensure_future(self._shut_down())
            self._shutdown_task.add_done_callback(lambda _: lock.release())
            await asyncio.shield(self._shutdown_task)

    __aenter__ = life_cycle.enter
    __aexit__ = life_cycle.leave

    def _lifecycle_lock(self) -> asyncio.Lock:
        """Return the lock of `start` and `stop`. Each event loop needs a new lock."""
        loop = asyncio.get_running_loop()
        if self._start_stop_lock is None or self._start_stop_lock[0] is not loop:
            self._start_stop_lock = loop, asyncio.Lock()
        return self._start_stop_lock[1]

    async def _shut_down(self) -> None:
        has_queue, has_file = self._backlog is not None, self._file is not None
        try:
            await drain(self._dispatcher, self._forwarding, has_queue=has_queue, has_file=has_file)
        finally:  # the queue is saved even if the program's exit cancels the wait
            await self._end_and_save()
        if not has_queue and not has_file:
            warn_of_unsent(self._forwarding)

    async def _end_and_save(self) -> None:
        await self._dispatcher.stop()
        await self._sender.close()
        self._submitter.report_outcomes()
        self._submitter.fail_confirmations()
        if self._backlog is not None:
            await self._backlog.flush()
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
        """Add a route to `destination` through the peer `next_hop`. A smaller `metric` means a better route.

        The route replaces an older route through the same next hop. It becomes the best route only if it is strictly
        better than the present one. The router keeps worse routes as alternatives. It uses them when the best next hop
        does not respond, or has had the message already.
        """
        if self._forwarding.add_route(destination, next_hop, metric, list(path), is_direct) or self._file is not None:
            self._wake()

    def remove_route(self, destination: str) -> None:
        """Forget every route to a destination. Queued messages for that destination wait for a new route."""
        self._forwarding.remove_route(destination)

    def get_route(self, destination: str) -> Optional[RoutingEntry]:  # noqa: UP045
        """Return the best route to a destination, or None if there is no route."""
        route = self._forwarding.route(destination) if isinstance(destination, str) else None
        return None if route is None else RoutingEntry(*route)

    # -- messages

    @native("multi_hop.send_message")
    async def send_message(
        self,
        destination: str,
        payload: Dict,  # type: ignore[type-arg]  # noqa: UP006
        ttl: Optional[int] = None,  # noqa: UP045
    ) -> Optional[str]:  # noqa: UP045
        """Queue a message for a destination.

        Errors of the option `queue` propagate, except that `QueueFull` gives the result None.

        Parameters
        ----------
        payload
            A dict whose JSON takes at most `max_payload_bytes`. Its key ``"type"`` selects the destination's handler.
        ttl
            The seconds for which the message lives. The value must be above 0. The default is `default_ttl`.

        Returns
        -------
        str or None
            The message's id. The result is None if there is no route, the queue is full, the payload is too large or
            not a dict, or `ttl` is not above 0.

        Raises
        ------
        TypeError, ValueError
            The payload cannot be encoded as JSON, or is nested more than 500 levels deep.
        """
        message_id, _ = await self._submit(destination, payload, ttl, None)
        return message_id

    async def send_message_ex(
        self,
        destination: str,
        payload: Dict,  # type: ignore[type-arg]  # noqa: UP006
        ttl: Optional[int] = None,  # noqa: UP045
    ) -> SendOutcome:
        """Queue a message as `send_message` does, and return a `SendOutcome`.

        If the message was refused, the outcome says why. You can await the outcome's ``confirmation``, which gives True
        once the destination has the message. Until then the router resends the message, and the destination drops the
        duplicates. If the router is stopped, the confirmation is False at once.

        With the default `max_retries` and no `compat`, the router retries an unreachable next hop until the message
        expires. It resends a message that the hop has accepted after `confirm_timeout`, and the confirmation is False
        once three such sends have gone unconfirmed. With `queue`, the router resends it until it expires.
        """
        confirmation = DeliveryConfirmation()
        message_id, reason = await self._submit(destination, payload, ttl, confirmation)
        if message_id is None:
            confirmation.settle(False, reason)
        elif self._stopped and not self._dispatcher.running:
            self._submitter.fail_confirmations()
        return SendOutcome(message_id, reason, confirmation)

    async def _submit(
        self, destination: str, payload: Any, ttl: Any, confirmation: DeliveryConfirmation | None
    ) -> tuple[str | None, str | None]:
        if self._file is not None:
            await self._file.load()
        # V1.2 treats a ttl of 0 as not given.
        given = ttl if ttl is not None and (ttl or not self._options.v1_2) else self.default_ttl
        seconds = max(min(math.ceil(given), _MAX_TTL_S), 0)
        if isinstance(destination, str) and self._prepare_route(destination):
            message_id, reason = await self._submitter.submit(destination, payload, seconds, confirmation)
        else:
            message_id = None
            reason = "no_route"
        if reason:
            self._warn_refused(destination, reason)
        else:
            self._wake()
        return message_id, reason

    @native("multi_hop.handle_incoming_message")
    async def handle_incoming_message(
        self,
        sender: str,
        message_data: Dict,  # type: ignore[type-arg]  # noqa: UP006
    ) -> bool:
        """Pass a forwarded message to its handler if it is for this node, or else queue it for its next hop.

        The content of a message never makes this method raise an exception.

        Returns
        -------
        bool
            False if the message is malformed, or is not meant for a multi-hop router. Otherwise the result is True,
            even if the router drops the message. `get_stats` counts the dropped messages by reason.
        """
        if self._file is not None:
            await self._file.load()
        return await self._receive_one(sender, message_data) not in ("", "malformed")

    def register_handler(self, message_type: str, handler: Handler) -> None:
        """Set the handler for the messages to this node whose ``payload["type"]`` is `message_type`.

        The handler is a sync or async function that takes the payload. The handler for ``"default"`` gets the messages
        that have no type.
        """
        self._message_handlers[message_type] = handler

    # -- statistics

    def get_stats(self) -> Dict[str, Any]:  # noqa: UP006
        """Return the router's counters.

        The dict has v1.2's keys, ``messages_refused``, and a key ``dropped_<reason>`` for each reason to drop a
        message. With `learn_routes`, it also has the key ``learning``. That is a dict with the numbers of neighbours,
        of advertised destinations, and of rejected entries.
        """
        stats: dict[str, Any] = self._loaded().stats()
        if self._learner is not None:
            stats["learning"] = self._learner.stats()
        return stats

    def trace(self, message_id: str) -> list[tuple[datetime, str, str]]:
        """Return the path that a message took to this node, and what happened to it here.

        The router needs the option `trace`. The result is a list of ``(time, event, peer)`` tuples. Each node before
        the last hop appears with the event ``"passed"``, and with the time at which the message arrived here. So at the
        message's destination, the peers of the events are its whole path.
        """
        return self._trace.events_of(message_id)

    def __repr__(self) -> str:
        stats = self._forwarding.stats()
        return f"<{type(self).__name__} {self.entity_id!r} queued={stats['queue_size']}>"

    # -- receiving

    def asgi_app(self, app: Any = None, *, on_message: OnMessage | None = None, **limits: int) -> HopApplication:
        """Return an ASGI application that serves ``POST /message``, as v1.2 peers expect.

        Parameters
        ----------
        app
            The ASGI application that gets all other requests. Without `on_message`, it also gets the messages that are
            not meant for the router.
        on_message
            A sync or async function that gets the JSON value of each message that is not meant for the router.
        **limits
            The only keyword is ``max_body_bytes``, which limits a request's body. Its default is 16 MiB.
        """
        return HopApplication(self._receiver(over_link=False), app, on_message, **limits)

    def add_to(self, app: Any, *, on_message: OnMessage | None = None, **limits: int) -> None:
        """Add the route ``POST /message`` to a FastAPI or Starlette application, before its other routes.

        `on_message` and `limits` have the same meaning as in `asgi_app`.
        """
        from starlette.routing import Route

        endpoint = HopApplication(self._receiver(over_link=False), None, on_message, **limits)
        app.router.routes.insert(0, Route("/message", endpoint=endpoint, methods=["POST"]))

    def _receiver(self, *, over_link: bool) -> HopReceiver:
        return HopReceiver(
            self.entity_id,
            self._forwarding,
            self._dispatcher,
            self._relay_natively,
            self._process_incoming,
            self._after_receive,
            over_link,
            checks_signatures=self._signatures.required,
        )

    def _relay_natively(self, messages: list[Any], over_link: bool) -> list[str]:
        """Queue what the fast path can relay. Return the outcomes, with "" for each message that is left to Python."""
        if self._forwarding.direct and not self._stopped and not _METHODS.overridden(self, "get_route"):
            return self._forwarding.pass_on(messages, over_link)
        return [""] * len(messages)

    async def _receive_one(self, sender: Any, data: Any) -> str:
        """Return a message's outcome, as the counters name it; "" if it is not meant for a router."""
        outcome = await self._process_incoming(sender, data, False)
        self._after_receive()
        return outcome

    def _after_receive(self) -> None:
        self._submitter.report_outcomes()
        self._wake()

    async def _process_incoming(self, sender: Any, data: Any, over_link: bool) -> str:
        """Verify one message, and handle, queue or drop it. Return its outcome, or "" if it is not for a router."""
        forwarding = self._forwarding
        if isinstance(data, dict) and not data.get("forward"):
            return "" if self._learner is None else await self._learner.receive(sender, data)
        message_id = ""
        if self._signatures.required and not await self._signatures.valid(data, self.entity_id):
            outcome = "unauthenticated"
            forwarding.count(outcome)
        elif self._stopped and destination_of(data) != self.entity_id and not self._relays_when_stopped():
            outcome = "queue_full"  # the sender keeps the message, which this node would neither send nor save
            forwarding.count(outcome)
        else:
            if _METHODS.overridden(self, "get_route"):
                self._prepare_route(destination_of(data))
            outcome, message_id = forwarding.receive(sender, data, over_link)
        if outcome == "local":
            outcome = await self._run_handler(message_id, data)
        elif outcome == "queued" and self._backlog is not None:
            outcome = await self._backlog.store_incoming(message_id)
        if not forwarding.direct:
            self._trace.report_incoming(message_id, outcome, sender, data)
        return outcome

    async def _run_handler(self, message_id: str, data: dict[str, Any]) -> str:
        """Pass a message to its handler, and await an async one. The message counts as delivered only afterwards."""
        forwarding = self._forwarding
        payload = data.get("payload", {})
        kind = payload.get("type", "default")
        if kind == CONFIRMATION:
            forwarding.confirm(str(payload.get("message_id")), str(data["forward"].get("original_sender")))
            forwarding.handled(message_id, "confirmed")
            return "confirmed"
        # The last hop retries what a stopped router refuses, which it could not once the handler had been cancelled.
        is_too_late = self._stopped and self._dispatcher.owns(asyncio.current_task())
        if is_too_late or self._handling >= max(self.max_queue_size, 1):
            forwarding.handled(message_id, "queue_full")
            return "queue_full"
        self._handling += 1
        outcome = "handler_error"  # a cancelled handler counts as failed
        try:
            handler = self._message_handlers.get(kind) if type(kind) is str or isinstance(kind, Hashable) else None
            if handler is None:
                extra = {"message_id": message_id, "message_type": kind}
                logger.warning("No handler for messages of type %r", kind, extra=extra)
                outcome = "no_handler"
            else:
                result = handler(payload)
                if result is not None and inspect.isawaitable(result):
                    await result
                outcome = "local"
        except Exception as error:
            self._log_handler_error(message_id, kind, error)
        finally:
            self._handling -= 1
            forwarding.handled(message_id, outcome)
        return outcome

    def _log_handler_error(self, message_id: str, kind: object, error: Exception) -> None:
        """Log a handler's exception. Also called by the native methods."""
        extra = {"message_id": message_id, "message_type": kind}
        logger.error("The handler of %r failed for message %s", kind, message_id, exc_info=error, extra=extra)

    # -- sending. `_forward_message` and `_send_to_peer` are v1.2's names, and callers override them.

    async def _serve_hop(self, hop: str) -> None:
        """Send to a next hop until nothing is left that is due."""
        if _METHODS.overridden(self, "_send_to_peer", "_forward_message"):  # overrides see single messages, as in v1.2
            # The method is looked up for each message, since a patch may end meanwhile.
            await self._sender.send_singly(hop, lambda message_id: self._forward_message(message_id))
        else:
            await self._sender.send_batches(hop)

    async def _forward_message(self, message_id: str) -> bool:
        """Send one message now, out of order; return whether the next hop accepted it."""
        override = self._send_to_peer if _METHODS.overridden(self, "_send_to_peer") else None
        return await self._sender.send_one(message_id, override)

    async def _send_to_peer(self, peer_id: str, message: Dict) -> bool:  # type: ignore[type-arg]  # noqa: UP006
        """Send a message to a peer; False for every error, and before `start`."""
        sender = self._sender
        return sender.transport is not None and await sender.transmit(peer_id, _core.json_body(message)) in ACCEPTED

    async def _send_advertisement(self, neighbour: str, message: dict[str, Any]) -> bool:
        if _METHODS.overridden(self, "_send_to_peer"):
            return await self._send_to_peer(neighbour, message)
        return await self._sender.transmit(neighbour, _core.json_body(message)) not in NO_RESPONSE

    # -- internals

    def _loaded(self) -> _core.HopForwarding:
        """Return the forwarding state once the storage file is loaded, for callers that cannot await."""
        if self._file is not None:
            self._file.load_now()
        return self._forwarding

    def _warn_refused(self, destination: str, reason: str) -> None:
        """Log that an outgoing message was refused. Also called by the native methods."""
        if (suppressed := self._refusal_throttle.admit()) is not None:
            suffix = f" ({suppressed} similar lines were suppressed)" if suppressed else ""
            extra = {"peer_id": destination, "reason": reason}
            logger.warning("Message to %s not taken: %s%s", destination, reason, suffix, extra=extra)

    def _wake(self) -> None:
        """Start sending what is due. Also called by the native methods."""
        may_start = not self._dispatcher.running and _METHODS.overridden(self, "_send_to_peer")
        if may_start and asyncio._get_running_loop() is not None:
            self._dispatcher.start(self._serve_hop, self._submitter.report_outcomes)  # an override needs no `start`
            if self._file is not None and not self._file.loaded:
                self._dispatcher.spawn(self._file.load()).add_done_callback(lambda _: self._dispatcher.wake())
        self._dispatcher.wake()

    def _relays_when_stopped(self) -> bool:
        """Whether messages that come after `stop` are kept for the next `start`, or are sent all the same."""
        return self._backlog is not None or _METHODS.overridden(self, "_send_to_peer")

    def _prepare_route(self, destination: str) -> bool:
        """Add the route that `privacy` or an overridden `get_route` gives. Return False if they know of none."""
        if self._options.privacy is not None:
            if not self._options.transport.onion.knows(destination):
                return False
            self._forwarding.add_route(destination, destination, 1, [destination], True)
            return True
        if not _METHODS.overridden(self, "get_route"):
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
        """How many messages may wait in the queue."""
        return self._max_queue_size

    @max_queue_size.setter
    def max_queue_size(self, size: int) -> None:
        self._forwarding.max_queue_size = size
        self._max_queue_size = self._forwarding.max_queue_size
        self._set_disk_full(self._disk_full)

    @property
    def default_ttl(self) -> int:
        """The seconds for which a message lives, unless `send_message` is given a `ttl`."""
        return self._forwarding.default_ttl

    @default_ttl.setter
    def default_ttl(self, seconds: int) -> None:
        self._forwarding.default_ttl = seconds

    @property
    def _message_queue(self) -> dict[str, QueuedMessage]:
        return {fields[0]: message_of(fields) for fields in self._loaded().messages()}

    @property
    def _routing_table(self) -> dict[str, RoutingEntry]:
        return {route[0]: RoutingEntry(*route) for route in self._forwarding.routes()}

    @property
    def _forwarded_messages(self) -> dict[str, datetime]:
        passed = self._loaded().passed()
        return {message_id: datetime.fromtimestamp(at, UTC) for message_id, at in passed.items()}


_METHODS = Originals(MultiHopRouter, "_send_to_peer", "_forward_message", "get_route")
