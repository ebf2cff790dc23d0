"""Who is who: names, removals, used tickets and moved members, with real members in virtual time."""

import asyncio
import logging
import sqlite3
from contextlib import closing, contextmanager

import pytest

import peercore
from peercore.errors import InvalidTicket, NotAllowed, UnknownPeer
from peercore.mesh import knocking
from peercore.signed import Format, id_of
from tests.sim.mesh.scenario import simulated, until

pytestmark = pytest.mark.integration


def names_at(member):
    return {each.peer_id: name for name in member.members if (each := member.members[name])}


def mail_of(member):
    got = []
    member.on("report", lambda message: got.append((message.sender, message.payload)))
    return got


def warnings_of(team, who, text):
    return [each for each in team.logged(who, logging.WARNING) if text in each]


@contextmanager
def apart(team, ones, others):
    with team.network.dropping(ones, others), team.network.dropping(others, ones):
        yield


async def founder_and_admin(team):
    boss = await team.start("boss", create=True)
    return boss, await team.join(boss, "ops", admin=True)


# -- names


@pytest.mark.parametrize("terms", [{}, {"uses": None}, {"ttl": 1}], ids=["counted", "fleet", "expired"])
@simulated
async def test_a_name_on_a_ticket_reaches_an_absent_admin_and_outlasts_restarts(team, terms):
    boss, ops = await founder_and_admin(team)
    await team.join(boss, "plain")
    await ops.stop()
    await boss.invite("Ann", **terms)
    await boss.stop()
    await team.restart("plain")
    await (await team.restart("ops")).stop()
    await team.kill("plain")
    assert (await team.join(await team.restart("ops"), "guest", name="ann")).name == "ann-2"


@simulated
async def test_a_removed_members_name_passes_only_through_a_ticket(team):
    boss = await team.start("boss", create=True)
    await team.join(boss, "ann", folder=None)
    await boss.remove("ann")
    boss = await team.restart("boss")
    assert (await team.join(boss, "guest", name="ann")).name == "ann-2"
    assert (await team.start("heir", join=await boss.invite("ann"))).name == "ann"
    assert warnings_of(team, boss, "inherits all its permissions")


@pytest.mark.parametrize("folder", [{}, {"folder": None}], ids=["with a folder", "without"])
@simulated
async def test_the_loser_of_a_clash_keeps_its_suffix_for_good(team, folder):
    boss, ops = await founder_and_admin(team)
    with apart(team, ["boss", "guest", "trial"], ["ops", "ann"]):
        await (await team.join(boss, "trial", name="ann", folder=None)).stop()
        guest = await team.join(boss, "guest", name="ann")
        ann = await team.start("ann", join=await ops.invite("ann"), **folder)
    await until(lambda: names_at(boss) == names_at(ops) == names_at(guest) == names_at(ann), within=120)
    loser = guest.name
    assert (ann.name, loser) == ("ann", f"ann-{guest.node.peer_id[:12]}")
    await (ann.stop() if folder else boss.remove("ann"))
    await asyncio.sleep(120)
    boss, guest = await team.restart("boss"), await team.restart("guest")
    heir = await team.start("heir", join=await boss.invite("ann"))
    await asyncio.sleep(5)
    for member in (boss, ops, guest, heir):
        assert [names_at(member)[each.node.peer_id] for each in (guest, heir)] == [loser, "ann"]


def rows_of(team, member, *tables):
    with closing(sqlite3.connect(team.folder(member) / "mesh.db")) as db:
        return [db.execute(f"SELECT count(*) FROM {name}").fetchone()[0] for name in tables]


@simulated
async def test_the_runs_of_a_ticket_share_its_name_and_leave_one_note(team):
    hub = await team.start("hub", create=True, hub=True)
    await (await team.join(hub, "laptop")).stop()
    ticket = await hub.invite("cron", uses=42)
    for number in range(40):
        cron = await team.start("cron", folder=None, join=ticket)
        assert (cron.name, hub.members["cron"].peer_id) == ("cron", cron.node.peer_id)
        await cron.send("laptop", "report", number)
        await (team.kill(cron) if number % 7 == 3 else cron.stop())
        await asyncio.sleep(1)
    cron = await team.start("cron", folder=None, join=ticket)
    assert (await team.start("twin", folder=None, join=ticket)).name == "cron-2"
    with pytest.raises(InvalidTicket, match="used up"):
        await team.start("late", folder=None, join=ticket)
    laptop = await team.restart("laptop")
    got = mail_of(laptop)
    await until(lambda: len(got) == 40)
    assert got == [("cron", number) for number in range(40)]
    assert laptop.members["cron"].peer_id == cron.node.peer_id
    await asyncio.sleep(80)
    assert rows_of(team, hub, "notes", "visitors") == [1, 2]


