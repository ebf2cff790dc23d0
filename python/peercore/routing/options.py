"""Validates the options of a `MessageRouter`, whose docstring explains each one.

The router's constructor creates `RouterOptions` from its arguments, and keeps the result of `resolved`.
"""

from __future__ import annotations

from dataclasses import dataclass

from peercore.base.options import check_choice
from peercore.compat import V1_2, check_compat

# The values of the `anycast` option.
RANKED = "ranked"
FIRST = "first"
ROUND_ROBIN = "round_robin"
# The numbers of `Balancer::Policy` for them.
LEAST_BUSY = 0
POLICIES = {RANKED: LEAST_BUSY, FIRST: 1, ROUND_ROBIN: 2}


@dataclass(frozen=True)
class RouterOptions:
    """Every option of a MessageRouter that v1.2 does not have. `compat="v1.2"` overrides them all."""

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
        if check_compat(self.compat):
            # v1.2's behaviour, in the order of the fields above. It remembers every id forever, even after a failure,
            # so `dedup_max_ids` is unused. It raises transport errors, and tries only the first anycast candidate. It
            # multicasts to itself too, sends to one peer at a time, and ignores the routing table.
            return RouterOptions(True, None, 0, True, FIRST, False, True, 1, False, V1_2)
        check_choice("anycast", self.anycast, (RANKED, FIRST, ROUND_ROBIN))
        if self.dedup_ttl is not None and not self.dedup_ttl >= 0:
            raise ValueError(f"dedup_ttl must be None or at least 0, got {self.dedup_ttl!r}")
        for name in ("dedup_max_ids", "multicast_concurrency"):
            if getattr(self, name) < 1:
                raise ValueError(f"{name} must be at least 1, got {getattr(self, name)!r}")
        return self

    @property
    def v1_2(self) -> bool:
        """Whether results are to look as v1.2's do."""
        return self.compat == V1_2
