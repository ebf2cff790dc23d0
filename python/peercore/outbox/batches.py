"""Groups delivered messages, so that one call of the store records many.

A batch starts in one loop iteration, and also takes the deliveries that follow before its task runs. While a batch is
being recorded, further deliveries wait for its end, which saves commits. An *urgent* delivery is one whose record holds
up its recipient. It starts a batch at once, because waiting could cost it the next commit.
"""

from __future__ import annotations

from peercore.outbox.lease import Lease


class Batches:
    """The deliveries that are not recorded yet. `add` and `ended` return a batch if the caller has to start one."""

    def __init__(self) -> None:
        self._open: list[Lease] = []
        self._is_open_started = False
        self._in_flight = 0

    def add(self, lease: Lease, is_urgent: bool) -> list[Lease] | None:
        """Add a delivery to the open batch."""
        self._open.append(lease)
        return self._start() if is_urgent or not self._in_flight else None

    def seal(self) -> None:
        """Note that the batch which was started last goes to the store, and takes no more deliveries."""
        self._open = []
        self._is_open_started = False

    def ended(self) -> list[Lease] | None:
        """Note that a batch was recorded, or has failed."""
        self._in_flight -= 1
        return self._start() if self._open else None

    def _start(self) -> list[Lease] | None:
        if self._is_open_started:
            return None
        self._is_open_started = True
        self._in_flight += 1
        return self._open
