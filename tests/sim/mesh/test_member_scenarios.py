"""The membership on bare nodes, and what members of a mesh know of each other, where time matters."""

import asyncio
from types import SimpleNamespace

import pytest
from agent_mesh import Probe

from peercore import Identity, Node
from peercore.agents.directory import PROPAGATION_S
from peercore.errors import UnknownPeer
from peercore.members import Members, records
from peercore.mesh.door import Door
from tests.sim.mesh.scenario import simulated, until

pytestmark = pytest.mark.integration


class BareNode:
    def __init__(self, folder, listen):
        node = Node(Identity.create(), listen)
        self.members, self.start, self.stop = Members.of(node), node.start, node.stop
        self.members.set_section("test", 0)


async def start(team, host, seed=None, **options):
    members = (await team.start(host, kind=BareNode, folder=None, **options)).members
    if seed:
        await members.add_seed(seed.node.addresses[0])
    return members


async def agree(*mesh):
    def shows(one, other):
        entry = one.get(other.own.peer_id)
        return entry is not None and (entry.status, entry.signed) == ("alive", other.own.signed)

    await until(lambda: all(shows(one, other) for one in mesh for other in mesh if one is not other))


@simulated
async def test_a_member_that_has_left_is_not_dialled(team):
    seed, other, failures = await start(team, "seed"), await start(team, "other"), []
    other.suggest(seed.own.peer_id, seed.node.addresses)
    await until(lambda: seed.neighbours)
    other.on_dial_failed = lambda *failure: failures.append(failure)
    await seed.node.stop()
    await asyncio.sleep(120)
    assert len(failures) <= 1  # the node itself may have had one scheduled


@simulated(limit_s=4000)
async def test_a_long_past_costs_few_dials_and_the_last_to_leave_is_still_found(team):
    seed, dialled = await start(team, "seed"), []
    _, last = await start(team, "other", seed), await start(team, "last", listen="sim://last:1")
    seed.keep(bool)
    for number in range(2000):
        gone = records.sign(Identity.create(), 1, 1, bytes(records.RUN_BYTES), [f"sim://other:{9000 + number}"], {})
        seed.remember(gone.signed, has_left=True, was_checked=True)
    seed.suggest(last.own.peer_id, last.node.addresses)
    await agree(seed, last)
    await last.node.stop()
    await asyncio.sleep(60)
    seed.on_dial_failed = lambda peer_id, *_: dialled.append(peer_id)
    await asyncio.sleep(60)
    assert 1 <= len(set(dialled)) <= 5
    with team.network.refusing("seed"), team.network.refusing("other"):
        await last.node.start()
        await until(lambda: seed.get(last.own.peer_id).is_living, within=1500)


@pytest.mark.parametrize("addresses", [[], ["sim://hidden:1"]], ids=["no address", "a refusing address"])
@simulated
async def test_a_member_that_cannot_be_dialled_dials_back_for_a_message(team, addresses):
    mesh = [await start(team, "seed")]
    mesh += [await start(team, host, mesh[0]) for host in "abcd"]
    hidden = await start(team, "hidden", listen=None)
    hidden.own_addresses = lambda: addresses
    hidden.announce()
    hidden.node.on("ping", lambda message: "pong")
    await agree(*mesh)
    await hidden.add_seed(mesh[0].node.addresses[0])
    await agree(hidden, *mesh)
    sender = next(each for each in mesh[1:] if hidden.get(each.own.peer_id) not in hidden.successors("test", 3))
    assert not any("dial" in each.sections for each in hidden.all())
    for _ in range(2):
        assert await sender.node.request(hidden.own.peer_id, "ping") == "pong"
        await until(lambda: sender.release_link(hidden.own.peer_id) and hidden.own.peer_id not in sender.node.links)
    await until(lambda: "dial" not in sender.own.sections)


@pytest.mark.parametrize("away_s", [20, 600])
@simulated
async def test_whoever_joins_at_a_restarted_hub_finds_the_members_without_folders(team, away_s):
    hub = await team.start("hub", create=True, hub=True)
    fleet = {"join": await hub.invite(uses=None), "folder": None}
    for host in "abcde":
        await (await team.start(host, **fleet)).stop()
    for host in "fg":  # two, since a member that is alone looks for the hub much more often
        (await team.start(host, **fleet)).register_agent("probe", Probe())
    await asyncio.sleep(5)
    await hub.stop()
    await asyncio.sleep(away_s)
    await hub.start()
    newcomer = await team.start("newcomer", **fleet)
    assert len(await newcomer.find_agents("probe")) == 2


