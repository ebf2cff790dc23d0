"""Options of the WebSocket pool, and the keywords of `register_peer`.

The pool's constructor creates `WebSocketPoolOptions`, which validates the values.
"""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Callable, Mapping
from typing import Any, TypedDict

from peercore.base.options import check_int
from peercore.compat import check_compat, side
from peercore.pool.config import WebSocketConnectionConfig

DEFAULT_MESSAGES_PER_MINUTE = 120
_FIELDS = {field.name for field in dataclasses.fields(WebSocketConnectionConfig)} - {"peer_id", "endpoint_url"}


@dataclasses.dataclass(eq=False, repr=False)
class WebSocketPoolOptions:
    """Everything beyond v1.2's three constructor arguments; `WebSocketConnectionPool` explains each."""

    flush_on_accept: bool
    max_queued_per_peer: int | None
    queue_ttl: float | None
    queue_unknown_peers: bool
    max_messages_per_minute: int | None
    ignore_unknown_options: bool
    idle_timeout: float
    max_message_bytes: int
    clock: Callable[[], float]
    random: Callable[[], float]
    compat: str | None

    def __post_init__(self) -> None:
        if self.max_queued_per_peer is not None:
            check_int("max_queued_per_peer", self.max_queued_per_peer, minimum=0)
        if self.max_messages_per_minute is not None:
            check_int("max_messages_per_minute", self.max_messages_per_minute)
        check_int("max_message_bytes", self.max_message_bytes)
        if self.queue_ttl is not None and not self.queue_ttl > 0:
            raise ValueError(f"queue_ttl must be seconds above 0, or None, got {self.queue_ttl!r}")
        if not 0 < self.idle_timeout < math.inf:
            raise ValueError(f"idle_timeout must be seconds above 0, got {self.idle_timeout!r}")
        if not callable(self.clock) or not callable(self.random):
            raise TypeError("clock and random must be callable")
        self.compat = side(check_compat(self.compat))


class WebSocketPeerKeywords(TypedDict, total=False):
    """The keyword arguments of `WebSocketConnectionPool.register_peer`, for type checkers."""

    reconnect_interval: float
    max_reconnect_attempts: float  # may be `math.inf`
    heartbeat_interval: float | None
    connection_timeout: float | None
    failure_threshold: int
    recovery_timeout: float
    half_open_max_calls: int
    max_messages_per_minute: int | None
    discard_replies: bool  # not a field of the configuration, which must keep those of v1.2


def apply_options(config: WebSocketConnectionConfig, given: Mapping[str, Any], ignore_unknown: bool) -> None:
    """Set the fields that the keywords name. An unknown keyword raises TypeError, unless `ignore_unknown`."""
    if not ignore_unknown and (unknown := given.keys() - _FIELDS):
        raise TypeError(f"register_peer() got unknown options: {', '.join(sorted(unknown))}")
    for name in given.keys() & _FIELDS:
        setattr(config, name, given[name])
