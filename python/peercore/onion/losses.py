"""Reports an undeliverable packet to its sender, so that it can retry without waiting for a timeout.

A relay does not know the sender. Each relay therefore remembers briefly which incoming packet became which outgoing
one, and the report travels back hop by hop. `OnionRouter` calls `expect` as a sender, and `note_hop` and `report` as a
relay.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import random
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from peercore.node.base_protocol import BaseProtocol
from peercore.node.errors import NodeError

TYPE = "peercore.onion.lost"
"""The message type of loss reports. The payload is a packet's mark."""

MARK = slice(33, 49)
"""What identifies a packet on one link: the MAC of its routing, which differs on every link."""

_REMEMBERED_S = 10.0
_MAX_REMEMBERED = 10_000
_PAUSE_S = 0.02


class Losses:
    """Remembers for 10 to 20 seconds from whom packets came, and tells them when one cannot go on.

    Every hop back waits 20 ms on average, so that the timing says little about where a packet got
    stuck. Of more than a thousand packets a second some are not remembered; their senders time out.
    Belongs to the node's event loop.
    """

    def __init__(self, protocol: BaseProtocol) -> None:
        self._protocol = protocol

        # Two generations of (next hop, mark) -> the function to call if that packet is lost.
        self._newer: dict[tuple[str, bytes], Callable[[], object]] = {}
        self._older: dict[tuple[str, bytes], Callable[[], object]] = {}
        self._draw: random.Random = random.SystemRandom()
        self.counts = Counter(reported=0)
        protocol.claim(TYPE, self._take, together=True)

    def start(self) -> None:
        """Begin a run of the node."""
        self._protocol.every(_REMEMBERED_S, self._age)

    def expect(self, peer_id: str, packets: Sequence[bytes]) -> asyncio.Future[None]:
        """Return a future that is done when one of these packets, made here for a peer, is reported lost."""
        lost: asyncio.Future[None] = asyncio.get_running_loop().create_future()

        def on_lost() -> None:
            if not lost.done():
                lost.set_result(None)

        for packet in packets:
            self._remember(peer_id, packet[MARK], on_lost)
        return lost

    def note_hop(self, peer_id: str, packet: bytes, sender: str, came: bytes) -> None:
        """Remember that `packet`, forwarded to `peer_id`, arrived from `sender` with the mark `came`."""
        self._remember(peer_id, packet[MARK], functools.partial(self._send_report, sender, came))

    def report(self, peer_id: str, marks: Iterable[bytes]) -> int:
        """Pass on that packets for a peer cannot be delivered. Return how many of them were remembered."""
        known = 0
        for mark in marks:
            on_lost = self._newer.pop((peer_id, mark), None) or self._older.pop((peer_id, mark), None)
            if on_lost is not None:
                known += 1
                self.soon(on_lost)
        return known

    def soon(self, notify: Callable[[], object]) -> None:
        """Call `notify` after a random delay, which hides how far away a failure was."""
        if self._protocol.running:
            self._protocol.call_later(self._draw.expovariate(1 / _PAUSE_S), notify)

    def stop(self) -> None:
        """Forget everything."""
        self._newer = {}
        self._older = {}

    def _take(self, messages: list[Any]) -> None:
        for message in messages:
            if type(message.payload) is bytes:
                self.counts["reported"] += self.report(message.sender, [message.payload])

    def _send_report(self, peer_id: str, mark: bytes) -> None:
        with contextlib.suppress(NodeError):  # the sender will time out
            self._protocol.send_nowait(peer_id, TYPE, mark)

    def _remember(self, peer_id: str, mark: bytes, on_lost: Callable[[], object]) -> None:
        if len(self._newer) < _MAX_REMEMBERED:
            self._newer[peer_id, mark] = on_lost

    def _age(self) -> None:
        """Drop the older generation. It could be used to trace packets, so it is kept no longer than needed."""
        self._older = self._newer
        self._newer = {}
