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


# Owns agents, and exchanges lines of JSON: it reads a command, and prints the gossip that it has sent since.
_GOSSIPING_NODE = """
import asyncio, json, sys
import peercore
from peercore.services.distributed_registry import DistributedRegistry
from peercore.services.entry_validator import EntrySignatureValidator

async def main(release, agents, signed):
    assert peercore.__file__.startswith(release)
    signing = {"identity": peercore.Identity.create(), "validator": EntrySignatureValidator()} if signed else {}
    registry, sent = DistributedRegistry("old", bootstrap=["new"], **signing), []
    registry.add_gossip_callback(lambda _, message: sent.append(message))
    own = [await registry.register_local(f"old-{n}", "Old", "http://old", []) for n in range(int(agents))]
    for command in map(json.loads, sys.stdin):
        if command == "heartbeats":
            assert all(registry.update_heartbeat(each.entity_id) for each in own)
        elif command == "round":
            await registry._do_gossip_round()
        elif command == "state":
            sent.append([registry.wire_entries(), registry.get_stats()["rejected"]])
        else:
            registry.on_gossip("new", command)
            await registry.stop()
        print(json.dumps(sent), flush=True)
        sent.clear()

asyncio.run(main(*sys.argv[1:]))
"""


@pytest.mark.parametrize("signed", ["", "signed"])
@pytest.mark.parametrize("agents", [100, 1500], ids=["within a sketch", "beyond the largest sketch"])
async def test_heartbeats_and_changes_pass_between_this_release_and_the_last(agents, signed):
    validator = EntrySignatureValidator(signature_scheme="v1")  # the released node makes no other signatures
    signing = {"identity": Identity.create(), "validator": validator} if signed else {}
    new, sent = DistributedRegistry("new", bootstrap=["old"], **signing), []
    new.add_gossip_callback(lambda _, message: sent.append(message))
    release = str(last_release.FOLDER)
    command = [sys.executable, "-c", _GOSSIPING_NODE, release, str(agents), signed]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "limit": 1 << 26}
    old = await asyncio.create_subprocess_exec(*command, env={**os.environ, "PYTHONPATH": release}, **pipes)

    async def tell_old(what):
        old.stdin.write(json.dumps(what).encode() + b"\n")
        return json.loads(await old.stdout.readline())

    async def expect_agreement(received=()):
        while received or sent:
            for message in received:
                new.on_gossip("old", message)
                await new.stop()  # waits for the checks
            received = await tell_old(sent.pop(0)) if sent else ()
        [(entries, rejected)] = await tell_old("state")
        by_id = {each["entity_id"]: each for each in entries}
        assert by_id == {each["entity_id"]: each for each in new.wire_entries()}
        assert (len(by_id), rejected, new.get_stats()["rejected"]) == (2 * agents, {}, {})

    async def heartbeats():
        await tell_old("heartbeats")
        assert all(new.update_heartbeat(f"new-{number}") for number in range(agents))

    try:
        async with new:
            for number in range(agents):
                await new.register_local(f"new-{number}", "New", "http://new", [])
            await asyncio.sleep(0.01)
        await expect_agreement()
        await heartbeats()
        await expect_agreement(await tell_old("round"))
        await heartbeats()
        assert new.unregister_local("new-0")
        await new._do_gossip_round()
        await expect_agreement()
    finally:
        old.stdin.close()
        assert await old.wait() == 0
