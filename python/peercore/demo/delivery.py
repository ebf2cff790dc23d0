"""Compares sent and received messages, for the acts that check for losses and duplicates."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Hashable


def delivery(sent: Collection[Hashable], received: Collection[Hashable]) -> dict[str, int]:
    """Count the messages that were sent, delivered, lost and received more than once. Both arguments hold ids."""
    times = Counter(received)
    delivered = sum(message_id in times for message_id in sent)
    doubled = sum(count > 1 for count in times.values())
    return {"sent": len(sent), "delivered": delivered, "lost": len(sent) - delivered, "doubled": doubled}
