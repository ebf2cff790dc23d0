"""A step of the wall clock ages neither events nor mail nor the results of jobs."""

import asyncio
import sqlite3
from contextlib import closing

import pytest
from task_steps import Step, Team

from peercore.base.age_clock import CHECK_S
from peercore.mesh.mail import route
from peercore.mesh.tasks.store import store, table
from tests.sim.mesh.scenario import simulated, until

pytestmark = pytest.mark.integration

KEEP, MARGIN, YEAR = 240, 40, 365 * 86_400
# Each story takes half of `KEEP` in true time. A number steps the clock.
STORIES = {
    "forward": [YEAR, "wait"],
    "back": [-YEAR, "wait"],
    "back and forward": [-2 * KEEP, "wait", 2 * KEEP],
    "forward and back, and then stopped": [YEAR, "pause", -YEAR, "stop", "wait", "start"],
    "forward, and then stopped": [YEAR, "stop", "wait", "start"],
    "forward, and then killed": [YEAR, "pause", "kill", "wait", "start"],
    "behind at a start": ["wait", "stop", -YEAR, "start", "pause", YEAR],
    "behind at a start, and corrected while stopped": ["wait", "stop", -YEAR, "start", "pause", "stop", YEAR, "start"],
    "behind in two runs": ["stop", -YEAR, "start", "wait", "stop", "start", "pause", "kill", YEAR, "start"],
    "back, and corrected while stopped": [-YEAR, "wait", "stop", YEAR, "start"],
    "forward at two starts, and then corrected": [YEAR, "stop", "start", "stop", -YEAR, "start", "wait"],
    "asleep": ["sleep"],
}


async def play(team, host, story):
    """Return the member that runs at the end."""
    member = host
    for step in story:
        if step == "start":
            member = await team.restart(member)
        elif step == "stop":
            await member.stop()
        elif step == "kill":
            await team.kill(member)
        elif step == "sleep":
            with team.frozen(member):
                await asyncio.sleep(KEEP / 2)
        elif isinstance(step, str):
            await asyncio.sleep(KEEP / 2 if step == "wait" else CHECK_S + 1)
        else:
            team.step_clock(member, step)
    return member


def stored_times(team, who):
    with closing(sqlite3.connect(team.back_up(who) / "spaces/spaces.db")) as db:
        return db.execute("SELECT stored_at FROM event_batches").fetchall()


@pytest.mark.sampled(4)
@pytest.mark.parametrize("story", STORIES)
@simulated
async def test_events_are_kept_for_their_true_time(team, story):
    ann = await team.start("ann", create=True)
    await (await ann.space("log", keep=KEEP)).append("old")
    times = stored_times(team, ann)
    ann = await play(team, ann, STORIES[story])
    await (log := await ann.space("log")).append("new")
    await asyncio.sleep(KEEP / 2 - MARGIN)
    assert [each.kind for each in log.history()] == ["old", "new"]
    assert stored_times(team, ann)[:1] == times or "forward" in story
    await asyncio.sleep(2 * MARGIN)
    assert [each.kind for each in log.history()] == ["new"]


@simulated
async def test_events_of_the_last_release_keep_their_age_under_a_clock_that_is_behind(team):
    ann = await team.start("ann", create=True)
    await (await ann.space("log", keep=KEEP)).append("old")
    await ann.stop()
    with closing(sqlite3.connect(team.folder(ann) / "spaces/spaces.db")) as db:
        db.execute("DROP TABLE age_clocks")
    ann = await play(team, ann, [-YEAR, "start", "pause", YEAR, "wait", "stop", "start"])
    log = await ann.space("log")
    await asyncio.sleep(KEEP / 2 - MARGIN)
    assert len(log.history()) == 1
    await until(lambda: not log.history(), within=2 * MARGIN)


@pytest.mark.parametrize("writer", ["nobody", "this release", "0.7.0"])
@simulated
async def test_a_run_with_a_clock_that_was_ahead_ages_nothing_for_good(team, writer):
    ann = await team.start("ann", create=True)
    await (await ann.space("log")).append("old")
    ann = await play(team, ann, ["stop", YEAR, "start"])
    if writer != "nobody":
        await (await ann.space("log")).append("ahead")
    await ann.stop()
    if writer == "0.7.0":
        with closing(sqlite3.connect(team.folder(ann) / "spaces/spaces.db")) as db:
            db.execute("DROP TABLE age_clocks")
    ann = await play(team, ann, [-YEAR, "start"])
    await ann.space("log", keep=KEEP)
    ann = await play(team, ann, ["wait", "stop", "start"])
    log = await ann.space("log")
    await asyncio.sleep(KEEP / 2 - MARGIN)
    assert log.history()[0].kind == "old"
    await until(lambda: not log.history(), within=2 * MARGIN)