@pytest.mark.parametrize("hosts", [["web"], ["web", "web2"]], ids=["alone", "two at once"])
@pytest.mark.parametrize("crashes", [False, True])
@simulated
async def test_a_restarted_member_lists_its_ephemeral_workers_at_once(team, hosts, crashes):
    members = [await team.start("web", create=True)]
    members += [await team.join(members[0], host) for host in hosts[1:]]
    for host in "ab":
        (await team.join(members[0], host, folder=None)).register_agent("probe", Probe())
    await asyncio.sleep(5)
    for member in members:
        await (team.kill(member) if crashes else member.stop())
    await asyncio.sleep(20)

    async def restart(host):
        member = await team.restart(host)
        assert {"a", "b"} <= {each.name for each in member.members.values() if each.is_living}
        assert len(await member.find_agents("probe")) == 2

    await asyncio.gather(*map(restart, hosts))


@simulated
async def test_a_member_warns_once_a_minute_if_its_loop_was_blocked_for_long(team):
    async def count_warnings_after(pause, seconds):
        with pause("ann"):
            await asyncio.sleep(seconds)
        await asyncio.sleep(20)
        return sum("event loop was blocked" in line for line in team.logged())

    ann = await team.start("ann", create=True)
    assert await count_warnings_after(team.frozen, 12) == 0, "no peer could have noticed"
    await team.join(ann, "bob")
    assert await count_warnings_after(team.frozen, 12) == 1
    assert await count_warnings_after(team.frozen, 12) == 1, "throttled"
    assert await count_warnings_after(team.frozen, 10) == 2
    await asyncio.sleep(60)
    assert await count_warnings_after(team.frozen, 3) == 2
    assert await count_warnings_after(team.suspended, 12) == 2
    assert await count_warnings_after(team.frozen, 5) == 3


@simulated
async def test_a_short_lived_member_waits_only_once_for_workers_that_have_vanished(team):
    script = await team.start("script", create=True)
    await team.join(script, "worker", folder=None)
    await script.stop()
    await team.kill("worker", loses_power=True)
    for limit_s in (3.5, 0.5):
        begun = team.now
        async with script:
            assert team.now - begun < limit_s


@simulated
async def test_a_hub_forgets_a_fleet_that_has_ended_in_its_absence(team):
    hub = await team.start("hub", create=True, hub=True)
    await team.join(hub, "worker", folder=None)
    await hub.stop()
    await team.kill("worker", loses_power=True)
    for must_wait in (True, False):
        begun = team.now
        async with hub:
            assert (team.now - begun > 1) == must_wait
            await asyncio.sleep(90)


@simulated
async def test_a_distant_joiner_of_a_fleet_is_admitted_once_and_waits_for_no_silent_member(team):
    ann = await team.start("ann", create=True)
    hubs = [await team.join(ann, name, hub=True) for name in ("hub", "hub2")]
    ticket = await ann.invite(uses=None)
    with team.slow("far", delay_s=0.1), team.network.cut("ann"):
        joining = asyncio.create_task(team.start("far", join=ticket))
        await until(lambda: any(hub.get_stats()["door_admitted"] for hub in hubs), within=3)
        await joining
    assert sum(hub.get_stats()["door_admitted"] for hub in hubs) == 1


@simulated
async def test_a_joiner_turns_from_a_member_that_responds_but_does_not_admit(team, monkeypatch):
    ann = await team.start("ann", create=True, listen=[f"sim://ann:{port}" for port in (1, 2, 3)])
    with team.slow("hub", delay_s=0.05):  # so all addresses of the inviter respond first
        await team.join(ann, "hub", hub=True)
        ticket, admit, stuck_id = await ann.invite(uses=None), Door._admit, ann.node.peer_id

        async def admit_or_hang(door, application):
            await asyncio.sleep(60 if door.node.peer_id == stuck_id else 0)
            return await admit(door, application)

        monkeypatch.setattr(Door, "_admit", admit_or_hang)
        begun = team.now
        await team.start("joiner", join=ticket)
        assert 2 < team.now - begun < 4


