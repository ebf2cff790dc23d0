"""v1.2's `services.bandwidth_adaptation`: queues messages by priority, and passes them on at a limited rate.

Rates in this module are in bits per second, and sizes are in bytes. A `peercore.Node` does not need this module,
because it paces its links by itself.

The manager runs two tasks. One takes messages from the priority queues by weighted round robin, and waits between them
to keep to the rate limit. The other periodically estimates the congestion, and adjusts the limit and the weights.
"""

from __future__ import annotations

import asyncio
import inspect
import math
from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import UTC, datetime
from enum import Enum
from typing import Any, NamedTuple

from peercore import _core
from peercore.base.log_throttle import LogThrottle
from peercore.base.logs import get_logger
from peercore.base.options import check_seconds
from peercore.base.waiting import end_task
from peercore.compat import check_compat

logger = get_logger("services.bandwidth_adaptation")


class PriorityLevel(Enum):
    """The priority of a message.

    ``CRITICAL`` messages always go first. The other levels take turns, and a higher level sends more messages in each
    turn.
    """

    CRITICAL = 1
    HIGH = 2
    NORMAL = 3
    LOW = 4
    BACKGROUND = 5


class CongestionLevel(Enum):
    """How congested the manager judges the connection to be."""

    NONE = "none"
    LIGHT = "light"
    MODERATE = "moderate"
    SEVERE = "severe"


@dataclass
class BandwidthMetrics:
    """The counters of one adaptation interval."""

    bytes_sent: int = 0
    bytes_received: int = 0
    messages_sent: int = 0
    messages_received: int = 0
    errors: int = 0
    latency_ms: float = 0.0
    timestamp: datetime = field(default_factory=lambda: datetime.now(UTC))


@dataclass
class AdaptiveMessage:
    """v1.2's record of a queued message. The manager does not use it."""

    message_id: str
    priority: PriorityLevel
    payload_size: int
    created_at: datetime
    max_latency_ms: int = 5000
    compressed: bool = False


class _Queued(NamedTuple):
    message: Any
    size: int
    queued_at: float
    deadline: float


# Each table is indexed by the level, from NONE to SEVERE.
_LEVELS = tuple(CongestionLevel)
_LIMIT_FACTORS = (1, 0.8, 0.6, 0.3)
# How many messages each priority may send in one round, from CRITICAL to BACKGROUND.
_WEIGHTS = ((100, 50, 20, 10, 5), (80, 40, 16, 8, 4), (50, 25, 10, 5, 1), (25, 12, 5, 1, 1))
# The thresholds for LIGHT, MODERATE and SEVERE: the used fraction of the target rate, and the fraction of failed sends.
_UTILIZATIONS = (0.6, 0.8, 0.95)
_ERROR_SHARES = (0.05, 0.25, 0.5)

_MAX_BASE_LATENCY_S = 1.0
"""Latency above this always counts as queueing delay, even if no lower latency was ever recorded."""
_COMPRESS_ABOVE_BYTES = 1024
_MAX_HISTORY = 100
_MIN_INTERVAL_S = 0.001


