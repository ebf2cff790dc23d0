"""The stdio servers of a configuration file, on a mesh."""

import asyncio
import json
import sys

import mcp_example
import plain_server
import pytest
from mcp import Client
from mesh_commands import error_of, output_of, own_folders, started  # noqa: F401
from waiting import until

from peercore.agents import RpcError, rpc

pytestmark = pytest.mark.integration

PLAIN = {"command": sys.executable, "args": ["-S", plain_server.__file__]}
BROKEN = {"command": "sh", "args": ["-c", 'printf "bad key $KEY" >&2; exit 3'], "env": {"KEY": "hunter2"}}
TALKATIVE = """
import json, sys
log = {"method": "notifications/message", "params": {"level": "warning", "data": ["key hunter2"]}}
for request in map(json.loads, sys.stdin):
    for message in (log, {"id": str(request["id"]), "result": {}}) if "id" in request else ():
        print(json.dumps({"jsonrpc": "2.0"} | message))
"""
REJECTING = """
import json, sys
error = {"error": {"code": 1, "message": f"expired key {sys.argv[1]}"}}
for request in map(json.loads, sys.stdin):
    if "id" in request:
        response = error if request["method"] == "tools/call" else {"result": {}}
        print(json.dumps({"jsonrpc": "2.0", "id": request["id"]} | response))
"""
HELLO = {"protocolVersion": "2025-06-18", "capabilities": {"roots": {}}}


@pytest.fixture
def write(tmp_path):
    def write(**entries):
        (path := tmp_path / "mcp.json").write_text(json.dumps({"mcpServers": entries}))
        return path

    return write


@pytest.fixture
async def mesh(meshes, monkeypatch):
    monkeypatch.setattr("peercore.mesh.servers.servers._POLL_S", 0.02)
    monkeypatch.setattr("peercore.agents.stdio._MIN_LIST_INTERVAL_S", 0.05)
    return await meshes.found()


def tool(mesh, agent, name="tell"):
    return mesh.call(f"server:{agent}", "tools/call", {"name": name})


async def ask(session, method, **params):
    await session.send(rpc.encode({"jsonrpc": "2.0", "id": method, "method": method, "params": params}))
    return rpc.decode(await session.receive())


async def test_a_server_gets_only_its_own_variables(mesh, write, monkeypatch):
    monkeypatch.setenv("OPERATOR", "secret")
    mesh.register_agent("b", [PLAIN["command"], *PLAIN["args"]])
    assert await mesh.load_config(write(a=PLAIN | {"env": {"N": 1}, "cwd": "/"}, b=PLAIN)) == ["a"]
    told = await tool(mesh, "a")
    assert (told["env"]["N"], told["cwd"], "PATH" in told["env"]) == ("1", "/", True)
    assert "OPERATOR" not in told["env"] | (await tool(mesh, "b"))["env"]


@pytest.mark.parametrize("shared", [False, True])
@pytest.mark.parametrize("limit", [{"tools": ["tell"]}, {"disabledTools": ["change", "*e"]}])
async def test_allow_tools_and_roots_hold(meshes, mesh, write, shared, limit):
    await mesh.load_config(write(a=PLAIN | limit | {"allow": [], "shared": shared}))
    with pytest.raises(rpc.Refused):
        await tool(await meshes.join(mesh, "other"), "a")
    for name in ("change", "Change ", ["change"]):
        with pytest.raises(RpcError, match="no tool"):
            await tool(mesh, "a", name)
    session = await mesh.agents.open_session("a")
    await ask(session, "initialize", **HELLO)
    assert (await ask(session, "tools/list"))["result"] == {"tools": [{"name": "tell"}]}
    assert "error" in await ask(session, "tools/call", name="change")
    seen = str((await ask(session, "tools/call", name="tell", Name="change"))["result"]["seen"])
    assert ("change" in seen, "roots" in seen) == (False, False)
    assert mesh.agents.get_stats()["calls_failed"] == 4  # one in a session, and three outside


