"""Which failed jobs ``jobs repeat --failed`` selects, and the recipes of the manual's page "After an outage"."""

# ruff: noqa: F811

import asyncio
import json
import re
import time
from pathlib import Path
from typing import ClassVar

import pytest
from mesh_commands import output_of, own_folders, run  # noqa: F401
from waiting import SAFETY_S, until

from peercore.cli.mesh import jobs
from peercore.cli.mesh.reruns import Selection, list_reruns, repeat_failed
from peercore.errors import RetryLater
from peercore.mesh.mail import mail
from peercore.mesh.tasks.job_state import JobState, Spec
from peercore.mesh.tasks.schedules.schedule import read_occurrence
from peercore.mesh.tasks.store.archive import Archive
from peercore.mesh.tasks.store.schedule_table import ScheduleRow, ScheduleTable
from peercore.mesh.tasks.wire import encode_error
from peercore.tasks import Task
from tests.python.tasks.test_failed_jobs import DAY, end, open_store, pass_days, store, url  # noqa: F401

PAGE = Path(__file__).parents[3] / "docs/reference/outage.md"
WEEK = 7 * DAY
DIGESTS = ["a@b@2030-01-01T07:00:00Z", "a@b@2030-01-01T07:00:00.500Z", "a@b@2030-01-02T07:00:00Z"]


async def fail(store, job_id, kind="Charge", after=(), text="down", key=None):
    record = JobState(job_id, kind, Spec(b"\xa0", key=key)).record(has_spec=True)
    await store.add(record, after)
    await store.save(record._replace(status="failed", outcome=encode_error("OSError", text), is_settled=True))


async def fail_schedule(store, ids=DIGESTS, key=None):
    await store.schedules.get("a@b")
    await store.schedules.write(ScheduleRow("a@b", "Digest", "every day", 0, 0))
    for job_id in ids:
        await fail(store, job_id, "Digest", key=key)


async def selected(store, capsys, **options):
    """Return the ids of the reruns, after checking that a dry run lists the same and changes nothing."""
    table, selection = store._table, Selection(WEEK, **options)
    before = await table.counts(), await table.requested()
    capsys.readouterr()
    await list_reruns(table, selection, as_json=True)
    listed = [job["id"] for job in json.loads(capsys.readouterr().out)]
    assert (await table.counts(), await table.requested()) == before
    assert await repeat_failed(table, selection) == listed
    assert await table.requested() == set(listed)
    return listed


async def test_the_limit_takes_the_oldest_jobs_that_can_be_repeated(store, capsys):
    await end(store, "quote", "done")
    await fail(store, "needs a reused id", after=["quote"])
    for job_id in ("reused", "archived"):
        await fail(store, job_id)
    await pass_days(store, 2)
    for job_id in ("quote", "reused"):
        await end(store, job_id, "done")
    for job_id in ("live", "beyond the limit"):
        await fail(store, job_id)
    assert await selected(store, capsys, limit=2) == ["archived", "live"]
    assert capsys.readouterr().out == "2 to repeat, 2 skipped\n"


async def test_tasks_are_selected_before_the_limit_applies(store, capsys, caplog):
    for job_id, kind in {"a": "Refund", "b": "Charge+typed", "c": "Mail", "d": "Charge"}.items():
        await fail(store, job_id, kind)
    assert await selected(store, capsys, tasks=["Charge", "Mail", "charge"], limit=2) == ["b", "c"]
    assert "No 'charge' job has failed in this period. Tasks that have: ['Charge', 'Mail', 'Refund']" in caplog.text


@pytest.mark.parametrize("count", [2, 3])
async def test_latest_drops_only_the_stale_occurrences_of_schedules(store, capsys, caplog, count):
    others = ["invoice@2030-01-01T07:00:00Z", "invoice@2030-01-02T07:00:00Z", "a@b@monday"]
    await fail_schedule(store, DIGESTS[:1])
    await pass_days(store, 2)
    await fail_schedule(store, DIGESTS[1:count])
    for job_id in others:
        await fail(store, job_id)
    assert await selected(store, capsys, latest=True, limit=4) == [DIGESTS[count - 1], *others]
    assert f"Leaving out {count - 1} older failures of the schedule 'a@b'" in caplog.text
    assert "at once" not in caplog.text


