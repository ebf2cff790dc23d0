"""Spaces with so many holders that their news travels along a tree."""

import asyncio
import itertools
import logging
import math
from collections import Counter
from contextlib import ExitStack, nullcontext
from functools import partial

import pytest

from peercore.mesh.spaces.channel import Channel
from peercore.mesh.spaces.event_store import EventStore
from peercore.mesh.spaces.exchange import Exchange
from peercore.mesh.spaces.overlay import DIGESTS, NEWS
from peercore.node.node import Node
from peercore.tasks import Task
from tests.sim.mesh.scenario import simulated, until

pytestmark = pytest.mark.integration

PROMPT_S = 0.2
"""Too short for a comparison of digests."""


class Holders:
    """The members that hold one space, and their copies, by name."""

    def __init__(self):
        self.members, self.spaces = {}, {}

    @classmethod
    async def start(cls, team, size=14, *, every=1, options=lambda number: {}):
        holders, first = cls(), await team.start("m0", create=True, **options(0))
        for number in range(size):
            member = await team.join(first, f"m{number}", **options(number)) if number else first
            if number % every == 0:
                await holders.add(member)
        await asyncio.sleep(25)
        return holders

    async def add(self, member):
        self.members[member.name], self.spaces[member.name] = member, await member.space("plan")

    def receivers(self, name, traffic=NEWS):
        peer_ids = self.spaces[name]._replica.exchange.overlay.receivers(traffic)
        return [each for each, member in self.members.items() if member.node.peer_id in peer_ids]

    def leaf_and_fork(self):
        """Return the holders with the fewest and the most branches."""
        names = sorted(self.spaces, key=lambda name: len(self.receivers(name)))
        return names[0], names[-1]

    def drop(self, name):
        del self.members[name], self.spaces[name]

    async def write(self, name, key, value=True):
        self.spaces[name].map("notes")[key] = value
        await self.spaces[name].append(key, value)

    def have(self, key):
        spaces = self.spaces.values()
        return all(key in each.map("notes") for each in spaces) and all(
            key in [event.kind for event in each.history()] for each in spaces
        )

    async def spread(self, name, key, within=PROMPT_S):
        await self.write(name, key)
        await until(lambda: self.have(key), within)

    async def assert_sync(self, name, key):
        await self.write(name, key)
        assert await self.spaces[name].sync() == sorted(self.spaces.keys() - {name})
        assert self.have(key)


def count_messages():
    """Return the notices and requests that all members get from now on, by their kind."""

    def counted(method):
        def call(exchange, peer_id, message):
            counts[message[0]] += 1
            return method(exchange, peer_id, message)

        return call

    counts = Counter()
    Exchange.on_notice, Exchange.respond = counted(Exchange.on_notice), counted(Exchange.respond)
    return counts


@pytest.mark.sampled(1)
@pytest.mark.parametrize("every", [1, 3])
@simulated
async def test_each_holder_gets_a_change_an_event_and_a_sync_once(team, every):
    holders = await Holders.start(team, 28, every=every, options=lambda number: {"hub": number == 0})
    counts, others = count_messages(), len(holders.spaces) - 1
    for length in (10, 10, 50_000):
        await asyncio.gather(*(holders.write(name, name, bytes(length)) for name in ("m0", "m3", "m6")))
    await asyncio.sleep(5)
    assert all(map(holders.have, ("m0", "m3", "m6")))
    assert len(await holders.spaces["m9"].sync()) == others
    assert (counts["news"], counts["sync"], counts["pull"]) == (18 * others, others, 0)
    assert counts["digests"] < 12 * others


@pytest.mark.extended
@simulated
async def test_the_links_of_a_space_that_has_grown_are_released(team):
    holders = await Holders.start(team, 24)
    del holders.spaces["m0"]  # all have joined through it, so its links are not those of the space
    for name in holders.spaces:
        used = {holders.members[each].node.peer_id for each in ("m0", *holders.receivers(name, DIGESTS))}
        assert not holders.members[name]._spaces._run.partners._opened - used
    assert sum(len(holders.members[name].node.links) for name in holders.spaces) < 9 * 24
    counts = count_messages()
    await asyncio.sleep(30)
    assert not counts


