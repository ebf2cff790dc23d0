"""Where the native distributed registry differs from v1.2 on purpose: what each gives, and why.

Everything not listed here is the same on both sides; the parity tests hold the two to that. Each entry is a scenario
that runs on the baseline, the native registry and the native one with ``compat="v1.2"``, with the result of each. A
bug that callers cannot rely on is fixed with ``compat="v1.2"`` too, except for the bound on clock drift, which
belongs to the default winner rule. Merging has a list of its own: registry_merge_differences.py.
"""

from __future__ import annotations

import asyncio
import inspect
from typing import Any

from difference import Difference
from registry_sides import Recorder, Side, ago, connect, ids, now_ms, outcome, settle


async def register(registry: Any, entity_id: str = "x", **fields: Any) -> Any:
    values = {"entity_name": "X", "endpoint": "http://x", "capabilities": ["cap"], **fields}
    return await registry.register_local(entity_id, **values)


def gossip(registry: Any, *entries: Any, sender: str = "there") -> None:
    """Give the registry entries (or wire dicts) from another node."""
    wire = [entry if isinstance(entry, dict) else entry.to_dict() for entry in entries]
    registry.on_gossip(sender, {"type": "gossip_entries", "entries": wire})


# -- the exchange


async def _smaller_version(side: Side) -> Any:
    """What the other has is newer, by its stamps, but its node has counted less far."""
    one, other = side.registry("one"), side.registry("other")
    connect(one, other)
    old = side.entry(hlc=(1000, 0), vector_clock=side.clock(third=1), node_id="third", version=9)
    new = side.entry(hlc=(2000, 0), vector_clock=side.clock(third=1, one=1), version=2, endpoint="http://new")
    one.merge_entry(new)
    other.merge_entry(old)
    for _ in range(2):
        for each in (one, other):
            await each._do_gossip_round()
            await settle()
    return other.get_entry("x").endpoint


async def _version_after_heartbeats(side: Side) -> Any:
    """The version that an agent is registered again with, which v1.2 peers compare with the last one's."""
    registry = side.registry()
    await register(registry)
    for _ in range(5):
        registry.update_heartbeat("x")
    return (await register(registry)).version


async def _pull(side: Side) -> Any:
    """Only the side that has something asks."""
    one, other = side.registry("one"), side.registry("other")
    connect(one, other)
    await register(one)
    await one._do_gossip_round()
    await settle()
    return ids(other.get_all_entries())


async def _destination(side: Side) -> Any:
    registry = side.registry()
    recorder = Recorder(registry)
    registry.on_gossip("there", {"type": "gossip_digest", "digest": {}, "round": 1})
    await settle()
    recorder.sent.clear()
    await registry._do_gossip_round()
    await settle()
    return [node_id for node_id, message in recorder.sent if message["type"] == "gossip_digest"]


async def _fan_out(side: Side) -> Any:
    registry = side.registry()
    recorder = Recorder(registry)
    for number in range(10):
        registry.on_gossip(f"n{number}", {"type": "gossip_digest", "digest": {}, "round": 1})
    await settle()
    recorder.sent.clear()
    await registry._do_gossip_round()
    await settle()
    return registry.get_stats()["known_nodes"], recorder.types.count("gossip_digest")


async def _async_callback(side: Side) -> Any:
    """How many of the coroutines that a callback gave were run."""
    registry, made, run = side.registry(), [], []

    async def send(message: Any) -> None:
        run.append(message)

    def callback(node_id: str, message: Any) -> Any:
        made.append(send(message))
        return made[-1]

    registry.add_gossip_callback(callback)
    await registry._do_gossip_round()
    await settle()
    for coroutine in made:
        coroutine.close()
    return len(made), len(run)


async def _anti_entropy(side: Side) -> Any:
    registry = side.registry()
    await registry.start()
    found = isinstance(registry._anti_entropy_task, asyncio.Task)
    await registry.stop()
    await settle()
    return found


# -- what is stored


async def _removed_and_gossiped_again(side: Side) -> Any:
    registry = side.registry()
    entry = (await register(registry)).to_dict()
    remove = getattr(registry, "unregister_local", registry._entries.__delitem__)
    if inspect.isawaitable(removed := remove("x")):
        await removed
    gossip(registry, entry)
    return [found.status.value for found in registry.get_all_entries()]


async def _tombstone(side: Side) -> Any:
    registry = side.registry()
    gossip(registry, side.tombstone())
    shown = registry.get_entry("x"), registry.find_by_capability("cap"), registry.get_all_entries()
    return [bool(found) for found in shown], registry.get_stats()["total_entries"]


async def _old_tombstone(side: Side) -> Any:
    registry = side.registry(tombstone_ttl=1)
    registry._entries["x"] = side.tombstone(hlc=(now_ms() - 60_000, 0), last_heartbeat=ago(seconds=60))
    registry.cleanup_expired()
    return "x" in registry._entries


async def _own_expired(side: Side) -> Any:
    registry = side.registry()
    await register(registry)
    registry.get_entry("x").last_heartbeat = ago(seconds=300)
    return registry.cleanup_expired(), "x" in registry._entries


async def _naive_time(side: Side) -> Any:
    registry = side.registry()
    now = ago(seconds=1).replace(tzinfo=None).isoformat()
    gossip(registry, {**side.entry().to_dict(), "registered_at": now, "last_heartbeat": now})
    found = await outcome(registry.get_all_entries), await outcome(registry.get_stats)
    return [each if isinstance(each, str) else len(each) > 0 for each in found]


