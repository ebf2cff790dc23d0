"""The types of a `Node`'s options, for a class that takes them as ``**options`` and passes them on.

Type checkers cannot see through such forwarding, so the keywords of `Node` are repeated here. A test compares the two.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from datetime import timedelta
from typing import TYPE_CHECKING, TypedDict

if TYPE_CHECKING:
    from peercore.queue.offline_queue import PersistentOfflineQueue


class NodeKeywords(TypedDict, total=False):
    """The keyword-only arguments of `Node`, except ``allow``. Limits are floats because `math.inf` turns one off."""

    queue_policy: str
    max_queue_bytes: float
    max_handlers: float
    connection_timeout: float | timedelta
    keep_alive_interval: float | timedelta
    answer_timeout: float | timedelta
    max_idle_time: float | timedelta
    max_connections_per_peer: float
    max_peers: float
    max_links_per_source: float
    give_up_after: float | timedelta
    max_message_rate: float
    queue: PersistentOfflineQueue | None
    spin_us: float
    tls_certificate: str | os.PathLike[str] | None
    onion_relay: bool
    shared_memory: bool
    network_key: bytes | bytearray | memoryview | None
    relays: str | Iterable[str] | None
    upnp: bool
    stun: str | Iterable[str] | None
    turn: str | Iterable[str] | None
    max_bandwidth: float | None
    shared_compression: bool
