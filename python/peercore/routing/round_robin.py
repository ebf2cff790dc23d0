"""Whose turn it is in an anycast by round robin."""

from __future__ import annotations

from collections.abc import Iterator


class RoundRobin:
    """The turns of the agents that have one capability.

    First attempts go to all agents in turn, so an agent that has recovered gets its share at once. Retries have a turn
    of their own, or else the agent after a failed one would get both shares.
    """

    def __init__(self) -> None:
        self._next = 0
        self._retries = 0
        self._failed: set[str] = set()

    def attempts(self, agents: list[str]) -> Iterator[str]:
        """Yield the agents to try for one message. Retries avoid those whose last send has failed."""
        position = self._next if self._next < len(agents) else 0
        self._next = position + 1
        yield (agent := agents[position])
        self._failed.intersection_update(agents)
        while agents := [each for each in agents if each != agent]:
            preferred = [each for each in agents if each not in self._failed] or agents
            self._retries += 1
            yield (agent := preferred[self._retries % len(preferred)])

    def record(self, agent: str, arrived: bool) -> None:
        """Note how a send has ended."""
        if arrived:
            self._failed.discard(agent)
        else:
            self._failed.add(agent)