_MALFORMED: tuple[Any, ...] = (
    {"type": "gossip_digest", "digest": None},
    {"type": "gossip_digest", "digest": {"x": "1"}},
    {"type": "gossip_digest", "digest": 5},
    {"type": "gossip_entries", "entries": None},
    None,
    "text",
)


async def _malformed(side: Side) -> Any:
    registry = side.registry()
    Recorder(registry)
    await register(registry)
    return [await outcome(lambda message=message: registry.on_gossip("there", message)) for message in _MALFORMED]


_WRONG_FIELDS: tuple[dict[str, Any], ...] = (
    {"vector_clock": None},
    {"capabilities": None},
    {"hlc": "12"},
    {"version": "2"},
    {"entity_id": 5},
    {"node_id": None},
)


async def _wrong_fields(side: Side) -> Any:
    registry = side.registry()
    for number, fields in enumerate(_WRONG_FIELDS):
        gossip(registry, {**side.entry(f"x{number}").to_dict(), **fields})
    return len(registry._entries)


async def _too_much(side: Side) -> Any:
    registry = side.registry()
    gossip(registry, side.entry(capabilities=[str(number) for number in range(100_000)]))
    gossip(registry, side.entry("y", endpoint="e" * 10_000_000))
    return len(registry._entries)


async def _future_heartbeat(side: Side) -> Any:
    registry = side.registry()
    gossip(registry, side.entry(last_heartbeat=ago(days=-3650)))
    found = registry.get_entry("x")
    return found is not None and found.last_heartbeat > ago(days=-3000)


async def _foreign_heartbeat(side: Side) -> Any:
    registry = side.registry()
    registry.merge_entry(side.entry(hlc=(1000, 0)))
    return registry.update_heartbeat("x"), registry.get_entry("x").version


# -- objects


async def _zero(side: Side) -> Any:
    return side.clock(a=0).is_concurrent_with(side.clock()), side.clock().is_concurrent_with(side.clock(a=0))


async def _aliased(side: Side) -> Any:
    registry, capabilities, clocks = side.registry(), ["cap"], {"n": 1}
    await register(registry, capabilities=capabilities)
    capabilities.append("new")
    clock = side.distributed.VectorClock.from_dict(clocks)
    clocks["n"] = 9
    made = registry.get_entry("x").to_dict()
    made["capabilities"].append("newer")
    return registry.get_entry("x").capabilities, clock.clocks


async def _start_twice(side: Side) -> Any:
    """Tasks that are left when `stop` returns."""
    registry, before = side.registry(), asyncio.all_tasks()
    await registry.start()
    await registry.start()
    await registry.stop()
    left = asyncio.all_tasks() - before
    for task in left:
        task.cancel()
    await asyncio.gather(*left, return_exceptions=True)
    return len(left)


async def _both_spellings(side: Side) -> Any:
    """A tombstone made with the status of the module under its other name."""
    bare = side.bare_distributed()
    entry = side.entry()
    entry.status = bare.EntryStatus.TOMBSTONE
    return entry.is_alive()


DIFFERENCES = (
    Difference(
        "digest of versions",
        "counters of two nodes do not say what is newer: what differs is exchanged",
        _smaller_version,
        "http://x",
        "http://new",
        "http://x",
    ),
    Difference("version after heartbeats", "the new one is asked for", _version_after_heartbeats, 2, 7, 2),
    Difference("pull", "what is missing here is asked for", _pull, [], ["x"], ["x"]),
    Difference("destination", "messages have an address", _destination, ["here"], ["there"], ["here"]),
    Difference("fan-out", "a round does not grow with the cluster", _fan_out, (0, 1), (10, 3), (10, 1)),
    Difference("async callback", "it is awaited", _async_callback, (1, 0), (1, 1), (1, 1)),
    Difference("anti-entropy", "it runs", _anti_entropy, False, True, True),
    Difference("removal", "what is removed stays so", _removed_and_gossiped_again, ["active"], [], ["tombstone"]),
    Difference(
        "tombstone",
        "what is removed is not shown",
        _tombstone,
        ([True] * 3, 1),
        ([False] * 3, 0),
        ([True] * 3, 1),
    ),
    Difference("old tombstone", "the table stays bounded", _old_tombstone, True, False, False),
    Difference("own expired entry", "it goes as any other", _own_expired, (0, True), (1, False), (0, True)),
    Difference(
        "naive time", "UTC is meant, and nothing breaks", _naive_time, ["TypeError"] * 2, [True] * 2, [True] * 2
    ),
    Difference(
        "malformed message",
        "the sender's fault is not the receiver's",
        _malformed,
        ["TypeError"] * 4 + ["AttributeError"] * 2,
        [None] * 6,
        [None] * 6,
    ),
    Difference("wrong fields", "nothing is stored that breaks later", _wrong_fields, 6, 0, 0),
    Difference("sizes", "memory is bounded", _too_much, 2, 0, 0),
    Difference("future heartbeat", "nobody lives for ever", _future_heartbeat, True, False, False),
    Difference("foreign heartbeat", "own agents only", _foreign_heartbeat, (True, 2), (False, 1), (False, 1)),
    Difference("explicit zero", "zero is absent", _zero, (True, True), (False, False), (False, False)),
    Difference(
        "lists of the caller",
        "the registry is changed through the registry",
        _aliased,
        (["cap", "new", "newer"], {"n": 9}),
        (["cap", "newer"], {"n": 1}),
        (["cap", "newer"], {"n": 1}),
    ),
    Difference("start twice", "no task is left behind", _start_twice, 4, 0, 0),
    Difference("both spellings", "one module", _both_spellings, True, False, False),
)
