"""Matches incoming messages to subscriptions, and runs their handlers.

A slow handler must not block other handlers or forwarding. Each subscription therefore has its own bounded queue, and a
task while that queue has messages. A long queue applies backpressure, and a full one drops its oldest messages.
`Topics` feeds the queues through `Subscriptions.dispatch`.

A message is *late* if it arrives from another member during a shutdown. It is delivered because code that is finishing
may wait for it, but the shutdown does not wait for a backlog of late messages.
"""

from __future__ import annotations

import asyncio
import inspect
from collections import Counter, deque
from collections.abc import Callable, Coroutine, Iterator
from dataclasses import dataclass, field
from operator import length_hint
from typing import Any

from peercore.base import clock
from peercore.base.log_throttle import LogThrottle
from peercore.base.logs import get_logger
from peercore.node.gate import Gate
from peercore.outbox.sender import ends_task
from peercore.topics.backlog import Backlog
from peercore.topics.names import check_name, matches
from peercore.topics.unpacking import Delivery

logger = get_logger("peercore.topics")

_MAX_QUEUE_BYTES = 64 << 20
_HIGH_WATER_BYTES = 32 << 20  # backpressure starts here; the rest of the queue absorbs messages in flight
_MESSAGE_BYTES = 200  # what the objects of a queued message take
_MAX_CACHED_TOPICS = 10_000
_MAX_CACHED_LENGTH = 500
_TIME_SLICE_S = 0.01


@dataclass(slots=True)
class TopicMessage:
    """The message that a subscription's handler receives.

    ``retained`` is true for a message that was published before the subscription began. It is also true for a
    retained message that the subscription gets late, because it was lost on its first way. A retained message is
    repeated with ``retained`` set if an older message for the topic has arrived after it.
    """

    topic: str
    payload: Any = field(repr=False)  # keep it out of logs
    sender: str
    retained: bool


