"""What a release offered is still there, and what it stored still opens."""

import asyncio
import json
import pkgutil
import shutil
from datetime import datetime
from pathlib import Path

import pytest

from peercore import Identity
from peercore.services.multi_hop_router import MultiHopRouter
from peercore.services.persistent_offline_queue import PersistentOfflineQueue
from peercore.services.registry import ServiceRegistry
from tests.python.release import surface

RELEASE = Path(__file__).parents[2] / "data" / "release_0_5_9"
LINES = [line.split(" ", 1) for line in (RELEASE / "surface.lines").read_text("utf-8").splitlines()]
NAMES = {name: json.loads(described) for name, described in LINES if name != "$"}
COMMANDS = [json.loads(described) for name, described in LINES if name == "$"]
POSITIONAL = ("POSITIONAL_ONLY", "POSITIONAL_OR_KEYWORD")


def breaks(released, present):
    """Yield each way in which a call that fitted the released description does not fit the present one."""
    for key in released.keys() - {"parameters"}:
        if present.get(key) != released[key]:
            yield f"{key} was {released[key]!r}, is {present.get(key)!r}"
    if "parameters" not in released:
        return
    old, new = released["parameters"], present.get("parameters", [])
    by_name = {name: (kind, default) for name, kind, default in new}
    for position, (name, kind, default) in enumerate(old):
        if kind.startswith("VAR_"):
            if kind not in [each[1] for each in new]:
                yield f"*{name} is gone"
        elif name not in by_name:
            yield f"{name} is gone"
        elif kind in POSITIONAL and (new[position:] or [[None]])[0][:2] not in ([name, kind], [name, POSITIONAL[1]]):
            yield f"{name} has moved"
        elif default not in ("required", by_name[name][1]):
            yield f"the default of {name} was {default}, is {by_name[name][1]}"
    for name, kind, default in new:
        if default == "required" and not kind.startswith("VAR_") and name not in [each[0] for each in old]:
            yield f"{name} is new and required"


@pytest.mark.parametrize(
    ("changed", "found"),
    [
        (lambda a, b=1, c=2: None, []),
        (lambda a: None, ["b is gone"]),
        (lambda a, *, b=1: None, ["b has moved"]),
        (lambda a, b=2: None, ["the default of b was 1, is 2"]),
        (lambda a, b=1, *, c: None, ["c is new and required"]),
    ],
)
def test_the_comparison_tells_a_break_from_an_addition(changed, found):
    assert list(breaks(surface.describe(lambda a, b=1: None), surface.describe(changed))) == found


def test_every_name_takes_the_calls_that_it_took():
    present = {name: surface.describe(pkgutil.resolve_name(name)) for name in NAMES}
    assert [f"{name}: {what}" for name in NAMES for what in breaks(NAMES[name], present[name])] == []


def test_every_command_has_its_flags():
    assert [(words, flag) for words, flags in COMMANDS for flag in set(flags) - set(surface.flags(words))] == []


@pytest.fixture
def files(tmp_path):
    return Path(shutil.copytree(RELEASE, tmp_path / "release"))


def test_its_key_file_opens(files):
    (files / "identity.pem").chmod(0o600)
    assert Identity.load(files / "identity.pem").export_seed() == bytes(range(32))


def test_its_registry_file_opens(files):
    agents = ServiceRegistry(str(files)).list_all()
    assert [(each.entity_id, each.entity_name, each.endpoint, each.capabilities) for each in agents] == [
        ("alice", "Alice", "http://127.0.0.1:8001", ["sum", "chat"]),
        ("bjørn", "Bjørn 漢", "tcp://127.0.0.1:7400", []),
    ]


async def test_its_queue_file_opens(files):
    async with PersistentOfflineQueue(str(files / "queue.db")) as queue:
        stats, waiting = await queue.get_stats(), await queue.mark_peer_online("bob")
    assert (stats.pending, stats.delivered, stats.failed) == (2, 1, 1)
    assert {each.message_id: each.payload for each in waiting} == {
        "urgent": {"n": 2},
        "waiting": {"n": 1, "text": "grün"},
    }


async def test_its_multi_hop_file_opens(files):
    sent = asyncio.Queue()

    class Router(MultiHopRouter):
        async def _send_to_peer(self, peer_id, message):
            sent.put_nowait(message)
            return True

    written = datetime.fromisoformat("2026-12-27T05:18:00+00:00").timestamp()
    router = Router("me", str(files / "multi_hop.json"), clock=lambda: written)
    router.add_route("far", "hop", 2, ["hop", "far"])
    await router.start()
    messages = [await asyncio.wait_for(sent.get(), 10) for _ in range(2)]
    await router.stop()
    assert [each["payload"] for each in messages] == [{"type": "note", "n": n} for n in range(2)]
