"""Options of the WebSocket pool, and the keywords of `register_peer`."""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from peercore.base.options import check_int
from peercore.compat import NATIVE, V1_2, check_compat
from peercore.pool.config import WebSocketConnectionConfig

DEFAULT_MESSAGES_PER_MINUTE = 120
_FIELDS = {field.name for field in dataclasses.fields(WebSocketConnectionConfig)} - {"peer_id", "endpoint_url"}


class WebSocketPoolOptions(NamedTuple):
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


def checked(options: WebSocketPoolOptions) -> WebSocketPoolOptions:
    """Return the options, with v1.2's behaviour if `compat` says so. Raises ValueError and TypeError."""
    v1_2 = check_compat(options.compat)
    if options.max_queued_per_peer is not None:
        check_int("max_queued_per_peer", options.max_queued_per_peer, minimum=0)
    if options.max_messages_per_minute is not None:
        check_int("max_messages_per_minute", options.max_messages_per_minute)
    check_int("max_message_bytes", options.max_message_bytes)
    if options.queue_ttl is not None and not options.queue_ttl > 0:
        raise ValueError(f"queue_ttl must be seconds above 0, or None, got {options.queue_ttl!r}")
    if not 0 < options.idle_timeout < math.inf:
        raise ValueError(f"idle_timeout must be seconds above 0, got {options.idle_timeout!r}")
    if not callable(options.clock) or not callable(options.random):
        raise TypeError("clock and random must be callable")
    if not v1_2:
        return options._replace(compat=NATIVE)
    return options._replace(
        flush_on_accept=False,
        max_queued_per_peer=None,
        queue_ttl=None,
        queue_unknown_peers=True,
        max_messages_per_minute=None,
        ignore_unknown_options=True,
        compat=V1_2,
    )


def apply_options(config: WebSocketConnectionConfig, given: Mapping[str, Any], ignore_unknown: bool) -> None:
    """Set the fields that the keywords name. An unknown keyword raises TypeError, unless `ignore_unknown`."""
    if not ignore_unknown and (unknown := given.keys() - _FIELDS):
        raise TypeError(f"register_peer() got unknown options: {', '.join(sorted(unknown))}")
    for name in given.keys() & _FIELDS:
        setattr(config, name, given[name])
