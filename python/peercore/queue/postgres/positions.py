"""Lets a claim go on behind the previous one, instead of at its recipient's head.

Until a vacuum, a recipient's part of the index `peercore_pending` begins with the entries of delivered messages, and a
claim at the head walks over them all. But a message can appear before the previous claim's *position*: if it commits
late, is replayed or imported, or is more urgent. So a claim goes on from a position only if:

- no more urgent message waits;
- with order, all messages of the previous claim are delivered, and this call records the last of them;
- the position comes from the current *period*, which lasts a second and begins without any position;
- it finds a whole batch, written by transactions that had ended when the period began.

The last rule keeps the order. Each message of such a batch was committed before the period began. So were the earlier
messages of its transaction, and those that were committed before its enqueue. The period's claim at the head therefore
saw them all, and none has been skipped. The SQL function checks the first and the last rule. A message that is skipped
waits until the period ends, or until a batch is not whole.

The period's snapshot cannot be asked about a row's transaction id, because it omits the ids of savepoints. But those
are always later than their transaction's. So a row must be older than the *horizon*: the oldest transaction that has
ended since the period began. One that is still open has no visible rows, and does not hold the horizon back. Ids are
compared by `age`, which allows for wraparound. A frozen row keeps its id and may seem new again, which only costs a
claim at the head.
"""

from __future__ import annotations

import itertools
import operator
import time
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from peercore.outbox.store import ClaimRequest

_PERIOD_S = 1.0


@dataclass(eq=False, slots=True)
class _Position:
    last_id: int  # the row id of the claim's last message
    undelivered: int  # how many of its messages are not recorded as delivered


class Positions:
    """The positions of one connection's claims. Recipients and messages are given as keys."""

    def __init__(self) -> None:
        self._period_end = 0.0
        self._snapshot: Any = None  # asyncpg's form of the `pg_snapshot` from the period's beginning
        self._by_recipient: dict[tuple[str, bool], _Position] = {}  # a claim without order may have skipped messages
        self._by_message: dict[str, _Position] = {}

    def values(self, names: list[str], in_order: bool, delivered: list[str]) -> dict[str, Any]:
        """Return the values of `claim_sql` for a claim whose call also records the messages `delivered`."""
        if (now := time.monotonic()) >= self._period_end:
            self._period_end = now + _PERIOD_S
            self._snapshot = None
            self._by_recipient.clear()
            self._by_message.clear()
        recording = Counter(map(self._by_message.get, delivered))
        last_ids = {
            name: position.last_id
            for name in names
            if (position := self._by_recipient.get((name, in_order)))
            and (not in_order or 0 < position.undelivered == recording[position])
        }
        return {"resumed": list(last_ids), "last_ids": list(last_ids.values()), "period_snapshot": self._snapshot}

    def end_period(self, within_s: float = 0.0) -> None:
        """End the period early, because a message before a position will be due by then."""
        self._period_end = min(self._period_end, time.monotonic() + within_s)

    def note_deliveries(self, recorded: Iterable[str]) -> None:
        """Take in the messages that were recorded as delivered."""
        for key in recorded:
            if position := self._by_message.pop(key, None):
                position.undelivered -= 1

    def note_claim(self, found: list[Any], request: ClaimRequest, snapshot: Any, passes_postponed: bool) -> None:
        """Take in the rows that the function has leased. It returns a `snapshot` only if `values` had none.

        If the claim `passes_postponed` messages, a retry gives no position: any number of them may lie behind it.
        """
        in_order = request.in_order
        self._snapshot = self._snapshot or snapshot
        for name, group in itertools.groupby(found, operator.itemgetter("recipient_id")):
            batch = list(group)
            self._by_recipient.pop((name, in_order), None)
            if len(batch) == request.per_recipient and not (passes_postponed and batch[-1]["next_retry_at"]):
                position = self._by_recipient[name, in_order] = _Position(batch[-1]["id"], len(batch))
                self._by_message.update((row["message_id"], position) for row in batch)