@pytest.mark.sampled(1)
@pytest.mark.parametrize("fault", ["kill", "stop", "freeze", "full disk"])
@simulated
async def test_news_gets_round_a_holder_that_fails_to_forward_it(team, fault):
    holders = await Holders.start(team)
    leaf, fork = holders.leaf_and_fork()
    member = holders.members[fork]
    holders.drop(fork)
    with ExitStack() as stack:
        stack.enter_context(team.frozen(fork) if fault == "freeze" else team.slow(fork, delay_s=0.1))
        team.disk(fork).is_full = fault == "full disk"
        await holders.write(leaf, "on its way")
        if fault in ("kill", "stop"):
            await (team.kill(fork) if fault == "kill" else member.stop())
        await until(lambda: holders.have("on its way"), 4)
        await asyncio.sleep(20)
        await holders.spread(leaf, "later", 4 if fault == "full disk" else PROMPT_S)
    team.disk(fork).is_full = False
    await holders.add(await team.restart(fork) if fault in ("kill", "stop") else member)
    await asyncio.sleep(30)
    counts = count_messages()
    await holders.spread(leaf, "healed")
    assert holders.have("later")
    assert counts["news"] == 2 * 13


@pytest.mark.extended
@simulated
async def test_lost_news_is_repaired_while_other_news_flows(team):
    holders = await Holders.start(team)
    leaf, fork = holders.leaf_and_fork()
    holders.drop(fork)
    busy = [space for name, space in holders.spaces.items() if name != leaf]
    with team.network.cut(fork):
        await holders.write(leaf, "lost")
        for space in itertools.islice(itertools.cycle(busy), 40):
            space.counter("writes").add()
            await asyncio.sleep(0.2)
        assert holders.have("lost")
        await until(lambda: all(each.counter("writes").value == 40 for each in busy), 4)


@simulated
async def test_a_sync_reaches_those_behind_a_holder_that_falls_silent(team):
    holders = await Holders.start(team)
    leaf, fork = holders.leaf_and_fork()
    holders.drop(fork)
    with team.network.cut(fork):
        await holders.assert_sync(leaf, "note")


@simulated
async def test_news_that_a_pull_has_overtaken_is_still_forwarded(team):
    holders = await Holders.start(team)
    leaf, _ = holders.leaf_and_fork()
    counts = count_messages()
    with team.network.dropping([leaf], holders.receivers(leaf)):
        await holders.spread(leaf, "note", 4)
    await until(lambda: counts["news"] == 2 * 13)


@pytest.mark.extended
@simulated
async def test_each_side_of_a_partition_has_its_tree_and_they_merge(team):
    holders, sides = await Holders.start(team, 20), (Holders(), Holders())
    for side, member in zip(itertools.cycle(sides), holders.members.values()):
        await side.add(member)
    even, odd = (list(side.spaces) for side in sides)
    with team.network.dropping(even, odd), team.network.dropping(odd, even):
        await sides[0].assert_sync("m2", "even")
        await asyncio.sleep(30)
        await sides[1].spread("m1", "odd")
    await asyncio.sleep(60)
    assert (holders.have("even"), holders.have("odd")) == (True, True)
    counts = count_messages()
    await holders.spread("m1", "all")
    assert counts["news"] == 2 * 19


@pytest.mark.sampled(1)
@pytest.mark.parametrize(("listening", "has_hub"), [(1, False), (5, False), (1, True)])
@simulated
async def test_holders_that_cannot_dial_each_other(team, listening, has_hub):
    holders = await Holders.start(team, options=lambda n: {"hub": has_hub} if n < listening else {"listen": None})
    counts = count_messages()
    await holders.spread("m13", "news")
    assert counts["news"] < 3 * 13
    await holders.assert_sync("m12", "sync")


@pytest.mark.extended
@simulated
async def test_two_sites_that_only_one_holder_connects(team):
    east, west = [f"m{number}" for number in range(1, 8)], [f"m{number}" for number in range(8, 14)]
    with team.network.dropping(east, west), team.network.dropping(west, east):
        holders = await Holders.start(team)
        await holders.spread("m1", "east", 4)
        await holders.spread("m13", "west", 4)
        await holders.assert_sync("m2", "sync")


