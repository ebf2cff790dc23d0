"""The dashboard finds all the rows that it can, and says which ones it lacks."""

import asyncio
from types import SimpleNamespace

import pytest
from browsers import browser_tab
from gateways import TOKEN, serving
from waiting import until

from benchmarks.servers import postgres
from peercore.members import Members
from peercore.mesh.gateway import overview, sources
from peercore.mesh.spaces.definition import TAG_BYTES
from peercore.mesh.tasks import store_summary
from peercore.mesh.tasks.store.archive import Archive
from tests.python.gateway.test_page import (
    Failing,
    Shown,
    Unserved,
    count_jobs_often,  # noqa: F401
    jobs_once_counted,
    run_all,
    set_filter,
)


def record(peer_id, jobs=None, spaces=""):
    """Return a member's record. Each letter of `spaces` is one space."""
    sections = {"spaces": bytes(8) + b"".join(letter.encode() * TAG_BYTES for letter in spaces)}
    return SimpleNamespace(peer_id=peer_id, sections=sections if jobs is None else sections | {"jobs": jobs})


def crowd(**sections):
    return [record(f"crowd-{number}", **sections) for number in range(40)]


async def until_gaps(mesh, jobs=None, spaces=None, schedules=None):
    expected = {"jobs": jobs or {}, "spaces": spaces or {}, "schedules": schedules or {}}
    await until(lambda: mesh._overview.read()["gaps"] == expected)


async def submitter(meshes, server, name):
    """Add a member with a job, and wait until `server` has its record."""
    member = await meshes.join(server, name)
    await member.tasks.submit(Unserved())
    membership = Members.of(server.node)
    await until(lambda: (entry := membership.get(member.node.peer_id)) and "jobs" in entry.sections)
    return member


async def fail(self):
    raise OSError("disk I/O error")


@pytest.mark.parametrize(
    ("others", "needed"),
    [
        ({"jobs": True}, {"spaces": "a"}),
        ({"spaces": "ab"}, {"spaces": "c"}),
        ({"spaces": "ab"}, {"jobs": False}),
        ({"jobs": "shared"}, {"jobs": False}),
        ({"jobs": "shared"}, {"jobs": "another"}),
        ({"jobs": False}, {"jobs": True}),
    ],
)
def test_a_crowd_does_not_displace_a_member_that_has_something_else(others, needed):
    asked = sources.choose_members([*crowd(**others), record("needed", **needed), record("idle")])
    assert ("needed" in asked, "idle" in asked, len(asked) <= 17) == (True, False, True)


def test_a_member_is_missing_only_if_no_other_has_reported_its_sources():
    reported = [record("reported", jobs="shared", spaces="ab")]
    others = [
        record("covered", jobs="shared", spaces="a"),
        record("holder", spaces="bc"),
        record("restarted", jobs=False),
        record("submitter", jobs=True),
        record("odd", jobs=[]),
    ]
    assert sources.find_missing("jobs", reported, others) == ["restarted", "submitter", "odd"]
    assert sources.find_missing("spaces", reported, others) == ["holder"]
    assert sources.find_missing("schedules", reported, others) == ["submitter"]


async def test_members_beyond_the_limit_are_named_and_hide_no_space(meshes, monkeypatch):
    monkeypatch.setattr(sources, "_MAX_MEMBERS_ASKED", 1)
    server = await meshes.found()
    for name in ("one", "two"):
        await submitter(meshes, server, name)
    await (await meshes.join(server, "holder")).space("plan")
    await until(lambda: (state := server._overview.read())["spaces"] and state["jobs"])
    [left_out] = {"one", "two"} - {job["member"] for job in server._overview.read()["jobs"]}
    await until_gaps(server, jobs={"not_asked": [left_out]}, schedules={"not_asked": [left_out]})
    assert not server._overview.read()["job_totals"]["is_complete"]


async def test_a_member_is_named_until_it_responds_and_when_it_stops_responding(meshes, monkeypatch):
    server = await meshes.found()
    laptop = await submitter(meshes, server, "laptop")
    assert server._overview.read()["gaps"]["jobs"] == {"loading": ["laptop"], "store_unread": ["server"]}
    await laptop.space("plan")
    await until(lambda: server._overview.read()["spaces"])
    await until_gaps(server)
    monkeypatch.setattr(laptop._overview, "_rows_for", lambda peer_id: None)
    await until_gaps(server, *[{"no_response": ["laptop"]}] * 3)


