"""Each kind of handler at its member's start and stop, and calls that call back."""

import asyncio
import logging
from contextlib import suppress

import pytest

from peercore.errors import NodeClosed, RpcError
from peercore.tasks import Task
from tests.sim.mesh.scenario import simulated, until

PERIODS_S = {"agent": 2, "mail": 5, "topic": 1, "group": 2, "change": 5, "member": 1, "task": 30, "hook": 2}
LASTING = "mail", "group", "hook"


class Errand(Task):
    async def process(self):
        pass


class Story:
    """Ann sets off one kind of handler on Bob, which awaits `code(bob)`."""

    def __init__(self, team, kind, code, **options):
        self.team, self.kind, self.code, self.options = team, kind, code, options
        self.steps = []

        class Chore(Task):
            process = self.handle if kind == "task" else Errand.process
            success = self.handle if kind == "hook" else Task.success

        self.chore = Chore

    async def handle(self, *_):
        self.steps.append("begun")
        await self.code(self.bob)
        self.steps.append("done")

    async def begin(self):
        self.ann = await self.team.start("ann", create=True)
        self.ann.register_agent("echo", lambda method, params: params)
        self.ann.register_agent("callback", lambda method, params: self.ann.call("bob:echo", method, params))
        self.ann.register_agent("publish", lambda topic, params: self.ann.topics.publish(topic, params))
        self.ann.on("note", lambda message: None)
        self.ann.tasks.serve(Errand)
        bob = self.bob = self.team.make("bob", join=await self.ann.invite(), **self.options)
        bob.register_agent("echo", lambda method, params: params)
        bob.register_agent("agent", self.handle)
        bob.on("mail", self.handle)
        bob.groups.on_message(self.handle)
        bob.tasks.serve(self.chore)
        bob.on_member(lambda member: self.handle() if member.presence == {"go": 1} and not self.steps else None)
        await bob.start()
        await bob.topics.subscribe("topic", self.handle)
        (await bob.space("watched")).on_change(self.handle)
        self.space, self.group = await self.ann.space("watched"), await self.ann.groups.create("pair", ["bob"])
        await asyncio.sleep(1)

    async def set_off(self):
        async def write():
            self.space.map("map")["key"] = 1

        async def call():
            with suppress(RpcError):
                await self.ann.call("bob:agent", "go")

        ways = {
            "agent": call,
            "mail": lambda: self.ann.send("bob", "mail"),
            "topic": lambda: self.ann.topics.publish("topic", 1, retain=True),
            "group": lambda: self.group.send(1),
            "change": write,
            "member": lambda: self.ann.set_presence(go=1),
            "task": lambda: self.ann.tasks.submit(self.chore()),
            "hook": lambda: self.bob.tasks.submit(self.chore()),
        }
        self.cause = asyncio.ensure_future(ways[self.kind]())
        await asyncio.sleep(0.1)


async def use_everything(bob):
    await bob.set_presence(busy=True)
    assert [await bob.call(f"{name}:echo", "echo", [1]) for name in ("ann", "bob")] == [[1], [1]]
    await bob.send("ann", "note")
    assert await bob.topics.publish("news", 1, qos=1)
    await bob.groups.all()[0].send(1)
    await (await bob.space("log")).append("note")
    await (await bob.tasks.submit(Errand())).result()


@pytest.mark.parametrize("grace", [None, pytest.param(20, marks=pytest.mark.integration)])
@pytest.mark.parametrize("kind", PERIODS_S)
@simulated
async def test_a_handler_can_use_everything_until_its_period_is_over(team, kind, grace):
    async def code(bob):
        await asyncio.sleep((grace or PERIODS_S[kind]) - 0.4)
        await use_everything(bob)
        assert await bob.call("ann:callback", "echo", [1]) == [1]
        replies = asyncio.Queue()
        await bob.topics.subscribe("reply", replies.put_nowait)
        await bob.call("ann:publish", "reply", [2])
        assert (await replies.get()).payload == [2]

    await (story := Story(team, kind, code, grace=grace)).begin()
    await story.set_off()
    await story.bob.stop()
    assert story.steps == ["begun", "done"]


