"""Load balancing for ``anycast="round_robin"``.

The router keeps one `RoundRobin` for each capability. For each message, it takes agents from `attempts` until a send
succeeds or its attempts run out, and reports each outcome to `record`. The agents can change between messages.
"""

from __future__ import annotations

from collections.abc import Iterator


class RoundRobin:
    """Rotates through the agents that have one capability.

    First attempts go to all agents in turn, so an agent that has recovered gets its share at once. Retries rotate
    separately. Otherwise the agent that follows a failed one would get twice the load.
    """

    def __init__(self) -> None:
        self._next = 0  # the index of the agent for the next first attempt
        self._retries = 0  # counts all retries, and so selects the agent for the next one
        self._failed: set[str] = set()  # the agents whose last send failed

    def attempts(self, agents: list[str]) -> Iterator[str]:
        """Yield the agents to try for one message. Retries avoid those whose last send has failed."""
        position = self._next if self._next < len(agents) else 0
        self._next = position + 1
        yield (agent := agents[position])
        self._failed.intersection_update(agents)  # forget the agents that have left the registry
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
