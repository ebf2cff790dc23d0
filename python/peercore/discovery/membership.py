"""Connects the DHT with the node's membership (`peercore.members`), which needs a first contact to join.

Each member publishes the reserved capability `MEMBER`. After each publication, `Discovery` looks up other such nodes
and suggests them to the membership. In the other direction, the membership supplies the capabilities of agents.
"""

from __future__ import annotations

import asyncio
import random

from peercore.dht import Dht
from peercore.discovery import records
from peercore.members import Entry, Members

MEMBER = "peercore:members"
"""The capability of each node on which the membership runs."""
_BATCH = 8  # records looked up concurrently


def capabilities_of(entry: Entry) -> list[str]:
    """Return the capabilities of a live member's agents, ignoring malformed parts of its record."""
    match entry.sections.get("agents"):
        case [dict(offers), *_] if entry.is_living:
            lists = (each for each in offers.values() if isinstance(each, list))
            return [name for names in lists for name in names if isinstance(name, str) and name]
    return []


async def suggest_members(dht: Dht, members: Members) -> None:
    """Tell the membership of a few nodes that it does not know. It learns the others from those."""
    listed = set(await records.find_candidates(dht, MEMBER)) - {members.node.peer_id}
    unknown = [peer_id for peer_id in listed if not ((entry := members.get(peer_id)) and entry.is_living)]
    random.shuffle(unknown)
    for start in range(0, len(unknown), _BATCH):
        read = await asyncio.gather(*(records.find_record(dht, each) for each in unknown[start : start + _BATCH]))
        found = [record for record in read if record and record.addresses and MEMBER in record.capabilities]
        for record in found:
            members.suggest(record.peer_id, record.addresses)
        if found or members.neighbours:  # only an isolated node keeps searching past stale entries
            return