@pytest.mark.integration
@pytest.mark.parametrize("kind", ["agent", "mail", "topic", "group", "member", "task"])
@simulated
async def test_what_arrives_during_a_start_waits_for_its_end(team, kind):
    await (story := Story(team, kind, use_everything)).begin()
    await story.bob.stop()
    story.bob._address_book.ask_for_absent = lambda: asyncio.sleep(4)
    starting = asyncio.ensure_future(story.bob.start())
    await asyncio.sleep(1)
    await story.set_off()
    await asyncio.sleep(2)
    assert not story.steps
    await starting
    await until(lambda: story.steps == ["begun", "done"], within=3)


@pytest.mark.integration
@pytest.mark.parametrize("kind", PERIODS_S)
@simulated
async def test_a_handler_that_stops_its_member_is_neither_waited_for_nor_cancelled(team, kind):
    await (story := Story(team, kind, lambda bob: bob.stop(), grace=60)).begin()
    await story.set_off()
    await until(lambda: story.steps == ["begun", "done"], within=3)
    assert story.ann.members["bob"].status == "left"


@pytest.mark.sampled
@pytest.mark.integration
@pytest.mark.parametrize("ending", ["refused", "cancelled"])
@pytest.mark.parametrize("kind", LASTING)
@simulated
async def test_work_that_a_stop_has_spoilt_comes_again(team, kind, ending):
    async def code(bob):
        await asyncio.sleep(0.5 if ending == "refused" else 20)
        await story.ann.call("bob:echo", "echo", [])  # not a callback, since no agent makes it

    await (story := Story(team, kind, code)).begin()
    await story.set_off()
    await story.bob.stop()
    assert (ending == "refused") == any("is stopping" in each for each in team.errors)
    team.errors.clear()
    await story.bob.start()
    await asyncio.sleep(60)
    assert story.steps == ["begun", "begun", "done"]


@pytest.mark.integration
@pytest.mark.parametrize("kind", LASTING)
@simulated
async def test_work_that_fails_while_a_stop_waits_for_a_task_comes_again(team, kind):
    class Slow(Task):
        async def process(self):
            await asyncio.sleep(10)

    async def code(bob):
        await asyncio.sleep(1)
        await asyncio.wait_for((await bob.tasks.submit(Slow(), id="own")).result(), 15 if restarts else 2)

    restarts = []
    await (story := Story(team, kind, code)).begin()
    story.bob.tasks.serve(Slow, concurrency=2)
    await story.ann.tasks.submit(Slow())
    await story.set_off()
    restarts.append(await story.bob.stop())
    assert len(team.errors) == 1
    team.errors.clear()
    await story.bob.start()
    await asyncio.sleep(60)
    assert story.steps == ["begun", "begun", "done"]


@simulated
async def test_a_caller_that_gives_up_does_not_cut_the_stop_of_its_agent_short(team):
    await (story := Story(team, "mail", lambda _: asyncio.sleep(20), grace=30)).begin()
    story.bob.register_agent("admin", lambda *_: story.bob.stop())
    await story.set_off()
    with pytest.raises(TimeoutError):
        await story.ann.call("bob:admin", "stop", timeout=1)
    await until(lambda: not story.bob.running, within=30)
    assert story.steps == ["begun", "done"]
    assert ["handlers of messages are still" in text for text in team.logged("bob", logging.WARNING)] == [True]


@simulated
async def test_on_member_has_had_the_members_when_the_start_returns(team):
    ann, names = await team.start("ann", create=True), []
    (bob := team.make("bob", join=await ann.invite())).on_member(lambda member: names.append(member.name))
    await bob.start()
    assert "ann" in names


@pytest.mark.integration
@pytest.mark.parametrize(("grace", "left"), [(30, 0), (4.5, 6)])
@simulated
async def test_changes_are_worked_off_at_a_stop_and_the_rest_is_counted(team, grace, left):
    await (story := Story(team, "change", lambda _: asyncio.sleep(1), grace=grace)).begin()
    story.space.map("map").update({str(number): number for number in range(10)})
    await until(lambda: story.steps)
    await story.bob.stop()
    assert story.steps.count("done") == 10 - left
    assert [f" {left} changes" in text for text in team.logged("bob", logging.WARNING)] == [True] * bool(left)


@simulated
async def test_steady_writes_neither_hold_up_a_stop_nor_get_lost_in_it(team):
    async def write():
        for number in range(30):
            story.space.map("map")[str(number)] = number
            await asyncio.sleep(0.1)

    await (story := Story(team, "change", lambda _: asyncio.sleep(0.4))).begin()
    writing = asyncio.ensure_future(write())
    await asyncio.sleep(0.35)
    await story.bob.stop()
    assert not writing.done()
    await writing
    await story.bob.start()
    (await story.bob.space("watched")).on_change(lambda _: story.steps.append("done"))
    await until(lambda: story.steps.count("done") == 30)


