"""The sender's state for one onion message, which `OnionRouter` keeps across retries.

A message has one `Route` and one `PendingResponse`. Each attempt adds a `ReturnPath` per reply block, and all of them
lead to the same pending response, so it does not matter which attempt is answered.
"""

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
    """The routing options of a message, as given to `OnionRouter.send`."""

    destination: Card
    hops: int
    path: Sequence[str] | None
    delay: float

    def __post_init__(self) -> None:
        if not 0 <= self.delay <= MAX_DELAY_S:
            raise ValueError(f"delay must be from 0 to {MAX_DELAY_S:g} seconds, not {self.delay!r}")

    @property
    def retry_after(self) -> float:
        """The seconds before the first retry. It allows for three times the relays' mean delay in both directions."""
        relays = self.hops if self.path is None else len(self.path)
        return RETRY_AFTER_S + 3 * 2 * relays * self.delay


@dataclass(frozen=True)
class ReturnPath:
    """What the sender keeps for one reply block, to decrypt the response and to rate the relays."""

    response: PendingResponse
    keys: _core.ReplyKeys
    relays: set[str]  # the peer ids on both the forward and the return path
    sent: float  # on the event loop's clock
    timed: bool  # whether the round trip measures only the relays' speed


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
    """Return a hop for the native codec, with an exponentially distributed delay whose mean is `delay` seconds."""
    waits = int(random.SystemRandom().expovariate(1 / delay) * 1000) if delay > 0 else 0
    return bytes.fromhex(card.peer_id), card.key_number, card.key, min(waits, MAX_DELAY_S * 1000)
