"""``python -m peercore mesh``, in real processes."""

import asyncio
import json
import shlex
import signal
import sys

import pytest
from agent_mesh import next_json
from mesh_commands import MESH, ending, error_of, output_of, own_folders, run, started  # noqa: F401
from waiting import SAFETY_S, until
lazy import mcp
lazy from mcp.server import MCPServer

from benchmarks.servers import reusable_address
from peercore import Mesh, __version__, cli
from peercore.mesh.errors import InvalidTicket
from peercore.mesh.ticket import Ticket

pytestmark = pytest.mark.integration

UP = "up --listen tcp://127.0.0.1:0"
TIME = shlex.join([sys.executable, "-m", "mcp_server_time", "--local-timezone", "UTC"])
TOKYO = {"name": "get_current_time", "arguments": {"timezone": "Asia/Tokyo"}}


def refusal_of(line, capsys):
    with pytest.raises(SystemExit) as raised:
        cli.main(["mesh", *line.split()])
    return raised.value.code, capsys.readouterr().err


async def test_a_server_is_served_called_listed_and_connected():
    found = f"up --listen {reusable_address()} --home server --create --name server"
    async with started(found, "--serve", f"time={TIME}") as server:
        ready = await next_json(server)
        ticket = ready.pop("ticket")
        assert json.loads(await output_of(f"call server:time tools/list --join {ticket}"))["tools"]
        host = mcp.StdioServerParameters(command=MESH[0], args=[*MESH[1:], "connect", "time"])
        async with mcp.Client(host) as client:
            listed, called = await asyncio.gather(
                output_of("ls"), output_of("call get_current_time tools/call --home server", json.dumps(TOKYO))
            )
            assert "+09:00" in (await client.call_tool(**TOKYO)).content[0].text
        assert (listed, "+09:00" in called) == ("server:time  get_current_time convert_time\n", True)
        server.terminate()
        assert await ending(server) == (0, "", "")
    async with started(found) as server:
        assert await next_json(server) == {"name": "server", "addresses": ready["addresses"]}


@pytest.mark.slow
async def test_connect_outlives_a_restart_of_the_server():
    up = (f"up --listen {reusable_address()} --home server --create --name server", "--serve", f"time={TIME}")
    async with started(*up) as server:
        ticket = {"PEERCORE_TICKET": (await next_json(server))["ticket"]}
        host = mcp.StdioServerParameters(command=MESH[0], args=[*MESH[1:], "connect", "server:time"], env=ticket)
        async with mcp.Client(host) as client:
            server.terminate()
            await ending(server)
            async with started(*up) as again:
                await next_json(again)
                assert "+09:00" in (await client.call_tool(**TOKYO)).content[0].text


@pytest.mark.sampled(1)
@pytest.mark.parametrize("count", [2, pytest.param(8, marks=pytest.mark.slow)])
async def test_commands_work_at_once_on_one_folder_with_and_without_up(meshes, monkeypatch, count):
    server, arrived = await meshes.found(), []

    async def wait_for_all(method, params):
        arrived.append(method)
        await until(lambda: arrived.count(method) == count)
        return params

    async def call_at_once(method):
        results = await asyncio.gather(*(output_of(f"call server:all {method} [{n}]") for n in range(count)))
        assert results == [f"[{n}]\n" for n in range(count)]

    server.register_agent("all", wait_for_all, allow=["laptop"])
    monkeypatch.setenv("PEERCORE_TICKET", await server.invite("laptop"))
    await call_at_once("on-a-new-folder")
    async with started(UP) as laptop:
        await next_json(laptop)
        await call_at_once("beside-up")
        assert {name: each.status for name, each in server.members.items()} == {"laptop": "alive", "server": "alive"}


@pytest.mark.parametrize(
    ("sent", "code"), [(signal.SIGTERM, 0), pytest.param(signal.SIGINT, 130, marks=pytest.mark.slow)]
)
async def test_up_takes_its_options_and_leaves_in_good_order(meshes, sent, code):
    server = await meshes.found()
    options = "--name edge --hub --region eu --advertise tcp://127.0.0.1:1"
    async with started(f"{UP} --join {await server.invite()} {options}") as edge:
        ready = await next_json(edge)
        assert (ready["name"], ready["addresses"][0], "ticket" in ready) == ("edge", "tcp://127.0.0.1:1", False)
        await until(lambda: server.members["edge"].is_hub and server.members["edge"].region == "eu")
        edge.send_signal(sent)
        assert await ending(edge) == (code, "", "")
    await until(lambda: server.members["edge"].status == "left")


@pytest.mark.slow
async def test_sigterm_ends_a_join_and_a_call(meshes, tmp_path):
    server, calls = await meshes.found(), []

    async def wait(method, params):
        calls.append(asyncio.get_running_loop().create_future())
        await calls[0]

    server.register_agent("wait", wait)
    joining = started(f"{UP} --home slow --join {await server.invite(work=32)}")
    async with joining as joiner, started("call wait m --home server") as caller:
        await until(lambda: calls and (tmp_path / "slow/mesh.db").exists())
        for child, code in ((joiner, 0), (caller, 143)):
            child.terminate()
            assert await ending(child) == (code, "", "")
    await until(calls[0].cancelled)