@pytest.mark.slow
async def test_a_timeout_restarts_only_a_silent_server(mesh, write, monkeypatch, caplog):
    monkeypatch.setattr("peercore.mesh.servers.guarded._PROBE_S", 0.5)
    monkeypatch.setattr("peercore.agents.process._EXIT_GRACE_S", 0.1)
    await mesh.load_config(write(a=PLAIN | {"timeout": 0.6}))
    for _ in range(2):
        with pytest.raises(RpcError, match="timed out"):
            await tool(mesh, "a", "ignore")
    before = await tool(mesh, "a")
    assert str(before["seen"]).count("cancelled") == 2
    with pytest.raises(RpcError, match="timed out"):
        await tool(mesh, "a", "freeze")
    await until(lambda: "is unresponsive" in caplog.text)
    assert (await tool(mesh, "a"))["pid"] != before["pid"]


async def test_a_failed_start_is_shown_without_secrets(mesh, write, caplog, capfd):
    mute = {"command": "sh", "args": ["-c", "cat >/dev/null; :"], "start_timeout": 0.1}
    await mesh.load_config(write(a=PLAIN, broken=BROKEN, mute=mute))
    details = mesh.agents.details()["server"]
    assert details["broken"].failure.endswith("code 3; its stderr ends with: bad key ***")
    assert "0.1 s" in details["mute"].failure
    assert "hunter2" not in caplog.text + capfd.readouterr().err
    await tool(mesh, "a")


async def test_only_those_who_may_call_learn_why_a_command_has_failed(meshes, mesh, caplog, capfd):
    other = await meshes.join(mesh, "other")
    command = ["env", "KEY=hunter2", "DB=postgres", *("sh", "-c", 'echo "bad key $KEY" >&2; exit 3')]
    mesh.register_agent("postgres", command)
    mesh.register_agent("private", command, allow=["laptop"])
    await until(lambda: sum(bool(each.failure) for each in other.agents.details().get("server", {}).values()) == 2)
    public, private = (other.agents.details()["server"][name].failure for name in ("postgres", "private"))
    assert public.endswith("agent 'postgres' has exited with code 3; its stderr ends with: bad key ***")
    assert "bad key" not in private
    assert "bad key" in mesh.agents.details()["server"]["private"].failure
    with pytest.raises(RpcError, match="not allowed"):
        await tool(other, "private")
    with pytest.raises(RpcError, match=r"bad key \*\*\*"):
        await tool(await meshes.join(mesh, "laptop"), "private")
    assert "hunter2" not in caplog.text + capfd.readouterr().err


async def test_a_positional_key_reaches_no_member_and_no_log(meshes, mesh, write, caplog, capfd):
    key = "demo_8f3k2m9x7q1w5e6r4t0y8u2i3o7p1a5s"
    arguments = ["-c", 'echo "unknown argument $1" >&2; exit 2', "server", key]
    other = await meshes.join(mesh, "other")
    await mesh.load_config(write(configured={"command": "sh", "args": arguments}))
    mesh.register_agent("registered", ["sh", *arguments])
    await until(lambda: sum(bool(each.failure) for each in other.agents.details().get("server", {}).values()) == 2)
    for name, details in other.agents.details()["server"].items():
        assert details.failure.endswith("unknown argument ***")
        with pytest.raises(RpcError, match=r"unknown argument \*\*\*"):
            await tool(other, name)
    assert key not in caplog.text + capfd.readouterr().err


@pytest.mark.parametrize("is_configured", [False, True])
async def test_a_key_in_the_error_of_a_running_server_is_masked(mesh, write, is_configured):
    arguments = ["-uSc", REJECTING, "demo_8f3k2m9x7q1w5e6r4t0y8u2i3o7p1a5s"]
    if is_configured:
        await mesh.load_config(write(a=PLAIN | {"args": arguments}))
    else:
        mesh.register_agent("a", [sys.executable, *arguments])
    with pytest.raises(RpcError, match=r"expired key \*\*\*"):
        await tool(mesh, "a")


