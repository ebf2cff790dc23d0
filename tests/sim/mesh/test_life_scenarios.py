"""Calls and wills when a member is refused, stops, restarts or is removed, and beside a later release."""

import asyncio
import logging
from contextlib import nullcontext, suppress
from dataclasses import replace

import pytest

from peercore import Identity, Node
from peercore.agents import RpcError, rpc
from peercore.agents.stream import StreamClosed
from peercore.members import Members, records
from peercore.mesh.member_list import REMOVED
from peercore.mesh.ticket import Ticket
from peercore.topics import Topics
from tests.sim.mesh.removals import box_on_a_stale_ticket, make_void, tell_of_removal
from tests.sim.mesh.scenario import simulated, until

pytestmark = pytest.mark.integration


def sleeper(name, outcomes=None):
    async def sleep(method, params):
        try:
            await asyncio.sleep(params[0])
        except asyncio.CancelledError:
            (outcomes if outcomes is not None else []).append("cancelled")
            raise
        return name

    return sleep


async def start_team(team, *hosts, outcomes=None, **options):
    members = [await team.start("ann", create=True)]
    members += [await team.join(members[0], host, **options) for host in hosts]
    for each in members:
        each.register_agent("sleep", sleeper(each.name, outcomes))
    await asyncio.sleep(3)
    return members


async def begin(call):
    task = asyncio.ensure_future(call)
    await asyncio.sleep(0.5)
    return task


def request(seconds, number=1):
    return rpc.encode({"jsonrpc": "2.0", "id": number, "method": "m", "params": [seconds]})


# -- refused connections


@pytest.mark.parametrize("refusal_s", [0.5, 1.5, 2.8])
@pytest.mark.parametrize("others", [[], ["cat"]], ids=["two", "three"])
@simulated
async def test_calls_in_both_directions_and_sessions_outlast_a_short_refusal(team, others, refusal_s):
    ann, bob, *_ = await start_team(team, "bob", *others)
    session = await ann.agents.open_session("bob:sleep")
    await session.send(request(8))
    calls = [await begin(ann.call("bob:sleep", "m", [8])), await begin(bob.call("ann:sleep", "m", [8]))]
    with team.network.refusing("ann"), team.network.refusing("bob"), team.network.refusing("cat"):
        team.network.reset("bob")
        await until(lambda: ann.members["bob"].status == "dead", within=0.5)
        await asyncio.sleep(refusal_s - 0.3)
    assert await asyncio.gather(*calls) == ["bob", "ann"]
    assert rpc.decode(await session.receive())["result"] == "bob"


@pytest.mark.parametrize("next_run", [None, "same address", "no address"])
@simulated
async def test_a_killed_members_calls_end_after_three_seconds_or_at_its_next_run(team, next_run):
    ann, _, _ = await start_team(team, "bob", "cat", grace=0)  # or the kill would wait for the call
    call = await begin(ann.call("bob:sleep", "m", [100]))
    begun = team.now
    await team.kill("bob")
    await until(lambda: ann.members["bob"].status == "dead", within=0.5)
    assert await ann.call("sleep", "m", [0], where=lambda each: each.name != "ann") == "cat"
    if next_run:
        await team.restart("bob", **{"listen": None} if next_run == "no address" else {})
    with pytest.raises(RpcError) as raised:
        await call
    assert raised.value.data == {"may_have_run": True}
    assert team.now - begun < 2 if next_run else 3 <= team.now - begun < 4


class WithWill:
    def __init__(self, folder, listen, key, will=None):
        node = Node(key, listen)
        self.members, self.topics, self.stop = Members.of(node), Topics(node, will=will), node.stop

    async def start(self):
        await self.members.node.start()
        self.topics.attach()


