"""Where the native service registry differs from v1.2 on purpose.

In the form of registry_differences.py.
"""

from __future__ import annotations

import asyncio
import json
import logging
import shutil
from datetime import datetime
from pathlib import Path
from typing import Any

from difference import Difference
from registry_sides import MOMENT, Side, ago, outcome

_DAY_S = 86400


async def _at_age(side: Side, age_s: float) -> bool:
    registry = side.service_registry(auto_save=False)
    registry.register("x", "X", "http://x", [])
    registry.list_all()[0].last_heartbeat = ago(seconds=age_s)
    return len(registry.list_alive()) == 1


async def _whole_days(side: Side) -> Any:
    return [await _at_age(side, age_s) for age_s in (_DAY_S + 3, 7 * _DAY_S + 3, _DAY_S - 3)]


async def _future(side: Side) -> Any:
    return [await _at_age(side, age_s) for age_s in (-30, -3600)]


async def _without_times(side: Side) -> Any:
    def make() -> Any:
        return side.local.ServiceInfo(entity_id="x", entity_name="X", endpoint="http://x", capabilities=[])

    made = await outcome(make)
    return made if isinstance(made, str) else made.is_alive()


async def _async_with_auto_save(side: Side) -> Any:
    registry = side.service_registry()
    registry.register("x", "X", "http://x", [])

    def limited(action: Any) -> Any:
        return outcome(lambda: asyncio.wait_for(action, 0.2 if side.name == "baseline" else 30))

    changed = await limited(registry.update_solana_address_async("x", "s"))
    return changed, await limited(registry.unregister_async("x"))


def _text_kept(folder: Path, text: str) -> bool:
    return any(path.read_text(encoding="utf-8", errors="replace") == text for path in folder.iterdir())


async def _unreadable_file(side: Side) -> Any:
    """Whether its text is still somewhere in the folder after a save."""
    folder, text = side.folder / "agents", '{"services": [ damaged'
    folder.mkdir()
    (folder / "registry.json").write_text(text)
    registry = side.service_registry()
    await registry.register_async("x", "X", "http://x", [])
    return _text_kept(folder, text)


async def _failing_save(side: Side) -> Any:
    registry = side.service_registry()
    shutil.rmtree(side.folder / "agents")
    (side.folder / "agents").write_text("a file where the folder was")
    logger = logging.getLogger(side.local.__name__ if side.name == "baseline" else "services.registry")
    logger.disabled, before = True, logger.disabled
    try:
        found = await registry.register_async("x", "X", "http://x", [])
    finally:
        logger.disabled = before
    return found, bool(registry.get_stats().get("save_error"))


async def _name_of_the_temporary_file(side: Side) -> Any:
    """Whether another process's temporary file is in the way."""
    registry = side.service_registry()
    (side.folder / "agents" / "registry.tmp").mkdir()
    return await registry.force_save()


async def _naive_times_in_the_file(side: Side) -> Any:
    folder = side.folder / "agents"
    folder.mkdir()
    fields = {"entity_id": "x", "entity_name": "X", "endpoint": "http://x"}
    times = dict.fromkeys(("registered_at", "last_heartbeat"), MOMENT.removesuffix("+00:00"))
    (folder / "registry.json").write_text(json.dumps({"services": [{**fields, **times}]}))
    registry = side.service_registry(auto_save=False)
    alive = await outcome(registry.list_alive)
    return alive, registry.list_all()[0].last_heartbeat == datetime.fromisoformat(MOMENT)


async def _two_processes(side: Side) -> Any:
    """Two registries on one file: whose agents are in it at the end."""
    one, other = side.service_registry(), side.service_registry()
    one.register("x", "X", "http://x", [])
    await one.force_save()
    other.register("y", "Y", "http://y", [])
    await other.force_save()
    text = (side.folder / "agents" / "registry.json").read_text(encoding="utf-8")
    return sorted(service["entity_id"] for service in json.loads(text)["services"])


async def _heartbeat_in_the_file(side: Side) -> Any:
    registry = side.service_registry()
    await registry.register_async("x", "X", "http://x", [])
    registry.heartbeat("x")
    agent = side.service_registry().find_by_id("x")
    return agent.last_heartbeat > agent.registered_at


async def _lists_of_the_caller(side: Side) -> Any:
    registry, capabilities = side.service_registry(auto_save=False), ["cap"]
    registry.register("x", "X", "http://x", capabilities)
    capabilities.append("new")
    return registry.find_by_id("x").capabilities


DIFFERENCES = (
    Difference("whole days", "an age is all of it", _whole_days, [True, True, False], [False] * 3, [True, True, False]),
    Difference("future", "clocks are off by seconds", _future, [False] * 2, [True, False], [False] * 2),
    Difference("no times", "some callers have none", _without_times, "TypeError", True, True),
    Difference(
        "asynchronous with auto-save",
        "it ends",
        _async_with_auto_save,
        ("TimeoutError",) * 2,
        (True,) * 2,
        (True,) * 2,
    ),
    Difference("unreadable file", "a copy is kept", _unreadable_file, False, True, True),
    Difference("failing save", "it can be seen", _failing_save, (True, False), (False, True), (False, True)),
    Difference("temporary file", "each save has its own", _name_of_the_temporary_file, False, True, True),
    Difference("naive times", "UTC is meant", _naive_times_in_the_file, ("TypeError", False), ([], True), ([], True)),
    Difference("two on one file", "nobody's agents are lost", _two_processes, ["y"], ["x", "y"], ["x", "y"]),
    Difference("heartbeats", "other workers need them", _heartbeat_in_the_file, False, True, True),
    Difference(
        "lists of the caller",
        "the registry is changed through the registry",
        _lists_of_the_caller,
        ["cap", "new"],
        ["cap"],
        ["cap"],
    ),
)
