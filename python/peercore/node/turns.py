"""Whoever finds a peer's send queue full waits, and is served in the order of coming."""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from typing import TypeVar

from peercore import _core
from peercore.base.waiting import wait_for
from peercore.node.errors import SendQueueFull

_Result = TypeVar("_Result")

Turn = asyncio.Future[None]
"""A place in a line; done when it is the first one."""


class Turns:
    """The lines before the queues of all peers of a node. Belongs to its event loop.

    patient: False lets nobody wait. most_bytes: what may wait for a peer, for those who are told so.
    """

    def __init__(self, patient: bool, most_bytes: int) -> None:
        self._patient = patient
        self._most_bytes = most_bytes
        self.lines: dict[str, OrderedDict[Turn, None]] = {}
        """By peer, where anybody waits."""

    def enter(self, peer_id: str) -> Turn:
        """Return a place at the end of the line, for `take` or `leave`. Raises SendQueueFull where nobody waits."""
        if not self._patient:
            raise self.full(peer_id)
        turn: Turn = asyncio.get_running_loop().create_future()
        line = self.lines.setdefault(peer_id, OrderedDict())
        if not line:
            turn.set_result(None)
        line[turn] = None
        return turn

    def leave(self, peer_id: str, turn: Turn) -> None:
        """Let the next one come. Does nothing for who has left."""
        line = self.lines.get(peer_id)
        if line is None or turn not in line:
            return
        del line[turn]
        if not line:
            del self.lines[peer_id]
        elif not (first := next(iter(line))).done():
            first.set_result(None)

    async def take(
        self, core: _core.Node, peer_id: str, attempt: Callable[[], _Result | None], turn: Turn | None = None
    ) -> _Result:
        """Return what `attempt()` returns as soon as that is not None. It is called when it is the caller's turn.

        turn: the caller's place, if it has one. Raises SendQueueFull where nobody waits.
        """
        turn = turn or self.enter(peer_id)
        try:
            await turn
            while (result := attempt()) is None:
                await core.room(peer_id)
            return result
        finally:
            self.leave(peer_id, turn)

    async def take_within(
        self, core: _core.Node, peer_id: str, attempt: Callable[[], _Result | None], timeout: float
    ) -> _Result:
        """As `take`, for `timeout` seconds at most. Raises asyncio.TimeoutError."""
        turn = self.enter(peer_id)  # now: others may come before the task runs that `wait_for` makes
        try:
            return await wait_for(self.take(core, peer_id, attempt, turn), timeout)
        finally:
            self.leave(peer_id, turn)

    def full(self, peer_id: str) -> SendQueueFull:
        """Return what is raised for want of room."""
        return SendQueueFull(f"the send queue for the peer {peer_id} is full (max_queue_bytes={self._most_bytes})")
