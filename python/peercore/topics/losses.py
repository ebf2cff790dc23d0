"""Counts the messages of a stream that never reach this node, also when no later batch shows the gap."""

from __future__ import annotations

from collections import Counter


class Losses:
    """Those of one stream. They follow its position, the number of the next message that the node expects.

    A neighbour's word is not signed by the publisher. So it moves only the counter, never the position, and a message
    that comes after all is still delivered.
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
        """Take back those of a batch that has come after all."""
        self._begin_at(first)
        if self.until > first:
            self._counts["lost"] -= max(min(end, self.until) - max(first, position), 0)

    def _begin_at(self, number: int) -> None:
        if self.since is None:
            self.since = number
