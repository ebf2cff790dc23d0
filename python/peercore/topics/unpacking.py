"""Decodes batches into deliveries, and keeps retained messages consistent for the node and its subscribers.

A retained message can arrive in its batch, alone in response to a digest, or both, in any order. Subscribers should
still get it once, and end up with the topic's newest value. Subscriptions older than the message get it *live* from the
batch, and newer ones get it as *retained*. `Overlay` calls this module, which tracks three special cases:

- *Earlier* batches predate all subscriptions. They are held briefly, so that only their newest values are delivered.
- *Awaited* records have arrived before their batch. If the batch never comes, they are delivered as *missed*.
- A topic is *outdated* if a batch delivered a value that was already replaced. The newest value is then repeated.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable
from typing import Any, NamedTuple

from peercore import cbor
from peercore.identity import PUBLIC_KEY_BYTES, Identity, peer_id_of
from peercore.topics.broadcast import LOG_S
from peercore.topics.channel import Channel, Entry
from peercore.topics.retained import Record, Retained
from peercore.topics.wire import InvalidFrame, check_fields

_RECORD_BYTES = 1000  # window space charged per record, which limits how many signatures arrive at once
_PLAIN_LENGTHS = 2, 3  # field counts of a message that is not retained; the third field is reserved
_MAX_EARLIER_BYTES = 4 << 20
_EARLIER_QUIET_S = 1.0  # after which no more of the earlier batches are expected


class Delivery(NamedTuple):
    """Messages of one publisher, for the subscriptions that began within a span of time."""

    messages: list[Any]  # each [topic, payload]
    sender: str
    stream: bytes
    size: int
    published: float
    retained: bool = False  # True: for subscriptions that began after `published`; False: for the others
    is_missed: bool = False  # a retained message for the older subscriptions, whose batch was lost or out of order
    served_until: float = -math.inf  # subscriptions that began until then have it already


class _Outdated(NamedTuple):
    """Subscriptions that began up to `until` last received `last`, a value that has been replaced."""

    until: float
    last: Record


class Unpacker:
    """Part of an `Overlay`. A retained message reaches it in its batch, or in response to a digest, or both."""

    def __init__(
        self,
        identity: Identity,
        retained: Retained,
        channels: dict[str, Channel],
        deliver: Callable[[Delivery], None],
        counts: Counter[str],
        now: float,
    ) -> None:
        self._identity = identity
        self._retained = retained
        self._channels = channels
        self._deliver = deliver
        self._counts = counts
        self._wanted_since = now  # no subscription is older
        self._has_subscribed = False
        self._earlier: list[Entry] = []
        self._earlier_bytes = 0
        self._awaited: dict[str, Record] = {}  # by topic: retained messages that have come before their batches
        self._outdated: dict[str, _Outdated] = {}  # by topic

    def on_subscribe(self, now: float) -> None:
        """Note that a subscription is about to begin."""
        if not self._has_subscribed:
            self._wanted_since = now
            self._has_subscribed = True

    def tick(self, now: float) -> None:
        """Resolve the earlier, awaited and outdated messages that have waited long enough."""
        if self._earlier and self._earlier[-1].arrived + _EARLIER_QUIET_S <= now:
            self._merge_earlier(now)
        self._deliver_missed(now)
        self._correct_outdated()

    def unpack(self, entry: Entry, sender: str, pending_since: float = math.inf) -> None:
        """Deliver a batch and store its retained messages. See `Retained.outbid` for `pending_since`."""
        if entry.published < self._wanted_since:
            self._hold_earlier(entry)
            return
        stream = entry.batch.stream
        try:
            messages = _messages_in(entry)
            if set(map(len, messages)) == {2}:  # fast path: only [topic, payload], so nothing is retained
                self._deliver(Delivery(messages, sender, stream, entry.size, entry.published))
                return
            for message in messages:
                published = entry.published
                size = len(cbor.encode(message))
                if len(message) not in _PLAIN_LENGTHS:
                    record = _record_in(entry, message)
                    message = [record.topic, cbor.decode(record.payload)]
                    self._merge(record, entry.arrived, pending_since)
                    if record.repeats(self._awaited.get(record.topic)):
                        del self._awaited[record.topic]
                    stored = self._retained.records.get(record.topic)
                    if stored and stored.signature == record.signature:
                        published = stored.live_until  # a subscription gets it either as retained or live
                        stored.is_delivered = True
                    elif (channel := self._channels.get(sender)) and record.topic in channel.topics:
                        # Its publisher has yet to learn what it must outbid, and may leave at our acknowledgement.
                        self._send_record_first(channel, record.topic, entry.arrived)
                    self._note_delivery(record, stored, published)
                self._deliver(Delivery([message[:2]], sender, stream, size, published))
        except ValueError:
            self._counts["invalid"] += 1

    def send_digest(self, peer_id: str, now: float) -> None:
        """Ask a neighbour for the retained messages that differ from this node's."""
        self._channels[peer_id].send_numbered("digest", [list(self._retained.digest)], 0, now)

    def on_digest(self, peer_id: str, fields: list[Any], now: float) -> None:
        """Queue the retained messages that differ from a neighbour's digest."""
        check_fields(fields, list)
        channel = self._channels[peer_id]
        channel.topics.update(dict.fromkeys(self._retained.differing(fields[0])))
        channel.has_compared = True

    def probe_neighbours(self) -> None:
        """Queue one retained message for each neighbour again. There must be one.

        A neighbour that has crashed seems fine while nothing is sent to it. The acknowledgement shows that it runs. It
        also covers the batches that are queued now, which may contain retained messages.
        """
        smallest = min(self._retained.records.values(), key=lambda record: len(record.payload))
        for channel in self._channels.values():
            channel.topics[smallest.topic] = None

    def send_record(self, channel: Channel, topic: str, now: float) -> None:
        """Send a topic's retained message to a neighbour."""
        if record := self._retained.records.get(topic):
            fields = [now - record.published, record.public_key, topic, record.payload, record.stamp, record.signature]
            channel.send_numbered("retained", fields, record.size + _RECORD_BYTES, now)

    def on_retained(self, peer_id: str, fields: list[Any], now: float, pending_since: float) -> None:
        """Merge a neighbour's retained message, and pass it on if new. See `Retained.outbid` for `pending_since`."""
        age, public_key, *message = check_fields(fields, float, bytes, str, bytes, int, bytes)
        record = _record(message, public_key, now - age)
        record.is_late = age >= LOG_S
        if not self._retained.is_newer(record):
            return
        if peer_id_of(public_key) != peer_id and not record.is_authentic(self._identity):
            raise InvalidFrame("a retained message is not signed by its publisher")
        if self._merge(record, now, pending_since):
            if (outdated := self._outdated.get(record.topic)) and record.repeats(outdated.last):
                # Its publisher has raised its stamp, so no other batch will bring it.
                del self._outdated[record.topic]
                self._awaited.pop(record.topic, None)
                self._correct(record, record.live_until, served_until=outdated.last.published)
            for other, channel in self._channels.items():
                if other != peer_id:
                    channel.topics[record.topic] = None

    def _hold_earlier(self, entry: Entry) -> None:
        """Keep a batch from before all subscriptions. Only its retained messages matter, and later ones may follow."""
        self._earlier.append(entry)
        self._earlier_bytes += entry.size
        if self._earlier_bytes > _MAX_EARLIER_BYTES:
            self._merge_earlier(entry.arrived)

    def _merge_earlier(self, now: float) -> None:
        """Store the held batches' retained messages, the newest first, so that no subscription gets a replaced one."""
        entries = self._earlier
        self._earlier = []
        self._earlier_bytes = 0
        for entry in reversed(entries):
            try:
                for message in reversed(_messages_in(entry)):
                    if len(message) not in _PLAIN_LENGTHS:
                        self._merge(record := _record_in(entry, message), now)
                        if record.repeats(self._awaited.get(record.topic)):  # it seemed younger when it came alone
                            self._deliver_awaited(record.topic)
            except ValueError:
                self._counts["invalid"] += 1

    def _deliver_missed(self, now: float) -> None:
        """Deliver the retained messages whose batches no log has any more, or subscribers would keep an old value."""
        for topic in [topic for topic, each in self._awaited.items() if each.published + LOG_S <= now]:
            self._deliver_awaited(topic)

    def _deliver_awaited(self, topic: str) -> None:
        """Stop waiting for a record's batch, and deliver the record as missed if it is still current."""
        record = self._awaited.pop(topic)
        stored = self._retained.records.get(topic)
        if stored and stored.repeats(record):
            self._deliver(retained_delivery(record)._replace(is_missed=True))
            stored.is_late = True
            self._outdated.pop(topic, None)

    def _note_delivery(self, record: Record, stored: Record | None, published: float) -> None:
        """Mark the topic as outdated if delivering `record` leaves subscribers with a value that `stored` replaced.

        If both have the same publisher, `stored` normally follows in the stream, and no correction is needed. The
        exception is that subscribers already have it: as missed, from a later run whose stream overtook this one, or as
        retained because a pause of this node made `record` look newer.
        """
        if record.repeats(stored):
            if outdated := self._outdated.pop(record.topic, None):
                self._correct(record, outdated.until, served_until=published)
        elif stored:
            has_come = stored.is_late or stored.is_delivered or stored.live_until < published
            if has_come or stored.public_key != record.public_key:
                before = self._outdated.get(record.topic)
                self._outdated[record.topic] = _Outdated(max(published, before.until) if before else published, record)

    def _correct_outdated(self) -> None:
        """Repeat the retained messages after which subscribers have got an older one."""
        for topic in [each for each in self._outdated if each not in self._awaited]:
            outdated = self._outdated.pop(topic)
            if stored := self._retained.records.get(topic):
                self._correct(stored, outdated.until)

    def _correct(self, record: Record, until: float, served_until: float = -math.inf) -> None:
        """Deliver a record to the subscriptions that began after `served_until` and up to `until`."""
        if served_until < until:
            delivery = retained_delivery(record)
            self._deliver(delivery._replace(published=until, is_missed=True, served_until=served_until))

    def _merge(self, record: Record, now: float, pending_since: float = math.inf) -> bool:
        """Store a record unless this node outbids it, and deliver a changed value. Return whether it was stored."""
        delivery = retained_delivery(record)  # first, because it raises if the payload cannot be decoded
        last = self._retained.records.get(record.topic)
        if self._retained.outbid(self._identity, record, pending_since):
            for channel in self._channels.values():
                self._send_record_first(channel, record.topic, now)
            return False
        deletes_nothing = record.is_deletion and (last is None or last.is_deletion)
        if (stored := self._retained.merge(record)) and not deletes_nothing and not record.repeats(last):
            self._deliver(delivery)
            if record.live_until >= self._wanted_since:
                self._awaited[record.topic] = record
        return stored

    def _send_record_first(self, channel: Channel, topic: str, now: float) -> None:
        """Send a record ahead of the channel's queue, or queue it if too much is already in flight."""
        channel.topics[topic] = None
        if channel.has_room_for_urgent:
            del channel.topics[topic]
            self.send_record(channel, topic, now)


def retained_delivery(record: Record) -> Delivery:
    """Return a record for the subscriptions that began after it was published. Raises CborError."""
    message = [record.topic, cbor.decode(record.payload)]
    return Delivery([message], peer_id_of(record.public_key), b"", record.size, record.live_until, retained=True)


def _messages_in(entry: Entry) -> list[list[Any]]:
    messages = cbor.decode(entry.batch.body)
    if type(messages) is not list or set(map(type, messages)) - {list}:
        raise InvalidFrame("a batch is a list of lists")
    return messages


def _record_in(entry: Entry, message: list[Any]) -> Record:
    known = check_fields(message, str, bytes, int, bytes)
    return _record(known, entry.batch.stream[:PUBLIC_KEY_BYTES], entry.published)


def _record(fields: list[Any], public_key: bytes, published: float) -> Record:
    topic, payload, stamp, signature = fields
    if len(signature) != 64:
        raise InvalidFrame("a retained message has no signature")
    return Record(topic, payload, stamp, signature, public_key, published)
