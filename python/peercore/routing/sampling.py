"""Samples a large fleet, so that `MessageRouter.call` can find an idle agent without ranking all agents.

Ranking 1,000 agents costs several times as much as the HTTP request that follows, and no agent is less busy than an
idle one.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

lazy from peercore.base import randomness

_MIN_SAMPLE = 64
MIN_FLEET = 2 * _MIN_SAMPLE


def sample_if_idle(agents: list[Any], is_idle: Callable[[str], bool]) -> list[Any]:
    """Return a random sample of about 64 to 96 agents, or all `agents` if that sample has no idle one.

    There must be at least `MIN_FLEET` agents. Each is equally likely to be in the sample.
    """
    step = len(agents) // _MIN_SAMPLE  # agents that registered together often fail together
    sample = agents[randomness.source.randrange(step) :: step]
    return sample if any(is_idle(each.entity_id) for each in sample) else agents
