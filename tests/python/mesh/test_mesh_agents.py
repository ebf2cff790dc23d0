"""Calls between members: targets, the choice of a provider, access and scores."""

import asyncio
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from pathlib import Path
from types import SimpleNamespace

import pydantic
import pytest
from agent_mesh import Probe
from waiting import until

from peercore.base import blocking
from peercore.errors import RpcError


@pytest.fixture
async def pair(meshes):
    """A caller, the called member, and its agent."""
    server = await meshes.found()
    laptop = await meshes.join(server, "laptop")
    server.register_agent("a", probe := Probe(), ["any", "text:any"])
    return laptop, server, probe


async def failure(call):
    with pytest.raises(RpcError) as raised:
        await call
    return raised.value


async def test_each_form_of_a_target_works_at_once(pair):
    laptop, server, _ = pair
    for mesh in (laptop, server):
        for target in ("any", "a", "text:any", "server:a", f"{server.node.peer_id}:a"):
            assert await mesh.call(target, "m", [1]) == {"caller": mesh.node.peer_id, "params": [1]}
        assert await mesh.find_agents("any") == ["server:a"]
        assert mesh.agents.offers() == {"server": {"a": ["any", "text:any"]}}


async def test_errors_name_members_and_cost_no_score(pair):
    laptop, server, _ = pair
    cases = {
        "server has no agent 'b'": laptop.call("server:b", "m"),
        "no member 'sever'": laptop.call("sever:a", "m"),
        "capability 'poetry'": laptop.call("poetry", "m"),
        "where= rejects": laptop.call("server:a", "m", where=lambda _: False),
        "None": laptop.call(None, "m"),
        "KeyError": laptop.call("a", "raise"),
        "cannot be sent": laptop.call("a", "set"),
    }
    for text, error in zip(cases, await asyncio.gather(*map(failure, cases.values())), strict=True):
        assert text in error.message
        assert server.node.peer_id not in error.message
    assert (laptop.members["server"].score, laptop.get_stats()["agents_calls_made_failed"]) == (1, len(cases))


async def test_a_timeout_cancels_the_agent_and_a_cancellation_stays_one(pair):
    laptop, server, probe = pair
    for mesh in (laptop, server):
        error = await failure(mesh.call("server:a", "wait", timeout=0.05))
        assert (isinstance(error, TimeoutError), error.data) == (True, {"may_have_run": True})
    await until(lambda: not probe.running)
    call = asyncio.create_task(laptop.call("a", "wait", timeout=60))
    await until(lambda: probe.running)
    call.cancel()
    await asyncio.wait([call])
    assert (call.cancelled(), laptop.members["server"].score) == (True, 1)


async def test_providers_are_preferred_by_score_then_region_then_load(meshes):
    near, probes = await meshes.found(region="eu"), {}
    for name, region in (("one", "eu"), ("two", "eu"), ("far", "us")):
        (await meshes.join(near, name, region=region)).register_agent("a", probes.setdefault(name, Probe()))
    await until(lambda: len(near.agents.offers()) == 3)
    calls = asyncio.gather(*(near.call(target, "wait") for target in ["one:a"] * 4 + ["a"] * 6))
    await until(lambda: sum(probe.running for probe in probes.values()) == 10)
    assert [probe.running for probe in probes.values()] == [5, 5, 0]
    for probe in probes.values():
        probe.release.set()
    await calls
    await near.call("a", "where", where=lambda member: member.region == "us")
    for name in ["one", "two"] * 20:
        near.members.lower_score(near.members[name].peer_id)
    await near.call("a", "score")
    assert probes["far"].calls == ["where", "score"]


@pytest.mark.integration
@pytest.mark.parametrize("allow", ["phone", ["phone"], lambda name: name == "phone"], ids=["one", "list", "function"])
async def test_allow_takes_names_and_a_refused_call_goes_to_the_next(pair, meshes, allow):
    laptop, server, probe = pair
    server.register_agent("b", guarded := Probe(), ["any"], allow=allow)
    assert "laptop is not allowed" in (await failure(laptop.call("b", "m"))).message
    await asyncio.gather(*(laptop.call("any", "m") for _ in range(4)))
    await (await meshes.join(server, "phone")).call("b", "allowed")
    assert (guarded.calls, len(probe.calls)) == (["allowed"], 4)


async def test_an_invalid_response_lowers_the_score(pair, monkeypatch):
    laptop, _, probe = pair
    monkeypatch.setattr("peercore.agents.agent.Agent.encode", lambda *_: b"{")
    assert "server sent a malformed" in (await failure(laptop.call("a", "m"))).message
    assert laptop.members["server"].score < 1
    assert probe.calls == ["m"]


