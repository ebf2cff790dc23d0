"""Calls to a node that is killed, frozen or replaced."""

import asyncio
import signal

import pytest
from agent_mesh import Probe, next_json, node_command, process, providers
from waiting import until

from peercore import Identity
from peercore.agents.stream import StreamClosed


@pytest.mark.integration
async def test_the_work_with_a_killed_node_ends_at_once(start_node):
    near = await start_node(agents={"b": (probe := Probe())}, give_up_after=600)
    async with process(*node_command(seeds=[near.address], calls=[[f"{near.node_id}:b", "wait"]])) as child:
        target = f"{(await next_json(child))[0]}:a"
        session, call = await near._open_session(target), asyncio.create_task(near.call_agent(target, "wait"))
        assert await next_json(child) == "wait"
        await until(lambda: probe.running)
    await until(lambda: call.done() and probe.cancelled)
    assert (await call)["error"]["data"] == {"may_have_run": True}
    with pytest.raises(StreamClosed, match="gone"):
        await session.receive()
    assert near.peer_registry.list_peers() == []


@pytest.mark.slow
async def test_a_frozen_node_gets_no_new_calls_but_keeps_its_running_ones(start_node):
    near = await start_node()
    async with process(*node_command(seeds=[near.address])) as child:
        target = f"{(await next_json(child))[0]}:a"
        session = await near._open_session(target)
        child.send_signal(signal.SIGSTOP)
        running = asyncio.create_task(near.call_agent(target, "running"))
        await asyncio.sleep(0.3)  # after which a call waits for a hello
        for _ in range(2):
            error = (await near.call_agent(target, "new"))["error"]
            assert (error["data"], "dead" in error["message"]) == ({"may_have_run": False}, True)
        assert await near.find_agents("any") == []
        child.send_signal(signal.SIGCONT)
        assert "result" in await running
        await session.send(b'{"id": 1, "method": "session"}')
        assert [await next_json(child) for _ in range(2)] == ["running", "session"]
        await providers(near, "any", 1)
        assert "result" in await near.call_agent(target, "m")


@pytest.mark.parametrize("is_busy", [False, True])
async def test_a_rolling_restart_leaves_no_gap(start_node, is_busy):
    async def keep_calling():
        errors = []
        while len(new.calls) < 20 or not stopped.is_set():
            if error := (await near.call_capability("any", "m")).get("error"):
                errors.append(error["data"])
                assert errors == [{"may_have_run": True}], error  # one call may cross the end of the old link
            await asyncio.sleep(0.002)

    seed, key, old, new, stopped = await start_node(), Identity.create(), Probe(), Probe(), asyncio.Event()
    near, first = await start_node(seed, address=None), await start_node(seed, identity=key, agents={"a": old})
    work = asyncio.create_task(near.call_capability("any", "wait" if is_busy else "m"))
    calling = asyncio.create_task(keep_calling())
    await until(lambda: len(old.calls) > 2)
    second = await start_node(seed, identity=key, agents={"a": new})
    await until(lambda: near.peer_registry.get_peer(key.peer_id).address == second.address)
    asyncio.get_running_loop().call_later(0.2, old.release.set)
    await first.stop()
    stopped.set()
    await calling
    assert "result" in await work


async def test_short_calls_run_once_across_a_takeover_and_a_rollback(start_node):
    class Slow(Probe):
        async def __call__(self, *arguments):
            await asyncio.sleep(0.05)
            return await super().__call__(*arguments)

    async def keep_calling():
        while not done.is_set():
            responses.append(await near.call_capability("any", "m"))

    seed, key, old, new, done, responses = await start_node(), Identity.create(), Slow(), Slow(), asyncio.Event(), []
    near, first = await start_node(seed), await start_node(seed, identity=key, agents={"a": old})
    calling = asyncio.gather(*(keep_calling() for _ in range(3)))
    await until(lambda: old.calls)
    second = await start_node(seed, identity=key, agents={"a": new})
    await until(lambda: len(new.calls) > 20 and not first.node.links)
    assert "is on standby" in (await first.call_agent(f"{near.node_id}:a", "m"))["error"]["message"]
    before = len(old.calls)
    await second.stop()
    await until(lambda: len(old.calls) > before)
    done.set()
    await calling
    assert [each for each in responses if "error" in each] == []
    assert len(responses) == len(old.calls) + len(new.calls)
