"""One message to many, without a task for sends that never wait."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Any

from peercore.registry import moves

if TYPE_CHECKING:
    from peercore.routing.router import MessageRouter

_TURN_S = 0.005
"""Longest time for which sends that never wait keep the event loop busy."""


async def send_to_each(
    router: MessageRouter, message: dict[str, Any], peers: list[str], endpoints: dict[str, Any]
) -> list[str | None]:
    """Send to all of `peers`, several at a time, as `MessageRouter._send` does; what it says of each, in their order.

    They are sent one after the other in the caller's own task for as long as none waits. Once one does, tasks go on
    with the others. An exception cancels them all and is raised, if need be after the one that waited first has ended.
    endpoints: peer -> where the registry says it is. A peer that has moved there is followed.
    """
    service = router._peer_service
    following = bool(endpoints) and not router._options.v1_2
    if following and hasattr(type(service), "speaks_links"):  # a Node, which keeps the addresses that it was given
        for peer in peers:
            if isinstance(endpoints.get(peer), str) and peer in service.peers:
                moves.follow(service, peer, endpoints[peer])
    reasons = await _send_all(router, message, peers, endpoints)
    if reasons.count(None) == len(peers) or not following:
        return reasons

    async def send(moved: list[str]) -> list[bool]:
        return [reason is None for reason in await _send_all(router, message, moved, endpoints)]

    failed = [peer for peer, reason in zip(peers, reasons, strict=True) if reason is not None]
    reached = await moves.resend(
        service, {peer: endpoints[peer] for peer in failed if peer not in router._agents}, send
    )
    return [None if peer in reached else reason for peer, reason in zip(peers, reasons, strict=True)]


async def _send_all(
    router: MessageRouter, message: dict[str, Any], peers: list[str], endpoints: dict[str, Any]
) -> list[str | None]:
    reasons: list[str | None] = await router._send_some(message, peers, endpoints, Rest)
    while len(reasons) < len(peers):
        await asyncio.sleep(0)
        reasons += await router._send_some(message, peers[len(reasons) :], endpoints, Rest)
    return reasons


class Rest:
    """Sends to the peers that are left when a send has to wait: begins at once, in tasks that share them."""

    def __init__(
        self, router: MessageRouter, message: dict[str, Any], peers: list[str], endpoints: dict[str, Any]
    ) -> None:
        self._router, self._message, self._endpoints = router, message, endpoints
        self._reasons: list[str | None] = [None] * len(peers)
        self._rest = iter(enumerate(peers))
        self._turn_ends = 0.0
        self._tasks: list[asyncio.Task[None]] = []
        try:
            loop = asyncio.get_running_loop()
        except RuntimeError:  # another library's: `finish` sends one after the other
            return
        others = min(router._options.multicast_concurrency - 1, len(peers))
        self._tasks += [loop.create_task(self._work()) for _ in range(others)]

    async def _work(self) -> None:
        for place, peer in self._rest:
            self._reasons[place] = await self._router._send(peer, self._message, self._endpoints.get(peer))
            if time.monotonic() > self._turn_ends:
                await asyncio.sleep(0)
                self._turn_ends = time.monotonic() + _TURN_S

    async def finish(self) -> list[str | None]:
        """Join in the sending until its end, and return what `MessageRouter._send` says of each."""
        if not self._tasks:
            await self._work()
            return self._reasons
        self._tasks.append(asyncio.create_task(self._work()))
        try:
            ended, _ = await asyncio.wait(self._tasks, return_when=asyncio.FIRST_EXCEPTION)
            for task in ended:
                task.result()
        except BaseException:
            self.stop()
            await self.stopped()
            raise
        return self._reasons

    def stop(self) -> None:
        """Cancel every send."""
        for task in self._tasks:
            task.cancel()

    async def stopped(self, error: BaseException | None = None) -> None:
        """Wait until they have ended, and raise `error`, if any."""
        await asyncio.gather(*self._tasks, return_exceptions=True)
        if error is not None:
            raise error
