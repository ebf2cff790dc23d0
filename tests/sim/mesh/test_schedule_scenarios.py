"""Schedules across restarts, deployments, outages and clock steps. Each scenario begins on 2027-01-15 at 08:00 UTC."""

import asyncio
import logging
import random
from datetime import UTC, datetime, timedelta
from typing import ClassVar
from unittest.mock import Mock

import pytest

from peercore.base import clock
from peercore.mesh.tasks import classes
from peercore.mesh.tasks.schedules import scheduler
from peercore.tasks import Task
from tests.sim.mesh import process
from tests.sim.mesh.program.job_server import URL, JobServer, SteadyConnection
from tests.sim.mesh.scenario import simulated, until

pytestmark = pytest.mark.integration

HOUR = 3600
DAY = 24 * HOUR
both_stores = pytest.mark.parametrize("url", [None, URL], ids=["local", "shared"])


class Tick(Task):
    seconds: float = 0
    fails: bool = False
    runs: ClassVar[list[str]] = []

    async def process(self):
        self.runs.append(self.id)
        await asyncio.sleep(self.seconds)
        if self.fails:
            raise LookupError("no such report")


class OldTick(Tick):
    pass


def times_run():
    """Return the time of day in the job id of each attempt."""
    return [job_id[-9:-1] for job_id in Tick.runs]


def warnings_with(team, text):
    return [line for line in team.logged(level=logging.WARNING) if text in line]


async def at(team, seconds):
    await asyncio.sleep(seconds - team.now)


async def start(team, url=None):
    """Start the shared store, and a member that serves `Tick`."""
    process.WRITEBACK_S = DAY  # the simulated disks would otherwise be busy throughout a month of downtime
    team.database = JobServer(Mock(), SteadyConnection)
    member = await team.start("ann", create=True, tasks_url=url)
    member.tasks.serve(Tick, concurrency=9, grace=0)
    return member


async def redeploy(team, member, **options):
    member = await team.restart(member)
    member.tasks.serve(Tick, concurrency=9, grace=0)
    if options:
        member.tasks.schedule(Tick(), id="tick", **options)
    return member


async def status_of(member, time):
    return (await member.tasks.get(f"tick@2027-01-15T{time}Z")).status


@pytest.mark.parametrize("first_day", [pytest.param("2027-03-18", marks=pytest.mark.soak), "2027-10-21"])
@simulated(limit_s=365 * DAY)
async def test_three_weeks_with_a_daylight_saving_change_and_a_crash_every_day(team, first_day):
    def declare(member):
        member.tasks.schedule(Tick(), id="backup", cron="30 2 * * *", timezone="Europe/Berlin")
        member.tasks.schedule(Tick(), id="report", cron="0 7 * * MON-FRI", timezone="Europe/Berlin")
        member.tasks.schedule(Tick(), id="weekly", every=timedelta(weeks=1))

    async def run_around(moment):
        # The hosts are suspended in between, because weeks of heartbeats would take hours to simulate.
        loops = [team._process(host).loop for host in ("ann", "bob", "eve")]
        for loop in loops:
            loop.freeze(suspends=True)
        await asyncio.sleep(moment.timestamp() - 0.2 - clock.wall())
        for loop in loops:
            loop.thaw()
        await asyncio.sleep(1)
        unfinished = ("SELECT id FROM peercore_jobs WHERE settled_at IS NULL", ())
        await until(lambda: not team.database.commit([unfinished]))

    scheduler._MAX_SLEEP_S = 0.5
    dice = random.Random(first_day)
    begin = datetime.fromisoformat(first_day).replace(tzinfo=UTC)
    await asyncio.sleep(begin.timestamp() - 60 - clock.wall())
    worker = await start(team)
    for host in ("bob", "eve"):
        declare(await team.join(worker, host, tasks_url=URL))
    expected = []
    for day in (begin + timedelta(days=number) for number in range(21)):
        date = f"{day:%Y-%m-%d}"
        is_summer = "2027-03-28" < date <= "2027-10-31"
        backup_time = "01:00" if date == "2027-03-28" else "00:30" if is_summer else "01:30"
        if day.weekday() == 3:
            expected.append(f"weekly@{date}T00:00:00Z")
        expected.append(f"backup@{date}T{backup_time}:00Z")
        if day.weekday() < 5:
            expected.append(f"report@{date}T{'05' if is_summer else '06'}:00:00Z")

        victim = dice.choice(("bob", "eve"))
        crash_hour = dice.choice((0.5, 1.5, 5))
        for hour in (0, 0.5, 1.5, 5, 6):
            await run_around(day + timedelta(hours=hour))
            if hour == crash_hour:
                await team.kill(victim)
                declare(await team.restart(victim))
        assert Tick.runs == expected