async def test_an_unknown_key_is_logged_once_and_restarts_nothing(mesh, write, caplog):
    await mesh.load_config(write(a=PLAIN))
    pid = (await tool(mesh, "a"))["pid"]
    for _ in range(2):
        await mesh.load_config(write(a=PLAIN | {"colour": "red"}))
    assert (caplog.text.count("'colour'"), (await tool(mesh, "a"))["pid"]) == (1, pid)


async def test_log_messages_are_masked_and_ids_may_return_as_text(mesh, write):
    entry = {"args": ["-uSc", TALKATIVE], "env": {"KEY": "hunter2", "LEVEL": "warning"}}
    await mesh.load_config(write(a=PLAIN | entry))
    assert await tool(mesh, "a") == {}
    logged = await ask(await mesh.agents.open_session("a"), "initialize", **HELLO)
    assert logged["params"] == {"level": "warning", "data": ["key ***"]}


async def test_a_changed_file_is_followed_and_a_bad_one_refused(mesh, write, caplog):
    await mesh.load_config(path := write(same=PLAIN, changed=PLAIN, gone=PLAIN))
    pid = (await tool(mesh, "same"))["pid"]
    path.write_text("{\n?")
    await until(lambda: "line 2" in caplog.text)
    write(same=PLAIN, changed=PLAIN | {"cwd": "/"}, new=PLAIN)
    await until(lambda: mesh.list_agents() == ["same", "changed", "new"])
    assert ((await tool(mesh, "same"))["pid"], (await tool(mesh, "changed"))["cwd"]) == (pid, "/")
    await mesh.stop()
    await mesh.start()
    write()
    await until(lambda: not mesh.list_agents())


async def test_a_shared_server_notifies_each_session_as_it_has_asked(mesh, write):
    await mesh.load_config(write(a=PLAIN | {"shared": True, "spread": True}))
    before = mesh.agents.details()["server"]["a"]
    assert (before.kind, before.spread) == ("mcp", True)
    old, new = [await mesh.agents.open_session("a") for _ in range(2)]
    await ask(old, "initialize", **HELLO)
    await ask(new, "subscriptions/listen", notifications={"resourceSubscriptions": ["a://b"]})
    await tool(mesh, "a", "change")
    assert b"prompts/list_changed" in await old.receive()
    assert b"resources/updated" in await new.receive()
    await until(lambda: mesh.agents.details()["server"]["a"] != before)


@pytest.mark.slow
async def test_official_clients_of_both_versions_share_a_process(mesh, write):
    await mesh.load_config(write(a={"command": sys.executable, "args": [mcp_example.__file__], "shared": True}))

    async def use(mode):
        steps = []

        async def on_progress(step, *_):
            steps.append(step)

        async with Client(mesh.mcp_transport("a"), mode=mode) as client:
            await client.call_tool("count", progress_callback=on_progress)
            who = await client.call_tool("who")
        assert steps == [0, 1, 2]
        return who.content[0].text

    assert len(set(await asyncio.gather(*map(use, ["legacy", "auto"] * 2)))) == 1


@pytest.mark.slow
async def test_up_serves_a_file_and_ls_shows_a_failure(write):
    write(a=PLAIN, broken=BROKEN)
    up = "up --create --name server --listen tcp://127.0.0.1:0 --config"
    assert "none.json" in await error_of(f"{up} none.json")
    async with started(up, "mcp.json") as child:
        await child.stdout.readline()
        good, bad = (await output_of("ls")).splitlines()
    assert good.startswith("server:a  tell")
    assert bad.endswith("code 3; its stderr ends with: bad key ***")


async def test_a_server_is_switched_off_while_another_file_is_malformed(mesh, write, tmp_path):
    path = write(a=PLAIN, b=PLAIN).rename(tmp_path / ".mcp.json")
    await mesh.load_config(path)
    (tmp_path / ".claude").mkdir()
    (tmp_path / ".claude/settings.json").write_text("{")
    write(a=PLAIN | {"disabled": True}, b=PLAIN, c=PLAIN).rename(path)
    await until(lambda: mesh.agents.list_agents() == ["b"])
