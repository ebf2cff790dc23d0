"""A P2PNode beside one of release 0.6.0, whose wire was replaced. `make released` builds it."""

import sys
from pathlib import Path

import pytest
from agent_mesh import next_json, process
from waiting import until

from peercore import Identity
from peercore.agents import P2PNode

pytestmark = pytest.mark.released

RELEASE = Path(__file__).parents[3] / "build/released/0.6.0"
BOTH = "speaks version 1 of the agents protocol, and its peer version 2"
OLD = """
import asyncio, json, sys, peercore
from peercore.agents import P2PNode

async def main():
    async with P2PNode(peercore.Identity.create(), bootstrap_nodes=sys.argv[2:]) as node:
        response = await node.call_agent(sys.argv[1], "get_info")
        print(json.dumps(response), flush=True)
        await asyncio.Event().wait()

asyncio.run(main())
"""


def released(target, *seeds):
    return process("env", f"PYTHONPATH={RELEASE}", sys.executable, "-c", OLD, target, *seeds)


async def test_a_released_node_that_dials_is_named(caplog, capfd):
    async with P2PNode(Identity.create()) as node, released(f"{node.node_id}:node", node.address) as old:
        assert BOTH in (await next_json(old))["error"]["message"]
    assert BOTH in caplog.text
    assert BOTH in capfd.readouterr().err


async def test_a_released_seed_is_named(caplog):
    async with released("node") as old:
        info = (await next_json(old))["result"]
        async with P2PNode(Identity.create(), bootstrap_nodes=[info["address"]]) as node:
            await until(lambda: f"{info['node_id']} {BOTH}" in caplog.text)
            assert BOTH in (await node.call_agent(f"{info['node_id']}:node", "get_info"))["error"]["message"]