@simulated
async def test_runs_of_two_tickets_take_turns_with_one_name(team):
    boss, ops = await founder_and_admin(team)
    tickets = await boss.invite("cron", uses=9), await ops.invite("cron", uses=9)
    for number in range(5):
        cron = await team.start("cron", folder=None, join=tickets[number % 2])
        await asyncio.sleep(3)
        assert {names_at(each)[cron.node.peer_id] for each in (boss, ops, cron)} == {"cron"}
        await cron.stop()


@simulated
async def test_old_mail_takes_no_name_from_a_later_member(team):
    hub = await team.start("hub", create=True, hub=True)
    await (await team.join(hub, "laptop")).stop()
    first = await team.join(hub, "first", name="box", folder=None)
    await first.send("laptop", "report", 1)
    await first.stop()
    await asyncio.sleep(90)
    second, laptop = await team.join(hub, "second", name="box", folder=None), await team.restart("laptop")
    got = mail_of(laptop)
    await until(lambda: got)
    assert got == [(f"box-{first.node.peer_id[:12]}", 1)]
    assert laptop.members["box"].peer_id == second.node.peer_id


# -- removals


async def founder_that_has_missed_a_join(team):
    boss, ops = await founder_and_admin(team)
    await boss.stop()
    db = await team.join(ops, "db")
    await ops.stop()
    return db


@simulated
async def test_a_stale_founder_removes_no_admin_unless_forced(team):
    db = await founder_that_has_missed_a_join(team)
    boss, begun = await team.restart("boss", listen=None), team.now
    with pytest.raises(ConnectionError, match="force=True"):
        await boss.remove("ops")
    assert 30 <= team.now - begun < 32
    assert "ops" in boss.members
    await boss.remove("ops", force=True)
    assert team.now - begun < 33
    assert "ops" not in boss.members
    assert not db.is_removed


@simulated
async def test_a_removal_waits_for_a_member_that_comes_into_reach(team):
    db = await founder_that_has_missed_a_join(team)
    with team.network.cut("db"):
        removing = asyncio.ensure_future((await team.restart("boss")).remove("ops"))
        await asyncio.sleep(10)
    await removing
    await until(lambda: "ops" not in db.members)
    assert not db.is_removed


@pytest.mark.parametrize("is_stopped", [True, False])
@simulated
async def test_a_member_that_has_been_in_step_goes_on_with_a_warning(team, is_stopped):
    boss, ops = await founder_and_admin(team)
    await (ops.stop() if is_stopped else team.kill(ops, loses_power=True))
    begun = team.now
    await boss.remove("ops")
    assert (team.now - begun < 3) == is_stopped
    assert warnings_of(team, boss, "without this member's knowledge")


@simulated
async def test_acts_that_can_void_nobody_need_nobody(team):
    boss = await team.start("boss", create=True)
    await (await team.join(boss, "plain")).stop()
    tickets = await boss.invite(), await boss.invite(uses=None)
    boss, begun = await team.restart("boss"), team.now
    for ticket in tickets:
        await boss.revoke(ticket)
    await boss.remove("plain")
    assert team.now - begun < 1


@simulated
async def test_a_worker_can_be_removed_without_its_fleets_ticket(team):
    hub = await team.start("hub", create=True, hub=True)
    ticket = await hub.invite("worker", uses=None)
    await hub.remove((await team.start("first", join=ticket)).name, revoke=False)
    await hub.remove((await team.start("second", join=ticket)).name)
    with pytest.raises(InvalidTicket, match="revoked"):
        await team.start("third", join=ticket)


@pytest.mark.parametrize("uses", [None, 5])
@simulated
async def test_workers_without_a_folder_stay_when_a_restarted_inviter_revokes_alone(team, uses):
    boss = await team.start("boss", create=True)
    worker = await team.start("worker", folder=None, join=(ticket := await boss.invite(uses=uses)))
    with team.network.cut("boss"):
        boss = await team.restart("boss")
        await boss.revoke(ticket)
    await until(lambda: worker.is_removed or worker.name in boss.members)
    assert not worker.is_removed