@simulated
async def test_a_handler_that_is_behind_at_a_stop_can_still_sync(team):
    async def code(bob):
        await asyncio.sleep(1)
        story.space.map("map").setdefault("late", 1)
        space = await bob.space("watched")
        seen.append((await space.sync(), "late" in space.map("map")))

    seen = []
    await (story := Story(team, "change", code)).begin()
    story.space.map("map").update(first=1, second=2)
    await until(lambda: story.steps)
    await story.bob.stop()
    assert seen == [(["ann"], True)] * 3


@simulated
async def test_a_founder_without_a_folder_runs_the_hook_of_a_job_that_ends_during_its_stop(team):
    class Slow(Task):
        async def process(self):
            await asyncio.sleep(1)
            return 7

        def success(self, result):
            results.append(result)

    results = []
    ann = await team.start("ann", create=True, folder=None)
    (await team.join(ann, "bob")).tasks.serve(Slow)
    ann.register_agent("busy", lambda *_: asyncio.sleep(1.8))
    await ann.tasks.submit(Slow())
    call = asyncio.ensure_future(ann.call("busy", "go"))
    await asyncio.sleep(0.1)
    await asyncio.gather(ann.stop(), call)
    assert results == [7]


@simulated
async def test_a_stop_ends_the_waits_for_names_and_providers(team):
    ann = await team.start("ann", create=True)
    await (await team.join(ann, "bob")).stop()
    await until(lambda: ann.members["bob"].status == "left")
    waits = ann.send("nobody", "note"), ann.call("nothing", "go"), ann.call("bob:agent", "go")
    errors = asyncio.gather(*waits, return_exceptions=True)
    await asyncio.sleep(0.1)
    await ann.stop()
    assert all(isinstance(each, NodeClosed | RpcError) for each in await asyncio.wait_for(errors, 0.1))


async def start_bouncers(team, pause_s):
    """Each member's agent calls the other's, until the number in the params is used up."""

    def bounce_from(member, other):
        async def bounce(method, params):
            await asyncio.sleep(pause_s)
            return params[0] and await member.call(f"{other}:bounce", method, [params[0] - 1])

        member.register_agent("bounce", bounce)

    ann = await team.start("ann", create=True, max_calls=2)
    bounce_from(ann, "bob")
    bounce_from(await team.join(ann, "bob", max_calls=2), "ann")
    return ann


@simulated
async def test_calls_that_call_back_end_at_any_depth(team):
    ann = await start_bouncers(team, 0.1)
    assert await asyncio.gather(*(ann.call("bob:bounce", "go", [8]) for _ in range(7))) == [0] * 7
    assert await ann.call("bob:bounce", "go", [12]) == 0
    with pytest.raises(RpcError, match="max_calls: a call that is more than 8 calls deep"):
        await ann.call("bob:bounce", "go", [13])


@simulated
async def test_agents_that_take_turns_in_the_background_get_no_deeper(team):
    def play(member, other):
        async def move():
            await asyncio.gather(*(member.call(f"{other}:slow", "go") for _ in range(3)))
            if len(moves) < 12:
                await member.call(f"{other}:turn", "go")

        member.register_agent("slow", lambda *_: asyncio.sleep(0.1))
        member.register_agent("turn", lambda *_: moves.append(asyncio.ensure_future(move())))

    moves = []
    play(ann := await team.start("ann", create=True, max_calls=2), "bob")
    play(await team.join(ann, "bob", max_calls=2), "ann")
    await ann.call("bob:turn", "go")
    await asyncio.sleep(5)
    assert [each.exception() for each in moves] == [None] * 12


@pytest.mark.parametrize(("pause_s", "is_logged"), [(4, False), (6, True)])
@simulated
async def test_a_long_wait_for_a_slot_is_logged(team, pause_s, is_logged):
    ann = await start_bouncers(team, pause_s)
    await asyncio.gather(*(ann.call("bob:bounce", "go", [0]) for _ in range(3)))
    assert ["max_calls=2" in text for text in team.logged("bob", logging.WARNING)] == [True] * is_logged