async def test_the_first_read_after_a_pause_does_not_pass_old_rows_for_current(meshes, monkeypatch):
    server = await meshes.found()
    await submitter(meshes, server, "laptop")
    await until_gaps(server)
    monkeypatch.setattr(overview, "_MAX_IDLE_S", 0)
    assert server._overview.read()["gaps"]["schedules"] == {"loading": ["laptop"]}


async def test_a_full_report_is_marked_as_truncated(meshes, monkeypatch):
    monkeypatch.setattr(overview, "_MAX_ROWS", 2)
    server = await meshes.found()
    for name in "abc":
        await server.space(name)
        server.tasks.schedule(Shown(), id=name, every=3e9)
    await until_gaps(server, spaces={"truncated": ["server"]}, schedules={"truncated": ["server"]})


async def test_a_store_that_hangs_is_not_taken_for_empty(meshes, monkeypatch):
    monkeypatch.setattr(store_summary, "_MAX_OVERDUE_S", 0.05)
    server = await meshes.found()
    await until_gaps(server)
    monkeypatch.setattr(Archive, "totals", lambda self: asyncio.Event().wait())
    await until_gaps(server, jobs={"store_unread": ["server"]})


async def test_a_store_that_is_unreadable_from_the_start_is_named_and_logged_once(meshes, monkeypatch, caplog):
    server = await meshes.found()
    with monkeypatch.context() as outage:
        outage.setattr(Archive, "has_any_job", fail)
        outage.setattr(Archive, "totals", fail)
        await meshes.join(server, "laptop")
        await until_gaps(server, jobs={"store_failing": ["laptop", "server"]})
    await until_gaps(server)
    assert caplog.text.count("cannot be read for the dashboard: disk I/O error") == 2


@pytest.mark.integration
async def test_a_shared_store_that_began_empty_shows_a_stopped_members_failure_and_its_outage(meshes):
    server = await meshes.found()
    with postgres("--fsync=off") as database:
        one, two = [await meshes.join(server, name, tasks_url=database.url) for name in ("one", "two")]
        await run_all(one, Failing())
        await one.stop()
        await until(lambda: server.members["one"].status == "left")
        [job] = await jobs_once_counted(server, total=1, failed=1)
        assert (job["member"], job["cause"]) == ("one", "KeyError")

        database.kill()
        await until_gaps(server, jobs={"store_failing": ["two"]})
        database.start()
        assert await jobs_once_counted(server, total=1, failed=1) == [job]
        await two.stop()


@pytest.mark.outside
async def test_a_browser_says_none_only_if_that_is_certain(meshes, tmp_path, monkeypatch):
    cards = ("agents", "jobs", "spaces", "schedules")
    server = await meshes.found()
    async with browser_tab(tmp_path / "profile") as tab, serving(server) as http:
        await tab.command("Page.navigate", url=f"{http.url}/#{TOKEN}")
        for card in cards:
            await tab.shows(f"#{card}-count", "none")

        with monkeypatch.context() as outage:
            outage.setattr(Archive, "totals", fail)
            await tab.shows("#jobs-notes", "The job store is unavailable at server")
            await tab.shows("#jobs-count", "unknown")

        laptop = await submitter(meshes, server, "laptop")
        laptop.register_agent("plain", lambda method, params: None)
        laptop.tasks.schedule(Shown(), id="tick", every=3e9)
        await laptop.space("plan")
        await set_filter(tab, "nothing")
        for card in cards:
            await tab.shows(f"#{card}-notes", "The filter hides 1 of 1.")
            await tab.shows(f"#{card}-count", "0 of 1")
        await tab.shows("#members-notes", "The filter hides 2 of 2.")
        await set_filter(tab, "")

        monkeypatch.setattr(laptop._overview, "_rows_for", lambda peer_id: None)
        for card in ("jobs", "spaces", "schedules"):
            await tab.shows(f"#{card}-notes", "No response from laptop.")
            await tab.shows(f"#{card}-count", "unknown")

        await laptop.stop()
        for card in cards:
            await tab.shows(f"#{card}-count", "0 on live members")
    assert not tab.seen("Runtime.exceptionThrown")
