"""What a version of `registry.json` that another process wrote changes among the agents in memory."""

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


@dataclass
class Changes:
    """What the file of another process changes here: agents to take over by id, agents to drop, agents to keep."""

    adopted: dict[str, ServiceInfo] = field(default_factory=dict)
    heard: dict[str, datetime] = field(default_factory=dict)
    """Agents that stay as they are here, with a later heartbeat."""
    dropped: list[str] = field(default_factory=list)
    kept: list[str] = field(default_factory=list)
    """Not in the file, though they were: its writer may never have known them."""
    overruled: list[str] = field(default_factory=list)
    """Changed here and there: the change here stays."""


def merge(
    base: Mapping[str, Record],
    ours: Mapping[str, ServiceInfo],
    theirs: Document,
    removed: Mapping[str, datetime],
    announced: Container[str] = (),
    saved_heartbeats: Mapping[str, datetime] = MappingProxyType({}),
) -> Changes:
    """Decide agent by agent, from what stood in the file before (`base`), what is here and what is in the file now.

    Whatever only one side has changed stands, and so does the later heartbeat. Changed by both: the later registration,
    else ours. removed: agents removed here, by id, with the time up to which a heartbeat in the file is no sign that
    the agent has come back since. Agents missing there are dropped only if their writer knew of them (`theirs.merged`)
    and did not wrongly take them for stale. announced: agents with a change in the log that no save has confirmed; the
    file may have an earlier change of theirs. saved_heartbeats: those that versions after `base` had.

    No clock, no file; nothing passed in is changed.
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
            if before and _BUT_ADDRESS(info) != _BUT_ADDRESS(mine) == _BUT_ADDRESS(before):  # only that was announced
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
        # One that the file showed alive was unregistered, not cleaned up: its last heartbeat must not bring it back.
        shown = max(before.last_heartbeat, saved_heartbeats.get(entity_id, before.last_heartbeat))
        unchanged = same_but_heartbeat(mine, before) and aware(mine.last_heartbeat) - shown < _ALIVE
        (changes.dropped if theirs.merged and unchanged else changes.kept).append(entity_id)
    return changes


def same_but_heartbeat(one: ServiceInfo, other: ServiceInfo | None) -> bool:
    """Whether two agents of one id differ at most in their heartbeats."""
    return other is not None and _FIELDS(one) == _FIELDS(other)


def _with_heartbeat(info: ServiceInfo, mine: ServiceInfo) -> ServiceInfo:
    if aware(mine.last_heartbeat) > aware(info.last_heartbeat):
        info = copied(info)
        info.last_heartbeat = mine.last_heartbeat
    return info
