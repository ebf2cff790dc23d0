"""Passes outgoing gossip to the application's callbacks, which may be synchronous or async.

`DistributedRegistry` leaves the transport to these callbacks. One that fails or hangs must not stop the gossip, so
errors are logged, and async calls are limited in number and duration.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable
from typing import Any

from peercore.base.log_throttle import LogThrottle
from peercore.base.logs import get_logger
from peercore.registry.bounded_tasks import BoundedTaskSet

logger = get_logger("services.distributed_registry")

GossipCallback = Callable[[str, dict[str, Any]], Any]
"""Takes the destination's node id and a message. What it returns may be awaitable."""

ENTRIES_PER_MESSAGE = 1000
"""How many entries a message carries at most. The core's messages have the same limit."""
MAX_CALLS = 1000
"""The limit on concurrent async calls, enough for a million entries. A later round makes up for dropped messages."""
_LOGGED_FAILURES = 3
_LOG_PERIOD_S = 60.0


class GossipCallbacks:
    """Calls each callback with each message. If one raises, that is logged and the others are called all the same.

    What an async one returns is awaited in a task of the running loop, or, where no loop runs, before `emit` returns.
    dropped: messages given up, because too many calls were in progress or this one took too long.
    """

    def __init__(self, callbacks: list[GossipCallback]) -> None:
        self._callbacks = callbacks
        self._calls = BoundedTaskSet(MAX_CALLS)
        # Each registration is announced to all known nodes, including those that left long ago.
        self._failure_log = LogThrottle(_LOGGED_FAILURES, _LOG_PERIOD_S)
        self.dropped = 0

    def emit(self, node_id: str, message: dict[str, Any]) -> None:
        for callback in list(self._callbacks):
            try:
                result = callback(node_id, message)
            except KeyboardInterrupt, SystemExit, GeneratorExit:
                raise
            except BaseException as error:  # Rust panics and CancelledError do not derive from Exception
                self._log_failure(error)
                continue
            if not inspect.isawaitable(result):
                continue
            if self._calls.has_room():
                self._calls.run(self._finish(result))
            else:
                self.dropped += 1
                _discard(result)

    async def end(self, deadline: float) -> None:
        """Wait for this loop's calls, until `deadline` on its clock; then cancel them."""
        await self._calls.end(deadline)

    async def _finish(self, result: Awaitable[Any]) -> None:
        try:
            await result
        except asyncio.CancelledError:
            self.dropped += 1
            raise
        except Exception as error:
            self._log_failure(error)

    def _log_failure(self, error: BaseException) -> None:
        if (suppressed := self._failure_log.admit()) is not None:
            note = f" ({suppressed} earlier failures were not logged)" if suppressed else ""
            logger.error("Gossip callback failed: %s%s", error, note, exc_info=error)


def _discard(result: Any) -> None:
    """End a coroutine that was never awaited, or a future."""
    end = getattr(result, "close", None) or getattr(result, "cancel", None)
    if end is not None:
        end()