@simulated
async def test_a_shared_schedule_runs_once_while_any_declaring_member_runs(team):
    worker = await start(team)
    hosts = ["web1", "web2", "web3"]
    for host in hosts:
        member = await team.join(worker, host, folder=None, tasks_url=URL)
        member.tasks.schedule(Tick(), id="tick", every=10)
    for host, seconds in zip(hosts, (15, 25, 35), strict=True):
        await at(team, seconds)
        await team.kill(host)
    await at(team, 60)
    assert times_run() == ["08:00:10", "08:00:20", "08:00:30"]
    assert not warnings_with(team, "schedule")


@simulated
async def test_without_tasks_url_each_member_has_its_own_and_an_ephemeral_one_warns(team):
    ann = await start(team)
    web = await team.join(ann, "web", folder=None)
    for member in (ann, web, web):
        member.tasks.schedule(Tick(), id="tick", every=10)
    await at(team, 15)
    assert times_run() == ["08:00:10", "08:00:10"]
    assert len(warnings_with(team, "ephemeral member without tasks_url")) == 1
    assert not team.logged(ann, logging.WARNING)


@both_stores
@simulated
async def test_occurrences_are_skipped_while_the_previous_job_is_unfinished(team, url):
    ann = await start(team, url)
    ann.tasks.schedule(Tick(seconds=25), id="tick", every=10)
    await at(team, 45)
    assert times_run() == ["08:00:10", "08:00:40"]
    assert warnings_with(team, "skips its run at 2027-01-15T08:00:20Z, because the job 'tick@2027-01-15T08:00:10Z'")


@both_stores
@simulated(limit_s=100 * DAY)
async def test_one_late_occurrence_runs_after_downtime_and_none_after_a_restart(team, url):
    ann = await start(team, url)
    ann.tasks.schedule(Tick(), id="tick", every=HOUR)
    await at(team, 5)
    await ann.stop()
    await at(team, 60 * DAY + 1800)
    for _ in range(2):
        ann = await redeploy(team, ann, every=HOUR)
        await asyncio.sleep(5)
        assert Tick.runs == ["tick@2027-03-16T08:00:00Z"]


@simulated
async def test_failed_and_cancelled_occurrences_do_not_end_the_schedule(team):
    ann = await start(team)
    ann.tasks.schedule(Tick(seconds=1, fails=True), id="tick", every=10, retries=1, retry_delay=4)
    await at(team, 23)
    assert await (await ann.tasks.get(Tick.runs[-1])).cancel()
    await at(team, 32)
    assert times_run() == ["08:00:10", "08:00:10", "08:00:20", "08:00:30"]
    assert await status_of(ann, "08:00:10") == "failed"


@simulated
async def test_no_job_is_submitted_during_a_graceful_shutdown_or_after_a_removal(team):
    ann = await start(team)
    bob = await team.join(ann, "bob")
    bob.tasks.schedule(Tick(), id="tick", every=10)
    await ann.remove("bob")
    ann.tasks.serve(Tick, grace=30)
    ann.tasks.schedule(Tick(), id="tick", every=10)
    await ann.tasks.submit(Tick(seconds=20))
    await at(team, 5)
    await ann.stop()
    assert [member.tasks.get_stats()["submitted"] for member in (ann, bob)] == [1, 0]


# -- statistics


def count_of(member, state):
    return member.tasks.get_stats()[f"schedules_{state}"]


async def two_replicas(team):
    ann = await start(team, URL)
    bob = await team.join(ann, "bob", tasks_url=URL)
    team.step_clock(bob, -0.5)  # so that bob always finds ann's new job in the row
    return ann, bob