async def test_a_removal_ends_up_and_all_later_commands(meshes):
    server = await meshes.found()
    async with started(f"{UP} --join {await server.invite('laptop')}") as laptop:
        await next_json(laptop)
        assert await output_of("remove laptop --home server") == ""
        ended = await ending(laptop)
    for code, output, errors in [ended, *await asyncio.gather(run(UP), run("ls"))]:
        assert (code, output, "Traceback" in errors, "was removed" in errors) == (1, "", False, True), errors


async def test_a_removal_ends_a_running_connect(meshes):
    server = await meshes.found()
    server.register_agent("silent", ["cat"])
    async with started(f"connect server:silent --join {await server.invite('laptop')}") as laptop:
        await until(lambda: server.get_stats()["agents_sessions"])
        await server.remove("laptop")
        assert await asyncio.wait_for(laptop.wait(), SAFETY_S) == 1
        errors = (await laptop.stderr.read()).decode()
    assert ("was removed" in errors, "Traceback" in errors) == (True, False)


async def test_a_ticket_has_its_terms_until_it_is_revoked(meshes):
    await meshes.found()
    fleet, admin = await asyncio.gather(
        output_of("invite --uses unlimited --work 4 --ttl inf --home server"),
        output_of("invite deputy --admin --home server"),
    )
    terms = Ticket.read(fleet).invitation
    assert (terms.uses, terms.work, terms.expires_ms, len(fleet.split())) == (None, 4, 2**62, 1)
    await meshes.start(None, join=fleet)
    assert await output_of("revoke - --home deputy --join", admin, stdin=fleet) == ""
    with pytest.raises(InvalidTicket, match="revoked"):
        await meshes.start(None, join=fleet)


async def test_members_are_listed(meshes):
    server = await meshes.found(hub=True, region="eu\x1b[2J", labels={"gpu": 2})
    await (await meshes.join(server, "laptop")).stop()
    await until(lambda: server.members["laptop"].status == "left")
    table, listed = await asyncio.gather(output_of("members --home laptop"), output_of("members --json --home server"))
    rows = [line.split()[:3] for line in table.splitlines()[1:]]
    assert (rows, "\x1b" in table) == ([["laptop", "left", "-"], ["server", "alive", "admin,hub"]], False)
    assert {each["name"]: each["labels"] for each in json.loads(listed)} == {"laptop": {}, "server": {"gpu": 2}}


@pytest.mark.slow
async def test_what_an_admin_does_while_nobody_runs_holds_afterwards(meshes):
    server = await meshes.found()
    await (await meshes.join(server, "laptop")).stop()
    await server.stop()
    invited, removed, listed = await asyncio.gather(
        *(run(f"{line} --home server") for line in ("invite phone", "remove laptop", "members"))
    )
    assert (invited[0], removed[0], listed[0]) == (0, 0, 0)
    assert ("mesh up" in invited[2], "No running member" in listed[2], "server" in listed[1]) == (True, True, True)
    await error_of(f"ls --home phone --join {invited[1]}")
    server = await meshes.start("server")
    await output_of(f"ls --home phone --join {invited[1]}")
    assert list(server.members) == ["phone", "server"]


@pytest.mark.slow
async def test_a_failure_is_one_line(meshes):
    server, other = await meshes.found(), await meshes.found("other")
    await meshes.start("laptop", join=(used := await server.invite()))
    server.register_agent("wait", lambda *_: asyncio.Event().wait())
    for line, cause in {
        f"ls --join {used}": "used",
        f"ls --join {used[:-5]}": "damaged",
        f"revoke --home=server {await other.invite()}": "another mesh",
        f"{UP} --home server": "in use",
        "invite --home laptop": "admin",
        "remove nobody --home server": "nobody",
        "call server:nothing m --home laptop": "nothing",
        "call wait m --timeout 0.1 --home laptop": "0.1",
        "connect server:nothing --home laptop": "nothing",
    }.items():
        assert cause in await error_of(line)


async def test_a_served_command_does_not_inherit_the_ticket(meshes, monkeypatch, tmp_path):
    monkeypatch.setenv("PEERCORE_TICKET", await (await meshes.found()).invite())
    script = "import os; print(*os.environ, file=open('new', 'w'), flush=True); os.rename('new', 'seen')"
    async with started(UP, "--serve", f"a={shlex.join([sys.executable, '-c', script])}"):
        await until((tmp_path / "seen").exists)
    assert {"HOME", "PEERCORE_TICKET"} & set((tmp_path / "seen").read_text().split()) == {"HOME"}


@pytest.mark.parametrize("line", ["{}", "join {}", "ls {}", "ls --home={}", "remove {}", "revoke x --home {}"])
async def test_a_misplaced_ticket_is_not_quoted(meshes, capsys, line):
    code, errors = refusal_of(line.format(await (await meshes.found()).invite()), capsys)
    assert (code, "ticket with --join" in errors, "peercore1_" in errors) == (2, True, False)