@pytest.mark.parametrize(("days_before", "days_after"), [(0, 0), (0, 2), (2, 0), (2, 2)])
@pytest.mark.parametrize("status", ["done", "failed"])
async def test_a_second_latest_selects_no_older_failure(store, capsys, days_before, days_after, status):
    await fail_schedule(store)
    await pass_days(store, days_before)
    assert await selected(store, capsys, latest=True) == DIGESTS[-1:]
    [record] = (await store.get(DIGESTS[-1:])).values()
    await store.save(record._replace(status=status, is_settled=True))
    await store._table.clear_requests([record])
    await pass_days(store, days_after)
    assert await selected(store, capsys, latest=True) == (DIGESTS[-1:] if status == "failed" else [])
    # A restored job may change places with one that was submitted in the same millisecond.
    assert sorted(await selected(store, capsys)) == sorted(DIGESTS if status == "failed" else DIGESTS[:2])


@pytest.mark.parametrize("how", ["by id", "all", "with the API"])
async def test_latest_respects_every_other_kind_of_rerun(meshes, capsys, how):
    class Digest(Task):
        async def process(self):
            if is_down:
                raise OSError("down")

    is_down = True
    tasks = (await meshes.found()).tasks
    tasks.serve(Digest)
    await fail_schedule(tasks._store, DIGESTS[:1])
    newest = await tasks.submit(Digest(), id=DIGESTS[-1])
    await until(lambda: newest.status == "failed")
    is_down = False
    table = tasks._store._table
    if how == "by id":
        await jobs._request(table, Archive(table), [newest.id], "repeat", None)
    elif how == "all":
        await jobs._wait_for_owners(table, await repeat_failed(table, Selection(WEEK)))
        await until(lambda: tasks.get_stats()["done"] == 2)
        await fail(tasks._store, DIGESTS[1], "Digest")
    else:
        await newest.repeat()
    await (await tasks.get(newest.id)).result()
    await jobs._wait_for_owners(table, [newest.id])
    assert await selected(tasks._store, capsys, latest=True) == []


async def test_latest_archives_no_job_that_has_an_archived_jobs_number(store, capsys):
    await fail_schedule(store, DIGESTS[:1])
    await pass_days(store, 2)
    await end(store, "other", "done")
    assert await selected(store, capsys, latest=True) == DIGESTS[:1]
    assert await store.archive.get(["other"]) == {}


async def test_latest_needs_no_access_to_the_archive(store, capsys, caplog, monkeypatch):
    async def deny(*_):
        raise PermissionError("permission denied for table peercore_failed_jobs")

    await fail_schedule(store)
    monkeypatch.setattr(Archive, "_copy", deny)
    assert await selected(store, capsys, latest=True) == DIGESTS[-1:]
    assert "a later --latest may select an older failure" in caplog.text


@pytest.mark.parametrize(("limit", "key", "warnings"), [(None, None, 2), (1, None, 0), (None, "k", 0)])
async def test_a_backfill_without_a_key_is_warned_of(store, capsys, caplog, limit, key, warnings):
    await fail_schedule(store, key=key)
    assert await selected(store, capsys, limit=limit) == DIGESTS[:limit]
    assert caplog.text.count("of the schedule 'a@b' have no key, and may run at once") == warnings


async def test_without_access_to_the_schedules_only_latest_fails(store, capsys, monkeypatch):
    async def deny(_):
        raise PermissionError("permission denied for table peercore_schedules")

    await fail_schedule(store)
    monkeypatch.setattr(ScheduleTable, "all", deny)
    with pytest.raises(PermissionError):
        await repeat_failed(store._table, Selection(WEEK, latest=True))
    assert await store._table.requested() == set()
    assert await selected(store, capsys) == DIGESTS


async def test_a_dry_run_shows_when_and_why_each_job_failed(store, capsys):
    await fail(store, "old", text="line\n\x1b[2J")
    await pass_days(store, 2)
    await fail(store, "new", text="x" * 10_000)
    await list_reruns(store._table, Selection(WEEK), as_json=False)
    _, old, new, total = capsys.readouterr().out.splitlines()
    assert re.fullmatch(r"old +Charge +20\S+Z +OSError: line\\n\\x1b\[2J", old)
    assert len(new) < 300
    assert total == "2 would be repeated, 0 skipped"

    await list_reruns(store._table, Selection(WEEK), as_json=True)
    ages = [time.time() - job["failed_at"] for job in json.loads(capsys.readouterr().out)]
    assert ages == pytest.approx([2 * DAY, 0], abs=600)