@simulated
async def test_every_replica_reports_a_failure_until_a_run_succeeds(team):
    members = await two_replicas(team)
    for member in members:
        member.tasks.schedule(Tick(seconds=3, fails=True), id="tick", every=10)
    await at(team, 22)
    assert [count_of(each, "failing") for each in members] == [1, 1]
    await at(team, 25)
    for member in members:
        member.tasks.schedule(Tick(seconds=3), id="tick", every=10)
    for seconds, expected in ((32, 1), (42, 0)):
        await at(team, seconds)
        assert [count_of(each, "failing") for each in members] == [expected] * 2


@simulated
async def test_every_replica_reports_skipped_runs_until_the_job_ends(team):
    members = await two_replicas(team)
    for member in members:
        member.tasks.schedule(Tick(seconds=15), id="tick", every=10)
    for seconds, expected in ((12, 0), (22, 1), (32, 0)):
        await at(team, seconds)
        assert [count_of(each, "skipping") for each in members] == [expected] * 2


@both_stores
@simulated(limit_s=9 * DAY)
async def test_a_weekly_failure_is_still_reported_after_its_job_was_archived(team, url):
    ann = await start(team, url)
    ann.tasks.schedule(Tick(fails=True), id="tick", cron="1 8 * * FRI")
    await at(team, 65)
    await ann.stop()
    await at(team, 3 * DAY)
    ann = await redeploy(team, ann)
    await asyncio.sleep(5)
    with pytest.raises(KeyError):
        await status_of(ann, "08:01:00")
    ann.tasks.schedule(Tick(), id="tick", cron="1 8 * * FRI")
    await until(lambda: count_of(ann, "failing"), within=5)


# -- clocks


@simulated
async def test_a_clock_that_steps_back_repeats_no_occurrence(team):
    ann = await start(team)
    ann.tasks.schedule(Tick(), id="tick", every=10)
    await at(team, 25)
    team.step_clock(ann, -100)
    await at(team, 135)
    assert times_run() == ["08:00:10", "08:00:20", "08:00:30"]
    assert warnings_with(team, "is paused")


@simulated
async def test_a_due_time_from_a_clock_that_was_days_ahead_is_reset(team):
    ann = await start(team)
    ann.tasks.schedule(Tick(), id="tick", every=60)
    await at(team, 5)
    team.step_clock(ann, 2 * DAY)
    await at(team, 40)
    team.step_clock(ann, -2 * DAY)
    await at(team, 125)
    assert Tick.runs[0] == "tick@2027-01-17T08:00:00Z"
    assert Tick.runs[-1] == "tick@2027-01-15T08:02:00Z"
    assert len(warnings_with(team, "is reset")) == 1


@simulated(limit_s=9 * DAY)
async def test_a_reset_does_not_repeat_an_occurrence_whose_job_has_been_deleted(team):
    ann = await start(team)
    ann.tasks.schedule(Tick(), id="tick", cron="1 8 * * FRI")
    await at(team, 65)
    await ann.stop()
    await at(team, 3 * DAY)
    ann = await redeploy(team, ann, cron="1 8 * * FRI")
    for step in (0, -30 * DAY, 30 * DAY):
        team.step_clock(ann, step)
        await asyncio.sleep(35)
    with pytest.raises(KeyError):
        await status_of(ann, "08:01:00")
    assert times_run() == ["08:01:00"]


# -- deployments


@simulated(limit_s=9 * DAY)
async def test_a_schedule_that_returns_with_a_new_time_waits_for_it(team):
    ann = await start(team)
    ann.tasks.schedule(Tick(), id="tick", cron="0 3 * * *")
    await at(team, 5)
    await ann.stop()
    await at(team, 3 * DAY)
    await redeploy(team, ann, cron="1 8 * * *")
    await asyncio.sleep(65)
    assert Tick.runs == ["tick@2027-01-18T08:01:00Z"]


@simulated
async def test_another_class_under_the_same_id_warns_only_while_both_members_run(team):
    ann, bob = await two_replicas(team)
    ann.tasks.schedule(OldTick(), id="tick", every=10)
    await at(team, 5)
    await redeploy(team, ann, every=10)
    await at(team, 25)
    assert not warnings_with(team, "on another member")
    bob.tasks.schedule(OldTick(), id="tick", every=10)
    await at(team, 35)
    assert warnings_with(team, "runs Tick here, but 'OldTick' on another member")


