"""Validates the options of a `MessageRouter`, whose docstring explains each one.

The router's constructor creates `RouterOptions` from its arguments, and keeps the result of `resolved`.
"""

from __future__ import annotations

import math
import sys
from dataclasses import dataclass, replace

from peercore.base.options import check_choice
from peercore.compat import V1_2, check_compat, side

# The values of the `anycast` option.
RANKED = "ranked"
FIRST = "first"
ROUND_ROBIN = "round_robin"
# The numbers of `Balancer::Policy` for them.
LEAST_BUSY = 0
POLICIES = {RANKED: LEAST_BUSY, FIRST: 1, ROUND_ROBIN: 2}
DEFAULT_PRIORITY = 5  # as in the queue

_FIRST_EXCEPT_IN_CALL = object()
"""Becomes `FIRST` in `resolved`. It is not in `POLICIES`, so `call`, which v1.2 lacks, keeps its default policy."""
V1_2_DEFAULTS = {
    "dedup_failed": True,
    "dedup_ttl": math.inf,  # None would discard a `dedup_max_ids` that the caller has passed
    "dedup_max_ids": sys.maxsize,
    "raise_transport_errors": True,
    "anycast": _FIRST_EXCEPT_IN_CALL,
    "multicast_self": True,
    "multicast_concurrency": 1,
}


@dataclass(frozen=True)
class RouterOptions:
    """Every option of a MessageRouter that v1.2 does not have."""

    dedup_failed: bool = False
    dedup_ttl: float | None = 3600.0
    dedup_max_ids: int = 100_000
    raise_transport_errors: bool = False
    anycast: str = RANKED
    anycast_strict_target: bool = False
    multicast_self: bool = False
    multicast_concurrency: int = 100
    use_routing_table: bool = False
    compat: str | None = None

    def resolved(self) -> RouterOptions:
        """Return the options that apply. Raises ValueError naming the option."""
        anycast = FIRST if self.anycast is _FIRST_EXCEPT_IN_CALL else self.anycast
        check_choice("anycast", anycast, (RANKED, FIRST, ROUND_ROBIN))
        if self.dedup_ttl is not None and not self.dedup_ttl >= 0:
            raise ValueError(f"dedup_ttl must be None or at least 0, got {self.dedup_ttl!r}")
        for name in ("dedup_max_ids", "multicast_concurrency"):
            if getattr(self, name) < 1:
                raise ValueError(f"{name} must be at least 1, got {getattr(self, name)!r}")
        return replace(self, anycast=anycast, compat=side(check_compat(self.compat)))

    @property
    def v1_2(self) -> bool:
        """Whether results are to look as v1.2's do."""
        return self.compat == V1_2