class Subscription:
    """A subscription, which `Topics.subscribe` returns. Its handler gets one message at a time.

    Attributes
    ----------
    filter
        The filter that was given to `Topics.subscribe`.
    dropped
        How many messages the handler has missed. Either the subscription's queue had no room for them, or they were
        still waiting when the subscription or its `Topics` ended.
    """

    _overflow_throttle: LogThrottle | None = None  # created on demand, since few subscriptions ever overflow

    def __init__(self, owner: Subscriptions, filter: str, handler: Callable[[TopicMessage], object]) -> None:
        self.filter = filter
        self.dropped = 0
        self._owner = owner
        self._handler = handler
        self._levels = filter.split("/")
        self._began = clock.uptime()
        self._queue: deque[tuple[list[TopicMessage], int, bool]] = deque()  # batches: messages, size, is late
        self._batch: Iterator[TopicMessage] = iter(())  # what is left of the messages last taken from the queue
        self._backlog = Backlog(_HIGH_WATER_BYTES)
        self._is_cancelled = False
        self._is_batch_late = False

    async def cancel(self) -> None:
        """End the subscription. A handler call that has begun goes on. Cancelling again does nothing."""
        self._owner.check_loop()
        if not self._is_cancelled:
            self._is_cancelled = True
            self._owner.remove(self)
            self._discard_queue()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.filter!r}{' cancelled' if self._is_cancelled else ''}>"

    def _push(self, messages: list[TopicMessage], delivery: Delivery, now: float, is_late: bool) -> None:
        """Queue a delivery's matching messages, if the subscription began in the period that it is meant for."""
        # A retained delivery is for subscriptions newer than the message. A live or missed one is for the others.
        if (delivery.retained and not delivery.is_missed) != (delivery.published < self._began):
            return
        if self._began <= delivery.served_until:
            return
        size = len(messages) * (delivery.size // len(delivery.messages) + _MESSAGE_BYTES)
        self._queue.append((messages, size, is_late))
        self._backlog.add(size, delivery.stream, now)
        while self._backlog.size > _MAX_QUEUE_BYTES and len(self._queue) > 1:
            oldest, size, _ = self._queue.popleft()
            self._backlog.discarded(size)
            self._drop(len(oldest))
            self._warn_of_overflow()
        if self not in self._owner.running:
            self._owner.start(self)

    def _drop(self, count: int) -> None:
        self.dropped += count
        self._owner.counts["dropped"] += count

    def _warn_of_overflow(self) -> None:
        if self._overflow_throttle is None:
            self._overflow_throttle = LogThrottle(1, 60.0)
        if self._overflow_throttle.admit() is not None:
            logger.warning(
                "The subscription to %r is dropping its oldest messages (%d so far), "
                "because its handler is too slow and its queue of %d MiB is full",
                self.filter,
                self.dropped,
                _MAX_QUEUE_BYTES >> 20,
            )

    def _drop_late_messages(self) -> None:
        count = self._discard_batch() if self._is_batch_late else 0
        batches = list(self._queue)
        self._queue.clear()
        for messages, size, is_late in batches:
            if is_late:
                count += len(messages)
                self._backlog.discarded(size)
            else:
                self._queue.append((messages, size, is_late))
        if count:
            self._drop(count)
            logger.info("The subscription to %r drops %d messages that arrived during the shutdown", self.filter, count)

    def _discard_batch(self) -> int:
        """Exhaust the current batch, which ends the loop over it. Return how many messages were left."""
        count = len(list(self._batch))
        self._owner.taken -= count
        return count

    def _count_waiting(self) -> int:
        return length_hint(self._batch) + sum(len(messages) for messages, _, _ in list(self._queue))

    def _discard_queue(self) -> None:
        self._drop(self._count_waiting())
        self._discard_batch()
        self._queue.clear()
        self._backlog = Backlog(_HIGH_WATER_BYTES)

    def _give_up(self) -> None:
        if count := self._count_waiting():
            logger.warning("The subscription to %r drops the %d messages that wait for its handler", self.filter, count)
        self._discard_queue()

    async def _run(self) -> None:
        if (gate := self._owner.gate).is_starting:
            await gate.until_started()
        if gate.is_closed:
            return self._give_up()
        handler = self._handler
        pause_at = clock.monotonic() + _TIME_SLICE_S
        while self._queue:
            messages, size, self._is_batch_late = self._queue.popleft()
            self._backlog.consumed(size, clock.uptime())
            self._batch = iter(messages)
            self._owner.taken += len(messages)
            for message in self._batch:
                try:
                    if (result := handler(message)) is not None and inspect.isawaitable(result):
                        await result
                except BaseException as error:
                    if ends_task(error):
                        raise
                    self._owner.on_failure(message, error)
                if clock.monotonic() > pause_at:  # a slow handler must not keep the node from forwarding
                    await asyncio.sleep(0)
                    pause_at = clock.monotonic() + _TIME_SLICE_S


class Subscriptions:
    """All subscriptions of one node. `spawn` starts a handler's task."""

    def __init__(
        self,
        spawn: Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]],
        counts: Counter[str],
        check_loop: Callable[[], None],
        gate: Gate,
    ) -> None:
        self.counts = counts
        self.check_loop = check_loop
        self.gate = gate
        self.taken = 0  # messages taken from the queues; counted per batch, which is cheaper than per message
        self.running: dict[Subscription, asyncio.Task[None]] = {}  # those that have messages
        self._spawn = spawn
        self._exact: dict[str, list[Subscription]] = {}
        self._wildcards: list[Subscription] = []
        self._cache: dict[str, list[Subscription]] = {}
        self._throttle = LogThrottle(10, 60.0)

    def __len__(self) -> int:
        return len(self._wildcards) + sum(map(len, list(self._exact.values())))

    def add(self, filter: str, handler: Callable[[TopicMessage], object]) -> Subscription:
        """Return a new subscription."""
        subscription = Subscription(self, filter, handler)
        (self._wildcards if "+" in filter or "#" in filter else self._exact.setdefault(filter, [])).append(subscription)
        self._cache.clear()
        return subscription

    def remove(self, subscription: Subscription) -> None:
        """Undo `add`."""
        self._exact.get(subscription.filter, self._wildcards).remove(subscription)
        if not self._exact.get(subscription.filter):
            self._exact.pop(subscription.filter, None)
        self._cache.clear()

    def stats(self) -> dict[str, int]:
        """Return for how many messages a handler has been called, and how many wait for one."""
        running = list(self.running)
        delivered = self.taken - sum(length_hint(each._batch) for each in running)
        return {"delivered": delivered, "queued": sum(each._count_waiting() for each in running)}

    def backlogs(self) -> list[Backlog]:
        """Return the backlogs of the subscriptions that have messages."""
        return [each._backlog for each in self.running]

    def dispatch(self, delivery: Delivery, now: float, only: Subscription | None = None, is_late: bool = False) -> None:
        """Queue messages for the subscriptions that match, or for `only` one of them."""
        sender = delivery.sender
        retained = delivery.retained
        found: dict[Subscription, list[TopicMessage]] = {}
        last: Any = self  # equal to no topic
        lists: list[list[TopicMessage]] = []
        for topic, payload in delivery.messages:
            if topic != last:
                last = topic
                lists = [found.setdefault(each, []) for each in self._matching(topic) if only in (None, each)]
            for messages in lists:
                messages.append(TopicMessage(topic, payload, sender, retained))
        for subscription, messages in found.items():
            subscription._push(messages, delivery, now, is_late)

    def start(self, subscription: Subscription) -> None:
        """Run a subscription's handler until its queue is empty."""

        def on_done(task: asyncio.Task[None]) -> None:
            del self.running[subscription]
            subscription._is_batch_late = False
            if task.cancelled() or task.exception():
                subscription._give_up()
            elif subscription._queue:  # more came between its end and this call
                self.start(subscription)

        self.running[subscription] = task = self._spawn(subscription._run())
        task.add_done_callback(on_done)

    def earlier_work(self) -> list[asyncio.Task[None]]:
        """Return the tasks of the handlers that have not reached the late messages."""
        return [task for subscription, task in self.running.items() if not subscription._is_batch_late]

    def drop_late_messages(self) -> None:
        """Drop the late messages that wait. A handler call that has begun goes on."""
        for subscription in self.running:
            subscription._drop_late_messages()

    def give_up(self) -> None:
        """Drop the messages that wait. A handler that has stopped the mesh would otherwise go on with them."""
        for subscription in self.running:
            subscription._give_up()

    def on_failure(self, message: TopicMessage, error: BaseException) -> None:
        """Count and log what a handler has raised."""
        self.counts["handlers_failed"] += 1
        if self._throttle.admit() is not None:
            logger.error("The handler of %.300r failed", message, exc_info=error, extra={"peer_id": message.sender})

    def _matching(self, topic: Any) -> list[Subscription]:
        """Return the subscriptions for a topic. It comes from a peer, so it is validated before it is cached."""
        if type(topic) is str and (cached := self._cache.get(topic)) is not None:
            return cached
        try:
            check_name(topic)
        except TypeError, ValueError:
            self.counts["invalid"] += 1
            return []
        levels = topic.split("/")
        found = self._exact.get(topic, []) + [each for each in self._wildcards if matches(each._levels, levels)]
        if len(self._cache) >= _MAX_CACHED_TOPICS:
            self._cache.clear()
        if len(topic) <= _MAX_CACHED_LENGTH:
            self._cache[topic] = found
        return found
