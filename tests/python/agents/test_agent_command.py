"""``python -m peercore agent``, in real processes, with mcp-server-time."""

import asyncio
import json
import sys

import mcp
from agent_mesh import Probe, next_json, process, providers

from peercore import Identity

AGENT = [sys.executable, "-m", "peercore", "agent"]


async def run(*words, stdin=b""):
    pipe = asyncio.subprocess.PIPE
    child = await asyncio.create_subprocess_exec(*AGENT, *words, stdin=pipe, stdout=pipe, stderr=pipe)
    output, errors = await child.communicate(stdin)
    return child.returncode, output.decode(), errors.decode()


async def test_a_stdio_server_is_served_listed_called_and_connected(tmp_path, start_node):
    key = str(tmp_path / "key.pem")
    allow = ["--allow", Identity.load_or_create(key).peer_id]
    command = [sys.executable, "-m", "mcp_server_time", "--local-timezone", "UTC"]
    async with process(*AGENT, "serve", "time", "--listen", "ws://127.0.0.1:0", *allow, "--", *command) as server:
        served = await next_json(server)
        target, options = served["agent"], ["--bootstrap", served["addresses"][0], "--identity", key]
        host = mcp.StdioServerParameters(command=AGENT[0], args=[*AGENT[1:], "connect", target, *options])
        async with mcp.Client(host) as client:
            await providers(await start_node(served["addresses"][0]), "convert_time", 1)
            params = {"name": "get_current_time", "arguments": {"timezone": "Asia/Tokyo"}}
            listed, called, refused = await asyncio.gather(  # with the key that `connect` is using
                run("ls", *options),
                run("call", target, "tools/call", json.dumps(params), *options),
                run("call", target, "tools/list", *options[:2]),
            )
            assert "+09:00" in (await client.call_tool(**params)).content[0].text
        assert listed == (0, f"{target}  get_current_time convert_time\n", "")
        assert (called[0], "+09:00" in json.loads(called[1])["content"][0]["text"]) == (0, True)
        assert (refused[0], json.loads(refused[2])["code"]) == (1, -32600)
        server.terminate()
        assert await server.wait() == 0


async def test_connect_calls_in_the_name_of_its_key_and_waits_for_the_responses(start_node, tmp_path):
    peer_id, network_key = Identity.load_or_create(tmp_path / "key.pem").peer_id, bytes(range(32))
    (tmp_path / "mesh.key").write_text(f"{network_key.hex()}\r\n", encoding="utf-8-sig")
    far = await start_node(agents={"a": Probe()}, allow=lambda asking: asking == peer_id, network_key=network_key)
    seed, line = f"{far.node_id}={far.address}", b'{"jsonrpc": "2.0", "id": 1, "method": "m"}\n'
    keys = ["--identity", tmp_path / "key.pem", "--network-key", tmp_path / "mesh.key"]
    code, output, errors = await run("connect", f"{far.node_id}:a", "--bootstrap", seed, *keys, stdin=line)
    assert (code, json.loads(output)["result"]["caller"], errors) == (0, peer_id, "")


async def test_mistakes_get_a_line_and_an_exit_code(start_node):
    far = await start_node()
    cases = [
        (["connect", f"{far.node_id}:nobody", "--bootstrap", far.address], 1, "nobody"),
        (["serve", "a", "--listen", "redis://127.0.0.1:1/a", "--", "cat"], 2, "--allow"),
        (["ls", "--bootstrap", far.address, "--network-key", __file__], 2, "hex"),
        (["serve", "a", "--", "/no/such/program"], 2, "no such program"),
    ]
    for words, expected, text in cases:
        code, output, errors = await run(*words)
        assert (code, output, text in errors, "Traceback" in errors) == (expected, "", True, False)