@simulated
async def test_a_large_mesh_does_not_dial_an_absent_member_all_at_once(team):
    mesh, dialled_at = [await start(team, "seed")], {}
    mesh += [await start(team, f"m{number}", mesh[0]) for number in range(30)]
    await asyncio.sleep(3)
    leaving, begun = mesh.pop(), team.now
    for number, each in enumerate(mesh):
        each.keep(bool)
        each.on_dial_failed = lambda *_, number=number: dialled_at.setdefault(number, team.now - begun)
    await leaving.node.stop()
    await until(lambda: len(dialled_at) == len(mesh), within=16)
    assert sum(seconds < 2 for seconds in dialled_at.values()) < len(mesh) / 2


@simulated
async def test_a_call_waits_for_an_agent_whose_start_is_announced_after_it(team):
    server = await team.start("server", create=True)
    laptop = await team.join(server, "laptop")
    server.register_agent("a", Probe())
    await laptop.call("a", "m")
    call = asyncio.create_task(laptop.call("late", "m"))
    await asyncio.sleep(0.1)
    laptop.agents._core.directory.starting.add(server.node.peer_id)
    await asyncio.sleep(2 * PROPAGATION_S)  # longer than the wait for a record
    server.register_agent("late", Probe())
    assert await call


@pytest.mark.parametrize(("away", "step", "left"), [(3600, 0, 0.025), (0, -1e6, 0.05)])
@simulated(limit_s=4000)
async def test_coupling_decays_over_a_restart(team, away, step, left):
    ann = await team.start("ann", create=True)
    ben = await team.join(ann, "ben")
    ben.register_agent("a", Probe())
    await ann.call("ben:a", "m")
    await ben.stop()
    await ann.stop()
    await asyncio.sleep(away)
    team.step_clock(ann, step)
    assert (await team.restart(ann)).coupling("ben") == pytest.approx(left, rel=0.01)


@simulated
async def test_a_members_name_leads_to_itself_when_an_earlier_run_seems_alive(team):
    ann = await team.start("ann", create=True)
    job = await team.start("job", folder=None, join=await ann.invite("job", uses=9))
    job.members._index("job", "earlier", SimpleNamespace(peer_id="earlier", status="alive", is_living=True))
    assert job.members["job"].peer_id == job.node.peer_id
    job.members._index("job", "earlier", None)


@pytest.mark.parametrize("pause_s", [0.0, 0.04, 0.08])
@pytest.mark.parametrize("victim", ["seed", "other"])
@simulated
async def test_a_kill_is_noticed_at_each_step_of_the_greeting_on_a_new_link(team, victim, pause_s):
    mesh = {"seed": (seed := await start(team, "seed")), "other": await start(team, "other", seed)}
    await asyncio.sleep(5)
    peer_id, (survivor,) = mesh.pop(victim).own.peer_id, mesh.values()
    with team.slow(victim, delay_s=0.02):
        team.network.reset(victim)
        await until(lambda: peer_id not in survivor.node.links)
        await until(lambda: peer_id in survivor.node.links)
        await asyncio.sleep(pause_s)
        await team.kill(victim)
        await until(lambda: survivor.get(peer_id).is_gone, within=4)


@simulated
async def test_a_start_lists_all_although_a_farewell_to_its_last_run_arrives(team):
    ann = await team.start("ann", create=True)
    await team.join(ann, "bob")
    await team.join(ann, "cal", listen=None)
    await asyncio.sleep(5)
    await team.kill("bob", loses_power=True)
    await team.restart("cal")
    await asyncio.sleep(12)
    with team.slow("bob", delay_s=0.03):
        bob = await team.restart("bob")
    assert [each.status for each in bob.members.values()] == ["alive"] * 3
    assert bob._membership.neighbours, "or the list is complete only by chance"


@simulated
async def test_a_repeated_removal_fails_until_it_is_saved(team):
    ann = await team.start("ann", create=True)
    await team.join(ann, "bob")
    await team.kill("bob")
    team.disk("ann").is_full = True
    for _ in range(2):
        with pytest.raises(OSError, match="not yet saved"):
            await ann.remove("bob")
    team.disk("ann").is_full = False
    with pytest.raises(UnknownPeer):
        await ann.remove("bob")
    await team.kill("ann", loses_power=True)
    assert "bob" not in (await team.restart("ann")).members
