"""One node's topics protocol as a state machine without I/O, so that it can be tested in simulated time.

`Topics` passes in frames, published messages and the time, and takes out frames to send and messages to deliver.
`Overlay` dispatches each frame to `Neighbours`, `Broadcast` or `Unpacker`. It also handles what involves several of
them: backpressure, waiting for the first neighbour, and ordering a will after its author's last messages.
"""

from __future__ import annotations

import math
from collections import Counter, deque
from collections.abc import Callable, Iterable
from random import Random
from typing import TYPE_CHECKING, Any

from peercore.identity import Identity
from peercore.topics.backlog import Backlog
from peercore.topics.broadcast import ENTRY_BYTES, Broadcast
from peercore.topics.channel import MAX_QUEUE_BYTES, Channel, Entry
from peercore.topics.neighbours import HELLO_TIMEOUT_S, Neighbours
from peercore.topics.retained import Retained
from peercore.topics.unpacking import Delivery, Unpacker
from peercore.topics.wire import (
    MAX_WILL_BYTES,
    SESSION_BYTES,
    Batch,
    InvalidFrame,
    check_fields,
    is_will,
    paired,
)

if TYPE_CHECKING:
    from peercore.members import Members

TICK_S = 1.0
BUSY_TICK_S = 0.05
MAX_WAIT_S = 5.0
"""The longest wait for a join, an acknowledgement, or room for one batch, so that no peer can block a call forever."""
_WILL_DELAY_S = 2 * BUSY_TICK_S  # lets neighbours offer the author's last messages, which use a different tree
_MAX_HELD_WILLS = 1000
_MAX_UPTIME_S = 1e9  # caps the uptime claimed by a will's author, which could otherwise make our frames invalid


