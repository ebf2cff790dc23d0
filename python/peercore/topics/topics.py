"""`Topics`, the public interface, which runs the I/O-free `Overlay` on a node's links and event loop.

Signing and sending each message separately would be slow. `publish` therefore only appends to the current batch, and
like every other event it schedules one `_step`. That step publishes the batch, dispatches received messages, sends the
overlay's frames, and wakes the callers that wait for room, a confirmation or a first neighbour.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections import Counter, deque
from collections.abc import Callable
from functools import partial
from threading import get_ident
from typing import TYPE_CHECKING, Any, Self

from peercore import cbor
from peercore.base import clock, randomness
from peercore.base.log_throttle import LogThrottle
from peercore.base.monitored import monitored
from peercore.base.options import read_flag
from peercore.base.waiting import poll_until
from peercore.members import Entry, Members
from peercore.node.arguments import check_handler
from peercore.node.errors import MessageTooLarge, NodeClosed, NodeError
from peercore.node.gate import HandlerKind
from peercore.node.ordered import OrderedStream
from peercore.node.protocol import Protocol, Timer
from peercore.topics import wire
from peercore.topics.names import check_filter, check_name, matches
from peercore.topics.overlay import BUSY_TICK_S, MAX_WAIT_S, TICK_S, Overlay
from peercore.topics.retained import Retained
from peercore.topics.subscription import Subscription, Subscriptions, TopicMessage, logger
from peercore.topics.unpacking import retained_delivery
from peercore.topics.wire import BATCH_BYTES, encode_message

if TYPE_CHECKING:
    from peercore.node.node import Node


_GRACE_S = 1.0  # how long a shutdown waits for handlers, and then for the neighbours' "bye"
_HANDOVER_S = 25.0  # how long a shutdown waits until a neighbour has the retained messages
_HANDOVER_STALL_S = 10.0  # it gives up sooner if no neighbour acknowledges anything for this long
_COUNTERS = "published dropped lost duplicates unconfirmed invalid retained_refused handlers_failed"


@monitored
class Topics(Protocol):
    """Publish and subscribe among all nodes that are linked, directly or through other nodes.

    A mesh has it as ``mesh.topics``. On a plain node, use it with ``async with``.

    The nodes find each other through their membership. The membership joins through every peer that the node knows or
    is linked to, including peers that are added later. Every node that runs topics carries every message, whether or
    not it has a matching subscription.

    Parameters
    ----------
    will
        A pair ``(topic, payload)`` of at most 64 KiB. If this node dies, its neighbours publish that message in its
        name. A graceful shutdown publishes no will, but a network partition can.

    Raises
    ------
    TypeError, ValueError
        The will is malformed, or cannot be encoded.
    MessageTooLarge
        The will is larger than 64 KiB.
    """

    def __init__(self, node: Node, will: tuple[str, Any] | None = None) -> None:
        super().__init__(node)
        self._will = None if will is None else _encode_will(will)
        self._counts = Counter(dict.fromkeys(_COUNTERS.split(), 0))
        self._retained = Retained(clock.wall, self._counts)
        self._subscriptions = Subscriptions(self.spawn, self._counts, node._runtime.check_loop, node._gate)
        self._overlay: Overlay | None = None
        self._handover_s = _HANDOVER_S
        self._handover_stall_s = _HANDOVER_STALL_S
        self._checked_topic = "checked"  # the last validated topic; any valid name serves as the initial value
        self._batch: list[bytes] = []
        self._room = -1  # free bytes in the batch; negative while publishers have to wait
        self._waiting: deque[tuple[bytes, asyncio.Future[int]]] = deque()  # messages, with futures of their positions
        self._waiting_until = math.inf  # when waiting messages are admitted despite backpressure
        self._unconfirmed: deque[tuple[int, float, asyncio.Future[bool]]] = deque()  # position, deadline, result
        self._joins: list[asyncio.Future[None]] = []
        self._members = Members.of(node)
        self._watches: list[Callable[[], object]] = []  # functions that unsubscribe from the membership
        self._farewells: set[str] = set()  # neighbours that have yet to say goodbye
        self._all_gone: asyncio.Future[None] | None = None
        self._step_is_scheduled = False
        self._busy_tick: Timer | None = None
        self._throttle = LogThrottle(10, 60.0)
        self._stream = OrderedStream(
            self,
            wire.MESSAGE_TYPE,
            self._on_frame,
            max_bytes=wire.MAX_MESSAGE_BYTES + BATCH_BYTES,
            on_invalid=self._on_invalid,
            accepts_large=lambda peer_id: self._overlay is not None and peer_id in self._overlay.channels,
        )

    async def publish(self, topic: str, payload: Any, qos: int = 0, retain: bool = False) -> bool | None:
        """Send a message to every matching subscription, including those of this node.

        Messages arrive in the order of the calls. The call waits while subscribers are busy, but it does not wait for
        subscribers that are stuck. A cancelled call may still publish the message.

        Parameters
        ----------
        payload
            Any value that `peercore.cbor` encodes in at most 16 MiB.
        qos
            With 0, the call returns when the message is queued. With 1, it returns when another node has the message,
            or when no node responds.
        retain
            Keep the message for later subscriptions, in place of the topic's last retained message. The payload ``b""``
            deletes the retained message.

        Returns
        -------
        bool or None
            With ``qos=1``, whether another node has confirmed the message. An unconfirmed message may still reach nodes
            that link within two minutes. With ``qos=0`` the result is None.

        Raises
        ------
        TypeError, ValueError
            The topic or `qos` is invalid, or the payload cannot be encoded.
        MessageTooLarge
            The payload is too large.
        RetainedFull
            There is no room for another retained message.
        NodeClosed
            The node is not running.
        NotPermitted
            This member was removed from its mesh.
        """
        if qos or not self._step_is_scheduled or get_ident() != self._thread:  # a burst needs only one check
            self.node._runtime.check_loop()
        if topic != self._checked_topic:
            check_name(topic)
            self._checked_topic = topic
        if qos != 0:
            _check_qos(qos)
        message = self._encode_retained(topic, payload, retain) if retain else encode_message(topic, payload)
        if len(message) <= self._room:
            self._room -= len(message)
            self._batch.append(message)
            if not self._step_is_scheduled:
                self._schedule_step()
            return await self._confirmation(self._running().position + len(self._batch)) if qos else None

        # Slow path: wait for a later batch. Closing this one keeps smaller messages from overtaking.
        _check_size(len(message), wire.MAX_MESSAGE_BYTES)
        self.node._runtime.check_loop()
        self._running()
        self._pause_publishers()
        self._waiting.append((message, admitted := self._loop.create_future()))
        self._schedule_step()
        position = await admitted
        return await self._confirmation(position) if qos else None

    async def subscribe(self, filter: str, handler: Callable[[TopicMessage], object], qos: int = 0) -> Subscription:
        """Call `handler` for the retained messages that match, and for all that are published from now on.

        Parameters
        ----------
        filter
            A topic, in which ``+`` stands for one level and a final ``#`` for any number of levels.
        handler
            A synchronous or async function that receives one `TopicMessage` at a time. Its exceptions are logged.
        qos
            0 or 1. With either value the handler gets each message once, including those that were missed while a link
            was down.

        Raises
        ------
        TypeError, ValueError
            An argument is invalid.
        NodeClosed
            The node is not running.
        NotPermitted
            This member was removed from its mesh.
        """
        self.node._runtime.check_loop()
        check_filter(filter)
        check_handler(handler)
        _check_qos(qos)
        await self._join()
        overlay = self._running()
        self._step()  # what was published here before is not for this subscription
        overlay.unpacker.on_subscribe(clock.uptime())
        subscription = self._subscriptions.add(filter, handler)
        levels = filter.split("/")
        records = self._retained.records
        for topic in records if "+" in filter or "#" in filter else records.keys() & {filter}:
            if matches(levels, topic.split("/")) and not records[topic].is_deletion:
                self._subscriptions.dispatch(retained_delivery(records[topic]), clock.uptime(), only=subscription)
        return subscription

    @property
    def neighbours(self) -> list[str]:
        """The peers with which this node exchanges messages now."""
        return list(self._overlay.channels) if self._overlay else []

    def get_stats(self) -> dict[str, int]:
        """Return the counters, and the current numbers of ``neighbours``, ``subscriptions`` and ``retained`` messages.

        ``delivered`` counts the calls of handlers, and ``queued`` the messages that wait for a handler. ``dropped``
        counts the messages for which a stuck neighbour or handler had no room, or that still waited when a subscription
        ended. ``lost`` counts the messages of any topic that never reached this node. ``unconfirmed`` counts the waits
        for another node's confirmation that ended without it.
        """
        gauges = {"subscriptions": len(self._subscriptions), "retained": len(self._retained)}
        return {**self._counts, **self._subscriptions.stats(), **gauges, "neighbours": len(self.neighbours)}

    # -- lifecycle

    async def __aenter__(self) -> Self:
        self.attach()
        if self._will is not None and self.running:  # it is of no use until a neighbour has it
            try:
                await self._join()
            except BaseException:
                self.detach()
                raise
        return self

    async def __aexit__(self, *exception: object) -> None:
        try:
            await self._hand_over_retained()
            if overlay := self._overlay:
                self._step()
                if (position := overlay.position + len(self._batch) + len(self._waiting)) > overlay.broadcast.confirmed:
                    with contextlib.suppress(NodeError):  # a mesh ends this wait when the member is removed
                        await self._confirmation(position)
            if self.node._gate.is_closed:
                self._subscriptions.give_up()
            elif handlers := set(self._subscriptions.running.values()) - {asyncio.current_task()}:
                await asyncio.wait(handlers, timeout=_GRACE_S)
            self.on_stop()
            if self._farewells:  # until then frames may come, which the node would report as unhandled
                self._all_gone = self._loop.create_future()
                await asyncio.wait([self._all_gone], timeout=_GRACE_S)
        finally:
            await super().__aexit__(*exception)

    async def _hand_over_retained(self) -> None:
        """Wait until a neighbour has all retained messages. One that has just restarted may still be fetching them."""

        def is_waiting() -> bool:
            return self._overlay is not None and self._overlay.is_handing_over(clock.uptime())

        def is_stalled() -> bool:
            latest = max([begun, *(channel.acknowledged_at for channel in channels.values())])
            return clock.uptime() >= latest + self._handover_stall_s

        if self._overlay is None or not self._retained or self.has_outlived_its_loop:
            return
        begun = clock.uptime()
        channels = self._overlay.channels
        self._overlay.unpacker.probe_neighbours()
        self._step()
        await poll_until(lambda: not is_waiting() or is_stalled(), self._handover_s)
        if is_waiting():
            logger.warning(
                "No neighbour has acknowledged all retained messages within %.0f s of the shutdown. Some may be lost.",
                clock.uptime() - begun,
            )

    def _handlers(self) -> HandlerKind:
        """Describe the running handlers to the node, which waits for them during a graceful shutdown."""
        subscriptions = self._subscriptions
        return HandlerKind(
            "handlers of topics",
            _GRACE_S,
            tasks=subscriptions.running.values,
            has_more=lambda: self._batch and subscriptions,
            work=subscriptions.earlier_work,
            on_earlier_work_done=subscriptions.drop_late_messages,
        )

    def on_start(self) -> None:
        """Begin a new stream, and tell the members."""
        self._loop = asyncio.get_running_loop()
        self._thread = get_ident()
        identity = self.node.identity
        members = self._members
        now = clock.uptime()
        overlay = Overlay(identity, members, self._will, self._retained, self._counts, randomness.source, now)
        members.set_section(wire.SECTION, [wire.VERSION, overlay.session])
        self._overlay = overlay
        self._watches = [members.watch(self._on_member), members.watch_neighbours(self._on_neighbour)]
        self._stream.clear()
        self._step_is_scheduled = False
        self._busy_tick = None
        self.every(TICK_S, self._tick)
        self._schedule_step()

    def on_stop(self) -> None:
        """Send what was published, say "bye" to the neighbours, and end all waiting calls."""
        if (overlay := self._overlay) is None:
            return
        self._overlay = None
        self._pause_publishers()
        self._publish_batch(overlay, clock.uptime())
        self._farewells = overlay.leave(clock.uptime())
        self._send(overlay)
        while self._watches:
            self._watches.pop()()
        self._members.remove_section(wire.SECTION)
        if not self._loop.is_closed():
            self._dispatch(overlay, clock.uptime())
            for _, admitted in self._waiting:
                if not admitted.done():
                    admitted.set_exception(NodeClosed("topics were stopped before the message was published"))
            for joined in self._joins:
                _resolve(joined, None)
            for position, _, future in self._unconfirmed:
                self._conclude(future, position <= overlay.broadcast.confirmed)
        for state in (self._waiting, self._unconfirmed, self._joins):
            state.clear()

    def on_link(self, peer_id: str, up: bool) -> None:
        """Greet a member that was dialled, or replace a lost neighbour."""
        if not up:
            self._stream.discard(peer_id)
            self._on_gone(peer_id)
        if self._overlay is not None:
            self._overlay.neighbours.on_link(peer_id, up, clock.uptime())
            self._schedule_step()

    def _on_gone(self, peer_id: str) -> None:
        """Stop waiting for a neighbour's "bye"."""
        self._farewells.discard(peer_id)
        if self._all_gone is not None and not self._farewells:
            _resolve(self._all_gone, None)

    def _running(self) -> Overlay:
        if self._overlay is None:
            raise NodeClosed(
                "topics are not running: start the mesh, or use `async with Topics(node)` on a started node"
            )
        return self._overlay

    # -- publishing

    def _encode_retained(self, topic: str, payload: Any, retain: bool) -> bytes:
        """Store a retained message locally, and return its encoding for the batch."""
        read_flag("retain", retain)
        self._running()
        encoded = cbor.encode(payload)
        _check_size(len(topic.encode()) + len(encoded) + 100, wire.MAX_MESSAGE_BYTES)  # with stamp and signature
        record = self._retained.create(self.node.identity, topic, encoded, clock.uptime())
        return encode_message(topic, encoded, record.stamp, record.signature)

    def _publish_batch(self, overlay: Overlay, now: float) -> None:
        if self._batch:
            batch = self._batch
            self._batch = []
            self._counts["published"] += len(batch)
            overlay.publish(batch, now)

    def _pause_publishers(self) -> None:
        """Send every `publish` down the slow path, which checks `_running` and waits, until `_admit` begins a batch."""
        self._room = -1  # not even an empty message fits

    def _admit(self, overlay: Overlay, now: float) -> None:
        """Begin the next batch with waiting messages, unless there is backpressure."""
        if overlay.has_backpressure(now):
            self._pause_publishers()
            self._waiting_until = min(self._waiting_until, now + MAX_WAIT_S) if self._waiting else math.inf
            if now < self._waiting_until:
                return
        room = BATCH_BYTES
        self._waiting_until = math.inf
        while self._waiting and (not self._batch or len(self._waiting[0][0]) <= room):
            message, admitted = self._waiting.popleft()
            room -= len(message)
            self._batch.append(message)
            _resolve(admitted, overlay.position + len(self._batch))
        self._room = -1 if self._waiting else room
        if self._batch:
            self._schedule_step()

    def _confirmation(self, position: int) -> asyncio.Future[bool]:
        """Return a future of whether another node has the messages up to `position`."""
        future = self._loop.create_future()
        if self._overlay is None:
            self._conclude(future, False)
        else:
            self._unconfirmed.append((position, clock.uptime() + MAX_WAIT_S, future))
            self._schedule_step()
        return future

    def _confirm(self, overlay: Overlay, now: float) -> None:
        """Resolve confirmations in order. One fails only if it was published, and timed out or nobody can confirm."""
        confirmed = overlay.broadcast.confirmed
        can_confirm = overlay.can_confirm(now)
        while self._unconfirmed:
            position, timeout, future = self._unconfirmed[0]
            if position > confirmed and (position > overlay.position or (can_confirm and now < timeout)):
                return
            self._unconfirmed.popleft()
            self._conclude(future, position <= confirmed)

    def _conclude(self, confirmation: asyncio.Future[bool], is_confirmed: bool) -> None:
        _resolve(confirmation, is_confirmed)
        if not is_confirmed:
            self._counts["unconfirmed"] += 1
            if self._counts["unconfirmed"] == 1 and self.node.peers:
                logger.warning(
                    "No peer with topics has confirmed a message; "
                    "further cases are not logged, only counted as unconfirmed"
                )

    def _fail_waits(self, error: Callable[[], NodeError]) -> None:
        """End all calls that wait. The messages that wait for room are not published."""
        self._counts["unconfirmed"] += len(self._unconfirmed)
        futures: list[asyncio.Future[Any]] = [each[1] for each in self._waiting]
        for future in (*futures, *(each[2] for each in self._unconfirmed), *self._joins):
            if not future.done():
                future.set_exception(error())
        for state in (self._waiting, self._unconfirmed, self._joins):
            state.clear()
        self._pause_publishers()
        self._waiting_until = math.inf

    async def _join(self) -> None:
        """Wait for a first neighbour, if there may be one."""
        overlay = self._running()
        self._step()
        if overlay.is_joining(clock.uptime()):
            self._joins.append(joined := self._loop.create_future())
            self._schedule_step()
            await joined

    # -- driving the overlay

    def _on_frame(self, peer_id: str, frame: Any) -> None:
        if self._overlay is not None:
            self._schedule_step()
            self._overlay.on_frame(peer_id, frame, clock.uptime())
        elif type(frame) is list and frame[:1] == ["bye"]:
            self._on_gone(peer_id)

    def _on_invalid(self, peer_id: str, error: ValueError) -> None:
        self._counts["invalid"] += 1
        self._members.on_invalid(peer_id)
        if self._throttle.admit() is not None:
            logger.warning("Invalid frame from %s: %s", peer_id, error, extra={"peer_id": peer_id})

    def _on_member(self, entry: Entry) -> None:
        if self._overlay is not None:
            self._overlay.neighbours.on_member(entry, clock.uptime())
            self._schedule_step()

    def _on_neighbour(self, peer_id: str, up: bool) -> None:
        if self._overlay is not None:
            self._overlay.neighbours.is_stale = True
            self._schedule_step()

    def _on_unreachable(self, peer_id: str) -> None:
        if self._overlay is not None and peer_id not in self._overlay.neighbours.linked:
            self._overlay.neighbours.on_failure(peer_id, clock.uptime())
            self._schedule_step()

    def _tick(self) -> None:
        if self._overlay is not None:
            self._overlay.tick(clock.uptime())
            self._step()

    def _on_busy_tick(self) -> None:
        self._busy_tick = None
        self._tick()

    def _schedule_step(self) -> None:
        def step() -> None:
            self._step_is_scheduled = False
            self._step()

        if not self._step_is_scheduled:
            self._step_is_scheduled = True
            self._loop.call_soon(step)

    def _step(self) -> None:
        """Publish the batch, carry out what the overlay has decided, and wake those who wait."""
        if (overlay := self._overlay) is None:
            return
        now = clock.uptime()
        self._publish_batch(overlay, now)
        self._dispatch(overlay, now)
        overlay.flush(now, self._subscriptions.backlogs())
        self._send(overlay)
        self._admit(overlay, now)
        if self._unconfirmed:
            self._confirm(overlay, now)
        while self._joins and not overlay.is_joining(now):
            _resolve(self._joins.pop(0), None)
        if self._busy_tick is None and (overlay.is_busy or self._waiting or self._unconfirmed or self._joins):
            self._busy_tick = self.call_later(BUSY_TICK_S, self._on_busy_tick)

    def _dispatch(self, overlay: Overlay, now: float) -> None:
        """Pass the overlay's deliveries to the subscriptions. During a shutdown, other nodes' messages are late."""
        deliveries = overlay.deliveries
        overlay.deliveries = []
        gate = self.node._gate
        for delivery in deliveries:
            if not gate.is_stopping or delivery.sender == self.node.peer_id:
                self._subscriptions.dispatch(delivery, now)
            elif gate.accepts_callbacks:
                self._subscriptions.dispatch(delivery, now, is_late=True)

    def _send(self, overlay: Overlay) -> None:
        neighbours = overlay.neighbours
        dials = neighbours.dials
        frames = neighbours.frames
        neighbours.dials = []
        neighbours.frames = []
        for peer_id, frame in frames:
            if peer_id in neighbours.linked:
                with contextlib.suppress(NodeError):  # only a peer that asks without reading fills the stream
                    self._stream.post(peer_id, frame)
        for peer_id in dials:
            if entry := self._members.get(peer_id):
                self.learn_addresses(peer_id, entry.addresses)
            try:
                self.if_unreachable(peer_id, partial(self._on_unreachable, peer_id))
            except NodeError:
                self._on_unreachable(peer_id)


def _resolve(future: asyncio.Future[Any], result: object) -> None:
    if not future.done():  # its caller may have been cancelled
        future.set_result(result)


def _check_qos(qos: object) -> None:
    if qos not in (0, 1):
        raise ValueError(f"qos must be 0 or 1, not {qos!r}")


def _check_size(size: int, limit: int) -> None:
    if size > limit:
        raise MessageTooLarge(f"topic and payload take {size} bytes, and the limit is {limit}: send less at a time")


def _encode_will(will: tuple[str, Any]) -> bytes:
    if not isinstance(will, (tuple, list)) or len(will) != 2:
        raise TypeError(f"will must be a pair (topic, payload), not this {type(will).__name__}")
    check_name(will[0])
    message = encode_message(*will)
    _check_size(len(message), wire.MAX_WILL_BYTES)
    return message