@simulated
async def test_a_hub_without_a_folder_is_remembered_as_one_that_can_redeem(team):
    boss = await team.start("boss", create=True)
    await team.join(boss, "hub", folder=None, hub=True)
    await asyncio.sleep(2)
    ticket = await boss.invite(uses=None)
    with team.network.cut("boss"), pytest.raises(ConnectionError, match="force"):
        await (await team.restart("boss")).revoke(ticket)


@pytest.mark.parametrize("first_act", ["revoke", "remove"])
@simulated
async def test_the_second_end_of_a_ticket_keeps_whom_the_first_has_kept(team, first_act):
    boss, ops = await founder_and_admin(team)
    await team.join(boss, "hub", hub=True)
    await (await team.join(boss, "laptop")).stop()
    ticket = await ops.invite(uses=None)
    job, worker = await team.start("job", folder=None, join=ticket), await team.start("worker", join=ticket)
    await job.send("laptop", "report", 1)
    await job.stop()
    await asyncio.sleep(90)
    await (ops.revoke(ticket) if first_act == "revoke" else boss.remove("ops"))
    await asyncio.sleep(1)
    await boss.remove(worker.name)
    got = mail_of(await team.restart("laptop"))
    await until(lambda: got)


@simulated
async def test_a_hub_drops_the_mail_of_a_forgotten_sender_that_has_become_void(team):
    boss = await team.start("boss", create=True)
    hub = await team.join(boss, "hub", hub=True)
    await (await team.join(boss, "laptop")).stop()
    await asyncio.sleep(2)
    ticket = await boss.invite(uses=None)
    with team.network.cut("boss"):
        job = await team.start("job", folder=None, join=ticket)
        await job.send("laptop", "report", 1)
        await job.stop()
        await asyncio.sleep(90)
        await boss.revoke(ticket)
    await until(lambda: not hub.get_stats()["mail_waiting"])


@simulated
async def test_a_removal_hits_the_member_that_its_caller_has_seen(team):
    boss, ops = await founder_and_admin(team)
    with apart(team, ["boss", "guest"], ["ops", "ann"]):
        guest = await team.join(boss, "guest", name="ann", hub=True)
        ann = await team.start("ann", join=await ops.invite("ann"))
        await guest.stop()
        removing = asyncio.ensure_future(boss.remove("ann"))
        await asyncio.sleep(5)
    await removing
    assert names_at(boss)[ann.node.peer_id] == "ann"
    assert boss.members.is_removed(guest.node.peer_id)


@pytest.mark.parametrize("uses", [None, 5])
@simulated
async def test_mail_at_a_hub_outlives_its_senders_ticket(team, uses):
    boss = await team.start("boss", create=True)
    await team.join(boss, "hub", hub=True)
    await (await team.join(boss, "laptop")).stop()
    job = await team.start("job", folder=None, join=(ticket := await boss.invite("job", uses=uses)))
    await job.send("laptop", "report", 1)
    await job.stop()
    await asyncio.sleep(90)
    await team.restart("hub")
    await asyncio.sleep(2)
    await boss.revoke(ticket)
    got = mail_of(await team.restart("laptop"))
    await until(lambda: got == [(job.name, 1)])


@pytest.mark.parametrize("pause_s", [3, 90], ids=["listed", "forgotten"])
@simulated
async def test_a_name_is_removed_between_its_runs_with_its_tickets_and_its_mail(team, pause_s):
    boss, ops = await founder_and_admin(team)
    await team.join(boss, "hub", hub=True)
    await (await team.join(boss, "laptop")).stop()
    *used, unused = [await each.invite("job", uses=9) for each in (boss, ops, boss)]
    for number, ticket in enumerate(used):
        job = await team.start("job", folder=None, join=ticket)
        twin = await team.start(f"twin{number}", folder=None, join=ticket)
        await job.send("laptop", "report", "from a run")
        await job.stop()
        await asyncio.sleep(pause_s)
    await ops.remove("job")
    await asyncio.sleep(1)
    for ticket in used:
        with pytest.raises(InvalidTicket, match="revoked"):
            await team.start("job", folder=None, join=ticket)
    with pytest.raises(UnknownPeer):
        await boss.remove("job")
    await twin.send("laptop", "report", "from another user")
    got = mail_of(await team.restart("laptop"))
    await asyncio.sleep(10)
    assert got == [("job-3", "from another user")]
    assert (await team.start("heir", folder=None, join=unused)).name == "job"


