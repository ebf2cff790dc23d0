"""v1.2's in-memory message queue in plain Python: what the native package's is measured and compared with.

In v1.2 these three classes live inside ``services.peer_service``. It keeps v1.2's bugs where they are behaviour:
messages taken for a round are lost when it is cancelled, one slow target holds up all others, the loop does not wake
for a new message. Delays are seconds.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import random
import time
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Any, Optional

logger = logging.getLogger(__name__)

SendFunc = Callable[[str, str, dict], Awaitable[Any]]

_PAUSE_S = 1.0
_PAUSE_AFTER_ERROR_S = 5.0


@dataclass
class QueuedMessage:
    """A message that waits for its target."""

    target_id: str
    message_type: str
    payload: dict
    retry_count: int = 0
    created_at: datetime = field(default_factory=lambda: datetime.now(UTC))
    next_retry_at: Optional[datetime] = None  # noqa: UP045  # v1.2's annotation


class ExponentialBackoff:
    """Growing delays with jitter. The jitter comes after the cap."""

    def __init__(
        self,
        initial_delay: float = 1.0,
        max_delay: float = 60.0,
        multiplier: float = 2.0,
        jitter_percent: float = 0.2,
    ) -> None:
        self.initial_delay = initial_delay
        self.max_delay = max_delay
        self.multiplier = multiplier
        self.jitter_percent = jitter_percent

    def get_delay(self, retry_count: int) -> float:
        """Return the seconds to wait after `retry_count` failures. Raises OverflowError from 1024 on."""
        delay = min(self.initial_delay * (self.multiplier**retry_count), self.max_delay)
        jitter = delay * self.jitter_percent
        return max(0.1, delay + random.uniform(-jitter, jitter))


class MessageQueue:
    """Messages kept in memory and sent again until they arrive or are given up."""

    def __init__(self, max_retries: int = 3, backoff: Optional[ExponentialBackoff] = None) -> None:  # noqa: UP045
        self._queue: deque[QueuedMessage] = deque()
        self._lock = asyncio.Lock()
        self.max_retries = max_retries
        self.backoff = backoff or ExponentialBackoff()
        self._retry_task: asyncio.Task[None] | None = None
        self._stats = {"queued": 0, "sent": 0, "failed": 0, "discarded": 0}

    async def enqueue(self, target_id: str, message_type: str, payload: dict) -> None:
        """Append a message. The payload is not copied."""
        async with self._lock:
            self._queue.append(QueuedMessage(target_id, message_type, payload))
            self._stats["queued"] += 1

    def get_queue_size(self) -> int:
        """Return the number of waiting messages, without those being sent."""
        return len(self._queue)

    def get_stats(self) -> dict[str, int]:
        """Return the counters; "failed" never moves."""
        return dict(self._stats)

    async def start_retry_processor(self, send_func: SendFunc) -> None:
        """Start sending in the background, unless `_retry_task` is set."""
        if self._retry_task is None:
            self._retry_task = asyncio.create_task(self._retry_loop(send_func))

    async def stop_retry_processor(self) -> None:
        """Stop sending; what this round has taken is lost."""
        if self._retry_task is not None:
            self._retry_task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await self._retry_task
            self._retry_task = None

    async def _retry_loop(self, send_func: SendFunc) -> None:
        while True:
            try:
                next_retry = await self._process_queue(send_func)
                pause_s = _PAUSE_S if next_retry is None else max(_PAUSE_S, next_retry - time.time())
                await asyncio.sleep(pause_s)
            except asyncio.CancelledError:
                raise
            except Exception as error:
                logger.error("Message queue processing failed: %s", error)
                await asyncio.sleep(_PAUSE_AFTER_ERROR_S)

    async def _process_queue(self, send_func: SendFunc) -> Optional[float]:  # noqa: UP045
        """Send every due message, one by one; return when the first of those not due yet is (epoch seconds)."""
        now = datetime.now(UTC)
        due, next_retry = [], None
        async with self._lock:
            for _ in range(len(self._queue)):
                message = self._queue.popleft()
                if message.next_retry_at is None or message.next_retry_at <= now:
                    due.append(message)
                    continue
                self._queue.append(message)
                epoch = message.next_retry_at.timestamp()
                next_retry = epoch if next_retry is None else min(next_retry, epoch)
        for message in due:
            if await self._sent(send_func, message):
                self._stats["sent"] += 1
            else:
                await self._retry_later(message)
        return next_retry

    async def _sent(self, send_func: SendFunc, message: QueuedMessage) -> bool:
        try:
            return bool(await send_func(message.target_id, message.message_type, message.payload))
        except Exception as error:
            logger.warning("Sending to %s failed: %s", message.target_id, error)
            return False

    async def _retry_later(self, message: QueuedMessage) -> None:
        message.retry_count += 1
        if message.retry_count >= self.max_retries:
            self._stats["discarded"] += 1
            logger.warning("Message to %s discarded after %d attempts", message.target_id, message.retry_count)
            return
        delay_s = self.backoff.get_delay(message.retry_count)
        message.next_retry_at = datetime.now(UTC) + timedelta(seconds=delay_s)
        async with self._lock:
            self._queue.append(message)
