"""Registries of the last release and of this one gossip with each other, with and without signatures."""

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
    signing = {"identity": Identity.create(), "validator": EntrySignatureValidator()} if signed else {}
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
