"""Delivers every batch to every node, once and in stream order, using Plumtree (epidemic broadcast trees).

Flooding every batch would waste bandwidth, and a fixed tree breaks when a node fails. Each stream therefore has its own
self-repairing tree. Its first batch is flooded, and a node that gets a duplicate sends "prune", which leaves it one
parent. Neighbours that are not children get only *offers* ("have" frames), the range of messages available. A node that
stays behind an offer sends "graft" to make that neighbour its parent, and is served from its log. `Overlay` passes in
the frames and the time.

Stream     Shown by         It leaves when
---------  ---------------  --------------
tentative  not `has_begun`  its first batch is taken; until then `position` may still move back
following  a `parent`       another neighbour offers more, or the parent goes
behind     in `_behind`     no offer is ahead of it; at each stall, the best offerer becomes the parent
orphaned   no `parent`      a neighbour pushes a batch, or offers more and is grafted
missing    in `_missing`    it has been still for `_GIVE_UP_S` with no offer of its next message: the gap is lost
forgotten  in `_forgotten`  it is heard of again, and goes on from the remembered position

A stream can be behind or missing in addition to another state. It is forgotten after `_STREAM_IDLE_S` without a batch,
or to make room. The node's own stream never has a parent.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections import Counter, OrderedDict, deque
from collections.abc import Callable, Iterator
from typing import Any

from peercore.identity import PUBLIC_KEY_BYTES, peer_id_of
from peercore.topics.channel import MAX_QUEUE_BYTES, Channel, Entry
from peercore.topics.losses import Losses
from peercore.topics.wire import Batch, InvalidFrame, check_fields, check_stream, is_will

LOG_S = 120.0  # how long batches stay in the log for repairs
ENTRY_BYTES = 500  # the memory charged per entry in addition to its body
_MAX_STREAMS = 50_000
_STREAM_IDLE_S = 600.0  # much longer than LOG_S, so that no duplicate can arrive after a stream is forgotten
_MAX_FORGOTTEN = 10_000
_GIVE_UP_S = 2.0  # the time for other neighbours to offer messages that one no longer has
_MAX_OFFERS = 1000  # in a frame
_STALL_S = 0.5  # how long a stream may stay behind without progress before it is grafted
_SHORT_STALL_S = 0.03  # the same, when it is more than _FAR_BEHIND_BYTES behind
_FAR_BEHIND_BYTES = 4 << 20
_PAUSE_S = 0.5  # a pause expires after this time unless it is renewed
_PAUSE_RENEWAL_S = 0.04
_START_SLACK_S = 1.0  # for the time that a neighbour's greeting took
_HANDOVER_BYTES = 1 << 20  # how much of the log is offered to a node that started later
_HANDOVER_S = LOG_S - 5  # older entries could expire before it asks for them


class _Stream:
    """One run of one publisher, as this node sees it."""

    def __init__(self, stream_id: bytes, position: int, losses: Losses, now: float) -> None:
        self.id = stream_id
        self.publisher = peer_id_of(stream_id[:PUBLIC_KEY_BYTES])
        self.position = position  # the number of the next message; tentative until `has_begun`
        self.has_begun = False  # a batch has been accepted
        self.origin: tuple[int, float] | None = None  # the earliest message known here, and when it was published
        self.gone_published = -math.inf  # when the last message before `gone_until` was published, at the latest
        self.losses = losses
        self.log: deque[Entry] = deque()
        self.parent: str | None = None
        self.children: set[str] = set()
        self.offers: dict[str, tuple[int, int]] = {}  # neighbour -> (first, end) of the messages that it can send
        self.grafts = 0  # attempts since the last batch, for exponential backoff
        self.active = now  # when the last batch arrived
        self.pauses: dict[str, float] = {}  # requester ("" for this node) -> when its pause expires
        self.pause_sent = -math.inf

    @property
    def gone_until(self) -> int:
        """The end of the messages that have left the log, or have never come."""
        if self.log and self.losses.until <= self.position:
            return self.log[0].batch.first
        return max(self.position, self.losses.until)


class Broadcast:
    """The streams that one node knows.

    Parameters
    ----------
    started
        When this node started.
    deliver
        Gets each new entry and its publisher's id.
    on_gap
        Gets the neighbour that could not send all of a stream.
    """

    def __init__(
        self,
        own_stream: bytes,
        started: float,
        channels: dict[str, Channel],
        deliver: Callable[[Entry, str], None],
        on_gap: Callable[[str, float], None],
        counts: Counter[str],
    ) -> None:
        self.confirmed = 0  # how many of this node's messages have reached another
        self.paused_until = -math.inf
        self._own_stream = own_stream
        self._started = started
        self._channels = channels
        self._deliver = deliver
        self._on_gap = on_gap
        self._counts = counts
        self._streams: OrderedDict[bytes, _Stream] = OrderedDict()  # the least recently active first
        self._log: deque[_Stream] = deque()  # once for each entry of theirs, oldest first
        self._log_bytes = 0
        self._unannounced: dict[_Stream, None] = {}  # an ordered set of the streams to offer at the next tick
        self._behind: dict[_Stream, float] = {}  # stream -> the time of its last progress or graft
        self._missing: dict[_Stream, tuple[int, float]] = {}  # stream -> (end of a gap, when it was reported)
        self._forgotten: dict[bytes, int] = {}  # how far idle streams had got, so that losses are counted from there

    @property
    def is_busy(self) -> bool:
        """Whether `tick` has something to do soon."""
        return bool(self._unannounced or self._behind)

    def is_behind(self, stream_id: bytes) -> bool:
        """Whether a neighbour is known to have more of a stream."""
        return self._streams.get(stream_id) in self._behind

    def end_of(self, stream_id: bytes) -> int:
        """Return how far a stream is known to have got, including the messages that can no longer be fetched."""
        stream = self._streams.get(stream_id)
        return max(stream.position, stream.losses.until) if stream else 0

    def has_later_run(self, stream_id: bytes, started: float) -> bool:
        """Whether another run of a stream's publisher has begun to publish since `started`."""
        key = stream_id[:PUBLIC_KEY_BYTES]
        others = (each for each in self._streams.values() if each.id.startswith(key) and each.id != stream_id)
        return any(each.origin and each.origin[1] > started and not is_will(each.id) for each in others)

    def publish(self, batch: Batch, now: float, uptime: float = 0.0) -> None:
        """Broadcast this node's batch or a neighbour's will, unless it is a duplicate. It must be authentic."""
        stream = self._stream(batch.stream, batch.first, now)
        if not stream.has_begun or batch.first >= stream.position:
            self._accept(stream, Entry(batch, len(batch.body) + ENTRY_BYTES, now, now, uptime), None)

    def pause(self, stream_id: bytes, paused: bool, now: float, asker: str = "") -> None:
        """Set or clear the pause that `asker` requests, and pass the combined state up the tree to the publisher."""
        if (stream := self._streams.get(stream_id)) is None:
            return
        stream.pauses[asker] = now + _PAUSE_S * paused
        stream.pauses = {each: until for each, until in stream.pauses.items() if until > now}
        if stream_id == self._own_stream:
            self.paused_until = max(stream.pauses.values(), default=now)
        elif stream.parent and not (stream.pauses and now < stream.pause_sent + _PAUSE_RENEWAL_S):
            stream.pause_sent = now if stream.pauses else -math.inf
            self._channels[stream.parent].send(["pause", stream_id, bool(stream.pauses)])

    def tick(self, now: float) -> None:
        """Announce progress, repair streams that have stalled, and forget what is old."""
        if self._unannounced:
            streams = self._unannounced
            self._unannounced = {}
            for peer_id in self._channels:
                self._offer(peer_id, [each for each in streams if peer_id not in each.children])
        for stream in list(self._behind):
            self._repair(stream, now)
        for stream, (end, since) in list(self._missing.items()):
            if now >= max(since, stream.active) + _GIVE_UP_S and self._offerer(stream) is None:
                del self._missing[stream]
                self._give_up(stream, end, now)
        while self._log and self._log[0].log[0].arrived + LOG_S <= now:
            self._evict()
        while self._streams and next(iter(self._streams.values())).active + _STREAM_IDLE_S <= now:
            self._forget_oldest()

    def neighbour_up(self, peer_id: str, now: float) -> None:
        """Tell a new neighbour what is gone, and what there is."""
        channel = self._channels[peer_id]
        channel.offered_since = min(channel.started - _START_SLACK_S, self._handover_since(now))
        channel.gaps.update({each.id: each.gone_until for each in self._streams.values()})
        self.report_gaps(channel, now)
        self._offer(peer_id, [each for each in self._streams.values() if each.has_begun])

    def report_gaps(self, channel: Channel, now: float) -> None:
        """Tell a neighbour which messages it cannot get from here. It may never have heard of their streams."""
        gaps = []
        for stream_id, end in channel.gaps.items():
            if (stream := self._streams.get(stream_id)) and stream.origin:
                first, published = stream.origin
                if first < end and channel.started <= stream.gone_published:
                    ages = [now - published, now - stream.gone_published]
                    gaps.append([stream_id, first if channel.started <= published else end, end, *ages])
        channel.gaps.clear()
        for start in range(0, len(gaps), _MAX_OFFERS):
            channel.send(["gone", *gaps[start : start + _MAX_OFFERS]])

    def neighbour_down(self, peer_id: str, now: float) -> None:
        """Repair the trees that led through a neighbour."""
        for stream in self._streams.values():
            stream.children.discard(peer_id)
            stream.offers.pop(peer_id, None)
            if stream.parent == peer_id:
                stream.parent = None
                self._repair(stream, now)

    # -- frames of neighbours; these raise InvalidFrame

    def on_batch(self, peer_id: str, fields: list[Any], now: float) -> None:
        """Handle a pushed batch. The fields are its age, the batch, and `Entry.uptime`."""
        check_fields(fields, float, list, float)
        batch = Batch.read(fields[1])
        stream = self._streams.get(batch.stream)
        if stream and stream.has_begun and batch.first < stream.position:
            self._counts["duplicates"] += 1
        elif batch.stream == self._own_stream or not _is_from_publisher(batch, peer_id):
            raise InvalidFrame("a batch is not signed by its publisher")
        else:
            stream = stream or self._stream(batch.stream, batch.first, now)
            stream.parent = stream.parent or peer_id
            entry = Entry(batch, len(batch.body) + ENTRY_BYTES, now - fields[0], now, fields[2])
            if batch.first <= stream.position or self._gives_up_on_gap(stream, peer_id, entry):
                self._accept(stream, entry, peer_id)
        if stream.parent != peer_id:
            # The batch came over a redundant edge, so remove that edge from the tree.
            self._channels[peer_id].send(["prune", stream.id])

    def on_have(self, peer_id: str, offers: list[Any], now: float) -> None:
        """Record a neighbour's offers, and graft if needed. An offer of this node's own stream confirms receipt."""
        for offer in offers[:_MAX_OFFERS]:
            stream_id, first, end = check_fields(offer, bytes, int, int)
            check_stream(stream_id)
            if stream_id == self._own_stream:
                self._confirm(end if first < end else 0)
                continue
            stream = self._stream(stream_id, first, now)
            stream.offers[peer_id] = first, end
            if not stream.has_begun and not stream.losses.until and first < end:
                stream.position = min(stream.position, first)
            if not stream.has_begun and stream.parent is None:
                self._graft(stream, peer_id, now)
            else:
                self._repair(stream, now)

    def on_gone(self, peer_id: str, gaps: list[Any], now: float) -> None:
        """Record the ranges that a neighbour cannot send. `tick` counts them as lost unless another offers them."""
        for gap in gaps[:_MAX_OFFERS]:
            stream_id, first, end, first_age, last_age = check_fields(gap, bytes, int, int, float, float)
            check_stream(stream_id)
            known = self._streams.get(stream_id)
            if known and first < end and stream_id != self._own_stream:
                self._extend_back(known, first, now - first_age, now - last_age)
            position = known.position if known else self._forgotten.get(stream_id, first)
            if position < end and stream_id != self._own_stream:
                stream = self._stream(stream_id, first, now)
                stream.origin = stream.origin or (min(first, position), now - first_age)
                stream.gone_published = max(stream.gone_published, now - last_age)
                before, since = self._missing.get(stream, (0, now))
                self._missing[stream] = max(before, end), since

    def on_graft(self, peer_id: str, fields: list[Any], now: float) -> None:
        """Make the neighbour a child, and replay the log to it. The fields are the stream and the position."""
        check_fields(fields, bytes, int)
        if stream := self._streams.get(fields[0]):
            channel = self._channels[peer_id]
            channel.withdraw(stream.id)
            stream.children.add(peer_id)
            for entry in stream.log:
                if entry.batch.first >= fields[1]:
                    self._counts["dropped"] += channel.push(entry, now)
            if fields[1] < stream.gone_until:
                channel.gaps[stream.id] = stream.gone_until

    def on_prune(self, peer_id: str, fields: list[Any], now: float) -> None:
        """Stop pushing a stream to a neighbour that has another parent."""
        check_fields(fields, bytes)
        if (stream := self._streams.get(fields[0])) and peer_id in stream.children:
            stream.children.remove(peer_id)
            self._channels[peer_id].withdraw(stream.id)
            self._unannounced[stream] = None

    def on_pause(self, peer_id: str, fields: list[Any], now: float) -> None:
        """Handle backpressure from the neighbour's subtree. The fields are the stream and whether to pause."""
        check_fields(fields, bytes, bool)
        self.pause(fields[0], fields[1], now, peer_id)

    def on_ack(self, peer_id: str, fields: list[Any], now: float) -> None:
        """Handle a cumulative acknowledgement, which may confirm this node's own messages."""
        check_fields(fields, int)
        self._confirm(self._channels[peer_id].on_acknowledged(fields[0], now).get(self._own_stream, 0))

    # -- streams

    def _accept(self, stream: _Stream, entry: Entry, sender: str | None) -> None:
        """Log a new batch, forward it to the stream's children, and deliver it locally."""
        batch, _, published, now, _ = entry
        assert not stream.log or stream.log[-1].batch.end <= batch.first, "a batch is delivered once, and in order"
        if not stream.has_begun:
            # The first batch is flooded, except to those who are known to have the stream.
            stream.children |= self._channels.keys() - stream.offers.keys() - {stream.parent, stream.publisher}
        stream.origin = stream.origin or (batch.end if batch.is_empty else batch.first, published)
        stream.losses.on_arrival(stream.position, batch.first, batch.end)
        stream.has_begun = True
        stream.position = batch.end
        stream.grafts = 0
        stream.active = now
        self._streams.move_to_end(stream.id)
        self._unannounced[stream] = None
        if stream in self._behind:
            self._behind[stream] = now
        stream.log.append(entry)
        self._log.append(stream)
        self._log_bytes += entry.size
        while self._log_bytes > MAX_QUEUE_BYTES:
            self._evict()
        for child in sorted(stream.children - {sender}):
            self._counts["dropped"] += self._channels[child].push(entry, now)
        self._deliver(entry, stream.publisher)

    def _gives_up_on_gap(self, stream: _Stream, peer_id: str, entry: Entry) -> bool:
        """Whether to skip the gap before `entry`. If another neighbour has offered the missing messages, graft it."""
        batch, _, published, now, _ = entry
        if stream.parent != peer_id:
            return False
        if other := self._offerer(stream, but=peer_id):
            self._graft(stream, other, now)
            return False
        if published >= self._started:  # earlier messages are no loss for this node
            stream.gone_published = now
            self._give_up(stream, batch.first, now)
        return True

    def _offerer(self, stream: _Stream, but: str = "") -> str | None:
        """Return a neighbour that has offered the stream's next message."""
        offers = stream.offers.items()
        return next((each for each, (first, end) in offers if each != but and first <= stream.position < end), None)

    def _give_up(self, stream: _Stream, end: int, now: float) -> None:
        """Count the messages before `end` as lost, and schedule a report to the neighbours."""
        if stream.losses.add(stream.position, end):
            for channel in self._channels.values():  # nodes behind this one have lost them too
                channel.gaps[stream.id] = end
            if stream.parent is not None:
                self._on_gap(stream.parent, now)

    def _extend_back(self, stream: _Stream, first: int, first_published: float, last_published: float) -> None:
        """Count missed messages from before those of which this node has heard, for example from a newcomer."""
        if stream.losses.since is None:
            assert not stream.has_begun, "the position never moves back over a delivered batch"
            stream.position = min(stream.position, first)
        elif stream.losses.add_earlier(first):
            stream.origin = first, first_published
            stream.gone_published = max(stream.gone_published, last_published)
            for channel in self._channels.values():  # nodes behind this one have lost them too
                channel.gaps[stream.id] = stream.gone_until

    def _repair(self, stream: _Stream, now: float) -> None:
        """Graft the neighbour with the best offer if the stream is behind, and has stalled or has no parent."""
        best = max(stream.offers, key=lambda each: stream.offers[each][1], default=None)
        if best is None or (missing := stream.offers[best][1] - stream.position) <= 0:
            self._behind.pop(stream, None)
            return
        stall = _STALL_S
        if stream.log:
            batch, size, *_ = stream.log[-1]
            if missing * size > _FAR_BEHIND_BYTES * (batch.end - batch.first):  # a burst would soon overrun the logs
                stall = _SHORT_STALL_S
        if stream.parent is None or now >= self._behind.setdefault(stream, now) + stall * 2**stream.grafts:
            stream.grafts = min(stream.grafts + (stream.parent is not None), 4)  # the link may just be slow
            self._graft(stream, best, now)

    def _graft(self, stream: _Stream, parent: str, now: float) -> None:
        if stream.parent is not None and stream.parent != parent:
            self._channels[stream.parent].send(["prune", stream.id])
        del stream.offers[parent]  # each is tried once
        stream.parent = parent
        self._behind[stream] = now
        self._channels[parent].send(["graft", stream.id, stream.position])

    def _offer(self, peer_id: str, streams: list[_Stream]) -> None:
        channel = self._channels[peer_id]
        offers = []
        for stream in streams:
            index = bisect_left(stream.log, channel.offered_since, key=lambda entry: entry.published)
            first = stream.log[index].batch.first if index < len(stream.log) else stream.position
            offers.append([stream.id, first, stream.position])
        for start in range(0, len(offers), _MAX_OFFERS):
            channel.send(["have", *offers[start : start + _MAX_OFFERS]])

    def _handover_since(self, now: float) -> float:
        """Return the time from which on a newcomer gets messages that were published before its start.

        It has no use for them itself. But it may be the first to reach a node that has missed them, which would then
        skip them.
        """
        room = _HANDOVER_BYTES
        newest_first: dict[_Stream, Iterator[Entry]] = {}
        for stream in reversed(self._log):
            entry = next(newest_first.setdefault(stream, reversed(stream.log)))
            if (room := room - entry.size) < 0:
                return max(math.nextafter(entry.arrived, math.inf), now - _HANDOVER_S)
        return now - _HANDOVER_S

    def _confirm(self, position: int) -> None:
        """Record that another node has this node's messages before `position`."""
        if stream := self._streams.get(self._own_stream):
            self.confirmed = max(self.confirmed, min(position, stream.position))

    def _stream(self, stream_id: bytes, position: int, now: float) -> _Stream:
        """Return a stream, creating it if needed. A forgotten one resumes at its remembered position."""
        if (stream := self._streams.get(stream_id)) is None:
            if len(self._streams) >= _MAX_STREAMS:
                self._forget_oldest()
            losses = Losses(self._counts)
            if stream_id in self._forgotten:
                position = self._forgotten.pop(stream_id)
                losses.since = 0
            stream = self._streams[stream_id] = _Stream(stream_id, position, losses, now)
        return stream

    def _forget_oldest(self) -> None:
        _, stream = self._streams.popitem(last=False)
        self._behind.pop(stream, None)
        self._unannounced.pop(stream, None)
        self._missing.pop(stream, None)
        self._forgotten[stream.id] = max(stream.position, stream.losses.until)
        if len(self._forgotten) > _MAX_FORGOTTEN:
            del self._forgotten[next(iter(self._forgotten))]

    def _evict(self) -> None:
        stream = self._log.popleft()
        entry = stream.log.popleft()
        self._log_bytes -= entry.size
        assert bool(self._log) == (self._log_bytes > 0), "the limit on the log counts what the log holds"
        stream.gone_published = max(stream.gone_published, entry.published)


def _is_from_publisher(batch: Batch, peer_id: str) -> bool:
    """Whether a batch is authentic. The link authenticates its peer, so only forwarded batches need verifying."""
    return peer_id_of(batch.stream[:PUBLIC_KEY_BYTES]) == peer_id or batch.is_authentic()