@simulated
async def test_the_removal_of_a_name_that_has_got_a_folder_revokes_the_ticket_of_its_runs(team):
    boss = await team.start("boss", create=True)
    await (await team.start("job", folder=None, join=(ticket := await boss.invite("job", uses=9)))).stop()
    await asyncio.sleep(90)
    assert (await team.start("settled", join=await boss.invite("job"))).name == "job"
    await boss.remove("job")
    with pytest.raises(InvalidTicket, match="revoked"):
        await team.start("job", folder=None, join=ticket)


@simulated
async def test_the_removal_of_a_name_hits_a_run_that_was_only_cut_off(team):
    boss = await team.start("boss", create=True)
    job = await team.start("job", folder=None, join=await boss.invite("job", uses=9))
    with team.network.cut("job"):
        await until(lambda: not boss.members.admitted_as("job"), within=120)
        with pytest.raises(UnknownPeer):
            await boss.remove("job", revoke=False)
        await boss.remove("job")
    await until(lambda: job.is_removed)


async def void_member(team):
    """Return the founder, and a member that has yet to hear that its ticket was revoked without it."""
    boss = await team.start("boss", create=True)
    hub = await team.join(boss, "hub", hub=True)
    await until(lambda: boss.members["hub"].is_hub)
    ticket = await boss.invite("box", uses=None)
    with team.network.cut("boss"):
        box = await team.start("box", join=ticket)
        await boss.revoke(ticket)
    return boss, hub, box


@simulated
async def test_a_void_admission_ends_mail_in_both_directions(team):
    boss, hub, box = await void_member(team)
    await hub.send(box.name, "unhandled")
    await until(lambda: box.is_removed and hub.members.is_removed(box.node.peer_id))
    assert box.members.own.is_removed
    with pytest.raises(NotAllowed, match="removed"):
        await box.send("boss", "report")
    await until(lambda: not any(each.get_stats()["mail_waiting"] for each in (boss, hub, box)))


@simulated
async def test_a_removal_ends_a_send_that_waits(team):
    boss = await team.start("boss", create=True)
    box = await team.join(boss, "box")
    boss.on("stuck", lambda message: asyncio.sleep(20))
    sending, begun = asyncio.ensure_future(box.send("boss", "stuck")), team.now
    await boss.remove("box")
    with pytest.raises(NotAllowed, match="removed"):
        await sending
    assert team.now - begun < 2.5


@pytest.mark.parametrize("knows", [True, False])
@simulated
async def test_a_void_member_joins_again_with_its_folder(team, knows):
    boss, hub, box = await void_member(team)
    peer_id = box.node.peer_id
    await (until(lambda: box.is_removed) if knows else box.stop())
    await until(lambda: hub.members.is_removed(peer_id))
    box = await team.restart("box", join=await boss.invite("box"))
    for _ in range(2):
        assert (box.name, box.node.peer_id, box.is_removed) == ("box", peer_id, False)
        got = mail_of(hub)
        await box.send("hub", "report", 1)
        assert got == [("box", 1)]
        box = await team.restart("box")
    await boss.remove("box")
    with pytest.raises(InvalidTicket, match="new state directory"):
        await team.restart("box", join=await boss.invite())


# -- restored inviters


async def restored_inviter(team, folder):
    boss = await team.start("boss", create=True)
    await team.join(boss, "hub", hub=True)
    await asyncio.sleep(1)  # for the hub's address to be saved
    ticket, backup = await boss.invite(), team.back_up(boss)
    first = await team.start("first", join=ticket, **folder)
    await asyncio.sleep(3)
    await first.stop()
    await team.restore(boss, backup)
    return ticket


@pytest.mark.parametrize("folder", [{}, {"folder": None}], ids=["with a folder", "without"])
@simulated
async def test_a_used_ticket_stays_used_from_the_first_moment_after_a_restore(team, folder):
    ticket = await restored_inviter(team, folder)
    with team.slow("hub", delay_s=0.1):
        starting = asyncio.ensure_future(team.restart("boss"))
        await asyncio.sleep(0.1)
        with pytest.raises(InvalidTicket, match="used up"):
            await team.start("second", join=ticket)
        await starting


@pytest.mark.sampled
@pytest.mark.parametrize("first", [{}, {"folder": None}], ids=["with a folder", "without"])
@pytest.mark.parametrize("second", [{}, {"folder": None}], ids=["with a folder", "without"])
@simulated
async def test_a_restored_inviter_that_was_alone_names_whom_it_has_admitted_too(team, first, second):
    ticket = await restored_inviter(team, first)
    with team.network.cut("hub"):
        await team.restart("boss")
        await team.start("second", join=ticket, **second)
    await asyncio.sleep(40)
    (warning,) = warnings_of(team, "boss", "uses=1 has admitted 2")
    assert "first, second" in warning


