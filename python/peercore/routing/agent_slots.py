"""Asks an application's function how many jobs each agent can run at once, and remembers its answers."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from peercore.base.log_throttle import LogThrottle
from peercore.base.logs import get_logger
from peercore.base.options import check_int
lazy from peercore.registry.entry import RegistryEntry

logger = get_logger("services.message_router")


@dataclass(slots=True)
class _Answer:
    content: object  # of the entry that it is for
    slots: int | None
    was_listed: bool = True  # since the last sweep


class AgentSlots:
    """The results of `HttpPeerService`'s ``slots``, where None stands for the default."""

    def __init__(self, function: Callable[[Any], int | None]) -> None:
        self._function = function
        self._answers: dict[str, _Answer] = {}
        self._throttle = LogThrottle(3, 60.0)

    def of_entry(self, entry: Any) -> int | None:
        """Return the slots for a registry's entry. The function runs only if the entry is new or has changed."""
        answer = self._answers.get(entry.entity_id)
        content = _content_of(entry)
        if answer is None or answer.content != content:
            answer = self._answers[entry.entity_id] = _Answer(content, self._ask(entry))
        answer.was_listed = True
        return answer.slots

    def of_agent(self, agent_id: str) -> int | None:
        """Return the slots for an agent's latest entry."""
        answer = self._answers.get(agent_id)
        return None if answer is None else answer.slots

    def sweep(self) -> None:
        """Forget the agents that have not been listed since the last sweep."""
        self._answers = {agent_id: answer for agent_id, answer in self._answers.items() if answer.was_listed}
        for answer in self._answers.values():
            answer.was_listed = False

    def _ask(self, entry: Any) -> int | None:
        try:
            slots = self._function(entry)
            return None if slots is None else check_int("its result", slots)
        except Exception as error:
            if self._throttle.admit() is not None:
                text = "Agent %r gets the default max_connections, because the function `slots` has failed: %r"
                logger.warning(text, entry.entity_id, error, extra={"peer_id": entry.entity_id})
            return None


def _content_of(entry: Any) -> object:
    """Return a snapshot of an entry that a heartbeat does not change."""
    if isinstance(entry, RegistryEntry):
        return entry.entity_name, entry.endpoint, *entry.capabilities
    if not hasattr(entry, "__dict__"):
        return entry if isinstance(entry, tuple) else object()  # nothing shows that such an entry is unchanged
    return [
        value.copy() if isinstance(value, (list, dict, set)) else value
        for name, value in vars(entry).items()
        if name != "last_heartbeat"
    ]
