"""Splits a large fleet into groups, of which `MessageRouter.call` ranks one at a time.

Ranking 1,000 agents costs several times as much as the HTTP request that follows. The least busy of 64 is almost
always as idle as the least busy of all.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

MIN_GROUP_SIZE = 64


def in_groups(agents: list[Any]) -> Iterator[list[Any]]:
    """Yield each agent once, in groups that begin with a random one. There must be enough agents for a group."""
    from peercore.base import randomness  # slow to import

    count = len(agents) // MIN_GROUP_SIZE
    first = randomness.source.randrange(count)
    for number in range(first, first + count):
        # Agents that registered together often fail together, so neighbours go into different groups.
        yield agents[number % count :: count]
