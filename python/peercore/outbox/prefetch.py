"""Decides when a claim takes more recipients than there are free slots.

Every claim is a commit. If many recipients have a message or two each, claiming only for the free slots makes those
commits most of the work. A claim can instead spread the same number of leases over more recipients. Other workers
cannot take a prefetched message, so this is done only while sends are fast.

A *slot* is room for one concurrent send. `Schedule` calls `claimed` and `recipients`, and the outbox calls `sent`.
"""

from __future__ import annotations

import math
from collections import Counter

MAX_WAIT_S = 0.25
"""How long a prefetched recipient may wait for a slot. After that, its leases are released for other workers."""
_FAST_SEND_S = 0.01
_RECIPIENTS_PER_FAST_SEND = 4
_MAX_EXTRA_RECIPIENTS = 48
"""After a crash, each claimed recipient's first message is a suspect, so prefetching more would slow recovery."""


class Prefetch:
    """Sizes the next claim by the result of the last one, and by the number of fast sends in a row."""

    def __init__(self, per_recipient: int) -> None:
        self._per_recipient = per_recipient
        # How many leases the next claim should allow for each recipient. At `per_recipient`, nothing is prefetched.
        self._batch_size = per_recipient
        self._fast_sends = 0

    def claimed(self, counts: Counter[str], has_backlog: bool) -> None:
        """Note how many messages each recipient had, and whether more recipients are waiting to be claimed."""
        if not has_backlog:
            self._batch_size = self._per_recipient
            self._fast_sends = 0
        elif counts:  # an empty claim says nothing, since a scan may have served its recipients already
            # Twice the average, because a full batch costs another claim to find out whether more messages follow.
            self._batch_size = math.ceil(2 * counts.total() / len(counts))

    def sent(self, seconds: float) -> None:
        """Note how long a send took."""
        self._fast_sends = self._fast_sends + 1 if seconds < _FAST_SEND_S else 0

    def recipients(self, free_slots: int, free_leases: int) -> int:
        """Return how many recipients to claim."""
        if self._batch_size >= self._per_recipient:
            return free_slots
        wanted = free_slots + min(_RECIPIENTS_PER_FAST_SEND * self._fast_sends, _MAX_EXTRA_RECIPIENTS)
        return max(free_slots, min(wanted, free_leases // self._batch_size))
