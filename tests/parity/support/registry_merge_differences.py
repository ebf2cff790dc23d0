"""Where merging differs from v1.2 on purpose: stamps, and which of two states holds.

In the form of registry_differences.py.
"""

from __future__ import annotations

import itertools
import random
from typing import Any

from difference import Difference
from registry_differences import gossip, register
from registry_sides import Side, ago, fields_of, now_ms


async def _restart(side: Side) -> Any:
    """What peers make of the first registration after a restart."""
    peer = side.registry("peer")
    gossip(peer, side.entry(node_id="n", version=5, vector_clock=side.clock(n=5), hlc=(now_ms() - 9000, 0)), sender="n")
    gossip(peer, await register(side.registry("n"), endpoint="http://restarted"), sender="n")
    return peer.get_entry("x").endpoint


async def _counter_after_restart(side: Side) -> Any:
    """The version that a node gives after it has met its own past."""
    registry = side.registry("n")
    gossip(registry, side.entry("y", node_id="n", version=41, vector_clock=side.clock(n=41), hlc=(1000, 0)))
    return (await register(registry)).version


async def _older_copy(side: Side) -> Any:
    registry = side.registry()
    old = (await register(registry)).to_dict()
    registry.update_heartbeat("x")
    new = registry.get_entry("x").last_heartbeat
    gossip(registry, old)
    return registry.get_entry("x").version, registry.get_entry("x").last_heartbeat == new


async def _remote_stamp(side: Side) -> Any:
    """Whether what happens here after a remote entry came is stamped as later."""
    registry = side.registry()
    gossip(registry, side.entry("remote", hlc=(now_ms() + 20_000, 5), vector_clock=side.clock(there=3)))
    return (await register(registry)).hlc > (now_ms() + 10_000, 0)


async def _stamp_from_the_future(side: Side) -> Any:
    registry = side.registry()
    gossip(registry, side.entry(hlc=(now_ms() + 86_400_000, 0), vector_clock=side.clock(there=3)))
    return (await register(registry)).node_id


async def _three_in_any_order(side: Side) -> Any:
    """Whether the six orders of merging three entries can end in different states."""
    chance = random.Random(5)
    for _ in range(200):
        three = [
            side.entry(
                registered_at=ago(seconds=0),
                node_id=chance.choice("ab"),
                vector_clock=side.clock(**{node: chance.randint(0, 2) for node in "abc"}),
                hlc=(chance.randint(0, 2), chance.randint(0, 1)),
            ).to_dict()
            for _ in range(3)
        ]
        found = []
        for order in itertools.permutations(three):
            registry = side.registry()
            for data in order:
                gossip(registry, data)
            found.append(fields_of(registry.get_entry("x")))
        if any(state != found[0] for state in found):
            return True
    return False


async def _same_stamps(side: Side) -> Any:
    """Whether two nodes agree after each has got the other's copy."""
    one, other = side.registry("one"), side.registry("other")
    copies = [side.entry(endpoint=endpoint, hlc=(1000, 0)).to_dict() for endpoint in ("http://a", "http://b")]
    for registry, order in ((one, copies), (other, copies[::-1])):
        gossip(registry, *order)
    return one.get_entry("x").endpoint == other.get_entry("x").endpoint


async def _the_same_again(side: Side) -> Any:
    registry = side.registry()
    entry = side.entry(hlc=(1000, 0))
    registry.merge_entry(entry)
    return registry.merge_entry(side.distributed.RegistryEntry.from_dict(entry.to_dict()))


async def _parts_of_both(side: Side) -> Any:
    """Two copies of one state: the later heartbeat is in one, a larger version in the other."""
    registry, now = side.registry(), ago(seconds=0)
    stamps = {"hlc": (1000, 0), "registered_at": ago(days=1)}
    registry.merge_entry(side.entry(last_heartbeat=ago(seconds=5), version=7, **stamps))
    registry.merge_entry(side.entry(last_heartbeat=now, version=3, **stamps))
    held = registry.get_entry("x")
    return held.version, held.last_heartbeat == now


DIFFERENCES = (
    Difference("restart", "the present outranks a counter", _restart, "http://x", "http://restarted", "http://x"),
    Difference("counter", "it goes on where it was", _counter_after_restart, 1, 42, 1),
    Difference("older copy", "a heartbeat is not undone", _older_copy, (1, False), (2, True), (1, False)),
    Difference("remote stamp", "what comes after is later", _remote_stamp, False, True, False),
    Difference("future stamp", "clocks are off by seconds", _stamp_from_the_future, "there", "here", "here"),
    Difference("three entries", "every order ends in one state", _three_in_any_order, True, False, True),
    Difference("same stamps", "every node picks the same", _same_stamps, False, True, False),
    Difference("the same again", "nothing changed", _the_same_again, True, False, True),
    Difference("parts of both", "neither is lost", _parts_of_both, (3, True), (7, True), (3, True)),
)