@simulated
async def test_declaring_an_id_again_replaces_its_timing_without_a_late_run(team):
    ann = await start(team)
    ann.tasks.schedule(Tick(), id="tick", every=50)
    await at(team, 85)
    ann.tasks.schedule(Tick(), id="tick", every=60)
    await at(team, 125)
    assert times_run() == ["08:00:50", "08:02:00"]


@both_stores
@pytest.mark.parametrize(("task", "options"), [(OldTick(), {}), (Tick(), {"where": "retired"})], ids=["class", "where"])
@simulated
async def test_a_changed_declaration_cancels_the_waiting_job(team, url, task, options):
    ann = await start(team, url)
    ann.tasks.schedule(task, id="tick", every=10, **options)
    await at(team, 15)
    del classes.CLASSES["OldTick"]
    ann = await redeploy(team, ann, every=10)
    await at(team, 25)
    assert times_run() == ["08:00:20"]
    assert await status_of(ann, "08:00:10") == "cancelled"


@pytest.mark.parametrize("status", ["waiting", "running"])
@simulated
async def test_a_dead_members_job_of_a_renamed_class_does_not_block_the_schedule(team, status):
    ann = await start(team, URL)
    old = await team.join(ann, "old", folder=None, tasks_url=URL)
    worker = await team.join(ann, "worker")
    if status == "running":
        worker.tasks.serve(OldTick)
    old.tasks.schedule(OldTick(seconds=99), id="tick", every=20)
    await at(team, 22)
    await team.kill(old)
    del classes.CLASSES["OldTick"]
    ann.tasks.schedule(Tick(), id="tick", every=20)
    await at(team, 39)
    assert await status_of(ann, "08:00:20") == status
    await at(team, 48)  # the key stays taken for 5 s, while the cancelled code may still run
    assert await status_of(ann, "08:00:40") == "done"
    assert worker.tasks.get_stats()["working"] == 0


@simulated
async def test_a_change_spares_a_running_job_and_a_restart_spares_a_waiting_one(team):
    ann = await start(team)
    ann.tasks.schedule(Tick(seconds=15), id="tick", every=10)
    await at(team, 15)
    ann.tasks.schedule(Tick(), id="tick", every=10, where="offline")
    await at(team, 35)
    ann = await redeploy(team, ann, every=10, where="offline")
    await at(team, 55)
    assert [await status_of(ann, time) for time in ("08:00:10", "08:00:30")] == ["done", "waiting"]


@pytest.mark.parametrize("ending", ["changes", "removes", "dies"])
@simulated
async def test_other_field_values_spare_a_waiting_job_while_its_owner_declares_it(team, ending):
    ann = await start(team, URL)
    owner = await team.join(ann, "owner", tasks_url=URL)
    owner.tasks.schedule(OldTick(seconds=1), id="tick", every=20)
    await at(team, 25)
    team.step_clock(ann, 1)  # so that ann reaches each due time first
    ann.tasks.schedule(OldTick(seconds=2), id="tick", every=20)
    await at(team, 70)
    assert await status_of(ann, "08:00:20") == "waiting"

    if ending == "changes":
        owner.tasks.schedule(OldTick(seconds=2), id="tick", every=20)
    elif ending == "removes":
        await team.restart(owner)
    else:
        await team.kill(owner)
    await at(team, 95)
    assert [await status_of(ann, time) for time in ("08:00:20", "08:01:20")] == ["cancelled", "waiting"]


@both_stores
@simulated
async def test_reruns_overlap_neither_each_other_nor_the_current_run(team, url):
    ann = await start(team, url)
    ann.tasks.schedule(Tick(seconds=6), id="tick", every=10)
    await at(team, 42)
    for time in ("08:00:30", "08:00:10", "08:00:20"):
        await (await ann.tasks.get(f"tick@2027-01-15T{time}Z")).repeat()
    while team.now < 75:
        assert ann.tasks.get_stats()["working"] <= 1
        await asyncio.sleep(0.5)
    assert times_run()[3:] == ["08:00:40", "08:00:10", "08:00:20", "08:00:30", "08:00:50"]


