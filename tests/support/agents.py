"""What the tests of the `ServiceRegistry` share: agents, its file, a clock and a disk that fails."""

import asyncio
import json
import os
from datetime import UTC, datetime, timedelta
from pathlib import Path

from peercore.base import atomic_file
from peercore.base.platform import files
from peercore.registry import registry_file

NOW = 1_767_323_045.5  # 2026-01-02T03:04:05.500000+00:00
MOMENT = "2026-01-02T03:04:05.500000+00:00"


class Clock:
    """Callable returning epoch seconds that only the test moves."""

    def __init__(self, now=NOW):
        self.now = now

    def __call__(self):
        return self.now


def at(seconds):
    """Return the time so many seconds after `NOW`."""
    return datetime.fromtimestamp(NOW, UTC) + timedelta(seconds=seconds)


def ago(**age):
    """Return the time that lies so far back."""
    return datetime.now(UTC) - timedelta(**age)


def made(folder, *ids, auto_save=True, **options):
    """Return a registry on a folder with agents of these ids."""
    from peercore.services.registry import ServiceRegistry

    registry = ServiceRegistry(str(folder), auto_save, **options)
    for entity_id in ids:
        add(registry, entity_id)
    return registry


def add(registry, entity_id, *capabilities, **fields):
    """Register an agent; whether that went well."""
    return registry.register(entity_id, entity_id.upper(), f"http://{entity_id}", list(capabilities), **fields)


def ids(agents):
    return [agent.entity_id for agent in agents]


def record(entity_id, **fields):
    """Return the entry of an agent as the file has it."""
    plain = {
        "entity_id": entity_id,
        "entity_name": entity_id.upper(),
        "endpoint": f"http://{entity_id}",
        "capabilities": [],
        "registered_at": MOMENT,
        "last_heartbeat": MOMENT,
        "solana_address": None,
    }
    return {**plain, **fields}


def write(folder, *records, name="registry.json"):
    """Write a file as v1.2 does: a temporary one, renamed. Return its path."""
    path = Path(folder) / name
    path.parent.mkdir(parents=True, exist_ok=True)
    temporary = path.with_suffix(".tmp")
    document = {"services": list(records), "saved_at": MOMENT, "count": len(records)}
    temporary.write_text(json.dumps(document, indent=2, ensure_ascii=False), encoding="utf-8")
    temporary.replace(path)
    return path


def stored(folder):
    """Return what the file holds."""
    return json.loads((Path(folder) / "registry.json").read_text(encoding="utf-8"))


def stored_ids(folder):
    return [entry["entity_id"] for entry in stored(folder)["services"]]


def names(folder):
    """Return the names of what is in a folder, the lock apart."""
    return sorted(path.name for path in Path(folder).iterdir() if path.name != "registry.lock")


def on_a_loop(action):
    """Call a plain function on the thread of a running event loop; return what it gives."""

    async def main():
        return action()

    return asyncio.run(main())


def use_disk(patch, disk):
    """Put a FailingDisk in the place of `os` wherever the registry's file is written."""
    for module in (registry_file, atomic_file, files):
        patch.setattr(module, "os", disk)


class FailingDisk:
    """Stands in for `os` (see `use_disk`): the Nth call (0 the first) of what changes the disk fails."""

    CHANGES = ("fsync", "replace", "link", "rename", "ftruncate", "pwrite", "fchmod")

    def __init__(self, fail_at=None):
        self.fail_at = fail_at
        self.calls = []

    def __getattr__(self, name):
        real = getattr(os, name)
        opens = name == "open"
        if not opens and name not in self.CHANGES:
            return real

        def call(*arguments, **options):
            if opens and not arguments[1] & (os.O_CREAT | os.O_DIRECTORY):
                return real(*arguments, **options)
            number = len(self.calls)
            self.calls.append(name)
            if number == self.fail_at:
                raise OSError(28, "No space left on device")
            return real(*arguments, **options)

        return call