def test_the_folder_is_the_option_or_the_variable_or_in_the_state_folder(tmp_path, monkeypatch, capsys):
    for variable, value, folder in [
        ("XDG_STATE_HOME", "relative", ".local/state/peercore/mesh"),
        ("XDG_STATE_HOME", f"{tmp_path}/state", "state/peercore/mesh"),
        ("PEERCORE_TICKET", "", "state/peercore/mesh"),
        ("PEERCORE_HOME", '"~/named"', "named"),
    ]:
        monkeypatch.setenv(variable, value)
        assert f"{tmp_path}/{folder} belongs to no mesh" in refusal_of("ls", capsys)[1]
    assert f"{tmp_path}/given belongs to no mesh" in refusal_of("ls --home given", capsys)[1]


@pytest.mark.parametrize("line", ["ls", "jobs", "dead-letters", "up --create --listen tcp://127.0.0.1:0"])
def test_without_a_home_there_is_no_default_folder(line, tmp_path, monkeypatch, capsys):
    monkeypatch.delenv("HOME")
    monkeypatch.setattr("pwd.getpwuid", {}.__getitem__)
    assert "--home is in the home directory, but HOME is not set" in refusal_of(line, capsys)[1]
    assert not (tmp_path / "~").exists()


def test_without_a_home_an_existing_tilde_holds_the_default_folder(tmp_path, monkeypatch, capsys):
    monkeypatch.delenv("HOME")
    monkeypatch.setattr("pwd.getpwuid", {}.__getitem__)
    (tmp_path / "~").mkdir()
    assert f"{tmp_path}/~/.local/state/peercore/mesh belongs to no mesh" in refusal_of("ls", capsys)[1]


async def test_an_ephemeral_member_joins_with_a_pasted_ticket_and_writes_nothing(meshes, monkeypatch, tmp_path):
    server = await meshes.found()
    monkeypatch.setenv("PEERCORE_TICKET", f"Ann: here it is, `{await server.invite('edge')}`. Have fun!")
    before = set(tmp_path.iterdir())
    async with started(f"{UP} --ephemeral --grace 30") as edge:
        assert (await next_json(edge))["name"] == "edge"
        await until(lambda: "edge" in server.members)
        assert not server.members["edge"].is_lasting
        edge.terminate()
        assert await ending(edge) == (0, "", "")
    assert set(tmp_path.iterdir()) == before


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("up --ephemeral --create --home here", "omit --home"),
        ("up --ephemeral", "either --create or a ticket"),
        ("up --create --grace -1", "0 seconds or more"),
    ],
)
def test_options_that_contradict_are_wrong_usage(line, text, capsys, tmp_path):
    code, errors = refusal_of(line, capsys)
    assert (code, text in errors, list(tmp_path.iterdir())) == (2, True, [])


async def test_members_shows_the_release_and_a_removal_can_keep_the_ticket(meshes):
    server = await meshes.found()
    fleet, admin = await server.invite(uses=None), await server.invite("ops", admin=True)
    async with Mesh("one", join=fleet, listen=None) as one:
        listed = json.loads(await output_of(f"members --json --join {admin}"))
        assert {each["name"]: each["version"] for each in listed}["server"] == __version__
        assert await output_of(f"remove {one.name} --keep-ticket --force") == ""
        await until(lambda: one.is_removed)
    async with Mesh(None, join=fleet, listen=None):
        assert await output_of("revoke - --force", stdin=f"Ann → me: “{fleet}”") == ""
    with pytest.raises(InvalidTicket, match="revoked"):
        await Mesh(None, join=fleet, listen=None).start()


async def test_a_tool_is_called_by_its_name_and_agents_are_listed_as_json(meshes):
    tools = MCPServer("tools", log_level="CRITICAL")

    def double(number: int) -> int:
        return 2 * number

    for name in ("double", "ping"):
        tools.add_tool(double, name)
    server = await meshes.found()
    server.register_agent("tools", tools)
    server.register_agent("echo", lambda method, params: method, ["double"])
    await server.find_agents("ping")
    assert json.loads(await output_of(f"ls --json --join {await server.invite()}")) == [
        {"member": "server", "agent": "echo", "kind": "function", "capabilities": ["double"], "failure": None},
        {"member": "server", "agent": "tools", "kind": "mcp", "capabilities": ["double", "ping"], "failure": None},
    ]
    assert json.loads(await output_of('call tools double {"number":2}'))["structuredContent"] == {"result": 4}
    assert await output_of("call server:tools ping") == "{}\n"
    assert await output_of("call echo double") == '"double"\n'
    code, output, _ = await run("call tools triple")
    assert (code, "triple" in output) == (1, True)


async def test_an_admin_that_has_never_run_is_told_to_start_before_it_invites(meshes):
    server = await meshes.found(hub=True)
    code, output, errors = await run(f"invite --join {await server.invite('ops', admin=True)}")
    assert (code, output) == (1, "")
    assert "must be running (`mesh up`)" in errors
