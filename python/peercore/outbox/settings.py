"""What the user of an outbox chooses, and the functions that it supplies."""

from __future__ import annotations

import logging
import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, NamedTuple

from peercore._core import Lease
from peercore.outbox.store import Expiry, Message, SendResult, Verdict


class Health(NamedTuple):
    """What a failed send says about its recipient. ``holds.hpp`` explains pauses and stalled recipients."""

    pause_s: float = 0.0  # how long to send it nothing
    is_stalled: bool | None = None  # None if the send did not get far enough to tell
    # The recipient has not asked for the pause. `Outbox.idle` promises that every due message has been tried, so there
    # is no such pause while somebody waits in it.
    is_pause_optional: bool = False
    ends_with_delivery: bool = False  # a delivery by another send refutes the reason for the pause


class HttpRoute(NamedTuple):
    """An HTTP send in two halves, so that the native `HttpSender` can make the first, and skip the second after a 2xx.

    ``finish(begin(message), message)`` must do what the outbox's send function does.
    """

    begin: Callable[[Message], Awaitable[Any]]  # returns what the pool's `_post_once` does
    finish: Callable[[Awaitable[Any] | BaseException, Message], Awaitable[bool]]  # also takes an exception of `begin`
    pool: object | None  # if it is given, a plain row of a file is posted to it without a call of `begin`
    path: str


@dataclass(frozen=True)
class Settings:
    """How an outbox works. Times are in seconds."""

    name: str  # in leases and logs
    logger: logging.Logger
    on_result: Callable[[Message, Verdict, SendResult], Awaitable[None]]  # after an attempt was recorded
    concurrency: int  # max sends at once
    per_recipient: int = 1  # max messages claimed for one recipient, and without order also its max sends at once
    in_order: bool = True  # one send at a time to a recipient; a failed message holds back the later ones
    # Records deliveries in batches, in place of `Store.record` and `on_result`. The next send does not wait for it.
    record_deliveries: Callable[[list[Lease]], Awaitable[None]] | None = None
    lease_s: float = math.inf
    poll_s: float | None = None  # between scans for changes that the store does not announce
    cleanup_s: float | None = None
    send_timeout_s: float | None = None
    drain_timeout_s: float | None = None  # the grace period of `stop`
    claim_next: Callable[[str, Any], Message | None] | None = None  # see MemoryStore; for leases that never expire
    # Given a message, its send's exception and the time, returns the seconds to postpone it, or None for a failure.
    postponement: Callable[[Message, BaseException, float], float | None] | None = None
    health: Callable[[SendResult], Health] | None = None  # given the result of a failed send
    expiry: Expiry | None = None  # its dead letters go to `on_result`
    http_route: HttpRoute | None = None  # used only with `record_deliveries`, and without `send_timeout_s`
