"""Calls with long texts between this release and 0.7.0, which reads only JSON. `make released` builds it."""

import sys
from pathlib import Path

import pytest
from agent_mesh import next_json, process

from peercore import Identity
from peercore.agents import P2PNode

pytestmark = pytest.mark.slow

RELEASE = Path(__file__).parents[3] / "build/released/0.7.0"
PARAMS = {"text": 'a "long" line of €\n' * 1000}
OLD = f"""
import asyncio, json, sys, peercore
from peercore.agents import P2PNode

async def main():
    async with P2PNode(peercore.Identity.create(), bootstrap_nodes=sys.argv[2:]) as node:
        node.register_agent("echo", lambda method, params: params)
        response = await node.call_agent(sys.argv[1], "m", {PARAMS!a})
        print(json.dumps([peercore.__version__, node.node_id, response]), flush=True)
        await asyncio.Event().wait()

asyncio.run(main())
"""


async def test_long_texts_travel_in_both_directions():
    async with P2PNode(Identity.create()) as node:
        node.register_agent("echo", lambda method, params: params)
        command = sys.executable, "-c", OLD, f"{node.node_id}:echo", node.address
        async with process("env", f"PYTHONPATH={RELEASE}", *command) as old:
            version, node_id, response = await next_json(old)
            assert (version, response["result"]) == ("0.7.0", PARAMS)
            assert (await node.call_agent(f"{node_id}:echo", "m", PARAMS))["result"] == PARAMS
