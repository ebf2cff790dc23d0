"""The route of one onion message, and its pending response."""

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

RETRY_AFTER_S = 1.0
MAX_DELAY_S = 60


@dataclass(frozen=True)
class Route:
    """How a message is to travel."""

    destination: Card
    hops: int
    path: Sequence[str] | None
    delay: float

    def __post_init__(self) -> None:
        if not 0 <= self.delay <= MAX_DELAY_S:
            raise ValueError(f"delay must be from 0 to {MAX_DELAY_S:g} seconds, not {self.delay!r}")

    @property
    def retry_after(self) -> float:
        """Seconds without a response after which a message is sent again: three times what delays take on average."""
        relays = self.hops if self.path is None else len(self.path)
        return RETRY_AFTER_S + 3 * 2 * relays * self.delay


@dataclass(frozen=True)
class ReturnPath:
    """One reply block. `relays` are those of both directions; `timed`: whether its latency is down to them."""

    response: PendingResponse
    keys: _core.ReplyKeys
    relays: set[str]
    sent: float
    timed: bool


class PendingResponse:
    """A response that a caller waits for. It may come in pieces."""

    def __init__(self) -> None:
        self.body: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self._pieces = Assembly()
        self.undo: list[Callable[[], object]] = []
        """Each withdraws packets of the request that have not left this node."""

    def withdraw(self) -> None:
        """Withdraw the packets that have not left."""
        while self.undo:
            self.undo.pop()()

    def fail(self, error: NodeError) -> None:
        """Give up waiting."""
        self.withdraw()
        if not self.body.done() and not self.body.get_loop().is_closed():
            self.body.set_exception(error)

    def add(self, content: bytes) -> None:
        """Take a piece. Raises ValueError if it is malformed."""
        whole = self._pieces.add(content)
        if whole is not None and not self.body.done():
            self.body.set_result(whole[1])


def hop_of(card: Card, delay: float) -> Hop:
    """Return a hop in the core's form. `delay`: the mean seconds for which it holds the packet."""
    waits = int(random.SystemRandom().expovariate(1 / delay) * 1000) if delay > 0 else 0
    return bytes.fromhex(card.peer_id), card.key_number, card.key, min(waits, MAX_DELAY_S * 1000)
