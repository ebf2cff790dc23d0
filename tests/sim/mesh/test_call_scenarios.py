"""Load balancing around broken and stopping providers, and callbacks during a shutdown."""

import asyncio
import logging
from collections import Counter
from contextlib import suppress

import pytest

from peercore.agents import RpcError, outliers, rpc
from tests.sim.mesh.scenario import simulated

pytestmark = pytest.mark.integration


async def begin(work):
    task = asyncio.ensure_future(work)
    await asyncio.sleep(0.2)
    return task


async def read_all(items):
    return [item async for item in items]


async def call_in_session(member, target):
    session = await member.agents.open_session(target)
    try:
        await asyncio.sleep(0.1)  # a shutdown closes idle sessions, unless they are callbacks
        await session.send(rpc.encode({"jsonrpc": "2.0", "id": 1, "method": "go"}))
        return rpc.decode(await session.receive())
    finally:
        session.close()


# -- outlier detection


class Service:
    """Three providers that take 0.2 s. Those in `errors` fail instantly with that code."""

    def __init__(self, team, **errors):
        self.team = team
        self.errors = errors
        self.served = Counter()

    async def start(self):
        self.web = await self.team.start("web", create=True)
        for name in "abc":
            self.offer(await self.team.join(self.web, name))
        await asyncio.sleep(2)
        return self

    def offer(self, member):
        async def respond(method, params):
            self.served[member.name] += 1
            if code := self.errors.get(member.name):
                raise RpcError(code, "the key has expired")
            if method == "bad":
                raise RpcError(rpc.INTERNAL_ERROR, "KeyError: 'text'")
            await asyncio.sleep(0.2)

        async def stream(method, params):
            yield "first"
            await respond(method, params)

        member.register_agent("call", respond, ["other"])
        member.register_agent("stream", stream)

    async def load(self, target="call", clients=1):
        """Make 30 calls from each client, and return how many each provider has served."""

        async def client():
            for _ in range(30):
                with suppress(RpcError):
                    if target == "stream":
                        await read_all(self.web.stream(target, "go"))
                    else:
                        await self.web.call(target, "go")

        self.served = Counter()
        await asyncio.gather(*(client() for _ in range(clients)))
        return self.served


@pytest.mark.parametrize("target", ["call", "stream"])
@simulated
async def test_a_provider_that_fails_instantly_is_avoided(team, target):
    service = await Service(team, a=rpc.INTERNAL_ERROR).start()
    assert 5 <= (await service.load(target, clients=6))["a"] <= 10
    (warning,) = team.logged("web", logging.WARNING)
    assert f"avoid 'a:{target}' for 10 s" in warning
    assert "the key has expired" in warning


@pytest.mark.parametrize("as_tool", [False, True])
@simulated
async def test_a_provider_that_fails_only_writes_is_avoided_for_those(team, as_tool):
    def offer(member):
        async def respond(method, params):
            served[member.name, params["name"]] += 1
            if (member.name, params["name"]) == ("a", "write"):
                raise RpcError(rpc.INTERNAL_ERROR, "the database is read-only")

        member.register_agent("stock", respond)

    served = Counter()
    web = await team.start("web", create=True)
    for name in "abc":
        offer(await team.join(web, name))
    await asyncio.sleep(2)
    for name in ["read", "write"] * 60:
        with suppress(RpcError):
            await web.call("stock", "tools/call" if as_tool else name, {"name": name})
    assert (served["a", "write"], served["a", "read"]) == (5, 20)
    (warning,) = team.logged("web", logging.WARNING)
    assert "write' avoid 'a:stock'" in warning


@simulated
async def test_many_methods_neither_hide_a_broken_provider_nor_fill_the_memory(team, monkeypatch):
    monkeypatch.setattr(outliers, "MAX_STREAKS", 3)
    service = await Service(team, a=rpc.INTERNAL_ERROR).start()
    for number in range(30):
        with suppress(RpcError):
            await service.web.call("call", f"orders/{number}")
    assert service.served["a"] == 5
    assert len(service.web.agents._core.balancer.outliers._streaks) == 3


