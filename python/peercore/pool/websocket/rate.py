"""The rate of live messages to one peer: a sliding window of one minute."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Iterator

WINDOW_S = 60.0


class RateWindow:
    """When the messages of the last minute were sent. Iterating gives epoch seconds, oldest first, as v1.2's lists did.

    clock: callable returning monotonic seconds. Holds as many instants as the limit allows, never more.
    """

    __slots__ = ("_clock", "_sent")
    __hash__ = None  # type: ignore[assignment]

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._sent: deque[float] = deque()

    def take(self, limit: int) -> bool:
        """Count a message now. False, with nothing counted: the limit is reached."""
        now = self._clock()
        self._forget(now)
        if len(self._sent) >= limit:
            return False
        self._sent.append(now)
        return True

    def give_back(self) -> None:
        """Uncount a message that was not sent. The latest entry is removed."""
        if self._sent:
            self._sent.pop()

    def _forget(self, now: float) -> None:
        sent, oldest = self._sent, now - WINDOW_S
        while sent and sent[0] <= oldest:
            sent.popleft()

    def __len__(self) -> int:
        self._forget(self._clock())
        return len(self._sent)

    def __bool__(self) -> bool:
        return len(self) > 0

    def __iter__(self) -> Iterator[float]:
        now = self._clock()
        self._forget(now)
        offset = time.time() - now
        return iter([instant + offset for instant in self._sent])

    def __eq__(self, other: object) -> bool:
        return list(self) == list(other) if isinstance(other, (list, RateWindow)) else NotImplemented

    def __repr__(self) -> str:
        return repr(list(self))


class RateMap(dict[str, RateWindow]):
    """Peer id -> RateWindow, made when asked for by `[]`, as v1.2's default dictionary."""

    def __init__(self, clock: Callable[[], float]) -> None:
        super().__init__()
        self._clock = clock

    def __missing__(self, peer_id: str) -> RateWindow:
        window = self[peer_id] = RateWindow(self._clock)
        return window
