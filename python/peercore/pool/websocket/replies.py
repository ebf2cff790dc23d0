"""Decides what an outgoing connection does with received messages that nobody reads.

A connection normally pauses reading at 256 unread messages, which applies backpressure to the peer. Pings and close
frames arrive on the same stream, so a paused connection misses those too. The server then closes it, and what we send
meanwhile is lost. A program that only sends would reach that state after 256 replies. It may also be a program that
starts to receive later, so its replies are kept unless it has asked for them to be discarded.

The peer                            The connection
----------------------------------  -------------------------------------------------------------
has `discard_replies`               counts each message and drops it
has never been received from        reads ahead up to `MAX_UNREAD_BYTES`, then pauses and warns
has been received from              pauses at the usual limit
"""

from __future__ import annotations

from functools import partial

from peercore.pool.failure_log import logger
from peercore.pool.websocket.link import Link, running_loop
from peercore.pool.websocket.peer import Peer

MAX_UNREAD_BYTES = 16 << 20
"""The limit for one peer, including what its closed connections still hold."""


def apply_reply_policy(peer: Peer) -> None:
    """Set up the peer's connection as in the table. Does nothing for an accepted socket, or from another loop."""
    link = peer.link
    if link is None or link.redial is None or link.loop is not running_loop():
        return
    link.discards_replies = peer.discard_replies and peer.handler is None
    if link.discards_replies:
        peer.unread_links = ()
        link.websocket.discard_messages(partial(peer.record_received, link, None))
        return
    link.websocket.keep_messages()
    if peer.has_receiver:
        link.websocket.read_ahead(0)
    else:
        kept = sum(each.websocket.unread_bytes for each in peer.unread_links)
        link.websocket.read_ahead(max(MAX_UNREAD_BYTES - kept, 1), partial(_warn_of_pause, peer.id))


def warn_if_abandoned(peer: Peer, link: Link) -> None:
    """Warn once about a paused connection whose receiver has read nothing for as long as a ping waits."""
    if peer.has_receiver and peer.handler is None and not link.is_abandoned:
        link.is_abandoned = True
        _warn_of_pause(peer.id)


def _warn_of_pause(peer_id: str) -> None:
    logger.warning(
        "Paused reading from the WebSocket of %s, because its messages are not being received. If the peer closes the "
        "connection, sent messages can be lost. Call receive_message, or register the peer with a message handler or "
        "with discard_replies=True",
        peer_id,
        extra={"peer_id": peer_id},
    )
