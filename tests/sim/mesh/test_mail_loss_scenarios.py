"""Mail that cannot be handled or cannot arrive holds up no other mail, and leaves a line in a log."""

import asyncio

import pytest

from peercore.errors import MailboxFull, RetryLater
from peercore.mesh.gateway.stuck_work import stuck_work_of
from peercore.mesh.mail import route
from tests.sim.mesh.scenario import simulated, until
from tests.sim.mesh.test_mail_scenarios import collect, count, hub_and_absent_bob, pair, sees, send_all

pytestmark = pytest.mark.integration


def lines(team, who, words):
    return [line for line in team.logged(who) if words in line]


async def start_bob(team, runs, **seconds):
    """Give each type a handler that notes its run, and takes so long."""
    bob = team.make("bob")
    for kind in seconds:
        bob.on(kind, lambda message: runs.append(message.type) or asyncio.sleep(seconds[message.type]))
    await bob.start()
    return bob


@pytest.mark.sampled(1)
@pytest.mark.parametrize(("slow_s", "loses_power"), [(10, False), (10, True), (200, False)])
@simulated
async def test_a_deadly_message_becomes_a_dead_letter(team, slow_s, loses_power):
    hub, runs = await hub_and_absent_bob(team), []
    await (ann := await team.join(hub, "ann")).send("bob", "slow")
    await hub.send("bob", "deadly")
    await hub.send("bob", "note")
    for number in range(6):
        await start_bob(team, runs, slow=slow_s, deadly=5, note=0)
        await until(lambda number=number: runs.count("deadly") > number, within=150)
        await asyncio.sleep(1)
        await team.kill("bob", loses_power=loses_power)
        runs[:] = [each for each in runs if each != "note"]  # the code of a killed member runs on for a moment
    for _ in range(2):
        bob = await start_bob(team, runs, slow=slow_s, deadly=5, note=0)
        await bob.catch_up(300)
        await until(lambda: not count(ann))
        assert (runs.count("deadly"), runs.count("note"), count(hub)) == (6, 1, 0)
        assert ["type='deadly'" in each for each in lines(team, bob, "the process has ended")] == [True]
        assert [letter.type for letter in await bob.dead_letters()] == ["deadly"]
        await bob.stop()
    await bob.start()
    assert await bob.replay() == 1
    await until(lambda: not count(bob, "dead_letters"))


@simulated
async def test_a_deadly_message_is_given_up_if_its_handler_is_set_after_other_mail_has_come(team):
    hub, runs = await hub_and_absent_bob(team), []
    await hub.send("bob", "deadly")
    for _ in range(7):
        await hub.send("bob", "note")
        bob = await start_bob(team, [], note=0)
        await until(lambda: count(hub) == 1)
        bob.on("deadly", lambda message: runs.append(message.id) or asyncio.sleep(50))
        await asyncio.sleep(10)
        await team.kill("bob")
    assert len(runs) == 6


@simulated
async def test_a_cancellation_at_a_stop_is_no_crash(team):
    hub, runs = await hub_and_absent_bob(team), []
    await hub.send("bob", "slow")
    for number in range(9):
        bob = await start_bob(team, runs, slow=50)
        await until(lambda number=number: len(runs) > number)
        await (bob.stop() if number else team.kill(bob))


@simulated
async def test_a_message_that_has_its_member_stopped_and_then_fails_becomes_a_dead_letter(team):
    async def give_up(message):
        stops.append(asyncio.ensure_future(bob.stop()))
        await asyncio.sleep(0.1)
        raise RuntimeError("fatal")

    hub, stops = await hub_and_absent_bob(team), []
    await hub.send("bob", "fatal")
    for _ in range(6):
        (bob := team.make("bob")).on("fatal", give_up)
        await bob.start()
        await asyncio.sleep(20)
    assert (len(stops), len(team.errors), bob.running, count(hub), count(bob, "dead_letters")) == (5, 5, True, 0, 1)
    team.errors.clear()