@simulated
async def test_ejections_grow_until_the_provider_recovers(team):
    service = await Service(team, a=rpc.INTERNAL_ERROR).start()
    assert (await service.load())["a"] == 5
    await asyncio.sleep(10)
    assert (await service.load())["a"] == 1
    service.errors.clear()
    await asyncio.sleep(5)
    assert (await service.load())["a"] == 0
    assert (await service.load("other"))["a"] == 10
    assert (await service.load())["a"] == 10
    service.errors["a"] = rpc.INTERNAL_ERROR
    assert (await service.load())["a"] == 5


@simulated
async def test_a_restart_ends_an_ejection(team):
    service = await Service(team, a=rpc.INTERNAL_ERROR).start()
    await service.load()
    service.errors.clear()
    service.offer(await team.restart("a"))
    await asyncio.sleep(1)
    assert (await service.load())["a"] == 10


@pytest.mark.parametrize("code", [rpc.INVALID_PARAMS, 404])
@simulated
async def test_other_errors_eject_nobody(team, code):
    service = await Service(team, a=code).start()
    assert (await service.load())["a"] == 10


@simulated
async def test_all_providers_get_calls_during_and_after_a_shared_outage(team):
    service = await Service(team, **dict.fromkeys("abc", rpc.INTERNAL_ERROR)).start()
    for _ in range(4):
        assert (await service.load()).total() == 30
        await asyncio.sleep(10)
    service.errors.clear()
    assert await service.load() == {"a": 10, "b": 10, "c": 10}


@simulated
async def test_a_series_of_bad_requests_leaves_no_provider_ejected(team):
    service = await Service(team).start()
    for _ in range(14):
        with pytest.raises(RpcError):
            await service.web.call("call", "bad")
    assert await service.load() == {"a": 10, "b": 10, "c": 10}


@simulated
async def test_bad_requests_in_a_batch_leave_no_provider_ejected(team):
    service = await Service(team).start()
    options = {"where": lambda member: member.name != "c"}
    batch = [service.web.call("call", method, **options) for method in ["bad"] * 12 + ["go"] * 12]
    await asyncio.gather(*batch, return_exceptions=True)
    assert await service.load() == {"a": 10, "b": 10, "c": 10}


# -- rolling deployments


@pytest.mark.sampled
@pytest.mark.parametrize("caller", ["program", "agent", "stream"])
@pytest.mark.parametrize("old_count", [1, 2])
@simulated
async def test_calls_that_wait_for_a_slot_move_to_a_new_provider(team, old_count, caller):
    async def start_provider(name, seconds):
        async def respond(method, params):
            served.append(name[:3])
            await asyncio.sleep(seconds)

        async def stream(method, params):
            yield await respond(method, params)

        member = await team.join(web, name, max_calls=2, grace=30)
        member.register_agent("model", stream if caller == "stream" else respond, ["embed:v1"])
        await asyncio.sleep(1)
        return member

    def call(*_):
        options = {"where": lambda member: member.name != "unwanted"}
        if caller == "stream":
            return read_all(web.stream("embed:v1", "go", **options))
        return web.call("embed:v1", "go", **options)

    served = []
    web = await team.start("web", create=True)
    web.register_agent("front", call)
    old = [await start_provider(f"old{number}", 20) for number in range(old_count)]
    calls = await begin(asyncio.gather(*(web.call("front", "go") if caller == "agent" else call() for _ in range(10))))
    await start_provider("unwanted", 0)
    await start_provider("new", 0)
    stops = await begin(asyncio.gather(*(each.stop() for each in old)))
    assert len(served) == 10, "the calls move without waiting for the running ones"
    await asyncio.gather(calls, stops)
    assert Counter(served) == {"old": 2 * old_count, "new": 10 - 2 * old_count}