@pytest.mark.extended
@simulated
async def test_a_newcomer_gets_the_events_that_only_a_distant_holder_has_kept(team):
    members = list((await Holders.start(team)).members.values())
    pairs = itertools.combinations(members, 2)
    keeper, newcomer = next((one, other) for one, other in pairs if other.node.peer_id not in one.node.links)
    pruners = [each for each in members if each not in (keeper, newcomer)]
    await (await pruners[0].space("log", keep=4)).append("lost")
    await asyncio.sleep(6)
    for member in pruners:
        await member.space("log", keep=4)
    await (await keeper.space("log")).append("kept")
    await asyncio.sleep(25)
    space = await newcomer.space("log")
    await until(lambda: [event.kind for event in space.history()] == ["kept"], 25)
    await asyncio.sleep(35)
    counts = count_messages()
    await asyncio.sleep(15)
    assert not counts, "the search for the lost event ends"


@pytest.mark.sampled(1)
@pytest.mark.parametrize("hub_has_pruned", [False, True])
@simulated
async def test_new_members_read_the_events_that_only_the_hub_has_kept(team, hub_has_pruned):
    async def read_first_event(host):
        newcomer = await team.join(holders.members["m0"], host, folder=None)
        await asyncio.sleep(1)
        space = await newcomer.space("plan", keep=3600)
        return (await anext(space.events())).kind

    holders = await Holders.start(team, 10, options=lambda number: {"hub": number == 1})
    for member in holders.members.values():
        await member.space("plan", keep=4)
    if hub_has_pruned:
        await holders.spaces["m2"].append("pruned everywhere")
        await asyncio.sleep(6)
    await holders.members["m1"].space("plan", keep=3600)
    await holders.spaces["m2"].append("old")
    await asyncio.sleep(6)
    await holders.spaces["m2"].append("new")
    with team.slow("m1", delay_s=0.3):  # so that the replicas that have pruned respond first
        assert await asyncio.gather(*map(read_first_event, "abcd")) == ["old"] * 4


async def prune_while_offline(team, size, keeper=None):
    """Return the holders, after all but the keeper have pruned an event that the stopped "m1" has missed."""
    holders = await Holders.start(team, size)
    await holders.members["m1"].stop()
    holders.drop("m1")
    for name, member in holders.members.items():
        if name != keeper:
            await member.space("plan", keep=4)
    await holders.spaces["m0"].append("old")
    await asyncio.sleep(6)
    return holders


@simulated
async def test_a_returning_member_asks_each_partner_once_for_events_that_all_have_pruned(team):
    def count_holes(store, *arguments):
        asked.append(store)
        return holes(store, *arguments)

    holders = await prune_while_offline(team, 5)
    asked = []
    holes = EventStore.holes
    EventStore.holes = count_holes
    with team.slow("m1", delay_s=0.04):
        space = await (await team.restart("m1")).space("plan")
        await space.sync()
    assert len(asked) == len(holders.members) + 1, "the first partner is asked again just before the skip"


@simulated
async def test_a_silent_partner_does_not_hold_up_the_events_that_another_has_kept(team):
    holders = await prune_while_offline(team, 5, keeper="m4")
    silent = holders.spaces["m2"]._replica.exchange
    silent.respond = lambda *_: asyncio.Event().wait()
    with team.slow("m4", delay_s=0.1):  # so that the replicas that have pruned respond first
        space = await (await team.restart("m1")).space("plan")
        await until(lambda: [event.kind for event in space.history()] == ["old"], within=2)


@simulated
async def test_a_reader_skips_no_more_than_it_must_when_the_most_complete_replica_crashes(team):
    async def respond_and_note_holes(peer_id, request):
        response = await respond(peer_id, request)
        if request[0] == "pull" and request[2][0] == "holes":
            has_reported_holes.set()
        return response

    holders = await prune_while_offline(team, 5)
    for keeper, kind in (("m4", "kept by m4"), ("m3", "kept by m3 and m4")):
        await holders.members[keeper].space("plan", keep=3600)
        await holders.spaces["m0"].append(kind)
        await asyncio.sleep(6)
    await holders.spaces["m0"].append("new")

    has_reported_holes = asyncio.Event()
    most_complete = holders.spaces["m4"]._replica.exchange
    respond = most_complete.respond
    most_complete.respond = respond_and_note_holes
    returning = await team.restart("m1")
    # The more complete replicas respond last, and m4 crashes while m3 is being asked.
    with team.slow("m4", delay_s=0.02), team.slow("m3", delay_s=0.1):
        space = await returning.space("plan")
        first_event = asyncio.create_task(anext(space.events()))
        await has_reported_holes.wait()
        await asyncio.sleep(0.1)
        await team.kill(holders.members["m4"])
        assert (await first_event).kind == "kept by m3 and m4"


