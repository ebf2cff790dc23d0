"""Backpressure for senders: waiting for room in a peer's send queue, in FIFO order.

The send queues themselves are in the core, which declines a message that does not fit. If blocked senders all retried
at once, their messages would be reordered. They therefore line up here, and only the first one retries. A new sender
must check `SendQueues.waiters` before it tries the core.
"""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

from peercore import _core
from peercore.base import clock
from peercore.base.logs import get_logger
from peercore.base.wait_queue import Waiter, WaitQueue
from peercore.node.arguments import DEFAULT_OPTIONS, SendOptions
from peercore.node.errors import SendQueueFull

logger = get_logger("peercore.node")


def key_of(peer_id: str, priority: int) -> str:
    """Return the key of a send queue. That of normal messages is the peer id, which the native fast paths look up."""
    return peer_id if priority == DEFAULT_OPTIONS.priority else f"{peer_id} {priority}"


def wait_until[Result](end: float, work: Awaitable[Result]) -> Awaitable[Result]:
    """As `wait_for`, with a time on the monotonic clock; infinity for no limit."""
    return work if end == math.inf else asyncio.wait_for(work, max(end - clock.monotonic(), 0.0))


class SendQueues:
    """The waiters for the send queue of each peer and priority, and the posts that go on in the background.

    Belongs to one event loop. Unless `blocking`, a sender that would wait gets SendQueueFull, which names `max_bytes`.
    """

    def __init__(self, blocking: bool = True, max_bytes: int = 0) -> None:
        self._blocking = blocking
        self.max_bytes = max_bytes
        self.waiters: dict[str, WaitQueue] = {}  # by `key_of`; a queue without waiters has no entry
        self.posting: Counter[str] = Counter()  # the number of background posts, by peer id
        self._tasks: dict[asyncio.Task[bool], str] = {}  # the loop holds tasks only weakly
        self._queued_posts: set[_core.LoopFuture] = set()  # those that need no task, until they are acknowledged

    def clear(self) -> None:
        """Forget the waiters and tasks of a closed loop."""
        for table in (self.waiters, self.posting, self._tasks, self._queued_posts):
            table.clear()

    def full(self, peer_id: str) -> SendQueueFull:
        """Return the error for a full queue."""
        return SendQueueFull(f"the send queue for the peer {peer_id} is full (max_queue_bytes={self.max_bytes})")

    def add(self, peer_id: str, priority: int = DEFAULT_OPTIONS.priority) -> Waiter:
        """Return a new waiter at the end of the peer's wait queue. Raises SendQueueFull."""
        if not self._blocking:
            raise self.full(peer_id)
        return self.waiters.setdefault(key_of(peer_id, priority), WaitQueue()).add()

    def remove(self, peer_id: str, waiter: Waiter, priority: int = DEFAULT_OPTIONS.priority) -> None:
        """Remove a waiter from the wait queue, if it is still there."""
        if (queue := self.waiters.get(key := key_of(peer_id, priority))) is not None:
            queue.remove(waiter)
            if not queue:
                del self.waiters[key]

    async def retry[Result](
        self,
        core: _core.Node,
        peer_id: str,
        attempt: Callable[[], Result | None],
        waiter: Waiter | None = None,
        priority: int = DEFAULT_OPTIONS.priority,
    ) -> Result:
        """Wait to be first, then call `attempt` whenever there is more room, until it returns something."""
        waiter = waiter or self.add(peer_id, priority)
        try:
            await waiter.wait()
            while (result := attempt()) is None:
                await core.room(peer_id)
            return result
        finally:
            self.remove(peer_id, waiter, priority)

    async def retry_until[Result](
        self, end: float, core: _core.Node, peer_id: str, attempt: Callable[[], Result | None], priority: int
    ) -> Result:
        """As `retry`, but raises TimeoutError at `end`, as in `wait_until`."""
        waiter = self.add(peer_id, priority)  # take a place now, as others may come before `wait_for`'s task runs
        try:
            return await wait_until(end, self.retry(core, peer_id, attempt, waiter, priority))
        finally:
            self.remove(peer_id, waiter, priority)

    def in_background(self, peer_id: str, work: Coroutine[Any, Any, bool]) -> asyncio.Task[bool]:
        """Run a post whose result may be ignored."""
        task = asyncio.create_task(work)
        self._tasks[task] = peer_id
        self.posting[peer_id] += 1
        task.add_done_callback(self._on_done)
        return task

    def note_queued(self, post: _core.LoopFuture) -> _core.LoopFuture:
        """Let `drain` wait for a post that the core has taken whole."""
        self._queued_posts.add(post)
        post.add_done_callback(self._queued_posts.discard)
        return post

    async def drain(self, timeout: float) -> None:
        """Wait for the posts, which may have no caller left. A core that leaves sends only over its open links."""
        posts: set[Any] = {*self._queued_posts, *self._tasks}
        if posts:
            _, unfinished = await asyncio.wait(posts, timeout=max(timeout, 0.0))
            if unfinished:
                logger.warning("The node stops, although %d of its posts are not acknowledged", len(unfinished))

    def _on_done(self, task: asyncio.Task[bool]) -> None:
        peer_id = self._tasks.pop(task)
        self.posting[peer_id] -= 1
        if not self.posting[peer_id]:
            del self.posting[peer_id]
        _log_failure(task)


