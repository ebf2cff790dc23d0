"""Cover traffic, which hides from an observer when a node has messages to send.

After `OnionRouter.keep_pace`, the node's own packets wait in a queue and leave at random times. If the queue is empty
at such a time, a dummy packet leaves instead.
"""

from __future__ import annotations

import asyncio
import random
from collections import deque
from collections.abc import Callable, Sequence

from peercore.node.errors import SendQueueFull

MAX_WAITING = 1000
_MAX_RATE = 1000.0
"""The highest rate in packets per second, which is 32 MB per second."""

Send = Callable[[str, bytes], None]


class Pace:
    """Sends `rate` packets per second on average: the next queued one, or else one from `make_cover`.

    The intervals are exponentially distributed, so none reveals anything about the next (Piotrowska et al., "The Loopix
    Anonymity System", 2017). `send` takes a peer id and a packet. The object belongs to the running event loop.
    """

    def __init__(self, rate: float, send: Send, make_cover: Callable[[], tuple[str, bytes] | None]) -> None:
        if not 0 < rate <= _MAX_RATE:
            raise ValueError(f"packets_per_s must be above 0 and at most {_MAX_RATE:g}, not {rate!r}")
        self.rate = rate
        self._send = send
        self._make_cover = make_cover

        # Each item is a peer id, a packet, the future of its `add` call, and whether it is that call's last packet.
        self._waiting: deque[tuple[str, bytes, asyncio.Future[None], bool]] = deque()
        self._loop = asyncio.get_running_loop()
        self._timer = self._wait()

    @property
    def delay(self) -> float:
        """Seconds until a packet that is added now has left, on average."""
        return (len(self._waiting) + 1) / self.rate

    def add(self, peer_id: str, packets: Sequence[bytes]) -> asyncio.Future[None]:
        """Queue packets; the future is done when the last has left.

        Cancelling it drops those that still wait. Raises SendQueueFull.
        """
        if len(self._waiting) + len(packets) > MAX_WAITING:
            raise SendQueueFull(f"{len(self._waiting)} packets are queued already, at {self.rate:g} a second")
        sent: asyncio.Future[None] = self._loop.create_future()
        self._waiting.extend((peer_id, packet, sent, count == len(packets)) for count, packet in enumerate(packets, 1))
        return sent

    def stop(self) -> None:
        """Send what waits at once, and nothing more."""
        self._timer.cancel()
        while not self._loop.is_closed() and self._send_next():
            pass

    def _wait(self) -> asyncio.TimerHandle:
        return self._loop.call_later(random.SystemRandom().expovariate(self.rate), self._tick)

    def _tick(self) -> None:
        self._timer = self._wait()
        if not self._send_next() and (cover := self._make_cover()) is not None:
            self._send(*cover)

    def _send_next(self) -> bool:
        """Send the next packet that was not cancelled. Return False if there is none."""
        while self._waiting:
            peer_id, packet, sent, is_last = self._waiting.popleft()
            if not sent.cancelled():
                self._send(peer_id, packet)
                if is_last:
                    sent.set_result(None)
                return True
        return False