@pytest.mark.parametrize("recovers", [True, False])
@simulated
async def test_a_failing_partner_is_logged_and_nothing_is_skipped_while_it_runs(team, recovers):
    async def fail_pulls(peer_id, request):
        if request[0] == "pull":
            raise OSError("disk I/O error")
        return await respond(peer_id, request)

    holders = await prune_while_offline(team, 4, keeper="m3")
    await holders.members["m0"].space("plan", keep=3600)
    await holders.spaces["m0"].append("new")
    failing = holders.spaces["m3"]._replica.exchange
    respond = failing.respond
    failing.respond = fail_pulls

    space = await (await team.restart("m1")).space("plan")
    first_event = asyncio.create_task(anext(space.events()))
    await asyncio.sleep(40)
    cause = f"the peer {holders.members['m3'].node.peer_id} reports: disk I/O error"
    assert set(team.logged("m1", logging.WARNING)) == {f"The space 'plan' cannot catch up; retrying: {cause}"}
    assert not first_event.done()

    if recovers:
        failing.respond = respond
    else:
        await holders.members["m3"].stop()
    assert (await asyncio.wait_for(first_event, 20)).kind == ("old" if recovers else "new")


# -- graceful shutdowns


def has_warned(team):
    return any("has confirmed the last writes" in line for line in team.logged(level=logging.WARNING))