@pytest.mark.parametrize("has_successor", [False, True])
@simulated
async def test_a_refused_call_waits_briefly_for_a_provider_and_a_begun_call_is_not_repeated(team, has_successor):
    web = await team.start("web", create=True)
    old = await team.join(web, "old", max_calls=1, grace=0)
    old.register_agent("model", lambda *_: asyncio.sleep(100))
    calls = [await begin(web.call("model", "go")) for _ in range(2)]
    await old.stop()
    if has_successor:
        web.register_agent("model", lambda *_: "new")
    begun, waiting = await asyncio.wait_for(asyncio.gather(*calls, return_exceptions=True), 2)
    assert begun.data == {"may_have_run": True}
    if has_successor:
        assert waiting == "new"
    else:
        assert waiting.data == {"may_have_run": False}


# -- callbacks during a shutdown


async def start_busy_pair(team, **options):
    """Bob runs a handler for three seconds. Ann's agent "relay" calls Bob's agent "sleep"."""
    ann = await team.start("ann", create=True)
    bob = await team.join(ann, "bob", **options)
    ann.register_agent("relay", lambda method, params: ann.call("bob:sleep", method, params))
    bob.register_agent("sleep", lambda method, params: asyncio.sleep(params.get("seconds", 0), "done"))
    (await bob.space("work")).on_change(lambda _: asyncio.sleep(3))
    (await bob.space("work")).map("map")["key"] = 1
    await asyncio.sleep(0.1)
    return ann, bob


@pytest.mark.parametrize("grace", [None, 30])
@simulated
async def test_a_stopping_member_stays_unlisted_and_accepts_only_callbacks(team, grace):
    ann, bob = await start_busy_pair(team, grace=grace, max_calls=1)
    ann.register_agent("session", lambda *_: call_in_session(ann, "bob:sleep"))
    stop = await begin(bob.stop())
    assert await ann.find_agents("sleep") == []
    with pytest.raises(RpcError, match="is stopping"):
        await ann.call("bob:sleep", "go")
    assert await asyncio.gather(*(ann.call("relay", "go", {"seconds": 0.2}) for _ in range(3))) == ["done"] * 3
    assert (await ann.call("session", "go"))["result"] == "done"
    await stop


@pytest.mark.parametrize("grace", [None, 30])
@simulated
async def test_accepted_callbacks_finish_but_do_not_admit_further_ones(team, grace):
    ann, bob = await start_busy_pair(team, grace=grace)
    stop = await begin(bob.stop())
    calls = [await begin(ann.call("relay", "go", {"seconds": 1.5})) for _ in range(18)]
    await asyncio.wait_for(stop, 1)
    outcomes = await asyncio.gather(*calls, return_exceptions=True)
    assert outcomes[:14] == ["done"] * 14
    assert all(isinstance(each, RpcError) for each in outcomes[14:])
    assert bob.agents.get_stats()["calls_cancelled"] == 0


@pytest.mark.parametrize("target", ["memory", "recall"])
@pytest.mark.parametrize("grace", [None, 30])
@simulated
async def test_callbacks_need_not_name_the_member_if_it_is_the_only_provider(team, grace, target):
    async def remember(method, params):
        served.append(method)
        await asyncio.sleep(0.5)
        return "bob"

    served = []
    ann, bob = await start_busy_pair(team, grace=grace, max_calls=1)
    bob.register_agent("memory", remember, ["recall"])
    ann.register_agent("ask", lambda method, params: ann.call(target, method))
    ann.register_agent("session", lambda *_: call_in_session(ann, target))
    calls = [await begin(ann.call("ask", method)) for method in ("running", "waiting")]
    stop = await begin(bob.stop())
    from_program = await begin(ann.call(target, "from a program"))
    assert await asyncio.gather(*calls, ann.call("ask", "late")) == ["bob"] * 3
    assert (await ann.call("session", "go"))["result"] == "bob"
    assert await ann.find_agents(target) == []
    with pytest.raises(RpcError, match="no live member"):
        await from_program

    ann.register_agent("memory", lambda *_: "ann", ["recall"])
    await ann.find_agents(target)
    assert await ann.call("ask", "elsewhere") == "ann"
    assert not stop.done()
    await stop
    assert served == ["running", "waiting", "late", "go"]