@pytest.mark.parametrize("restarted", [None, "ann", "ben"])
@simulated
async def test_mail_without_a_handler_fills_the_quota_only_for_its_like(team, restarted):
    (ann, ben), alarms = await pair(team, max_backlog=3), []
    await send_all(ann, "ben", range(3))
    ann, ben = [await team.restart(each) if each.name == restarted else each for each in (ann, ben)]
    await sees(ann, "ben")
    ben.on("alarm", lambda message: alarms.append(len(message.payload)) or asyncio.sleep(4))
    sends = ann.send("ben", "alarm", b""), ann.send("ben", "note", 3), ann.send("ben", "alarm", bytes(500_000))
    outcomes = await asyncio.gather(*sends, return_exceptions=True)
    assert [each and type(each) for each in outcomes] == [None, MailboxFull, None]
    assert alarms == [0, 500_000]
    notes = collect(ben)
    await ann.send("ben", "note", 4)
    assert notes == [0, 1, 2, 4]
    await asyncio.gather(*(ann.send("ben", "unknown") for _ in range(3)))
    ben.on("stuck", lambda message: asyncio.sleep(9))
    for kind in ("stuck", "note"):
        with pytest.raises(MailboxFull):
            await ann.send("ben", kind)
    await asyncio.sleep(1.1)
    await ann.send("ben", "note", 5)
    assert notes[4:] == [5]


@simulated
async def test_a_message_passes_a_full_quota_after_smaller_ones_have_made_too_little_room(team, monkeypatch):
    monkeypatch.setattr(route, "DEFAULT_MAX_BYTES", 50_000)
    (ann, ben), sizes = await pair(team), []
    ben.on("alarm", lambda message: sizes.append(len(message.payload)) or asyncio.sleep(0.5))
    await ann.send("ben", "unknown", bytes(40_000))
    await asyncio.gather(*(ann.send("ben", "alarm", bytes(size)) for size in (1, 2, 20_000)))
    assert sizes == [1, 2, 20_000]


@simulated
async def test_a_send_between_two_runs_of_a_name_raises_unless_the_next_comes_at_once(team):
    hub = await team.start("hub", create=True, hub=True)
    cron = await team.start("cron", folder=None, join=await hub.invite("cron", uses=9), grace=1)
    cron.on("slow", lambda message: asyncio.sleep(10))
    await sees(hub, "cron")
    cut_short, _ = await asyncio.gather(hub.send("cron", "slow"), cron.stop(), return_exceptions=True)
    assert isinstance(cut_short, ConnectionError)
    with pytest.raises(ConnectionError, match="cron is ephemeral and has left"):
        await hub.send("cron", "note", 1)
    sending = asyncio.ensure_future(hub.send("cron", "note", 2))
    got = collect(await team.restart(cron))
    await sending
    await until(lambda: got == [2])


@pytest.mark.parametrize("pause_s", [0, 200])
@simulated(limit_s=5000)
async def test_mail_for_a_crashed_run_is_called_lost_and_keeps_its_hour(team, pause_s):
    hub = await team.start("hub", create=True, hub=True)
    await team.start("cron", folder=None, join=await hub.invite("cron", uses=9))
    await sees(hub, "cron")
    await team.kill("cron")
    await send_all(hub, "cron", range(7))
    await asyncio.sleep(pause_s)
    if pause_s:  # by now only its folder knows the name of that run
        hub = await team.restart(hub)
    assert not lines(team, hub, "probably lost")
    await (await team.restart("cron")).stop()
    await asyncio.sleep(5)
    (warning,) = lines(team, hub, "cron is probably lost")
    assert warning.endswith(": 7")
    with team.suspended(hub):
        await asyncio.sleep(3500 - pause_s)
    await asyncio.sleep(10)
    assert count(hub) == 7
    await until(lambda: lines(team, hub, "Dropped 7 of the messages for cron"), within=100)


@simulated
async def test_the_runs_of_a_name_keep_their_order_at_a_hub_that_restarts(team):
    hub, got = await hub_and_absent_bob(team), []
    ticket = await hub.invite("cron", uses=9)
    for seconds in (3, 2, 1):
        cron = await team.start("cron", folder=None, join=ticket)
        await cron.send("bob", "unknown", bytes(20_000))
        await cron.send("bob", "note", seconds)
        await cron.stop()
    await team.restart(hub)

    @(await team.restart("bob")).on("note")
    async def note(message):
        got.append(await asyncio.sleep(message.payload, message.payload))

    await until(lambda: got == [3, 2, 1])