@simulated
async def test_a_start_with_a_clock_that_was_ahead_stays_in_doubt_when_the_stored_times_are_shifted(team):
    ann = await team.start("ann", create=True)
    await (await ann.space("log")).append("old")
    ann = await play(team, ann, ["stop", YEAR, "start", YEAR, "stop", "start", "stop", -2 * YEAR, "start"])
    log = await ann.space("log", keep=KEEP)
    await asyncio.sleep(KEEP - MARGIN)
    assert [each.kind for each in log.history()] == ["old"]


@simulated
async def test_a_clock_that_is_behind_at_every_start_counts_the_runs_of_a_member_that_is_killed(team):
    ann = await team.start("ann", create=True)
    await (await ann.space("log", keep=KEEP)).append("old")
    for _ in range(3):
        ann = await play(team, ann, ["wait"])
        await (log := await ann.space("log")).append("new")
        kinds = [each.kind for each in log.history()]
        ann = await play(team, ann, ["kill", -YEAR, "start"])
    assert "old" not in kinds


@simulated
async def test_stored_times_return_to_a_corrected_clock_so_that_the_last_release_reads_them(team):
    steps = Step.team = Team(team, ann := await team.start("ann", create=True))
    steps.tasks.serve(Step)
    await (await ann.space("log")).append("old")
    await steps.run("old")
    [(stored_at,)] = stored_times(team, ann)
    ann = await play(team, ann, [YEAR, "stop", "start"])
    await (await ann.space("log")).append("new")
    with closing(sqlite3.connect(team.back_up(ann) / "jobs.db")) as db:
        times = stored_times(team, ann) + db.execute("SELECT settled_at FROM peercore_jobs").fetchall()
    assert [time - stored_at for (time,) in times] == pytest.approx([YEAR] * 3, abs=MARGIN)


@pytest.mark.sampled(4)
@pytest.mark.parametrize("story", STORIES)
@simulated
async def test_results_are_kept_for_their_true_time(team, story):
    table.KEEP_S, store._PRUNE_S = KEEP, MARGIN / 4
    steps = Step.team = Team(team, await team.start("ann", create=True))
    steps.tasks.serve(Step)
    await (await steps.submit("old", id="old")).result()
    await asyncio.sleep(1)
    ann = await play(team, steps.boss, STORIES[story])
    await asyncio.sleep(KEEP / 2 - MARGIN)
    assert (await ann.tasks.get("old")).id == "old"
    await asyncio.sleep(2 * MARGIN)
    with pytest.raises(KeyError):
        await ann.tasks.get("old")


@simulated
async def test_mail_outlasts_a_run_with_a_clock_that_was_ahead(team):
    route._EPHEMERAL_TTL_S = KEEP
    ann = await team.start("ann", create=True)
    guest = await team.join(ann, "guest", folder=None)
    await ann.send("guest", "unhandled")
    await team.kill(guest)
    ann = await play(team, ann, ["stop", KEEP * 0.7, "start", "stop", -KEEP * 0.7, "start", "wait"])
    assert ann.mail.get_stats()["waiting"] == 1
    await until(lambda: ann.mail.get_stats()["expired"], within=KEEP / 2 + MARGIN)


@pytest.mark.sampled(4)
@pytest.mark.parametrize("story", STORIES)
@simulated
async def test_mail_for_a_member_without_a_folder_waits_for_its_true_time(team, story):
    route._EPHEMERAL_TTL_S = KEEP
    ann = await team.start("ann", create=True)
    guest = await team.join(ann, "guest", folder=None)
    await ann.send("guest", "unhandled")
    await team.kill(guest)
    ann = await play(team, ann, STORIES[story])
    await asyncio.sleep(KEEP / 2 - MARGIN)
    assert ann.mail.get_stats()["waiting"] == 1
    await asyncio.sleep(2 * MARGIN)
    assert ann.mail.get_stats()["expired"] == 1


@simulated
async def test_a_hub_keeps_mail_and_a_receiver_knows_repeats_over_steps_and_restarts(team):
    hub, got = await team.start("hub", create=True, hub=True), []
    ann, ben = await team.join(hub, "ann"), await team.join(hub, "ben")
    await until(lambda: "ben" in ann.members)
    await ben.stop()
    await ann.send("ben", "note", 1)
    await until(lambda: hub.mail.get_stats()["waiting"])
    await ann.stop()
    hub = await play(team, hub, [200 * YEAR, "stop", "start"])
    await hub.stop()
    backup = team.back_up(hub)
    for _ in range(2):
        hub, ben = await team.restart(hub), await team.restart(ben)
        ben.on("note", lambda message: got.append(message.payload))
        await until(lambda hub=hub: hub.mail.get_stats()["delivered"])
        team.step_clock(ben, YEAR)
        await ben.stop()
        await team.restore(hub, backup)
        backup = team.back_up(hub)
    assert got == [1]