class BandwidthAdaptationManager:
    """Passes queued messages to a callback, by priority and at a limited rate.

    The manager lowers the rate limit when latency rises, when calls fail, or when the callback cannot keep up. The
    limit then recovers by one step in each interval.

    Parameters
    ----------
    target_bandwidth_bps
        The rate limit without congestion, in bits per second. 0 sets no limit.
    max_queue_size
        How many messages of each priority may wait. 0 sets no limit.
    adaptation_interval
        The seconds between adaptations of the limit. If you change this attribute or `target_bandwidth_bps`, the change
        applies from the next adaptation.
    compat
        ``"v1.2"`` selects v1.2's behaviour. The manager then does not limit the rate, and derives the congestion level
        only from the share of the target that is used.
    """

    def __init__(
        self,
        target_bandwidth_bps: float = 1000000,
        max_queue_size: int = 1000,
        adaptation_interval: float = 5.0,
        *,
        compat: str | None = None,
    ) -> None:
        self.target_bandwidth_bps = target_bandwidth_bps
        self.max_queue_size = max_queue_size
        self.adaptation_interval = adaptation_interval
        self._v1_2 = check_compat(compat)
        self._metrics = BandwidthMetrics()
        self._metrics_history: list[BandwidthMetrics] = []
        self._current_congestion = CongestionLevel.NONE
        self._limit_level = 0  # an index into `_LIMIT_FACTORS`
        self._limit = target_bandwidth_bps
        self._pacer = _core.Pacer()  # computes how long to wait after sending a number of bytes
        self._base_latency = _core.BaseDelay()  # tracks the lowest recent latency
        self._was_paced = False  # whether the rate limit has delayed a message in this interval
        self._queues: dict[PriorityLevel, deque[_Queued]] = {priority: deque() for priority in PriorityLevel}
        self._served: Counter[PriorityLevel] = Counter()  # the messages that each priority has sent in this round
        self._expired = 0
        self._failures = LogThrottle(10, 60.0)
        self._callback: Callable[[Any], Any] | None = None  # None while stopped
        self._started_at = math.inf
        self._sender: asyncio.Task[None] | None = None
        self._adapter: asyncio.Task[None] | None = None
        self._wakeup: asyncio.Future[None] | None = None

    async def start(self, send_callback: Callable[[Any], Any]) -> None:
        """Start to send the queued messages. If the manager is already running, only replace its callback.

        `send_callback` is a sync or async function that gets one message at a time. If it raises an exception or
        returns False, the message is lost and counts as an error.
        """
        if not callable(send_callback):
            raise TypeError(f"send_callback must be callable, not {type(send_callback).__name__}")
        self._callback = send_callback
        if not _runs(self._adapter):
            self._started_at = _now()
            self._set_limit()
            self._adapter = asyncio.create_task(self._adapt_regularly())
        if not _runs(self._sender):
            self._sender = asyncio.create_task(self._send_queued())

    async def stop(self) -> None:
        """Stop sending, and wait for the call in progress. Queued messages stay for the next `start`."""
        sender = self._sender
        adapter = self._adapter
        self._adapter = None
        self._callback = None
        self._wake()
        if adapter is not None and adapter is not asyncio.current_task():
            await end_task(adapter)
        while self._callback is None and sender is not None and _runs(sender) and sender is not asyncio.current_task():
            await asyncio.wait([sender], timeout=0.1)  # it goes on if somebody starts the manager meanwhile

    async def send_message(
        self,
        message: Any,
        priority: PriorityLevel | int = PriorityLevel.NORMAL,
        payload_size: int = 0,
        *,
        deadline: float | None = None,
    ) -> bool:
        """Queue a message without waiting for it to be sent.

        Parameters
        ----------
        payload_size
            The message's size in bytes. With 0, the manager measures a string or a bytes-like message, and counts any
            other message as 0 bytes.
        deadline
            The seconds after which the message is dropped if it is still queued.

        Returns
        -------
        bool
            Whether the message was queued. The result is False if the queue of its priority is full. It is also False
            for a ``BACKGROUND`` message during ``SEVERE`` congestion.

        Raises
        ------
        ValueError
            The priority is unknown, or the size is negative.
        """
        priority = PriorityLevel(priority)
        now = _now()
        if not 0 <= payload_size < 1 << 63:
            raise ValueError(f"payload_size must be a number of bytes, 0 or more, not {payload_size!r}")
        end = math.inf if deadline is None else now + check_seconds("deadline", deadline, allow_infinite=True)
        queue = self._drop_expired(priority, now)
        refused = priority is PriorityLevel.BACKGROUND and self._current_congestion is CongestionLevel.SEVERE
        if refused or 0 < self.max_queue_size <= len(queue):
            return False
        queue.append(_Queued(message, int(payload_size) or _size_of(message), now, end))
        self._wake()
        return True

    async def record_latency(self, latency_ms: float) -> None:
        """Report the latency of the current interval, in milliseconds.

        The manager compares it with the lowest latency of the last minutes, and treats the excess as congestion.
        """
        self._metrics.latency_ms = latency_ms

    def get_status(self) -> dict[str, Any]:
        """Return the congestion level, the current rate limit, and the sizes of the queues.

        The key ``compression_enabled`` is only advice for the caller. The manager compresses nothing.
        """
        return {
            "congestion_level": self._current_congestion.value,
            "compression_enabled": self._current_congestion is not CongestionLevel.NONE,
            "drop_low_priority": self._current_congestion is CongestionLevel.SEVERE,
            "bandwidth_limit_bps": self._limit,
            "target_bandwidth_bps": self.target_bandwidth_bps,
            "queue_sizes": {priority.name: len(queue) for priority, queue in self._queues.items()},
            "metrics_history_count": len(self._metrics_history),
            "messages_expired": self._expired,
        }

    def __repr__(self) -> str:
        queued = sum(map(len, self._queues.values()))
        return f"<{type(self).__name__} {self._limit} bit/s, {self._current_congestion.value}, {queued} queued>"

    # -- sending

    async def _send_queued(self) -> None:
        while self._callback is not None:
            if (delay := self._pacer.delay(_now())) > 0:
                self._was_paced = self._was_paced or any(self._queues.values())
                await self._sleep(delay)
            elif (priority := self._next_priority()) is None:
                await self._sleep(None)
            else:
                await self._send(self._queues[priority])
                await asyncio.sleep(0)  # the callback may never wait

    def _next_priority(self) -> PriorityLevel | None:
        """Choose the queue to send from, or None. A round ends when each waiting priority has had its share."""
        now = _now()
        ready = [priority for priority in PriorityLevel if self._drop_expired(priority, now)]
        if not ready or ready[0] is PriorityLevel.CRITICAL:
            return ready[0] if ready else None
        due = [each for each in ready if self._served[each] < max(self._get_max_messages_for_priority(each), 1)]
        if not due:
            self._served.clear()
        self._served[(due or ready)[0]] += 1
        return (due or ready)[0]

    async def _send(self, queue: deque[_Queued]) -> None:
        queued = queue.popleft()
        message = queued.message
        try:
            if queued.size > _COMPRESS_ABOVE_BYTES and self._current_congestion is not CongestionLevel.NONE:
                message = await self._compress_message(message)
            if self._callback is None:  # stopped meanwhile
                queue.appendleft(queued)
                return
            self._pacer.charge(queued.size, _now())
            result = self._callback(message)
            sent = (await result if inspect.isawaitable(result) else result) is not False
        except Exception:
            sent = False
            if self._failures.admit() is not None:
                logger.exception("The send callback failed")
        self._metrics.errors += not sent
        self._metrics.messages_sent += sent
        self._metrics.bytes_sent += queued.size if sent else 0

    def _drop_expired(self, priority: PriorityLevel, now: float) -> deque[_Queued]:
        queue = self._queues[priority]
        while queue and queue[0].deadline <= now:
            queue.popleft()
            self._expired += 1
        return queue

    async def _sleep(self, seconds: float | None) -> None:
        """Sleep until `_wake`, or for so long."""
        self._wakeup = asyncio.get_running_loop().create_future()
        await asyncio.wait([self._wakeup], timeout=seconds)

    def _wake(self) -> None:
        wakeup, self._wakeup = self._wakeup, None
        if wakeup is not None and not wakeup.get_loop().is_closed():
            wakeup.get_loop().call_soon_threadsafe(wakeup.set_result, None)

    async def _compress_message(self, message: Any) -> Any:
        """For subclasses. No v1.2 receiver could decompress, so the message stays as it is."""
        return message

    def _get_max_messages_for_priority(self, priority: PriorityLevel) -> int:
        """Return the priority's weight: its messages in a round."""
        return _WEIGHTS[_LEVELS.index(self._current_congestion)][priority.value - 1]

    # -- adapting

    async def _adapt_regularly(self) -> None:
        while self._adapter is asyncio.current_task():
            await asyncio.sleep(max(self.adaptation_interval, _MIN_INTERVAL_S))
            try:
                await self._analyze_and_adapt()
            except Exception:
                logger.exception("The adaptation failed")

    async def _analyze_and_adapt(self) -> None:
        """Update the congestion level and the rate limit. Both worsen at once, but recover one step per interval."""
        # Both are indexes into `_LEVELS`. `level` is reported and selects the weights, while `strain` sets the limit.
        level = strain = _level_of(self._calculate_utilization(), _UTILIZATIONS)
        metrics, self._metrics = self._metrics, BandwidthMetrics()
        self._metrics_history = [*self._metrics_history, metrics][-_MAX_HISTORY:]
        if not self._v1_2:
            now = _now()
            oldest = min((queue[0].queued_at for queue in self._queues.values() if queue), default=now)
            backlog = _core.congestion_of(now - max(oldest, self._started_at))
            failures = _level_of(metrics.errors / max(metrics.errors + metrics.messages_sent, 1), _ERROR_SHARES)
            # A backlog that the limit itself causes would drive it ever lower.
            strain = max(self._latency_level(metrics.latency_ms / 1000), failures, 0 if self._was_paced else backlog)
            level = max(level, strain, backlog)
        self._current_congestion = _LEVELS[max(level, _LEVELS.index(self._current_congestion) - 1)]
        self._limit_level = max(strain, self._limit_level - 1)
        self._was_paced = False
        self._set_limit()

    def _calculate_utilization(self) -> float:
        """Return the part of the target that this interval has used, at most 1."""
        capacity = self.target_bandwidth_bps * self.adaptation_interval
        return min(8 * self._metrics.bytes_sent / capacity, 1.0) if capacity > 0 else 0.0

    def _latency_level(self, seconds: float) -> int:
        """Return the congestion level for the part of a latency that exceeds the lowest recent one."""
        if not seconds > 0:  # none was recorded
            return 0
        return _core.congestion_of(max(self._base_latency.add(seconds, _now()), seconds - _MAX_BASE_LATENCY_S))

    def _set_limit(self) -> None:
        self._limit = self.target_bandwidth_bps * _LIMIT_FACTORS[self._limit_level]
        self._pacer.set_rate(self._limit / 8 if self._limit > 0 and not self._v1_2 else math.inf, _now())
        self._wake()