async def test_a_removal_ends_the_calls_in_both_directions(meshes):
    server, probe = await meshes.found(give_up_after=600), Probe()
    laptop = await meshes.join(server, "laptop", give_up_after=600)
    for mesh in (server, laptop):
        mesh.register_agent("a", probe)
    calls = asyncio.gather(failure(server.call("laptop:a", "wait")), failure(laptop.call("server:a", "wait")))
    await until(lambda: probe.running == 2)
    await server.remove("laptop")
    await until(lambda: calls.done() and not server.get_stats()["agents_calls_running"])
    assert [error.data for error in await calls] == [{"may_have_run": True}] * 2
    assert await server.find_agents("a") == ["server:a"]


async def test_a_call_between_members_that_only_dial_asks_for_a_hub(meshes):
    server = await meshes.found()
    _, ben = [await meshes.join(server, name, listen=None) for name in ("ann", "ben")]
    error = await failure(ben.call("ann:a", "m"))
    assert ("need a hub" in error.message, error.data) == (True, {"may_have_run": False})


async def test_calls_to_a_removed_member_say_so(pair):
    laptop, server, _ = pair
    laptop.register_agent("b", probe := Probe())
    running = asyncio.create_task(failure(server.call("b", "wait")))
    await until(lambda: probe.running)
    await server.remove("laptop")
    assert "was removed" in (await running).message
    assert "was removed" in (await failure(server.call("laptop:b", "m"))).message


async def test_allow_takes_a_peer_id(pair):
    laptop, server, _ = pair
    server.register_agent("b", Probe(), allow=[laptop.node.peer_id])
    assert await laptop.call("b", "m")


@dataclass
class Point:
    x: object
    y: int = 0


async def test_params_results_and_items_may_hold_dataclasses_and_models(pair):
    laptop, server, _ = pair

    class Order(pydantic.BaseModel):
        due: date
        extra: object = None

    @pydantic.dataclasses.dataclass
    class Checked:
        due: date

    async def repeat(method, params):
        for _ in range(3):
            yield {"value": values[-1], "beside": b"bytes"}

    async def items():
        return [each async for each in laptop.stream("server:items", "m")]

    async def sent(value):
        values.append(value)
        arrived = (await laptop.call("a", "m", value))["params"]
        assert await laptop.call("server:result", "m") == arrived
        assert await items() == [{"value": arrived, "beside": b"bytes"}] * 3
        return arrived

    values = []
    server.register_agent("result", lambda method, params: values[-1])
    server.register_agent("items", repeat)

    order, as_json = Order(due=date(2030, 1, 2)), {"due": "2030-01-02", "extra": None}
    assert await sent(order) == as_json
    assert await sent(Point([order])) == {"x": [as_json], "y": 0}
    assert await sent({"all": (Point(1), Checked(order.due))}) == {"all": [{"x": 1, "y": 0}, {"due": "2030-01-02"}]}
    assert await sent(Point({order.due}, [Path("a"), Decimal("1.0")])) == {"x": ["2030-01-02"], "y": ["a", "1.0"]}
    aliased = pydantic.create_model("Aliased", dry_run=(bool, pydantic.Field(False, alias="dryRun")))
    assert aliased.model_validate(await sent(aliased(dryRun=True))).dry_run
    circle = Point(None)
    circle.x = circle
    unfit = [Point, [Point], Point(object()), circle, Order(due=order.due, extra=object()), pydantic.RootModel[int](1)]
    for params in unfit:
        error = await failure(sent(params))
        assert (error.code, error.data) == (-32602, {"may_have_run": False})
    for values[-1] in unfit[:-1]:
        assert "cannot be sent" in (await failure(laptop.call("server:result", "m"))).message
        assert "cannot be sent" in (await failure(items())).message


async def test_a_plain_function_that_blocks_is_named_once(pair, monkeypatch, caplog):
    laptop, server, _ = pair
    monkeypatch.setattr(blocking, "clock", time := SimpleNamespace(now=0.0, monotonic=lambda: time.now))

    def slow(*arguments):
        time.now += 1.5

    def slow_items(method, params):
        yield slow()

    def quick(*arguments):
        time.now += 0.9

    async def waiting(*arguments):
        slow()

    for function in (slow, quick, waiting):
        server.register_agent(function.__name__, function)
        server.on(function.__name__, function)
        for _ in range(2):
            await laptop.call(f"server:{function.__name__}", "m")
            await laptop.send("server", function.__name__)
    server.register_agent("items", slow_items)
    await anext(laptop.stream("server:items", "m"))
    warned = [each.partition("<locals>.")[2].partition(", has")[0] for each in caplog.messages if "to_thread" in each]
    assert warned == [
        "slow, which is the agent 'slow'",
        "slow, which is the handler of 'slow'",
        "slow_items, which is the agent 'items'",
    ]
