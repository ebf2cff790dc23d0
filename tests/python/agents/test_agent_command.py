"""``python -m peercore agent``, in real processes, with mcp-server-time."""

import asyncio
import json
import sys

import mcp
import pytest
from agent_mesh import Probe, next_json, process, providers

from peercore import Identity
from peercore.cli.agent import app
from peercore.cli.commands import command_of

pytestmark = pytest.mark.integration

AGENT = [sys.executable, "-m", "peercore", "agent"]
SEED = "--bootstrap tcp://127.0.0.1:1"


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


async def test_failures_get_a_line_and_exit_code_1(start_node, tmp_path):
    async def tool(method, params):
        return {"isError": True}

    far = await start_node(agents={"a": tool})
    cases = [
        (["connect", f"{far.node_id}:nobody", "--bootstrap", far.address], "", "nobody"),
        (["connect", f"{far.node_id}:a", "--bootstrap", f"unix://{tmp_path}/away"], "", "away"),
        (["ls", "--bootstrap", f"unix://{tmp_path}/away"], "", "no bootstrap node responded"),
        (["call", f"{far.node_id}:a", "tools/call", "--bootstrap", far.address], '{"isError": true}\n', ""),
    ]
    for words, expected, text in cases:
        code, output, errors = await run(*words)
        assert (code, output, text in errors, "Traceback" in errors) == (1, expected, True, False)


@pytest.mark.parametrize(
    ("words", "cause"),
    [
        ("serve a --listen redis://127.0.0.1:1/a -- cat", "--network-key"),
        ("serve a --listen 7400 -- cat", "7400"),
        ("serve a --allow LAPTOP_ID -- cat", "LAPTOP_ID"),
        ("serve a:b -- cat", "a:b"),
        ("serve a -- /no/such/program", "/no/such/program"),
        ("serve a -- http://127.0.0.1:1/mcp", "address"),
        ("ls", "--bootstrap"),
        (f"ls {SEED} --bootstrap 127.0.0.1", "127.0.0.1"),
        ("ls --bootstrap laptop=tcp://127.0.0.1:1", "laptop"),
        (f"ls {SEED} --network-key /dev/null", "hex"),
        (f"ls {SEED} --network-key /no/such/key", "/no/such/key"),
        (f"connect time {SEED}", "colon"),
        (f"call 5f1c:time m {SEED}", "5f1c"),
        (f"call {'5f' * 32}:time m 7 {SEED}", "params"),
    ],
)
def test_wrong_usage_has_exit_code_2_and_makes_no_key(tmp_path, capsys, words, cause):
    command, *rest = words.split()
    with pytest.raises(SystemExit) as raised:
        command_of(app)([command, "--identity", str(tmp_path / "key.pem"), *rest], prog_name="agent")
    assert (raised.value.code, cause in capsys.readouterr().err, list(tmp_path.iterdir())) == (2, True, [])


async def test_paths_may_begin_with_a_tilde_and_a_new_key_is_announced(start_node, tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / "mesh.key").write_text(f"{'5f' * 32}\r\n", encoding="utf-8-sig")
    (tmp_path / "server").write_text(f"#!/bin/sh\nexec {sys.executable} -m mcp_server_time --local-timezone UTC")
    (tmp_path / "server").chmod(0o700)
    async with process(*AGENT, "serve", "time", "--network-key", "~/mesh.key", "--", "~/server") as server:
        served = await next_json(server)
        options = ["--bootstrap", f"seed@{served['addresses'][0]}", "--network-key=~/mesh.key", "--identity=~/new.pem"]
        code, output, errors = await run("call", served["agent"], "tools/list", *options)
    assert (code, "convert_time" in output, str(tmp_path / "new.pem") in errors) == (0, True, True)