class Batch:
    """Messages of one type that go to a peer in order, with no other sender's between them."""

    def __init__(
        self,
        core: _core.Node,
        queues: SendQueues,
        peer_id: str,
        message_type: str,
        payloads: list[Any],
        options: SendOptions = DEFAULT_OPTIONS,
    ) -> None:
        self._core = core
        self._queues = queues
        self._peer_id = peer_id
        self._type = message_type
        self._payloads = payloads
        self._options = options
        self._next = 0  # the index of the first payload that is not queued yet
        self._futures: list[_core.LoopFuture] = []  # one for each lane and attempt

    async def send(self) -> bool:
        """Send the messages, and wait until the peer has them."""
        priority = self._options.priority
        if self._payloads and (key_of(self._peer_id, priority) in self._queues.waiters or not self._attempt()):
            return await self._finish(self._queues.add(self._peer_id, priority))
        return await self._finish(None)

    def post(self) -> Awaitable[bool]:
        """Queue the messages that fit, and the rest in the background. Raises SendQueueFull rather than overtake."""
        peer_id = self._peer_id
        queues = self._queues
        if peer_id in queues.waiters:
            raise queues.full(peer_id)
        if self._attempt(waits=False):
            if len(self._futures) == 1:
                return queues.note_queued(self._futures[0])
            return queues.in_background(peer_id, self._finish(None))
        waiter = queues.add(peer_id)
        task = queues.in_background(peer_id, self._finish(waiter))
        task.add_done_callback(lambda _: queues.remove(peer_id, waiter))  # the task may never start
        return task

    def _attempt(self, waits: bool = True) -> bool | None:
        """Queue as many payloads as fit. Return True if all are queued, or else None, as `SendQueues.retry` expects."""
        futures, self._next = self._core.send_many(
            self._peer_id, self._type, self._payloads, self._next, *self._options, waits
        )
        for future in futures:
            future.add_done_callback(_log_failure)
        self._futures += futures
        return self._next == len(self._payloads) or None

    async def _finish(self, waiter: Waiter | None) -> bool:
        """Queue the remaining payloads if there is a `waiter`, and then wait for all acknowledgements."""
        if waiter is not None:
            await self._queues.retry(self._core, self._peer_id, self._attempt, waiter, self._options.priority)
        for future in self._futures:
            await future
        return True


def _log_failure(future: _core.LoopFuture | asyncio.Task[bool]) -> None:
    """Retrieve the exception, which would otherwise go to the loop's exception handler."""
    if not future.cancelled() and (error := future.exception()) is not None:
        logger.debug("A message did not arrive: %s", error)