@pytest.mark.parametrize(("fault", "due_s"), [("refusal", None), ("kill", (3, 4)), ("restart", (1, 2.9))])
@simulated
async def test_a_will_needs_more_than_a_refusal(team, fault, due_s):
    async def start(host, **options):
        return await team.start(host, kind=WithWill, folder=None, **options)

    home, key, times = await start("home", key=Identity.create()), Identity.create(), []
    await home.topics.subscribe("gone", lambda message: times.append(team.now - begun))
    sensor = await start("sensor", key=key, will=("gone", 1))
    await sensor.members.add_seed(seed := home.members.node.addresses[0])
    await asyncio.sleep(3)
    begun = team.now
    if fault == "refusal":
        with team.network.refusing("home"), team.network.refusing("sensor"):
            team.network.reset("sensor")
            await asyncio.sleep(2)
    else:
        await team.kill("sensor")
    if fault == "restart":
        await asyncio.sleep(1)
        await (await team.restart("sensor")).members.add_seed(seed)
    await asyncio.sleep(60)
    assert (len(times) == 1 and due_s[0] <= times[0] < due_s[1]) if due_s else not times, times


# -- the grace period


@simulated
async def test_running_work_finishes_within_the_grace_and_new_calls_go_elsewhere(team):
    ann, bob, _ = await start_team(team, "bob", "cat", grace=30)
    done = []

    async def handle(message):
        await asyncio.sleep(12)
        done.append(message.payload)

    async def send_late(method, params):
        await asyncio.sleep(10)
        await bob.send("ann", "note", await bob.call("bob:sleep", "m", [0]))

    ann.on("note", lambda message: done.append(message.payload))
    bob.on("job", handle)
    bob.register_agent("late", send_late)
    await bob.topics.subscribe("t", handle)
    idle, busy = [await ann.agents.open_session("bob:sleep") for _ in range(2)]
    await busy.send(request(10))
    await ann.topics.publish("t", "topic")
    running = await begin(asyncio.gather(ann.call("bob:late", "m"), ann.send("bob", "job", "mail")))
    begun, stop = team.now, await begin(bob.stop())

    assert {await ann.call("sleep", "m", [0], where=lambda each: each.name != "ann") for _ in range(4)} == {"cat"}
    with pytest.raises(RpcError, match="stopping") as raised:
        await ann.call("bob:sleep", "m", [0])
    assert raised.value.data == {"may_have_run": False}
    with pytest.raises(StreamClosed):
        await asyncio.wait_for(idle.receive(), 0.1)
    assert rpc.decode(await busy.receive())["result"] == "bob"
    await asyncio.gather(running, stop)
    assert (sorted(done), team.now - begun < 13) == (["bob", "mail", "topic"], True)


@pytest.mark.parametrize(("grace", "stop_s"), [(0, (0, 1)), (20, (20, 21)), (None, (7, 15))])
@simulated
async def test_all_that_hangs_shares_one_grace(team, grace, stop_s):
    ann, bob = await start_team(team, "bob", grace=grace)
    bob.on("job", lambda message: asyncio.sleep(1000))
    await bob.topics.subscribe("t", lambda message: asyncio.sleep(1000))
    await asyncio.sleep(1)
    await ann.topics.publish("t", 1)
    send, call = await begin(ann.send("bob", "job")), await begin(ann.call("bob:sleep", "m", [1000]))
    begun = team.now
    await bob.stop()
    assert stop_s[0] <= team.now - begun < stop_s[1]
    with pytest.raises(RpcError, match="was stopped"):
        await call
    await send
    await bob.start()
    assert await ann.call("sleep", "m", [0], where=lambda each: each.name == "bob") == "bob"


# -- restarts


@pytest.mark.parametrize("fault", ["frozen peer", "late frames", "slow disk"])
@simulated
async def test_a_plain_restart_is_not_warned_of(team, fault):
    async def keep_sending():
        while True:
            with suppress(Exception):
                await asyncio.wait_for(members["cat"].send("bob", "note"), 1)
            await asyncio.sleep(0.2)

    with team.slow("cat", delay_s=0.05):
        members = {each.name: each for each in await start_team(team, "bob", "cat")}
        load = asyncio.ensure_future(keep_sending())
        for host in ("bob", "ann", "bob"):
            team.disk(host).sync_s = 2 if fault == "slow disk" else 0
            faults = {"frozen peer": team.frozen("cat"), "late frames": team.network.dropping([host], ["cat"])}
            with faults.get(fault, nullcontext()):
                await members[host].set_presence(busy=True)
                await asyncio.sleep(0.05)
                members[host] = await team.restart(host)
                members[host].on("note", lambda message: None)
                await asyncio.sleep(0.3)
            await asyncio.sleep(8)
        load.cancel()
    warnings = team.logged(level=logging.WARNING)
    assert [line for line in warnings if "the process was paused" not in line] == []  # a frozen peer reports that


