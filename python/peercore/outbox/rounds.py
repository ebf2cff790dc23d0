"""Keeps a recipient's retries from starving its later messages, where no order is kept.

A claim takes a recipient's first due messages. If enough of them keep failing, they are due again before the claims
get past them. So when a claim is filled with retries, a *round* begins. Every second claim then belongs to the round,
and leaves out the retries that have become due since the round began. Such claims work their way through all messages,
and the round ends when they find no more. The other claims keep the usual order, so urgent retries still go first.

`Schedule` calls `claimed`, and the outbox passes `due_by` to the store.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection

from peercore.outbox.store import Message


class Rounds:
    """The rounds in progress. Only a claim that names a recipient can belong to its round."""

    def __init__(self) -> None:
        self._began: dict[str, float] = {}
        self._is_next: set[str] = set()  # the recipients whose next named claim belongs to their round

    def due_by(self, named: Collection[str]) -> dict[str, float]:
        """Return `ClaimRequest.due_by` for a claim of these recipients."""
        return {recipient_id: self._began[recipient_id] for recipient_id in self._is_next.intersection(named)}

    def claimed(self, named: Collection[str], messages: list[Message], batch_size: int, now: float) -> set[str]:
        """Take in a claim, and return the recipients for which it may have left out due messages."""
        counts = Counter(message.recipient_id for message in messages)
        last = {message.recipient_id: message for message in messages}
        in_round = self._is_next.intersection(named)
        self._is_next -= in_round
        for recipient_id in {*named, *counts}:
            if counts[recipient_id] < batch_size:
                self._began.pop(recipient_id, None)
                self._is_next.discard(recipient_id)
            elif recipient_id not in in_round and getattr(last[recipient_id], "next_retry_at", None) is not None:
                self._began.setdefault(recipient_id, now)
                self._is_next.add(recipient_id)
        return in_round