@pytest.mark.sampled
@both_stores
@pytest.mark.parametrize("change", ["class", "needs", "where", "fields"])
@simulated
async def test_a_waiting_rerun_is_cancelled_only_if_it_needs_other_workers(team, url, change):
    ann = await start(team, url)
    old = await team.join(ann, "old", labels={"gpu": 1})
    task = OldTick() if change == "class" else Tick(seconds=1)
    old.tasks.serve(type(task))
    options = {"needs": {"needs": {"gpu": 1}}, "where": {"where": "old"}}.get(change, {})
    ann.tasks.schedule(task, id="tick", every=10, **options)
    await at(team, 15)
    await old.stop()
    ann.tasks.schedule(Tick(seconds=12 if change == "fields" else 0), id="tick", every=10)
    await at(team, 25)
    await (await ann.tasks.get("tick@2027-01-15T08:00:10Z")).repeat()
    await at(team, 45)
    is_outdated = change != "fields"
    assert await status_of(ann, "08:00:10") == ("cancelled" if is_outdated else "done")
    assert len(warnings_with(team, "waiting reruns ['tick@2027-01-15T08:00:10Z'] are cancelled")) == is_outdated
    assert times_run()[2:] == ["08:00:30" if is_outdated else "08:00:10", "08:00:40"]


def report_with(**fields):
    """Return a task of one release of the class `Report`. Each of its fields has a default."""
    return type("Report", (Tick,), {"__module__": __name__, "__annotations__": dict.fromkeys(fields, str), **fields})()


@both_stores
@pytest.mark.parametrize(("fields", "status"), [({"iban": "a"}, "cancelled"), ({"account": "a", "iban": "a"}, "done")])
@simulated
async def test_a_rerun_whose_fields_the_class_no_longer_takes_does_not_stop_its_schedule(team, url, fields, status):
    ann = await start(team, url)
    for until_s, task in ((15, report_with(account="a")), (25, report_with(**fields))):
        ann.tasks.serve(type(task))
        ann.tasks.schedule(task, id="tick", every=10)
        await at(team, until_s)
    await (await ann.tasks.get("tick@2027-01-15T08:00:10Z")).repeat()
    await at(team, 45)
    assert await status_of(ann, "08:00:10") == status
    assert times_run()[-2:] == ["08:00:30", "08:00:40"]


@pytest.mark.parametrize(("days", "rows", "status"), [(29, 1, "waiting"), (31, 0, "cancelled")])
@simulated(limit_s=40 * DAY)
async def test_a_removed_schedule_stops_at_once_and_is_deleted_after_a_month(team, days, rows, status):
    scheduler._PRUNE_INTERVAL_S = 10
    ann = await start(team)
    ann.tasks.schedule(OldTick(), id="tick", every=10)
    await at(team, 15)
    await ann.stop()
    await at(team, days * DAY)
    ann = await redeploy(team, ann)
    await asyncio.sleep(15)
    assert ann.tasks.get_stats()["submitted"] == 0
    assert len(await ann.tasks._store.schedules.all()) == rows
    assert await status_of(ann, "08:00:10") == status


# -- a failing store


@simulated
async def test_a_full_disk_delays_the_schedule(team):
    ann = await start(team)
    ann.tasks.schedule(Tick(), id="tick", every=10)
    await at(team, 15)
    team.disk(ann).is_full = True
    await at(team, 41)
    team.disk(ann).is_full = False
    await at(team, 55)
    assert times_run() == ["08:00:10", "08:00:40", "08:00:50"]
    assert len(warnings_with(team, "is delayed until the job store works")) == 1


@simulated
async def test_a_job_runs_once_if_the_response_to_its_commit_is_lost(team):
    async def lose_response(row, job):
        await write(row, job)
        raise OSError("connection reset")

    ann = await start(team, URL)
    write = ann.tasks._store.schedules.write_with_job
    ann.tasks._store.schedules.write_with_job = lose_response
    ann.tasks.schedule(Tick(), id="tick", every=20)
    await at(team, 45)
    assert times_run() == ["08:00:20", "08:00:40"]


@simulated
async def test_a_failover_that_loses_an_occurrence_does_not_repeat_it(team):
    ann = await start(team, URL)
    ann.tasks.schedule(Tick(), id="tick", every=60)
    await at(team, 65)
    undo_row = "UPDATE peercore_schedules SET due_ms = due_ms - 60000, job = NULL, job_ms = NULL, revision = 1"
    team.database.commit([(undo_row, ()), ("DELETE FROM peercore_jobs", ())])
    await at(team, 125)
    assert times_run() == ["08:01:00", "08:02:00"]
