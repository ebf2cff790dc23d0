"""When the queue's file fails under a worker: one line as it begins, one as it ends, and patience in between."""

from __future__ import annotations

from peercore.base.logs import get_logger

logger = get_logger("services.persistent_offline_queue")

_FIRST_DELAY_S = 0.05
_LONGEST_DELAY_S = 5.0
_LAST_DOUBLING = 16  # beyond it every delay is the longest one, and no power overflows


def retry_delay_s(failures: int) -> float:
    """Seconds before an operation that failed `failures` times (int >= 1) in a row is tried again: 0.05, 0.1, … 5."""
    return min(_LONGEST_DELAY_S, _FIRST_DELAY_S * float(2 ** min(failures - 1, _LAST_DOUBLING)))


class Outage:
    """Which operations on the file fail at present. Logs the change from none to some and back, not each failure."""

    def __init__(self, worker: str) -> None:
        self._worker = worker
        self._failing: set[str] = set()
        self.failures = 0

    def __repr__(self) -> str:
        return f"<Outage failing={sorted(self._failing)} failures={self.failures}>"

    def failed(self, operation: str, error: BaseException) -> None:
        """`operation` has failed and will be tried again."""
        self.failures += 1
        began = not self._failing
        self._failing.add(operation)
        if began:
            logger.warning(
                "%s: the queue cannot %s (%s: %s); trying again until it can",
                self._worker,
                operation,
                type(error).__name__,
                error,
                extra={"worker": self._worker},
            )

    def worked(self, operation: str) -> None:
        """`operation` has succeeded."""
        if self._failing:
            self._failing.discard(operation)
            if not self._failing:
                logger.warning("%s: the queue works again", self._worker, extra={"worker": self._worker})

    def moot(self, operation: str) -> None:
        """There is nothing left to do `operation` for."""
        self._failing.discard(operation)
