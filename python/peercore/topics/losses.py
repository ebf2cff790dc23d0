"""Maintains the ``lost`` statistic: the messages of a stream that never reach this node.

`Broadcast` learns of a gap from a later batch or from a neighbour's report. Reports can overlap, and a message reported
as gone may still arrive. This module remembers the counted range, so that each loss is counted once.
"""

from __future__ import annotations

from collections import Counter


class Losses:
    """The losses of one stream. In all methods, `position` is the number of the next message that the node expects.

    A neighbour's report is not signed by the publisher. It therefore changes only the counter, never the position, and
    a message that arrives after all is still delivered.
    """

    __slots__ = ("_counts", "since", "until")

    def __init__(self, counts: Counter[str]) -> None:
        self.since: int | None = None  # the earliest message that has come or is counted
        self.until = 0  # the messages from the position to before this number are counted
        self._counts = counts

    def add(self, position: int, end: int) -> bool:
        """Count the messages before `end` as lost, and return whether some were not counted yet."""
        if (new := end - max(position, self.until)) <= 0:
            return False
        self._counts["lost"] += new
        self.until = end
        self._begin_at(position)
        return True

    def add_earlier(self, first: int) -> bool:
        """Count the messages from `first` to the earliest known one as lost, and return whether there were any."""
        if self.since is None or first >= self.since:
            return False
        self._counts["lost"] += self.since - first
        self.since = first
        return True

    def on_arrival(self, position: int, first: int, end: int) -> None:
        """Record a batch's arrival, and subtract any of its messages that were counted as lost."""
        self._begin_at(first)
        if self.until > first:
            self._counts["lost"] -= max(min(end, self.until) - max(first, position), 0)

    def _begin_at(self, number: int) -> None:
        if self.since is None:
            self.since = number
