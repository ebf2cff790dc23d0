"""Registries with validators keep exchanging signed agents at each step of an upgrade."""

import asyncio
import json
import os
import subprocess
import sys

import pytest

from benchmarks import last_release
from peercore import Identity
from peercore.services.distributed_registry import DistributedRegistry
from peercore.services.entry_validator import EntrySignatureValidator

pytestmark = pytest.mark.released

# Takes an entry, and prints all entries that it then has, with its own.
_RELEASED_NODE = """
import asyncio, json, sys
import peercore
from peercore.services.distributed_registry import DistributedRegistry
from peercore.services.entry_validator import EntrySignatureValidator

async def main(release, entry):
    assert peercore.__file__.startswith(release)
    registry = DistributedRegistry("old", identity=peercore.Identity.create(), validator=EntrySignatureValidator())
    await registry.register_local("old agent", "Old", "http://127.0.0.1:1", ["sum"])
    registry.on_gossip("new", {"type": "gossip_entries", "entries": [json.loads(entry)]})
    await registry.stop()
    print(json.dumps([each.to_dict() for each in registry.find_by_capability("sum")]))

asyncio.run(main(*sys.argv[1:]))
"""


async def found_after(registry, entries):
    registry.on_gossip("old", {"type": "gossip_entries", "entries": entries})
    await registry.stop()  # waits for the checks
    return {each.entity_id for each in registry.find_by_capability("sum")}


async def test_a_node_with_scheme_v1_works_with_a_released_node_and_with_an_upgraded_one():
    validator = EntrySignatureValidator(signature_scheme="v1")
    new = DistributedRegistry("new", identity=Identity.create(), validator=validator)
    own = await new.register_local("new agent", "New", "http://127.0.0.1:2", ["sum"])
    release = str(last_release.FOLDER)
    command = [sys.executable, "-c", _RELEASED_NODE, release, json.dumps(own.to_dict())]
    output = await asyncio.to_thread(subprocess.check_output, command, env={**os.environ, "PYTHONPATH": release})
    relayed = json.loads(output)
    assert {each["entity_id"] for each in relayed} == await found_after(new, relayed) == {"old agent", "new agent"}

    upgraded = DistributedRegistry("upgraded", identity=Identity.create(), validator=EntrySignatureValidator())
    assert "new agent" in await found_after(upgraded, relayed)
    latest = await upgraded.register_local("upgraded agent", "Upgraded", "http://127.0.0.1:3", ["sum"])
    assert "upgraded agent" in await found_after(new, [latest.to_dict()])