# -- any member will do


@pytest.mark.sampled(1)
@pytest.mark.parametrize("seed", range(4))
@simulated
async def test_members_that_start_together_at_each_others_addresses_all_meet(team, seed):
    hosts = list("abcdef")
    first = await team.start("a", create=True, listen="sim://a:7400")
    members = [first] + [await team.join(first, host, listen=f"sim://{host}:7400") for host in hosts[1:]]
    await asyncio.sleep(3)
    await asyncio.gather(*(each.stop() for each in members))
    team.network.addresses.update(zip(hosts, hosts[seed + 1 :] + hosts[: seed + 1], strict=True))
    starts = (team.restart(host, listen=f"sim://{team.network.addresses[host]}:7400") for host in hosts)
    members = await asyncio.gather(*starts)
    await until(lambda: all(each.members[host].status == "alive" for each in members for host in hosts))


@pytest.mark.parametrize("successor", ["hub", "plain member"])
@simulated
async def test_a_fleet_and_its_ticket_outlast_their_hub(team, successor):
    boss = await team.start("boss", create=True)
    old = await team.join(boss, "old", hub=True, listen="sim://old:7400")
    await until(lambda: boss.members["old"].is_hub)
    ticket = await boss.invite(uses=None)
    await (await team.start("worker", join=ticket, listen=None)).stop()
    await old.stop()
    await boss.remove("old")
    team.network.addresses.update(old="nowhere", new="old")
    await team.join(boss, "new", hub=successor == "hub", listen="sim://old:7400")
    await team.join(boss, "other", hub=True)
    await asyncio.sleep(2)
    await boss.stop()
    for member in (await team.restart("worker"), await team.start("late", join=ticket, listen=None)):
        await until(lambda member=member: "new" in member.members and member.members["new"].status == "alive", 10)


@simulated
async def test_a_stranger_at_a_tickets_address_ends_no_join_and_gets_no_application(team, monkeypatch):
    boss = await team.start("boss", create=True, listen="sim://boss:7400")
    ticket = await boss.invite(uses=None)
    await boss.stop()
    team.network.addresses.update(boss="nowhere", stranger="boss")
    stranger, kinds = await team.start("stranger", create=True, listen="sim://boss:7400"), []

    async def refuse(self, peer_id, version, kind, content):
        kinds.append(kind)
        raise InvalidTicket("go away")

    monkeypatch.setattr("peercore.mesh.door.Door._respond", refuse)
    with pytest.raises(ConnectionError, match="identity mismatch"):
        await team.start("joiner", join=ticket)
    assert kinds == [knocking.IDENTIFY]
    assert len(stranger.members) == 1


@simulated
async def test_one_wrong_clock_ends_no_fleets_join(team):
    boss = await team.start("boss", create=True)
    await team.join(boss, "hub", hub=True)
    await until(lambda: boss.members["hub"].is_hub)
    ticket = await boss.invite(uses=None, ttl=60)
    team.step_clock(boss, 3600)
    await team.start("worker", join=ticket)
    await asyncio.sleep(60)
    with pytest.raises(InvalidTicket, match="expired"):
        await team.start("late", join=ticket)


# -- later releases


@simulated
async def test_a_later_releases_statements_cost_nothing_and_hold_up_nothing(team):
    boss, ops = await founder_and_admin(team)
    plain = await team.join(boss, "plain")
    assert {each.members["boss"].version for each in (boss, ops)} == {peercore.__version__}
    roster, key = boss._roster, boss.node.identity
    later = b"R" + Format("mesh removal", 2, (str,)).sign(key._proxy_target, "later"), b"Z" + bytes(100)
    removal = roster.sign_removal(key, plain.node.peer_id)
    await boss.node.request(ops.node.peer_id, "peercore.mesh.1.exchange", [[*later, removal.record], [], "a field"])
    assert "plain" not in ops.members
    assert (await boss.node.request(ops.node.peer_id, "peercore.mesh.mail.1", ["later", 1]))[0] == "invalid"
    assert ops.members["boss"].score == 1
    await ops.stop()
    with closing(sqlite3.connect(team.folder(ops) / "mesh.db")) as db, db:
        db.executemany("INSERT INTO statements VALUES (NULL, ?, ?)", [(id_of(each), each) for each in later])
    assert list((await team.restart("ops")).members) == ["boss", "ops"]
