"""Samples a large fleet, so that `MessageRouter.call` can find an idle agent without ranking all agents.

Ranking 1,000 agents costs several times as much as the HTTP request that follows, and no agent is less busy than an
idle one.
"""

from __future__ import annotations

from typing import Any

_MIN_SAMPLE = 64
MIN_FLEET = 2 * _MIN_SAMPLE


def sample_of(agents: list[Any]) -> list[Any]:
    """Return about 64 to 96 of at least `MIN_FLEET` agents. Each is equally likely to be among them."""
    from peercore.base import randomness  # slow to import

    step = len(agents) // _MIN_SAMPLE  # agents that registered together often fail together
    return agents[randomness.source.randrange(step) :: step]