class Overlay:
    """Coordinates neighbours, wills, broadcast and retained messages.

    After any event the caller calls `flush`, and empties `deliveries`, `neighbours.dials` and `neighbours.frames`. It
    calls `tick` every `TICK_S`, or `BUSY_TICK_S` while `is_busy`. Times are those of `clock.uptime`: nodes compare the
    ages of messages, so these must grow during a suspend too.
    """

    def __init__(
        self,
        identity: Identity,
        members: Members,
        will: bytes | None,
        retained: Retained,
        counts: Counter[str],
        random: Random,
        now: float,
    ) -> None:
        self.deliveries: list[Delivery] = []
        self.position = 0  # how many messages this node has published
        self.channels: dict[str, Channel] = {}
        self._identity = identity
        self.session = random.randbytes(SESSION_BYTES - 1) + b"\0"  # an odd last byte marks a will's stream
        self.started = now
        self._members = members
        self._stream = identity.public_key + self.session
        # A will is the next batch of a stream of its own, so nodes take it once however many neighbours publish it.
        self._will_messages = [will] if will else []
        self._will = Batch.sign(identity, paired(self.session), 0, [will]) if will else None
        self.unpacker = unpacker = Unpacker(identity, retained, self.channels, self._deliver, counts, now)
        broadcast = Broadcast(self._stream, now, self.channels, self._on_entry, unpacker.send_digest, counts)
        self.broadcast = broadcast
        self.neighbours = Neighbours(members, self.channels, broadcast, unpacker, self.session, self._will, now)
        self._held_wills: deque[tuple[Entry, str]] = deque(maxlen=_MAX_HELD_WILLS)  # published, not yet delivered
        self._tick_due = now
        self._joining_since = math.inf
        self._unconfirmed: deque[tuple[int, int]] = deque()  # end and size of the batches that no other node has
        self._unconfirmed_backlog = Backlog()
        self._has_published_alone = False
        self._congested: set[bytes] = set()  # the streams that the last `flush` paused
        self._handlers: dict[str, Callable[[str, list[Any], float], None]] = {
            "batch": broadcast.on_batch,
            "digest": unpacker.on_digest,
            "retained": self._on_retained,
            "have": broadcast.on_have,
            "gone": broadcast.on_gone,
            "graft": broadcast.on_graft,
            "prune": broadcast.on_prune,
            "pause": broadcast.on_pause,
            "ack": broadcast.on_ack,
        }

    @property
    def is_busy(self) -> bool:
        """Whether `tick` is needed soon."""
        return bool(self._congested or self._held_wills) or self.broadcast.is_busy

    def is_joining(self, now: float) -> bool:
        """Whether the node has no responsive neighbour but expects one. This lasts at most `MAX_WAIT_S` at a time."""
        channels = self.channels.values()
        if any(each.is_established and not each.is_stuck(now) for each in channels) or not (
            self._expects_neighbour(now) or any(not each.is_stuck(now) for each in channels)
        ):
            self._joining_since = math.inf
            return False
        self._joining_since = min(self._joining_since, now)
        return now < self._joining_since + MAX_WAIT_S

    def _expects_neighbour(self, now: float) -> bool:
        may_start_too = now < self.started + HELLO_TIMEOUT_S and bool(self._members.neighbours)
        return self._members.is_joining or may_start_too or self.neighbours.expects_response(now)

    def can_confirm(self, now: float) -> bool:
        """Whether any neighbour can be expected to acknowledge a message."""
        return any(not each.is_stuck(now) for each in self.channels.values()) or self.is_joining(now)

    def is_handing_over(self, now: float) -> bool:
        """Whether no neighbour has acknowledged all retained messages since `probe_neighbours`, but one may yet."""
        if any(each.has_all_retained for each in self.channels.values()):
            return False
        return bool(self.channels) or self.neighbours.expects_response(now)

    def has_backpressure(self, now: float) -> bool:
        """Whether this node should not publish now."""
        return now < self.broadcast.paused_until or self.is_joining(now)

    def publish(self, messages: list[bytes], now: float) -> None:
        """Sign encoded messages as one batch, and send it."""
        assert self.broadcast.confirmed <= self.position, "no message counts as confirmed before it is published"
        batch = Batch.sign(self._identity, self.session, self.position, messages)
        self.position = batch.end
        size = len(batch.body) + ENTRY_BYTES
        self._has_published_alone |= not self.channels
        self._unconfirmed.append((batch.end, size))
        self._unconfirmed_backlog.add(size, self._stream, now)
        self.broadcast.publish(batch, now)

    def on_frame(self, peer_id: str, frame: Any, now: float) -> None:
        """Act on what a peer has sent. Unknown kinds are ignored. Raises ValueError for an invalid frame."""
        if type(frame) is not list or not frame or type(frame[0]) is not str:
            raise InvalidFrame("a frame is a list that begins with its kind")
        kind, *fields = frame
        if kind in ("hello", "welcome"):
            self.neighbours.on_greeting(peer_id, kind == "hello", fields, now)
        elif kind == "bye":
            self.neighbours.on_bye(peer_id, fields, now)
        elif peer_id in self.channels and (handler := self._handlers.get(kind)):
            if kind in ("batch", "digest", "retained"):  # these frames are numbered and must be acknowledged
                check_fields(fields[:1], int)
                self.channels[peer_id].to_acknowledge = fields.pop(0)
            handler(peer_id, fields, now)

    def tick(self, now: float) -> None:
        """Run the periodic work of all parts."""
        if now >= self._tick_due:
            self._tick_due = now + TICK_S - BUSY_TICK_S
            self.neighbours.is_stale = True
            self.unpacker.tick(now)
        self.broadcast.tick(now)
        self._deliver_wills(now)

    def flush(self, now: float, backlogs: Iterable[Backlog] = ()) -> None:
        """Send what the windows allow, and apply backpressure, also for the `backlogs` of local subscriptions."""
        # If this node was wrongly declared dead, its will has been published, and it needs a new one.
        if self._will and self.broadcast.end_of(self._will.stream) == self._will.end:
            self._will = Batch.sign(self._identity, paired(self.session), self._will.end, self._will_messages)
            self.neighbours.replace_will(self._will, now)
        if self.neighbours.is_stale:
            self.neighbours.update(now)
            for will, started in self.neighbours.wills.take_due(now):
                self.broadcast.publish(will, now, min(now - started, _MAX_UPTIME_S))

        # Send on each channel, and collect the streams that congest it.
        congested: set[bytes] = set()
        for peer_id, channel in self.channels.items():
            if channel.is_stuck(now):
                self.neighbours.on_stuck(peer_id, now)
            if channel.gaps and channel.has_room:
                self.broadcast.report_gaps(channel, now)
            channel.send_batches(now)
            while channel.topics and channel.has_room:
                self.unpacker.send_record(channel, channel.topics.popitem(last=False)[0], now)
            if channel.to_acknowledge:
                channel.send(["ack", channel.to_acknowledge])
                channel.to_acknowledge = 0
            if channel.queue:
                congested |= channel.backlog.streams_to_pause(now)
        self._count_unconfirmed(now)
        if self._unconfirmed and self.can_confirm(now):  # do not outrun the log while the tree is being repaired
            congested |= self._unconfirmed_backlog.streams_to_pause(now)
        for backlog in backlogs:
            congested |= backlog.streams_to_pause(now)

        # Renew the pauses of congested streams, and lift those of streams that have recovered.
        for stream in congested | self._congested:
            self.broadcast.pause(stream, stream in congested, now)
        self._congested = congested

    def leave(self, now: float) -> set[str]:
        """Hand over what is queued, and say goodbye. Returns the neighbours that can be expected to respond."""
        if self._will:  # an empty batch uses up the will's number, even at neighbours that miss the "bye"
            self.broadcast.publish(Batch.sign(self._identity, paired(self.session), self._will.first, []), now)
            self._will = None
        for channel in self.channels.values():
            self.broadcast.report_gaps(channel, now)
            channel.send_batches(now, ignore_window=not channel.is_stuck(now))
        self.neighbours.leave()
        return {peer_id for peer_id, channel in self.channels.items() if not channel.is_stuck(now)}

    def _count_unconfirmed(self, now: float) -> None:
        """Remove confirmed batches from the backlog, and those that no longer fit in the log."""
        while self._unconfirmed and self._unconfirmed[0][0] <= self.broadcast.confirmed:
            self._unconfirmed_backlog.consumed(self._unconfirmed.popleft()[1], now)
        while self._unconfirmed_backlog.size > MAX_QUEUE_BYTES:
            self._unconfirmed_backlog.discarded(self._unconfirmed.popleft()[1])

    # -- messages

    def _deliver(self, delivery: Delivery) -> None:
        self.deliveries.append(delivery)

    def _on_retained(self, peer_id: str, fields: list[Any], now: float) -> None:
        self.unpacker.on_retained(peer_id, fields, now, self._pending_since(now))

    def _pending_since(self, now: float) -> float:
        """Return the `pending_since` argument for `Retained.outbid`. It is finite only while this node is new."""
        # A message seems younger by its time on the link, which is long while a newcomer gets all retained ones. But
        # the newcomer's own message waits for the join and is still on its way, so it comes after any of them.
        is_newcomer = not (self.broadcast.confirmed or self._has_published_alone)
        return now - MAX_WAIT_S if is_newcomer else math.inf

    def _on_entry(self, entry: Entry, sender: str) -> None:
        """Unpack a new batch from `Broadcast`, or hold it for `_deliver_wills` if it is a will."""
        if not is_will(entry.batch.stream):
            self.unpacker.unpack(entry, sender, self._pending_since(entry.arrived))
        elif not entry.batch.is_empty and len(entry.batch.body) <= 2 * MAX_WILL_BYTES:
            self._held_wills.append((entry, sender))

    def _deliver_wills(self, now: float) -> None:
        """Deliver each will after the last messages of its run. Drop it if a later run has published."""
        while self._held_wills:
            entry, sender = self._held_wills[0]
            stream = paired(entry.batch.stream)
            if now < entry.arrived + (MAX_WAIT_S if self.broadcast.is_behind(stream) else _WILL_DELAY_S):
                return
            self._held_wills.popleft()
            if not self.broadcast.has_later_run(stream, entry.published - entry.uptime):
                self.unpacker.unpack(entry, sender)
