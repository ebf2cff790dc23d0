"""Calls between this release and 0.7.0, which reads only JSON and has no streams. `make released` builds it."""

import sys
from pathlib import Path

import pytest
from agent_mesh import next_json, process
from opentelemetry.sdk.trace import TracerProvider
from waiting import until

from peercore import Identity
from peercore.agents import P2PNode, RpcError

pytestmark = pytest.mark.released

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


OLD_MEMBER = """
import asyncio, json, sys, peercore
from peercore.errors import RpcError

async def main():
    async with peercore.Mesh(None, join=sys.argv[1], listen="tcp://127.0.0.1:0") as mesh:
        mesh.register_agent("any", lambda method, params: params)
        try:
            await mesh.call("server:any", "m")
        except RpcError as error:
            print(json.dumps([peercore.__version__, error.as_json()]), flush=True)
        await asyncio.Event().wait()

asyncio.run(main())
"""


async def test_the_release_is_told_of_streams_and_gets_neither_one_nor_a_trace(meshes, monkeypatch):
    async def count(method, params):
        yield 1

    server = await meshes.found()
    server.register_agent("any", count)
    command = sys.executable, "-c", OLD_MEMBER, await server.invite("old")
    async with process("env", f"PYTHONPATH={RELEASE}", *command) as old:
        version, error = await next_json(old)
        assert (version, "mesh.stream" in error["message"], error["data"]) == ("0.7.0", True, {"may_have_run": False})
        await until(lambda: "old" in server.agents.offers())
        with pytest.raises(RpcError, match="old runs a release without `stream`"):
            await anext(server.stream("old:any", "m"))
        for _ in range(2):
            assert [item async for item in server.stream("any", "m")] == [1]

        monkeypatch.setattr("opentelemetry.trace._TRACER_PROVIDER", TracerProvider(shutdown_on_exit=False))
        assert await server.call("old:any", "m", {"a": 1}) == {"a": 1}  # it would refuse a further field
        assert server.members["old"].score == 1