@pytest.mark.sampled(1)
@pytest.mark.parametrize("survivor", [{"hub": True}, {}, {"folder": None}], ids=["hub", "persistent", "ephemeral"])
@simulated
async def test_the_last_writes_of_workers_that_stop_together_reach_the_remaining_replica(team, survivor):
    async def work(name, steps):
        for step in range(steps):
            await asyncio.sleep(0.02)
            keys.append(f"{name}/{step}")
            await holders.write(name, keys[-1])
        await holders.members[name].stop()
        holders.drop(name)

    holders = await Holders.start(team, options=lambda number: survivor if number == 1 else {"folder": None})
    keys = []
    # The root of the tree has the lowest id, and stops first.
    workers = sorted(holders.members.keys() - {"m1"}, key=lambda name: holders.members[name].node.peer_id)
    await asyncio.gather(*(work(name, 1 + place // 2) for place, name in enumerate(workers)))
    assert [key for key in keys if not holders.have(key)] == []
    assert not has_warned(team)


@pytest.mark.parametrize("options", [{}, {"listen": None}], ids=["listens", "only dials"])
@simulated
async def test_a_distant_hub_gets_a_space_that_was_opened_just_before_the_shutdown(team, options):
    hub = await team.start("hub", create=True, hub=True)
    worker = await team.join(hub, "worker", folder=None, **options)
    with team.slow("hub", delay_s=0.3):
        space = await worker.space("plan")
        space.map("notes")["last"] = True
        await worker.stop()
    assert "last" in (await hub.space("plan")).map("notes")


@pytest.mark.parametrize("fault", ["freeze", "full disk"])
@simulated
async def test_another_replica_takes_the_last_writes_if_the_hub_cannot(team, fault):
    holders = await Holders.start(team, 3, options=lambda number: {"hub": number == 0})
    holders.drop("m0")
    team.disk("m0").is_full = fault == "full disk"
    Channel.reserve = lambda *_: False  # as under backpressure, when writes are not pushed
    with team.frozen("m0") if fault == "freeze" else nullcontext():
        await holders.write("m1", "last")
        stopping = asyncio.create_task(holders.members["m1"].stop())
        await until(lambda: not holders.spaces["m1"]._replica.is_open, within=4)
        await stopping
    holders.drop("m1")
    assert holders.have("last")
    assert not has_warned(team)


@simulated
async def test_a_shutdown_waits_five_seconds_for_all_spaces_together_and_then_warns(team):
    hub = await team.start("hub", create=True, hub=True)
    worker = await team.join(hub, "worker", folder=None)
    spaces = [await worker.space(name) for name in "abc"]
    team.disk(hub).sync_s = 30
    for space in spaces:
        await space.append("last")
    begun = team.now
    await worker.stop()
    assert 5 <= team.now - begun < 5.5
    assert has_warned(team)
    team.disk(hub).sync_s = 0


@simulated
async def test_a_shutdown_asks_one_replica_and_only_for_unconfirmed_writes(team):
    holders = await Holders.start(team, 5, options=lambda number: {"hub": number == 0})
    await holders.write("m1", "confirmed by digests")
    await asyncio.sleep(5)
    await holders.assert_sync("m2", "confirmed by a sync")
    counts = count_messages()
    for name in ("m1", "m2", "m3"):
        await holders.members[name].stop()
    assert counts["sync"] == 0
    await holders.write("m4", "unconfirmed")
    await holders.members["m4"].stop()
    assert counts["sync"] == 1


@simulated
async def test_members_that_all_stop_do_not_wait_for_each_other(team):
    running, stop_node = set(), Node.stop

    async def stop_with_the_others(node):
        """Keep the links open until all handovers are over. The next scenario asks a member that has exited."""
        running.discard(node)
        await until(lambda: not running)
        await stop_node(node)

    Node.stop = stop_with_the_others
    holders = await Holders.start(team, 10)
    await asyncio.gather(*(holders.write(name, name) for name in holders.members))
    running.update(member.node for member in holders.members.values())
    begun = team.now
    await asyncio.gather(*(member.stop() for member in holders.members.values()))
    assert team.now - begun < 0.5
    assert not has_warned(team)


@simulated
async def test_a_shutdown_gives_the_link_of_a_replica_that_has_just_exited_two_seconds(team):
    holders = await Holders.start(team, 2)
    # The news that m0 has left does not reach m1's spaces, as when the members between them exit too.
    holders.members["m1"]._spaces._run.partners._forget = lambda peer_id: None
    await holders.members["m0"].stop()
    await holders.write("m1", "unconfirmed")
    begun = team.now
    await holders.members["m1"].stop()
    assert 1.5 < team.now - begun < 2.5  # the handover's own timeout is 5 s
    assert not has_warned(team)


@simulated
async def test_a_shutdown_asks_equal_replicas_in_the_order_of_their_peer_ids(team):
    holders = await Holders.start(team, 6)
    replica = holders.spaces["m0"]._replica
    peer_ids = sorted(member.node.peer_id for name, member in holders.members.items() if name != "m0")
    assert holders.members["m0"]._spaces._run.partners.by_durability(replica) == peer_ids


async def start_fleet(team, size, **options):
    """Return the holders, of which all but "m0" are ephemeral."""
    return await Holders.start(team, size, options=lambda number: {"folder": None} if number else options)


@pytest.mark.parametrize(("size", "is_hub", "work_s"), [(10, True, 1), (3, False, 35), (3, True, 35), (3, True, 45)])
@simulated
async def test_a_stopping_hub_waits_forty_seconds_for_workers_that_stop_with_it(team, size, is_hub, work_s):
    async def work(name, change):
        if change.key == "begin":
            await asyncio.sleep(work_s)
            await holders.write(name, name)

    async def stop_hub():
        begun = team.now
        await hub.stop()
        assert team.now - begun < min(work_s, 40) + 0.5

    holders = await Holders.start(
        team, size, options=lambda number: {"folder": None, "grace": 60} if number else {"hub": is_hub}
    )
    hub = holders.members.pop("m0")
    holders.spaces["m0"].on_change(lambda change: None)  # with a handler, nothing is merged after the grace period
    for name in holders.members:
        holders.spaces[name].on_change(partial(work, name))
    await holders.spread("m0", "begin")
    await asyncio.gather(stop_hub(), *(worker.stop() for worker in holders.members.values()))
    async with hub:
        holders.spaces = {"m0": await hub.space("plan")}
        assert all(map(holders.have, holders.members)) == (work_s < 40)
    assert has_warned(team) == (work_s > 40)


class Render(Task):
    seconds: float

    async def process(self):
        await asyncio.sleep(self.seconds)
        (await self.mesh.space("results")).map("files")["report"] = "ready"


async def start_rendering(team, seconds, grace, is_open=True):
    """Return a hub, an ephemeral worker, and the job that it has just begun for a third member."""
    hub = await team.start("hub", create=True, hub=True, grace=grace)
    boss, worker = await team.join(hub, "boss"), await team.join(hub, "worker", folder=None)
    if is_open:
        await worker.space("results")
    worker.tasks.serve(Render)
    job = await boss.tasks.submit(Render(seconds))
    await until(lambda: worker.get_stats()["tasks_working"])
    return hub, worker, job


@pytest.mark.parametrize(
    ("grace", "is_open"), [(None, True), (None, False), (40, True), (40, False), (math.inf, True), (10, True)]
)
@simulated
async def test_a_hub_waits_for_a_stopping_worker_as_long_as_its_grace_allows(team, grace, is_open):
    hub, worker, job = await start_rendering(team, 20, grace, is_open)
    stopping, begun = asyncio.ensure_future(worker.stop()), team.now
    await hub.stop()
    limit_s = 40 if grace is None else grace
    assert team.now - begun == pytest.approx(min(limit_s, 20), abs=1.5)
    await stopping
    await job.result()
    async with hub:
        assert ("report" in (await hub.space("results")).map("files")) == (limit_s > 20)
    assert has_warned(team) == (limit_s < 20)


@simulated
async def test_a_hub_with_a_long_grace_waits_for_a_worker_whose_signal_comes_late(team):
    hub, worker, job = await start_rendering(team, 20, 40, is_open=False)
    stopping = asyncio.ensure_future(hub.stop())
    await asyncio.sleep(1.5)
    await asyncio.gather(worker.stop(), stopping)
    await job.result()
    async with hub:
        assert "report" in (await hub.space("results")).map("files")


@pytest.mark.parametrize(("fate", "limit_s"), [("keeps running", 2.5), ("killed", 5), ("frozen", 30)])
@simulated
async def test_a_hub_with_an_endless_grace_waits_only_for_a_handover_that_can_come(team, fate, limit_s):
    hub, worker, _ = await start_rendering(team, 20, math.inf, is_open=False)
    stopping = asyncio.ensure_future(asyncio.sleep(0) if fate == "keeps running" else worker.stop())
    await asyncio.sleep(1)
    if fate == "killed":
        await team.kill(worker)
    with team.frozen(worker) if fate == "frozen" else nullcontext():
        await asyncio.wait_for(hub.stop(), limit_s)
    await asyncio.gather(stopping, return_exceptions=True)


@pytest.mark.parametrize("idle_s", [0, 5])
@simulated
async def test_a_hub_and_its_idle_workers_stop_promptly_together(team, idle_s):
    holders = await start_fleet(team, 10, hub=True)
    for name in holders.members:
        await holders.write(name, name)
    await asyncio.sleep(idle_s)
    begun = team.now
    await asyncio.gather(*(member.stop() for member in holders.members.values()))
    assert team.now - begun < 1.5, "at most one probe of a worker that has left unnoticed"
    assert not has_warned(team)


@pytest.mark.parametrize("is_stored", [True, False])
@simulated
async def test_the_last_ephemeral_replica_warns_only_of_writes_that_the_hub_has_missed(team, is_stored):
    holders = await start_fleet(team, 3, hub=True)
    await holders.write("m0", "from the hub")
    await holders.write("m1", "stored")
    begun = team.now
    await holders.members["m0"].stop()
    assert team.now - begun < 0.5, "workers that keep running are not waited for"
    if not is_stored:
        await holders.write("m1", "too late")
    await asyncio.sleep(5)
    await holders.members["m1"].stop()
    assert not has_warned(team)
    await holders.members["m2"].stop()
    assert has_warned(team) != is_stored


@simulated
async def test_a_mesh_of_ephemeral_members_ends_without_a_warning(team):
    holders = await start_fleet(team, 2, folder=None)
    await holders.write("m1", "last")
    for member in holders.members.values():
        await member.stop()
    assert not has_warned(team)
