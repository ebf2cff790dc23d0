"""The three-way merge between the agents in memory and a ``registry.json`` that another process wrote.

Overwriting the file would lose the other process's changes, and reloading it would lose ours. `merge` compares both
sides with the previous version of the file, and `AgentTable` applies the result.
"""

from __future__ import annotations

import operator
from collections.abc import Container, Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from types import MappingProxyType

from peercore.registry.registry_file import Document
from peercore.registry.service_info import Record, ServiceInfo, agent_of, aware, copied

_FIELDS = operator.attrgetter("entity_name", "endpoint", "capabilities", "registered_at", "solana_address")
_BUT_ADDRESS = operator.attrgetter("entity_name", "endpoint", "capabilities", "registered_at")
_ALIVE = timedelta(seconds=60)
"""A heartbeat this much newer than the saved one means that the other process saw a live agent as stale."""


@dataclass
class Changes:
    """The result of a merge. `adopted` has the agents to take from the file, and `dropped` the ids to remove."""

    adopted: dict[str, ServiceInfo] = field(default_factory=dict)
    heard: dict[str, datetime] = field(default_factory=dict)
    """Agents that stay as they are here, with a later heartbeat."""
    dropped: list[str] = field(default_factory=list)
    kept: list[str] = field(default_factory=list)
    """Agents that vanished from the file but stay in memory, because its writer may never have known them."""
    overruled: list[str] = field(default_factory=list)
    """Agents that both sides changed. The local change wins."""


def merge(
    base: Mapping[str, Record],
    ours: Mapping[str, ServiceInfo],
    theirs: Document,
    removed: Mapping[str, datetime],
    announced: Container[str] = (),
    saved_heartbeats: Mapping[str, datetime] = MappingProxyType({}),
) -> Changes:
    """Compare the agents in memory (`ours`) and in the file (`theirs`) with the previous file (`base`).

    A change that only one side made wins, and so does the later heartbeat. If both sides changed an agent, the later
    registration wins, and otherwise ours. An agent that is missing from the file is dropped only if the file's writer
    knew it (`theirs.merged`) and did not mistake it for stale. The function has no side effects, and reads no clock.

    - `removed` maps the agents that were removed here to a time. Only a later heartbeat in the file restores one.
    - `announced` has the agents with an unsaved change in the shared log. The file may have an older state of them.
    - `saved_heartbeats` has the heartbeats that were saved in versions of the file after `base`.
    """
    changes = Changes()
    for entity_id, info in theirs.services.items():
        entry = base.get(entity_id)
        mine = ours.get(entity_id)
        if entry is not None and entry == theirs.entries.get(entity_id):
            continue
        before = None if entry is None else agent_of(entry)
        if info in (before, mine):
            continue
        if mine is None:
            until = removed.get(entity_id)
            if until is None or aware(info.last_heartbeat) > until:
                changes.adopted[entity_id] = info
            elif not same_but_heartbeat(info, before) and entity_id not in announced:
                changes.overruled.append(entity_id)
        elif same_but_heartbeat(info, before) or same_but_heartbeat(info, mine):
            if info.last_heartbeat > aware(mine.last_heartbeat):
                changes.heard[entity_id] = info.last_heartbeat
        elif info.registered_at > aware(mine.registered_at):
            changes.adopted[entity_id] = _with_heartbeat(info, mine)
        elif entity_id in announced:
            if info.registered_at != aware(mine.registered_at):
                continue
            # If we changed only the Solana address, their change to the other fields still applies.
            if before and _BUT_ADDRESS(info) != _BUT_ADDRESS(mine) == _BUT_ADDRESS(before):
                changes.adopted[entity_id] = _with_heartbeat(info, mine)
            elif info.last_heartbeat > aware(mine.last_heartbeat):
                changes.heard[entity_id] = info.last_heartbeat
        elif same_but_heartbeat(mine, before):
            changes.adopted[entity_id] = _with_heartbeat(info, mine)
        else:
            changes.overruled.append(entity_id)
    for entity_id, entry in base.items():
        if entity_id not in ours or entity_id in theirs.services or entity_id in announced or theirs.merged is None:
            continue
        before = agent_of(entry)
        mine = ours[entity_id]
        # If the file showed the agent as alive, it was unregistered and not removed as stale. Its last heartbeat must
        # then not bring it back.
        shown = max(before.last_heartbeat, saved_heartbeats.get(entity_id, before.last_heartbeat))
        unchanged = same_but_heartbeat(mine, before) and aware(mine.last_heartbeat) - shown < _ALIVE
        (changes.dropped if theirs.merged and unchanged else changes.kept).append(entity_id)
    return changes


def same_but_heartbeat(one: ServiceInfo, other: ServiceInfo | None) -> bool:
    """Whether two agents of one id differ at most in their heartbeats."""
    return other is not None and _FIELDS(one) == _FIELDS(other)


def _with_heartbeat(info: ServiceInfo, mine: ServiceInfo) -> ServiceInfo:
    """Return `info` with the later heartbeat of the two agents, without modifying either."""
    if aware(mine.last_heartbeat) > aware(info.last_heartbeat):
        info = copied(info)
        info.last_heartbeat = mine.last_heartbeat
    return info
