"""The WebSocket pool's outgoing messages: sending one, queueing it for an absent peer, and flushing that queue."""

from __future__ import annotations

import asyncio
import json
from typing import TYPE_CHECKING, Any

from peercore import _core
from peercore.base.logs import get_logger
from peercore.base.wait_queue import WaitQueue
from peercore.pool.websocket.link import LIVE, QUEUED, Heartbeat, Link, cancel, running_loop

if TYPE_CHECKING:
    from peercore.pool.websocket.pool import WebSocketConnectionPool

logger = get_logger("services.connection_pool")


def keep(pool: WebSocketConnectionPool, peer_id: str, message: dict[str, Any]) -> None:
    """Queue a copy of a message, unless it is a ping or the peer is not registered."""
    if type(message) is Heartbeat or (peer_id not in pool._configs and not pool._options.queue_unknown_peers):
        return
    pool._message_queues[peer_id].put(_core.snapshot(message))
    pool._bound_unregistered(peer_id)


async def deliver(pool: WebSocketConnectionPool, peer_id: str, link: Link, message: dict[str, Any]) -> bool:
    """Send over this connection; False when its socket failed. Raises if the message is not JSON."""
    try:
        await link.websocket.send_json(message)
    except Exception as error:
        if isinstance(error, (TypeError, ValueError, RecursionError)) and not is_json(message):
            raise
        await pool._lost(peer_id, link, error)
        return False
    link.last_traffic = pool._options.clock()
    metrics = pool._metrics.get(peer_id)
    if metrics is not None:
        metrics.record_message()
    return True


def is_json(message: Any) -> bool:
    """Whether a message can be serialized. If not, a failed send is not the socket's fault."""
    try:
        json.dumps(message)
    except (TypeError, ValueError, RecursionError):
        return False
    return True


def begin(pool: WebSocketConnectionPool, peer_id: str, link: Link, before: asyncio.Task[None] | None) -> None:
    """Start to flush the queue of a peer that has just connected. Live messages wait for the end.

    before: the flush on the previous connection. It has to end first, as it may just have sent the oldest message.
    """
    queue = pool._message_queues[peer_id]
    if queue.waiters is None or queue.loop is not running_loop():  # the waiters of a closed loop never leave
        queue.waiters, queue.loop = WaitQueue(), running_loop()
    waiters, waiter = queue.waiters, queue.waiters.add(QUEUED)
    link.flush_task = asyncio.create_task(_flush(pool, peer_id, link, cancel(before)))
    link.flush_task.add_done_callback(lambda _: waiters.remove(waiter))


async def finished(pool: WebSocketConnectionPool, peer_id: str, flushing: asyncio.Task[None]) -> None:
    """Wait for the end of the flush, at most the peer's `connection_timeout`: the peer may have stopped reading."""
    config = pool._configs.get(peer_id)
    await asyncio.wait([flushing], timeout=10.0 if config is None else config.connection_timeout)


async def ready(pool: WebSocketConnectionPool, peer_id: str, rank: int = LIVE) -> Link | None:
    """Wait for the messages that go first, then return the peer's connection, if it has one."""
    queue = pool._message_queues.get(peer_id)
    if queue is not None and (waiters := queue.waiters) and queue.loop is running_loop():
        waiter = waiters.add(rank)
        try:
            await waiter.wait()
        finally:
            waiters.remove(waiter)
    return pool._link(peer_id)


async def _flush(pool: WebSocketConnectionPool, peer_id: str, link: Link, before: list[asyncio.Task[None]]) -> None:
    if before:
        await asyncio.wait(before)
    while pool._links.get(peer_id) is link:
        queue = pool._message_queues.get(peer_id)
        item = None if queue is None else queue.oldest()
        if queue is None or item is None:
            break
        try:
            sent = await deliver(pool, peer_id, link, item[1])
        except (TypeError, ValueError, RecursionError) as error:
            logger.warning(
                "A queued message to %s is not JSON, dropped: %s", peer_id, error, extra={"peer_id": peer_id}
            )
            sent = True
            queue.dropped += 1
        if sent:  # until then it stays: another connection may replace this one at any time
            queue.remove_sent(item)
