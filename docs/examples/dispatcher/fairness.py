"""Priorities by which one tenant's backlog or bad requests make only that tenant wait."""

import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

from peercore.pool.errors import ClientError

BACKGROUND = 9  # for queued jobs, which come last

unfinished: Counter[str] = Counter()
failing_until: dict[str, float] = {}


@contextmanager
def fair_priority(tenant: str) -> Iterator[int]:
    """Yield the priority for a call in the block."""
    # Otherwise a tenant with bad requests would take every probe of a circuit breaker, and keep it open.
    is_failing = time.monotonic() < failing_until.get(tenant, 0)
    priority = 8 if is_failing else min(unfinished[tenant], 7)
    unfinished[tenant] += 1
    try:
        yield priority
        failing_until.pop(tenant, None)
    except ClientError, TimeoutError:
        failing_until[tenant] = time.monotonic() + 10
        raise
    finally:
        unfinished[tenant] -= 1
