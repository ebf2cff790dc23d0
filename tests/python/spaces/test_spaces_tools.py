"""A space through the official MCP client, and through ``peercore mesh space`` in real processes."""

import asyncio
import json
import logging
import math
import sys
from contextlib import asynccontextmanager, suppress

import pytest
from agent_mesh import next_json
from waiting import SAFETY_S
lazy import mcp

from peercore import cbor, cli
from peercore.errors import RpcError


@asynccontextmanager
async def started(home, line):
    words, pipe = ["-m", "peercore", "mesh", "space", "plan", *line.split(), "--home", home], asyncio.subprocess.PIPE
    child = await asyncio.create_subprocess_exec(sys.executable, *words, stdout=pipe, stderr=pipe)
    try:
        yield child
    finally:
        with suppress(ProcessLookupError):
            child.kill()
        await child.communicate()


async def run(home, line, error="", warning=""):
    async with started(home, line) as child:
        output, errors = await asyncio.wait_for(child.communicate(), SAFETY_S)
    text = error or warning
    assert (child.returncode, errors.count(b"\n"), text in errors.decode()) == (bool(error), bool(text), True), errors
    return [json.loads(each) for each in output.splitlines()]


async def test_a_model_uses_all_tools_also_after_a_restart(meshes):
    ann = await meshes.found("ann")
    ann.register_agent("memory", await ann.space("plan"))
    await ann.stop()
    await ann.start()
    space, ben = await ann.space("plan"), await meshes.join(ann, "ben")
    space.counter("tokens").add(5)
    async with mcp.Client(ben.mcp_transport("memory")) as client:

        async def call(tool, **arguments):
            return (await client.call_tool(tool, arguments)).structured_content

        assert " ".join(each.name for each in (await client.list_tools()).tools) == "get set delete list append read"
        for value in [{"a": [1]}, "null", "[1]", None, 7]:
            await call("set", key="a", value=value)
            assert await call("get", key="a") == {"found": True, "value": value}
        space.map("memory")["b"] = b"\1"
        names = {"memory": "map", "tokens": "counter"}
        assert await call("list", limit=1) == {"entries": {"a": 7}, "next": "a", "names": names}
        assert await call("list", after="a") == {"entries": {"b": {"$hex": "01"}}, "next": None, "names": names}
        assert [(await call("delete", key="a"))["deleted"] for _ in range(2)] == [True, False]
        event = await call("append", kind="decision", payload={"task": 7}, to=["ben"])
        page = await call("read")
        assert (page["events"], event["author"], event["to"]) == ([event], "ann", ["ben"])
        assert (await call("read", after=page["next"]))["events"] == []
        refusal = await client.call_tool("set", {"map": "tokens", "key": "a", "value": 1})
        assert (refusal.is_error, "counter" in refusal.content[0].text) == (True, True)


async def test_an_outsider_gets_at_a_private_space_neither_by_tools_nor_as_a_command(meshes):
    ann = await meshes.found("ann")
    ann.register_agent("memory", await ann.space("plan", members=["ben"]))
    ben, cat = await meshes.join(ann, "ben"), await meshes.join(ann, "cat")
    assert await ben.call("ann:memory", "tools/list")
    with pytest.raises(RpcError):
        await cat.call("ann:memory", "tools/list")
    outcome, _ = await cat.node.request(ann.node.peer_id, "peercore.spaces.command.1", ["plan", ["ben"], "list", {}])
    assert outcome == "refused"


@pytest.mark.parametrize("line", ["plan", "plan set m k {", "plan get m --members a:b", "plan nonsense"])
def test_wrong_usage_exits_with_2(line, tmp_path):
    with pytest.raises(SystemExit) as raised:
        cli.main(["mesh", "space", *line.split(), "--home", str(tmp_path)])
    assert raised.value.code == 2


@pytest.mark.sampled(1)
@pytest.mark.slow
@pytest.mark.parametrize("how", ["running", "dialling", "stopped"])
async def test_commands_work_at_once_without_forks(meshes, how):
    ann, home = await meshes.found("ann"), meshes.root / "ben"
    space, ben = await ann.space("plan"), await meshes.join(ann, "ben", **{"listen": None} if how == "dialling" else {})
    if how == "stopped":
        await ben.stop()
    await asyncio.gather(run(home, "set owners k [1]"), *(run(home, "append note 7 --to ann") for _ in range(2)))
    assert space.map("owners")["k"] == [1]
    assert [(each.author, each.seq) for each in space.history()] == [("ben", 1), ("ben", 2)]
    if how == "stopped":
        lines = [["get owners k"], ["get owners"], ["log"], ["get owners other", "no key"]]
        value, whole, log, _ = await asyncio.gather(*(run(home, *line) for line in lines))
        assert (value, whole, [each["payload"] for each in log]) == ([[1]], [{"k": [1]}], [7, 7])


@pytest.mark.slow
async def test_a_watch_goes_on_while_the_member_starts_and_stops(meshes):
    ann, home = await meshes.found("ann"), meshes.root / "ann"
    (await ann.space("plan")).map("m").update(a=1, b=1)
    await ann.stop()
    async with started(home, "watch") as watch:
        assert {(await next_json(watch))["key"] for _ in range(2)} == {"a", "b"}
        await ann.start()
        del (shared := (await ann.space("plan")).map("m"))["a"]
        assert (await next_json(watch)).items() >= {"key": "a", "deleted": True}.items()
        shared["c"] = 2
        assert await next_json(watch) == {"name": "m", "key": "c", "value": 2, "deleted": False, "author": "ann"}
        await ann.stop()
        await run(home, "set m d -3", warning="stored only at 'ann'")
        assert (await next_json(watch))["key"] == "d"
        watch.terminate()
        assert await watch.communicate() == (b"", b"")


@pytest.mark.slow
async def test_reading_commands_make_no_new_space(meshes):
    ann, home = await meshes.found("ann"), meshes.root / "ben"
    await (await meshes.join(ann, "ben")).stop()
    await asyncio.gather(*(run(meshes.root / "ann", line, "no reachable member") for line in ("get m", "log")))
    assert ann.get_stats()["spaces_held"] == 0
    (await ann.space("plan")).map("m")["k"] = 1
    assert await run(home, "get m k") == [1]


@pytest.mark.slow
async def test_a_write_that_reaches_no_other_copy_says_so(meshes):
    ann, home = await meshes.found("ann"), meshes.root / "ben"
    await (await meshes.join(ann, "ben")).stop()
    await run(home, "append note", warning="no other reachable member has opened the space 'plan'")
    space = await ann.space("plan")
    await run(home, "set m k 1")
    assert (space.map("m")["k"], len(list(space.history()))) == (1, 1)


async def test_values_that_json_cannot_hold_hide_no_others(meshes):
    ann, awkward = await meshes.found("ann"), [json.loads("[" * 254 + "]" * 254), 10**5000]
    ann.register_agent("memory", space := await ann.space("plan"))
    for payload in [math.nan, *awkward]:
        await space.append("note", payload)
    async with mcp.Client(ann.mcp_transport("memory")) as client:
        events = json.loads((await client.call_tool("read", {})).content[0].text)["events"]
    assert [each["payload"] for each in events] == [None, *({"$cbor": cbor.encode(each).hex()} for each in awkward)]


async def test_offering_a_space_leaves_logging_alone(meshes, monkeypatch):
    ann = await meshes.found("ann")
    with monkeypatch.context() as patch:
        patch.setattr(logging.root, "handlers", [])
        ann.register_agent("memory", await ann.space("plan"))
        assert logging.root.handlers == []