@pytest.mark.parametrize("job_id", ["a", "a@", "a@2030-01-01", "a@2030-01-01T07:00:00", "a@2030-13-01T07:00:00Z"])
def test_other_ids_are_no_occurrences(job_id):
    assert read_occurrence(job_id) is None


# -- the manual's commands


def commands_under(heading):
    section = PAGE.read_text().split(f"## {heading}\n")[1].split("\n## ")[0]
    return re.findall(r"^ *peercore mesh (.*)$", section, re.M)


class OutageCharge(Task):
    is_down: ClassVar[bool] = True
    done: ClassVar[list[str]] = []

    async def process(self):
        if self.is_down:
            raise OSError("the bank is down")
        self.done.append(self.id)


class OutageDigest(OutageCharge):
    pass


@pytest.mark.integration
async def test_the_manuals_steps_rerun_each_charge_and_one_digest(meshes, monkeypatch, url):
    async def idle():
        await until(lambda: not tasks._submitter.jobs and not tasks._store._changes)

    monkeypatch.setenv("PEERCORE_HOME", "server")
    monkeypatch.setenv("PEERCORE_TASKS_URL", url or "")
    monkeypatch.setattr(OutageCharge, "done", done := [])
    tasks = (await meshes.found(tasks_url=url)).tasks
    tasks.serve(OutageCharge)
    tasks.serve(OutageDigest)
    charges = [f"charge-{number}" for number in range(5)]
    for job_id in charges:
        await tasks.submit(OutageCharge(), id=job_id)
    tasks.schedule(OutageDigest(), id="digest", every=0.1)
    await until(lambda: tasks.get_stats()["failed"] >= len(charges) + 3)
    tasks.schedule(OutageDigest(), id="digest", every=3650 * DAY)
    await until(lambda: tasks._scheduler._entries["digest"].row)  # no occurrence of the old timing is under way
    await idle()
    monkeypatch.setattr(OutageCharge, "is_down", False)
    digest = (await tasks._store.schedules.get("digest")).job

    dry_run, trial, listing, rest = commands_under("Rerun failed jobs")
    code, output, _ = await run(dry_run)
    assert (code, [line.split()[0] for line in output.splitlines()[1:-1]], done) == (0, [*charges, digest], [])
    assert (await run(trial.replace("Charge", "OutageCharge")))[:2] == (0, "2 to repeat, 0 skipped\n")
    await until(lambda: sorted(done) == charges[:2])
    await idle()
    assert "2 done" in await output_of(listing)
    assert (await run(rest))[:2] == (0, "4 to repeat, 0 skipped\n")
    await until(lambda: sorted(done) == [*charges, digest])

    await idle()
    assert (await run(rest))[:2] == (0, "0 to repeat, 0 skipped\n")
    done.clear()
    await run("jobs repeat charge-4 charge-3 --limit 1")
    await until(lambda: done)
    await idle()
    assert done == ["charge-3"]


@pytest.mark.integration
async def test_the_manuals_steps_unblock_a_sender_and_replay_dead_letters(meshes, monkeypatch):
    def handle(message):
        if message.payload == "hopeless":
            raise RetryLater(600)
        handled.append(prices[message.payload])

    async def until_listed():
        while not await shop.mail._retry_file.messages():
            await asyncio.sleep(0.01)

    async def first_id(command):
        return (await output_of(command)).splitlines()[1].split()[0]

    monkeypatch.setenv("PEERCORE_HOME", "server")
    monkeypatch.setattr(mail, "_MAINTAIN_S", 0.05)
    prices, handled = {"water": 0}, []
    shop = await meshes.found()
    shop.on("order", handle)
    for order in ("tea", "milk", "hopeless", "water"):
        await shop.send("server", "order", order, wait=False)
    await asyncio.wait_for(until_listed(), SAFETY_S)

    listing, discard = commands_under("Unblock retrying messages")
    await output_of(discard.replace("ID", await first_id(listing)))
    await until(lambda: handled == [0])

    prices |= {"tea": 3, "milk": 2}
    listing, trial, rest = commands_under("Replay dead letters")
    await output_of(trial.replace("ID", await first_id(listing)))
    await until(lambda: shop.get_stats()["mail_dead_letters"] == 1)
    await output_of(rest)
    await until(lambda: handled == [0, 3, 2])
