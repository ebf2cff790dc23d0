"""The options of `PersistentOfflineQueue`, whose docstring explains each one.

The queue and its engine share one `QueueOptions`. The C++ engine reads its options by name, and validates those that
are not checked here, such as the size limits.
"""

from __future__ import annotations

import math
import os
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from peercore import _core
from peercore.compat import V1_2, check_compat, side

DEFAULT_MAX_PAYLOAD_BYTES = 16 * 2**20
DEFAULT_MAX_PER_RECIPIENT = 1_000_000
DEFAULT_MAX_MESSAGES = 10_000_000
RETRY_LIMIT = 1000  # the default `limit` of `get_messages_for_retry`
REPLAY_LIFETIME_S = 72 * 3600  # a replayed message expires no sooner
EXPIRY_SLICE = 500  # the expired messages that one transaction looks at to make dead letters

# The defaults with compat="v1.2".
V1_2_OPTIONS: dict[str, Any] = {
    "text_timestamps": True,
    "return_expired": True,
    "keep_failed": True,
    "retry_jitter": 0.0,
    "raise_on_corrupt": True,
    "max_payload_bytes": None,
    "max_messages_per_recipient": None,
    "max_messages": None,
}


@dataclass
class QueueOptions:
    """The keyword arguments of PersistentOfflineQueue."""

    precise_created_at: bool = False
    text_timestamps: bool = False
    return_expired: bool = False
    respect_backoff: bool = False
    lease_seconds: float | None = None
    online_batch: int = 100
    keep_failed: bool = False
    journal_mode: str | None = None
    busy_timeout: float = 5.0
    retry_jitter: float = 0.1
    strict_close: bool = False
    raise_on_corrupt: bool = False
    compact_json: bool = False
    max_payload_bytes: int | None = DEFAULT_MAX_PAYLOAD_BYTES
    max_messages_per_recipient: int | None = DEFAULT_MAX_PER_RECIPIENT
    max_bytes_per_recipient: int | None = None
    max_messages: int | None = DEFAULT_MAX_MESSAGES
    max_bytes: int | None = None
    on_full: str = "error"
    read_only: bool = False
    clock: Callable[[], float] | None = None
    compat: str | None = None
    # Not an argument. The queue's workers change it while the engine runs, as `expiry` explains.
    expiry_watch: _core.ExpiryWatch = field(default_factory=_core.ExpiryWatch, init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        """Resolve `compat`, and check what the engine does not."""
        self.compat = side(check_compat(self.compat))
        self._check_types()
        if self.lease_seconds is not None and not 0 < self.lease_seconds < math.inf:
            raise ValueError(f"lease_seconds must be positive, got {self.lease_seconds!r}")
        if self.online_batch < 1:
            raise ValueError(f"online_batch must be at least 1, got {self.online_batch}")
        if not 0 <= self.busy_timeout <= 86_400:
            raise ValueError(f"busy_timeout must be between 0 and 86400 seconds, got {self.busy_timeout!r}")

    def _check_types(self) -> None:
        for names, types, wanted in (
            (("lease_seconds",), (int, float, type(None)), "a number or None"),
            (("busy_timeout", "retry_jitter"), (int, float), "a number"),
            (("online_batch",), (int,), "an int"),
            (("journal_mode",), (str, type(None)), "a str or None"),
            (("on_full",), (str,), "a str"),
        ):
            for name in names:
                value = getattr(self, name)
                if not isinstance(value, types):
                    raise TypeError(f"{name} must be {wanted}, not {type(value).__name__}")
        if self.clock is not None and not callable(self.clock):
            raise TypeError(f"clock must be callable, not {type(self.clock).__name__}")

    @property
    def v1_2(self) -> bool:
        """Whether `compat` selects v1.2's behaviour."""
        return self.compat == V1_2

    def for_engine(self) -> dict[str, Any]:
        """Return the dict from which `_core.QueueEngine` picks its options.

        `reopen_final` lets a failure change a message that is already delivered or failed. `shared_file` creates the
        file without restricting it to its owner. An empty `vfs` selects SQLite's default file system layer.
        """
        return {**vars(self), "reopen_final": self.v1_2, "shared_file": self.v1_2, "vfs": ""}


def new_owner() -> str:
    """Return a unique name for the owner of leases."""
    return f"{os.getpid()}-{_core.new_message_id()}"