@simulated
async def test_a_clone_is_warned_of_at_both_ends(team):
    await start_team(team, "bob")
    await team.start("clone", folder=team.back_up("bob"))
    await until(lambda: all("same key" in "".join(team.logged(host)) for host in ("bob", "clone")))


@simulated
async def test_only_the_applications_types_are_warned_of_for_lack_of_a_handler(team):
    ann, bob = await start_team(team, "bob")
    for message_type in ("peercore.later.1", "mine"):
        await ann.node.send(bob.node.peer_id, message_type)
    await asyncio.sleep(10)
    (warning,) = team.logged("bob", logging.WARNING)
    assert "mine" in warning


# -- removal


@simulated
async def test_a_members_removal_ends_all_its_calls_sessions_and_waits(team):
    outcomes = []
    ann, bob, _ = await start_team(team, "bob", "cat", outcomes=outcomes)
    sessions = [await bob.agents.open_session(target) for target in ("ann:sleep", "bob:sleep")]
    served = await begin(ann.call("bob:sleep", "m", [100]))
    calls = [bob.call(target, "m", [100]) for target in ("ann:sleep", "bob:sleep", "nothing", "nobody:sleep")]
    with team.network.cut("cat"):
        waits = await begin(asyncio.gather(*calls, bob.call("cat:sleep", "m", [100]), return_exceptions=True))
        tell_of_removal(ann, bob)
        errors = await asyncio.wait_for(waits, 0.1)
    assert all(isinstance(each, RpcError) and REMOVED in each.message for each in errors), errors
    assert outcomes.count("cancelled") >= 2
    for session in sessions:
        with pytest.raises(StreamClosed, match=REMOVED):
            await asyncio.wait_for(session.receive(), 0.1)
    with pytest.raises(RpcError, match=REMOVED):
        await asyncio.wait_for(bob.agents.open_session("bob:sleep"), 0.1)
    with pytest.raises(RpcError):
        await served


@simulated
async def test_a_void_member_calls_and_serves_again_after_a_new_join(team):
    hub, box, ticket = await box_on_a_stale_ticket(team)
    box.register_agent("sleep", sleeper("box"))
    boss = await make_void(team, hub, box, ticket)
    with pytest.raises(RpcError, match=REMOVED):
        await box.agents.open_session("sleep")
    await box.stop()
    box._ticket = Ticket.read(await boss.invite())
    await box.start()
    assert [await each.call("sleep", "m", [0]) for each in (box, boss)] == ["box", "box"]


# -- a later release


@simulated
async def test_what_a_later_release_adds_to_calls_costs_no_score(team):
    ann, bob = await start_team(team, "bob")
    peer_id = bob.node.peer_id
    token = rpc.decode((await ann.node.request(peer_id, rpc.HELLO, [rpc.VERSION, bytes(8), None, "more"]))[1])
    response = await ann.node.request(peer_id, rpc.CALL, [token, 1, "sleep", "m", b"[0]", "more"])
    assert rpc.unpack([*response, "more"], peer_id) == "bob"

    server = bob.agents._core.server
    server.claim(rpc.CALL, lambda message: [99, b"null"])
    with pytest.raises(RpcError, match="unknown kind"):
        await ann.call("bob:sleep", "m", [0])
    assert ann.members["bob"].score == 1
    server.claim(rpc.CALL, lambda message: [rpc.ERROR, b"{"])
    with pytest.raises(RpcError, match="malformed"):
        await ann.call("bob:sleep", "m", [0])
    assert ann.members["bob"].score < 1


@simulated
async def test_a_record_of_a_later_version_is_skipped(team):
    ann, bob = await start_team(team, "bob")
    known, records._FORMAT = records._FORMAT, replace(records._FORMAT, version=2)
    bob._membership.set_section("later", 1)
    bob._membership.announce()
    records._FORMAT = known
    await asyncio.sleep(10)
    assert "later" not in ann._membership.get(bob.node.peer_id).sections
    assert (ann.get_stats()["members_invalid"], ann.members["bob"].score) == (0, 1)
    assert await ann.call("bob:sleep", "m", [0]) == "bob"
