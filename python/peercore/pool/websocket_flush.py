"""Messages on their way out of the WebSocket pool: one at a time, into the queue of an absent peer, and from it."""

from __future__ import annotations

import asyncio
import json
from typing import TYPE_CHECKING, Any

from peercore import _core
from peercore.base.logs import get_logger
from peercore.pool.websocket_link import LIVE, QUEUED, Heartbeat, Line, Link, cancel, running_loop

if TYPE_CHECKING:
    from peercore.pool.websocket_pool import WebSocketConnectionPool

logger = get_logger("services.connection_pool")


def keep(pool: WebSocketConnectionPool, peer_id: str, message: dict[str, Any]) -> None:
    """Put a copy of a message into the peer's queue; not pings, and not for ids that nobody registered."""
    if type(message) is Heartbeat or (peer_id not in pool._configs and not pool._options.queue_unknown_peers):
        return
    pool._message_queues[peer_id].put(_core.snapshot(message))
    pool._bound_unregistered(peer_id)


async def deliver(pool: WebSocketConnectionPool, peer_id: str, link: Link, message: dict[str, Any]) -> bool:
    """Send over this connection; False when its socket failed. Raises what tells that the message is not JSON."""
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
    """Tell whether a message has a JSON text: if not, no socket is to blame that it was not sent."""
    try:
        json.dumps(message)
    except (TypeError, ValueError, RecursionError):
        return False
    return True


def begin(pool: WebSocketConnectionPool, peer_id: str, link: Link, before: asyncio.Task[None] | None) -> None:
    """Send what waits for a peer that has just connected; live messages wait for the end of it.

    before: the same on the connection that was there, which ends first: it may just have sent the oldest message.
    """
    queue = pool._message_queues[peer_id]
    if queue.line.loop is not running_loop():
        queue.line = Line()
    line, place = queue.line, queue.line.enter(QUEUED)
    link.flushing = asyncio.create_task(_flush(pool, peer_id, link, cancel(before)))
    link.flushing.add_done_callback(lambda _: line.leave(place))


async def finished(pool: WebSocketConnectionPool, peer_id: str, link: Link) -> None:
    """Wait for the end of the flush, at most the peer's `connection_timeout`: a peer may read no further for now."""
    config = pool._configs.get(peer_id)
    if link.flushing is not None:
        await asyncio.wait([link.flushing], timeout=10.0 if config is None else config.connection_timeout)


async def ready(pool: WebSocketConnectionPool, peer_id: str, rank: int = LIVE) -> Link | None:
    """Return a peer's connection, None without one, when all messages that come before have had their turn."""
    queue = pool._message_queues.get(peer_id)
    if queue is not None and queue.line and queue.line.loop is running_loop():
        await queue.line.turn(rank)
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
        if sent:  # until then it stays: another connection may take the place of this one at any time
            queue.remove_sent(item)
