"""What `Node.post` has sent, and nobody has to wait for."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Coroutine
from typing import Any

from peercore import _core
from peercore.base.logs import get_logger
from peercore.node.turns import Turn, Turns

logger = get_logger("peercore.node")


def send_some(
    core: _core.Node, peer_id: str, message_type: str, payloads: list[Any], following: int
) -> tuple[list[_core.LoopFuture], int]:
    """As `core.send_many`, with futures that may be left alone."""
    futures, following = core.send_many(peer_id, message_type, payloads, following)
    for future in futures:
        future.add_done_callback(_look_at)
    return futures, following


async def send_rest(
    core: _core.Node,
    turns: Turns,
    peer_id: str,
    message_type: str,
    payloads: list[Any],
    following: int,
    futures: list[Awaitable[Any]],
    turn: Turn | None = None,
) -> bool:
    """Send the payloads from `following` on, as there is room, and wait for these and the `futures`.

    turn: the caller's place in the peer's line, if it has one. Nobody gets between these payloads.
    """

    def attempt() -> bool | None:
        nonlocal following
        more, following = send_some(core, peer_id, message_type, payloads, following)
        futures.extend(more)
        return True if following == len(payloads) else None

    if following < len(payloads) and (peer_id in turns.lines or attempt() is None):
        await turns.take(core, peer_id, attempt, turn)
    for future in futures:  # of the few lanes
        await future
    return True


def _look_at(future: _core.LoopFuture | asyncio.Task[bool]) -> None:
    """Take note of a failure, which the loop's exception handler is told of otherwise."""
    if not future.cancelled() and (error := future.exception()) is not None:
        logger.debug("A message did not arrive: %s", error)


class Posting:
    """The calls that go on in the background. Belongs to the node's event loop."""

    def __init__(self) -> None:
        self._tasks: dict[asyncio.Task[bool], str] = {}  # or nobody would hold them
        self.counts: Counter[str] = Counter()
        """How many there are to a peer; not there when there is none."""

    def begin(self, peer_id: str, work: Coroutine[Any, Any, bool]) -> asyncio.Task[bool]:
        """Run `work`, which sends something to the peer."""
        task = asyncio.get_running_loop().create_task(work)
        self._tasks[task] = peer_id
        self.counts[peer_id] += 1
        task.add_done_callback(self._ended)
        return task

    def begin_rest(
        self,
        core: _core.Node,
        turns: Turns,
        peer_id: str,
        message_type: str,
        payloads: list[Any],
        following: int,
        futures: list[Awaitable[Any]],
    ) -> Awaitable[bool]:
        """Run `send_rest`, before all that anybody else sends to the peer from now on.

        Raises SendQueueFull for what has no room where nobody waits.
        """
        turn = turns.enter(peer_id) if following < len(payloads) else None
        task = self.begin(peer_id, send_rest(core, turns, peer_id, message_type, payloads, following, futures, turn))
        if turn is not None:  # one that was cancelled before it began stands in the line still
            task.add_done_callback(lambda _: turns.leave(peer_id, turn))
        return task

    def _ended(self, task: asyncio.Task[bool]) -> None:
        peer_id = self._tasks.pop(task)
        self.counts[peer_id] -= 1
        if not self.counts[peer_id]:
            del self.counts[peer_id]
        _look_at(task)
