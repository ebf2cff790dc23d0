"""Priorities by which one tenant's backlog or bad requests make only that tenant wait."""

import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TypeGuard

from peercore.pool.errors import ClientError, StatusError

BACKGROUND = 9  # for queued jobs, which come last

unfinished: Counter[str] = Counter()
failing_until: dict[str, float] = {}


def is_rejection(error: Exception) -> TypeGuard[StatusError]:
    """Return whether a healthy agent has rejected a request, such as one with too long a prompt."""
    return isinstance(error, StatusError) and error.status in (400, 413, 422)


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
    except (ClientError, TimeoutError) as error:
        if not is_rejection(error):
            failing_until[tenant] = time.monotonic() + 10
        raise
    finally:
        unfinished[tenant] -= 1
