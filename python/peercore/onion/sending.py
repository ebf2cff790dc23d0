"""One message on its way: how it is to travel, and what waits for what comes back."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from peercore import _core
from peercore.node.errors import NodeError
from peercore.onion.cards import Card
from peercore.onion.circuits import Hop
from peercore.onion.contents import Assembly

PATIENCE_S = 1.0
LONGEST_DELAY_S = 60


@dataclass(frozen=True)
class Way:
    """How a message is to travel."""

    destination: Card
    hops: int
    path: Sequence[str] | None
    delay: float

    def __post_init__(self) -> None:
        if not 0 <= self.delay <= LONGEST_DELAY_S:
            raise ValueError(f"delay must be from 0 to {LONGEST_DELAY_S:g} seconds, not {self.delay!r}")

    @property
    def patience(self) -> float:
        """Seconds without an answer after which a message is sent again: three times what delays take on average."""
        relays = self.hops if self.path is None else len(self.path)
        return PATIENCE_S + 3 * 2 * relays * self.delay


@dataclass(frozen=True)
class Sending:
    """One way on which a piece of an answer may come back. relays: there and back. timed: whether it says something
    about them how long that takes."""

    awaited: Awaited
    keys: _core.ReplyKeys
    relays: set[str]
    sent: float
    timed: bool


class Awaited:
    """An answer that somebody waits for, in whatever pieces it comes."""

    def __init__(self) -> None:
        self.body: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self._pieces = Assembly()
        self.undo: list[Callable[[], object]] = []
        """Each withdraws packets of the question that have not left this node."""

    def withdraw(self) -> None:
        """Let nothing of the question leave any more."""
        while self.undo:
            self.undo.pop()()

    def fail(self, error: NodeError) -> None:
        """Nothing comes any more."""
        self.withdraw()
        if not self.body.done():
            self.body.set_exception(error)

    def add(self, content: bytes) -> None:
        """Take a piece. Raises ValueError for what is none."""
        whole = self._pieces.add(content)
        if whole is not None and not self.body.done():
            self.body.set_result(whole[1])


def hop_of(card: Card, delay: float) -> Hop:
    """Return a node as the core takes those of a path. delay: mean of the seconds for which it keeps the packet."""
    waits = int(random.SystemRandom().expovariate(1 / delay) * 1000) if delay > 0 else 0
    return bytes.fromhex(card.peer_id), card.key_number, card.key, min(waits, LONGEST_DELAY_S * 1000)