class MessagePrioritizer:
    """The priorities of v1.2's message types."""

    @staticmethod
    def get_priority_for_message_type(message_type: str) -> PriorityLevel:
        """Return the priority of a message type. An unknown type has the priority ``NORMAL``."""
        return _PRIORITY_OF_TYPE.get(message_type, PriorityLevel.NORMAL)


_PRIORITY_OF_TYPE = {
    "task_urgent": PriorityLevel.CRITICAL,
    "discovery": PriorityLevel.HIGH,
    **dict.fromkeys(("heartbeat", "gossip", "status_update"), PriorityLevel.LOW),
    "file_transfer": PriorityLevel.BACKGROUND,
}


async def create_bandwidth_manager(
    target_bandwidth_bps: float = 1000000, max_queue_size: int = 1000
) -> BandwidthAdaptationManager:
    """Return a new `BandwidthAdaptationManager`, which you still have to start."""
    return BandwidthAdaptationManager(target_bandwidth_bps, max_queue_size)


def _now() -> float:
    return asyncio.get_running_loop().time()


def _runs(task: asyncio.Task[None] | None) -> bool:
    return task is not None and not task.done() and task.get_loop() is asyncio.get_running_loop()


def _level_of(value: float, thresholds: tuple[float, ...]) -> int:
    return sum(value > each for each in thresholds)


def _size_of(message: Any) -> int:
    if isinstance(message, str):
        return len(message.encode(errors="surrogatepass"))
    return memoryview(message).nbytes if isinstance(message, bytes | bytearray | memoryview) else 0
