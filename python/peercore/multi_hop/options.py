"""Validates the options of `MultiHopRouter`, whose docstring describes each of them.

Several defaults depend on `compat` or on other options. The router calls `HopOptions.resolved` once to fill them in,
and its parts share the result. A new option belongs in both `HopKeywords` and `HopOptions`.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, replace
from typing import Any, Protocol, TypedDict

from peercore.compat import V1_2, check_compat, side

NO_RETRY_LIMIT = 2**31 - 1
_V1_2_MAX_SENDS = 3
_DEFAULT_MAX_ACCEPTED_SENDS = 3
DEFAULT_MAX_PAYLOAD_BYTES = 4 * 2**20
_MAX_ONION_PAYLOAD_BYTES = 2_000_000
"""Leaves room in one onion request for the ids that travel with the payload."""
_REMEMBERED_S = 3600
"""How long a router remembers the ids that it has seen, unless `default_ttl` is longer. It keeps at most 100,000."""
_SIGNED_REMEMBERED_S = 7 * 86400
"""Replaces `_REMEMBERED_S` in a router that has a `verifier`."""

Resolver = Callable[[str], "str | Awaitable[str | None] | None"]
"""Peer id -> URL that `/message` is appended to, or None if it is unknown."""


class Signer(Protocol):
    """What signs messages: `peercore.identity.Identity`, or anything like it."""

    def sign(self, message: bytes, /) -> bytes:
        """Return the signature of some bytes."""


Verifier = Callable[[str, bytes, bytes], "bool | Awaitable[bool]"]
"""(sender id, signed bytes, signature) -> whether the signature is that sender's."""


class HopKeywords(TypedDict, total=False):
    """The fields of `HopOptions` as keyword arguments, for type checkers."""

    transport: Any
    privacy: str | None
    resolver: Resolver | None
    endpoint: str | None
    queue: Any
    max_retries: int | None
    confirm_timeout: float
    route_max_age: float
    clamp_incoming: bool | None
    keep_forwarded: bool | None
    save_on_stop_only: bool | None
    save_delay: float
    max_payload_bytes: int
    signer: Signer | None
    verifier: Verifier | None
    last_result: Callable[[str, str], Any] | None
    trace: int
    learn_routes: float | None
    neighbours: Callable[[], Iterable[str]] | None
    clock: Callable[[], float]
    compat: str | None


@dataclass(frozen=True)
class HopOptions:
    """Every option of a MultiHopRouter that v1.2 does not have. None selects the default, or v1.2's behaviour under
    `compat="v1.2"`."""

    transport: Any = None
    privacy: str | None = None
    resolver: Resolver | None = None
    endpoint: str | None = None
    queue: Any = None
    max_retries: int | None = None
    confirm_timeout: float = 30.0
    route_max_age: float = 3600.0
    clamp_incoming: bool | None = None
    keep_forwarded: bool | None = None
    save_on_stop_only: bool | None = None
    save_delay: float = 0.5
    max_payload_bytes: int = DEFAULT_MAX_PAYLOAD_BYTES
    signer: Signer | None = None
    verifier: Verifier | None = None
    last_result: Callable[[str, str], Any] | None = None
    trace: int = 0
    learn_routes: float | None = None
    neighbours: Callable[[], Iterable[str]] | None = None
    clock: Callable[[], float] = time.time
    compat: str | None = None

    @property
    def v1_2(self) -> bool:
        """Whether v1.2's behaviour was chosen. For resolved options."""
        return self.compat == V1_2

    @property
    def needs_python(self) -> bool:
        """Whether Python code has to see every message: the native fast path is off then."""
        return any((self.privacy, self.queue, self.signer, self.verifier, self.last_result, self.trace))

    @property
    def max_sends(self) -> int:
        """`max_retries`, or its default, with which a message waits for its hop until it expires."""
        return self.max_retries or (_V1_2_MAX_SENDS if self.v1_2 and self.queue is None else NO_RETRY_LIMIT)

    @property
    def max_accepted_sends(self) -> int:
        """How often `send_message_ex` sends a message that its hop accepts, but that is not confirmed."""
        return self.max_retries or (_DEFAULT_MAX_ACCEPTED_SENDS if self.queue is None else NO_RETRY_LIMIT)

    def resolved(self) -> HopOptions:
        """Return the options that apply. Raises ValueError naming the option."""
        v1_2 = check_compat(self.compat)
        if self.privacy not in (None, "onion"):
            raise ValueError(f"privacy must be 'onion' or None, got {self.privacy!r}")
        if self.privacy is not None and not hasattr(self.transport, "onion"):
            raise ValueError("privacy='onion' needs a peercore.Node as the transport")
        if self.privacy is not None and self.learn_routes is not None:
            raise ValueError("privacy and learn_routes are mutually exclusive: neighbours would learn the destinations")
        if self.resolver is not None and self.endpoint is not None:
            raise ValueError("resolver and endpoint are mutually exclusive")
        for name in ("confirm_timeout", "route_max_age", "save_delay", "max_payload_bytes"):
            if not getattr(self, name) > 0:
                raise ValueError(f"{name} must be positive, got {getattr(self, name)!r}")
        if self.learn_routes is not None and not self.learn_routes > 0:
            raise ValueError(f"learn_routes must be positive, or None, got {self.learn_routes!r}")
        if self.max_retries is not None and self.max_retries < 1:
            raise ValueError(f"max_retries must be at least 1, got {self.max_retries!r}")
        max_payload_bytes = (
            min(self.max_payload_bytes, _MAX_ONION_PAYLOAD_BYTES) if self.privacy else self.max_payload_bytes
        )
        uses_v1_2_url = v1_2 and self.resolver is None and self.transport is None  # a node knows where its peers are
        return replace(
            self,
            endpoint=self.endpoint or ("http://localhost:8000" if uses_v1_2_url else None),
            clamp_incoming=not v1_2 if self.clamp_incoming is None else self.clamp_incoming,
            keep_forwarded=v1_2 if self.keep_forwarded is None else self.keep_forwarded,
            save_on_stop_only=v1_2 if self.save_on_stop_only is None else self.save_on_stop_only,
            max_payload_bytes=max_payload_bytes,
            compat=side(v1_2),
        )

    def forwarding(self, max_queue_size: int, default_ttl: int) -> dict[str, Any]:
        """Return the configuration that `_core.HopForwarding` takes. For resolved options."""
        return {
            "max_queue_size": max_queue_size,
            "default_ttl": default_ttl,
            "max_retries": self.max_sends,
            "max_accepted_sends": self.max_accepted_sends,
            "confirm_timeout": self.confirm_timeout,
            "route_max_age": self.route_max_age,
            "clamp_incoming": self.clamp_incoming,
            "keep_forwarded": self.keep_forwarded,
            "has_copies": self.queue is not None,
            "sign_confirmations": self.signer is not None,
            # A signed message can be replayed until it expires, so its id must be remembered for longer.
            "remember": max(_SIGNED_REMEMBERED_S if self.verifier is not None else _REMEMBERED_S, default_ttl),
            "single_attempt": self.v1_2 and self.max_retries is None,
            "v1_2": self.v1_2,
        }
