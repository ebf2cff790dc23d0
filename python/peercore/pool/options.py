"""Validates the options of `PooledConnectionManager`, whose docstring explains each one.

Several defaults depend on `compat`. Those options are None until the manager's constructor calls `resolved`, so a value
that the caller has set always wins.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple, TypedDict

from peercore.compat import V1_2, check_compat, side

DEFAULT_MAX_ANSWER_BYTES = 64 << 20
"""A response is held in memory. A larger one has to be read as a stream."""


class PeerKeywords(TypedDict, total=False):
    """The keyword arguments of `PooledConnectionManager.register_peer`, for type checkers."""

    max_connections: int
    max_keepalive: int
    keepalive_timeout: float
    connect_timeout: float | None
    total_timeout: float | None
    max_retries: int
    failure_threshold: int
    recovery_timeout: float
    half_open_max_calls: int

    verify: bool | None
    ca_file: str | os.PathLike[str] | None
    client_cert: str | os.PathLike[str] | None
    client_key: str | os.PathLike[str] | None
    spki_pins: str | bytes | Iterable[str | bytes | bytearray | memoryview] | None

    # The keys are `Any` because a mapping is invariant in them, and aiohttp's header names are a subclass of str.
    headers: Mapping[Any, str] | Iterable[tuple[str, str] | list[str]] | None
    read_timeout: float | None
    proxy: str | None
    unix_socket: str | os.PathLike[str] | None


class HttpPoolOptions(NamedTuple):
    """The options that v1.2 does not have. None is the default, which `compat` decides."""

    # This one may stay None after `resolved`. A 4xx then raises in every call but `request_full`.
    raise_for_status: bool | None = None
    retry_timeouts: bool | None = None
    retry_non_idempotent: bool | None = None
    retry_jitter: float | None = None
    breaker_per_attempt: bool | None = None
    ignore_unknown_options: bool | None = None
    max_answer_bytes: int = DEFAULT_MAX_ANSWER_BYTES
    trust_env: bool = False
    compat: str | None = None

    @property
    def v1_2(self) -> bool:
        """Whether v1.2's behaviour is selected. This is valid only after `resolved`."""
        return self.compat == V1_2

    def resolved(self) -> HttpPoolOptions:
        """Return a copy with the defaults filled in. An invalid option raises ValueError."""
        v1_2 = check_compat(self.compat)
        jitter = self.retry_jitter if self.retry_jitter is not None else (0.0 if v1_2 else 0.2)
        if not 0 <= jitter <= 1:
            raise ValueError(f"retry_jitter must be from 0 to 1, got {self.retry_jitter!r}")
        if self.max_answer_bytes < 1:
            raise ValueError(f"max_answer_bytes must be at least 1, got {self.max_answer_bytes!r}")
        return self._replace(
            raise_for_status=_choice(self.raise_for_status, False) if v1_2 else self.raise_for_status,
            retry_timeouts=_choice(self.retry_timeouts, not v1_2),
            retry_non_idempotent=_choice(self.retry_non_idempotent, v1_2),
            retry_jitter=jitter,
            breaker_per_attempt=_choice(self.breaker_per_attempt, v1_2),
            ignore_unknown_options=_choice(self.ignore_unknown_options, v1_2),
            compat=side(v1_2),
        )


def _choice(given: bool | None, default: bool) -> bool:
    return default if given is None else given