@pytest.mark.parametrize("name", ["ann", "bob"])
@simulated
async def test_mail_of_a_removed_member_is_dropped_and_counted_in_the_log(team, name):
    hub = await hub_and_absent_bob(team)
    await send_all(ann := await team.join(hub, "ann"), "bob", range(9))
    await hub.remove(name)
    await until(lambda: all(lines(team, each, "Dropped 9 of the messages for bob") for each in (hub, ann)))
    assert (count(hub), count(hub, "dropped")) == (0, 9)


@pytest.mark.parametrize(("waiting", "runs", "words"), [(0, True, None), (2, True, "'ben': 2"), (2, False, "not said")])
@simulated
async def test_removing_a_hub_warns_of_its_mail(team, waiting, runs, words):
    ann, ben = await pair(team)
    hub = await team.join(ann, "hub", hub=True)
    await ben.stop()
    await send_all(await team.join(ann, "job", folder=None), "ben", range(waiting))
    if not runs:
        await hub.stop()
    await ann.remove("hub")
    assert [words in each for each in lines(team, ann, "removed hub")] == [True] * bool(words)
    await asyncio.sleep(5)
    assert len(lines(team, hub, "cannot deliver")) == bool(waiting and runs)


@simulated
async def test_a_former_hub_takes_no_mail_and_delivers_what_it_has(team):
    ann, ben = await pair(team)
    hub = await team.join(ann, "hub", hub=True)
    await ben.stop()
    await (job := await team.join(ann, "job", folder=None)).send("ben", "note", 1)
    hub = await team.restart(hub, hub=False)
    with pytest.raises(ConnectionError):
        await job.send("ben", "note", 2)
    await job.stop()
    got = collect(await team.restart(ben))
    await until(lambda: not hub.get_stats()["mail_waiting"])
    assert got == [1]


@simulated
async def test_other_members_learn_when_a_message_is_stuck_and_when_it_no_longer_is(team):
    def handle(message):
        if team.now < 100:
            raise RetryLater(10)

    def seen_by_ann():
        return stuck_work_of(ann._membership.get(ben.node.peer_id))

    ann, ben = await pair(team)
    ben.on("note", handle, retries=3)
    await ann.send("ben", "note")
    assert await until(lambda: seen_by_ann() == {"mail_stuck": 1}, within=70) > 50
    await until(lambda: not seen_by_ann())


@pytest.mark.parametrize("role", ["founder", "admin", "member"])
@simulated
async def test_the_manuals_steps_retire_a_hub_without_losing_mail_or_workers(team, role):
    founder = await team.start("founder", create=True, hub=role == "founder")
    old = founder if role == "founder" else await team.join(founder, "old", admin=role == "admin", hub=True)
    await (await team.join(founder, "bob")).stop()
    old_ticket = await (founder if role == "member" else old).invite(uses=None)
    worker = await team.start("worker", folder=None, join=old_ticket)
    await worker.send("bob", "note")
    (await worker.space("results")).map("files")["report"] = "ready"
    await worker.stop()

    new = await team.join(founder, "new", admin=role == "founder", hub=True)
    await until(lambda: founder.members["new"].is_hub)
    ticket = await (new if role == "founder" else founder).invite(uses=None)
    worker = await team.restart(worker, join=ticket)
    assert old.name in await (await new.space("results")).sync()
    old = await team.restart(old, hub=False)
    await start_bob(team, runs := [], note=0)
    await until(lambda: old.get_stats()["mail_waiting"] == 0)
    await (old if role == "founder" else founder).revoke(old_ticket)
    if role != "founder":
        await founder.remove("old")
        await founder.stop()
    await old.stop()

    await asyncio.sleep(30)
    assert not worker.is_removed
    space = await (await team.restart(worker)).space("results")
    await space.sync()
    assert (runs, space.map("files")["report"]) == (["note"], "ready")
