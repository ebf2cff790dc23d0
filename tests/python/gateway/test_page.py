"""The mesh's page: its routes, and what Chromium makes of it."""

import json
import math
from contextlib import suppress
from urllib.parse import urlsplit

import pytest
from browsers import browser_tab
from gateways import TOKEN, serving
from mcp.server import MCPServer
from waiting import until

import peercore
from peercore.agents.rpc import RpcError
from peercore.members import Members
from peercore.mesh.errors import TaskFailed
from peercore.mesh.gateway import server as http_server
from peercore.mesh.gateway import stuck_work
from peercore.mesh.gateway.overview import _merge_jobs, _parse_report
from peercore.mesh.mail import mail
from peercore.mesh.tasks import store_summary
from peercore.tasks import Task
from tests.python.tasks.test_failed_jobs import pass_days

MARKUP = "<img src=x onerror=alert(1)>"


class Shown(Task):
    async def process(self):
        return None


class Failing(Task):
    async def process(self):
        raise KeyError("private")


class Unserved(Shown):
    pass


@pytest.fixture(autouse=True)
def count_jobs_often(monkeypatch):
    monkeypatch.setattr(store_summary, "_MIN_PAUSE_S", 0.05)
    monkeypatch.setattr(store_summary, "_PAUSE_FACTOR", 0)


async def run_all(mesh, *tasks):
    """Run tasks one after the other, and return the ids of their jobs."""
    for kind in (Shown, Failing):
        mesh.tasks.serve(kind)
    ids = []
    for task in tasks:
        job = await mesh.tasks.submit(task, where=mesh.name)
        with suppress(TaskFailed):
            await job.result()
        ids.append(job.id)
    return ids


async def jobs_once_counted(mesh, total, failed):
    await until(lambda: mesh._overview.read()["job_totals"] == {"total": total, "failed": failed, "is_complete": True})
    return mesh._overview.read()["jobs"]


async def set_filter(tab, text):
    await tab.run(f"$('#filter').value = {text!r}; $('#filter').dispatchEvent(new Event('input'))")


async def test_a_failure_stays_first_after_other_jobs_a_restart_and_its_archiving(meshes):
    server = await meshes.found()
    laptop = await meshes.join(server, "laptop")
    failed_id, *_ = await run_all(laptop, Failing(), *[Shown()] * 20)
    first, *others = await jobs_once_counted(server, total=21, failed=1)
    assert (first["id"], first["cause"], first["member"], len(others)) == (failed_id, "KeyError", "laptop", 15)
    assert "private" not in str(first)

    await pass_days(laptop.tasks._store, 2)
    await laptop.stop()
    await until(lambda: server.members["laptop"].status == "left")
    assert server._overview.read()["jobs"] == []

    laptop = await meshes.start(laptop.tasks._store.folder)
    [job] = await jobs_once_counted(server, total=1, failed=1)
    assert (job["id"], job["cause"], job["member"]) == (failed_id, "KeyError", "laptop")
    assert not laptop.tasks._submitter.dispatcher._unwatch


@pytest.mark.integration
async def test_a_shared_store_counts_once(meshes, queue_url):
    server = await meshes.found()
    sharers = [await meshes.join(server, name, tasks_url=queue_url) for name in ("one", "two")]
    for member in (server, *sharers):
        await run_all(member, Failing(), Shown())
    assert len(await jobs_once_counted(server, total=6, failed=3)) == 6
    await sharers[0].stop()
    await until(lambda: len(server._overview.read()["jobs"]) == 5)
    jobs = await jobs_once_counted(server, total=6, failed=3)
    assert sorted(job["member"] for job in jobs[:3]) == ["one", "server", "two"]


def test_a_job_that_runs_again_has_one_row_and_a_member_without_totals_counts_its_rows():
    failed = ["a", "Shown", "failed", "", 0, 1.0, None, 2.0, "KeyError"]
    running = ["a", "Shown", "running", "", 0, 1.0, 3.0, None, ""]
    new = _parse_report([[failed, running], [], [], ["", 9, 0, [[*failed, "new"]]], False], "new")
    jobs, totals = _merge_jobs({"new": new, "old": _parse_report([[failed], [], [], None, False], "old")})
    assert [(job["member"], job["status"]) for job in jobs] == [("old", "failed"), ("new", "running")]
    assert totals == {"total": 10, "failed": 1}


async def test_it_has_the_jobs_and_spaces_of_others_but_no_foreign_private_space(meshes):
    server = await meshes.found()
    laptop = await meshes.join(server, "laptop")
    for name, members in {"diary": [], "plan": None, "ours": ["server"]}.items():
        await laptop.space(name, members=members)
    laptop.tasks.serve(Shown)
    await (await laptop.tasks.submit(Shown(), id="now")).result()
    await laptop.tasks.submit(Shown(), id="later", delay=600)
    await until(lambda: server._overview.read()["jobs"])
    async with serving(server) as http:
        state = (await http.get("/api/state")).json()
    assert {job["id"]: job["status"] for job in state["jobs"]} == {"now": "done", "later": "waiting"}
    assert {space["name"]: space["is_private"] for space in state["spaces"]} == {"plan": False, "ours": True}


async def test_a_job_has_its_times_and_its_cause(meshes):
    tasks = (server := await meshes.found()).tasks
    for kind in (Shown, Failing):
        tasks.serve(kind)
    await tasks.submit(Failing(), id="failed")
    await tasks.submit(Shown(), id="after", after=[await tasks.submit(Shown(), id="later", delay=600)])
    await tasks.submit(Shown(), id="large", needs={"gpu": 1})
    await tasks.submit(Unserved(), id="unserved")
    await until(lambda: server._overview.read()["jobs"][0]["status"] == "failed")
    jobs = {job["id"]: job for job in server._overview.read()["jobs"]}
    causes = {"failed": "KeyError", "after": "inputs", "later": "delay", "large": "needs=", "unserved": "serves it"}
    assert [name for name, cause in causes.items() if cause not in jobs[name]["cause"]] == []
    assert jobs["failed"]["submitted_at"] <= jobs["failed"]["started_at"] <= jobs["failed"]["ended_at"]
    assert (jobs["later"]["started_at"], jobs["later"]["ended_at"], "private" in str(jobs)) == (None, None, False)


async def test_it_has_the_last_and_next_run_of_another_members_schedule(meshes):
    server = await meshes.found()
    laptop = await meshes.join(server, "laptop")
    laptop.tasks.schedule(Shown(), id="tick", every=3e9)
    declared = {"id": "tick", "task": "Shown", "timing": "every 3000000000 s", "member": "laptop"}
    declared |= {"is_failing": False, "is_skipping": False}
    await until(lambda: server._overview.read()["schedules"] == [declared | {"last_run": None, "next_run": 3e9}])
    laptop.tasks.schedule(Shown(), id="tick", every=0.05)
    await until(lambda: server._overview.read()["schedules"][0]["last_run"])
    [row] = server._overview.read()["schedules"]
    assert row["last_run"] < row["next_run"] < 3e9


def test_a_row_may_have_impossible_times_or_later_columns_but_must_be_complete():
    row = ["id", "Shown", "done", "laptop", 0]
    rows = [[*row, None, None, None, None], [*row, math.nan, -1.0, 1e300, None, "later"]]
    plain, odd = _parse_report([rows, [], [], None, False], "laptop").tables["jobs"]
    assert plain == odd
    assert (plain["submitted_at"], plain["cause"]) == (None, None)
    with pytest.raises(ValueError, match="9 fields"):
        _parse_report([[row], [], [], None, False], "laptop")


async def test_a_member_has_its_release_addresses_and_last_sighting(meshes):
    async def shown():
        return (await http.get("/api/state")).json()["members"][0]

    laptop = await meshes.join(server := await meshes.found(), "laptop")
    await until(lambda: "laptop" in server.members and server.members["laptop"].status == "alive")
    async with serving(server) as http:
        alive = await shown()
        assert (alive["version"], alive["addresses"]) == (peercore.__version__, laptop.addresses)
        await laptop.stop()
        await until(lambda: server.members["laptop"].status == "left")
        assert alive["last_seen"] <= (await shown())["last_seen"] == (await shown())["last_seen"]


async def test_it_counts_the_dead_letters_of_other_members(meshes, monkeypatch):
    monkeypatch.setattr(mail, "_MAINTAIN_S", 0.05)
    server = await meshes.found()
    laptop = await meshes.join(server, "laptop")
    laptop.on("note", lambda message: 1 / 0)
    await server.send("laptop", "note")
    await until(lambda: any("dead letters" in each.sections for each in Members.of(server.node).all()))
    async with serving(server) as http:
        members = (await http.get("/api/state")).json()["members"]
    assert {each["name"]: each["dead_letters"] for each in members} == {"laptop": 1, "server": 0}


@pytest.mark.parametrize("section", [None, [1], {"later": 1}, *({"mail_stuck": each} for each in (0, -1, "1", 2**70))])
def test_invalid_counts_of_stuck_work_are_ignored(section):
    assert stuck_work._counts_in(section) == {}


async def test_the_files_are_public_and_the_data_is_not(meshes):
    async with serving(await meshes.found()) as http:
        assert (await http.get("/api/state")).json()["members"][0]["name"] == "server"
        assert (await http.post("/api/call", content="[")).status_code == 400
        del http.headers["authorization"]
        for path, status in {"/": 200, "/page/main.js": 200, "/page/page.py": 404, "/api/state": 401}.items():
            assert (await http.get(path)).status_code == status
        assert (await http.post("/api/call", json={})).status_code == 401


@pytest.mark.outside
async def test_a_browser_signs_in_follows_the_mesh_and_calls_a_tool(meshes, tmp_path):
    server, tools = await meshes.found(), MCPServer("tools")

    @tools.tool(description=MARKUP)
    def echo(number: int) -> str:
        return f"{MARKUP} {number}"

    async def large_number(method, params):
        return 9007199254740995

    async with browser_tab(tmp_path / "profile") as tab:
        async with serving(server) as http:
            await tab.command("Page.navigate", url=http.url)
            await tab.shows("#sign-in", "Token")
            await tab.run("$('#token').value = 'other'; $('#sign-in button').click()")
            await tab.shows("#sign-in", "Wrong token")
            await tab.command("Page.navigate", url=f"{http.url}/#{TOKEN}")
            await tab.shows("#members", "server")
            assert await tab.run("location.hash") == ""

            laptop = await meshes.join(server, "laptop", region=MARKUP)
            laptop.register_agent(MARKUP, tools)
            await tab.shows("#members", f"laptopalive{MARKUP}")
            laptop.on("note", lambda message: 1 / 0)
            await server.send("laptop", "note")
            await tab.shows("#members", "dead letters: 1")
            await laptop.tasks.submit(Shown(), id="first" * 20)
            await laptop.space(MARKUP)
            await tab.shows("#jobs", f"Shownwaiting{'first' * 20}laptopsubmitted")
            await tab.shows("#jobs", "no running member serves it")
            await tab.shows("#spaces", MARKUP)
            for member in (server, laptop):
                member.tasks.schedule(Shown(), id=MARKUP, cron="0 7 29 2 *")
            await tab.shows("#schedules", f"{MARKUP}Shown0 7 29 2 * (UTC)laptop, serverno runs yetnext run")
            await tab.shows(".chip", "echo")
            await tab.run("$('.chip').click()")
            await tab.shows("#description", MARKUP)
            await tab.run("""$('#arguments').value = '{"number": 9007199254740993}'; $('#send').click()""")
            await tab.shows("#result", f"{MARKUP} 9007199254740993")
            assert await tab.run("['main img', 'line', 'polyline'].map((each) => $$(each).length)") == [0, 1, 6]

            await tab.command(
                "Emulation.setDeviceMetricsOverride", width=390, height=800, deviceScaleFactor=1, mobile=True
            )
            assert not await tab.run("$$('html, .scroll').some((each) => each.scrollWidth > each.clientWidth)")

            await meshes.join(server, "a-member-with-a-long-name")
            await tab.shows("#picture", "a-membe…ong-name")
            assert await tab.run(
                "$$('text.name').every((each) => "
                "each.getBoundingClientRect().x >= $('#picture').getBoundingClientRect().x)"
            )

            assert TOKEN not in await tab.run("document.body.textContent")
            await tab.run("addEventListener('copy', (event) => (window.copied = event.clipboardData.getData('text')))")
            await tab.command(
                "Runtime.evaluate", expression="document.getElementById('copy').click()", userGesture=True
            )
            entry = {"type": "http", "url": f"{http.url}/mcp", "headers": {"Authorization": f"Bearer {TOKEN}"}}
            assert json.loads(await tab.run("window.copied")) == {"mcpServers": {"mesh": entry}}

            server.register_agent("plain", large_number)
            await tab.shows("#agents", "plain")
            await tab.run("$('[data-key$=plain] button').click(); $('#method').value = 'get'; $('#send').click()")
            await tab.shows("#result", "9007199254740995")

            await set_filter(tab, "ECHO")
            assert await tab.run("$$('#members b').map((each) => each.textContent)") == ["laptop"]
            await laptop.stop()
            await tab.shows("#statuses", "1 left")
            assert await tab.run("$$('line').length") == 1  # to the third member
        await tab.shows("#connection", "Reconnecting")
    assert not tab.seen("Runtime.exceptionThrown")
    assert all(each["request"]["url"].startswith(http.url) for each in tab.seen("Network.requestWillBeSent"))


@pytest.mark.outside
async def test_a_browser_shows_another_members_stuck_work_until_it_ends(meshes, tmp_path, monkeypatch):
    monkeypatch.setattr(stuck_work, "_REFRESH_S", 0.05)
    server = await meshes.found()
    worker = await meshes.join(server, "worker")
    for _ in range(8):
        await worker.tasks.submit(Unserved())
    async with browser_tab(tmp_path / "profile") as tab, serving(server) as http:
        await tab.command("Page.navigate", url=f"{http.url}/#{TOKEN}")
        await tab.shows("#jobs-count", "8 of 8, scroll for more")
        worker.tasks.schedule(Unserved(), id="backup", every=0.2)
        await tab.shows("#members > :first-child", "workerdegradedaliveschedules skipping runs: 1")
        await tab.shows("#schedules", "backupskipping runs")
        await tab.shows("#statuses", "2 alive1 degraded")
        await worker.stop()
        await tab.shows("#members", "workerleft")
        assert await tab.run("$$('#members .degraded').length") == 0
    assert not tab.seen("Runtime.exceptionThrown")


@pytest.mark.outside
async def test_a_browser_lists_departed_members_last_and_says_that_a_list_goes_on(meshes, tmp_path):
    server = await meshes.found()
    first, *_ = [await meshes.join(server, f"worker-{number}") for number in range(6)]
    async with browser_tab(tmp_path / "profile") as tab, serving(server) as http:
        await tab.command("Page.navigate", url=f"{http.url}/#{TOKEN}")
        await tab.shows("#members-count", "7 listed, scroll for more")
        await first.stop()
        await tab.shows("#members > :last-child", "worker-0left")


@pytest.mark.outside
async def test_a_browser_keeps_the_focus_in_a_changing_list_and_moves_it_to_the_chosen_form(meshes, tmp_path):
    server, tools = await meshes.found(), MCPServer("tools")
    tools.tool(name="search")(lambda: "found")
    server.register_agent("tools", tools)
    laptop = await meshes.join(server, "laptop")
    async with browser_tab(tmp_path / "profile") as tab, serving(server) as http:
        await tab.command("Page.navigate", url=f"{http.url}/#{TOKEN}")
        await tab.shows(".chip", "search")
        await tab.run("$('.chip').focus()")
        laptop.register_agent("plain", lambda method, params: None)
        await tab.shows("#agents > :first-child", "laptop:plain")
        assert await tab.run("document.activeElement.value") == "search"

        for button, field in {".chip": "arguments", "[data-key$=tools] .plain": "tool", ".plain": "method"}.items():
            await tab.run(f"$({button!r}).focus(); $({button!r}).click()")
            await tab.shows("#call:not([hidden])", "Call")
            assert await tab.run("document.activeElement.id") == field

        await tab.run("$('.plain').focus()")
        await laptop.stop()
        await tab.shows("#agents > :first-child", "server:tools")
        assert await tab.run("document.activeElement.id") == "agents"
    assert not tab.seen("Runtime.exceptionThrown")


@pytest.mark.outside
async def test_a_browser_tells_an_error_without_text_from_an_empty_result(meshes, tmp_path):
    async def terse(method, params):
        if method == "raise":
            raise RpcError(7, "")
        return {"content": [{"type": "text", "text": ""}], "isError": method == "fail"}

    server = await meshes.found()
    server.register_agent("terse", terse)
    async with browser_tab(tmp_path / "profile") as tab, serving(server) as http:
        await tab.command("Page.navigate", url=f"{http.url}/#{TOKEN}")
        await tab.shows("#agents", "terse")
        await tab.run("$('.plain').click()")
        for method, text in {"raise": "Error 7", "fail": "failed without an error message", "get": "is empty"}.items():
            await tab.run(f"$('#method').value = {method!r}; $('#send').click()")
            await tab.shows("#result", text)
            assert await tab.run("$('#took').textContent.startsWith('Failed')") == (method != "get")


def is_in_view(selector):
    box = f"$({selector!r}).getBoundingClientRect()"
    return f"{box}.height > 0 && {box}.top >= 0 && {box}.bottom <= innerHeight"


@pytest.mark.outside
async def test_a_browser_on_a_phone_keeps_results_failures_and_outages_in_view(meshes, tmp_path):
    server, tools = await meshes.found("a" * 60), MCPServer("tools")
    tools.tool(name="first")(lambda: "one\n" * 10)
    tools.tool(name="second")(lambda: "two")
    server.register_agent("tools", tools)
    await run_all(server, Failing(), *[Shown()] * 20)
    async with browser_tab(tmp_path / "profile") as tab:
        await tab.command("Emulation.setDeviceMetricsOverride", width=390, height=600, deviceScaleFactor=1, mobile=True)
        async with serving(server) as http:
            await tab.command("Page.navigate", url=f"{http.url}/#{TOKEN}")
            await tab.shows("#jobs-count", "16 of 21, 1 failed")
            await tab.shows("#jobs > :first-child", "Failingfailed")
            assert await tab.run("document.documentElement.scrollWidth") == 390

            await tab.run("$('.chip').click()")
            await tab.shows("#tool-field", "first")
            await tab.run("$('#send').focus(); $('#send').click()")
            await tab.shows("#result", "one")
            assert await tab.run(is_in_view("#result"))
            assert await tab.run("document.activeElement.id") == "send"
            await tab.run("$('#tool').value = 'second'; $('#tool').dispatchEvent(new Event('change'))")
            assert await tab.run("$('#result').textContent") == ""

            for fragment in ("jobs", "no-such-card"):
                await tab.run(f"$('#connection').textContent = ''; location.hash = {fragment!r}")
                await tab.shows("#connection", "Live")
                assert await tab.run("sessionStorage.getItem('token')") == TOKEN
            await tab.run("$('#jobs').scrollIntoView()")
        await tab.shows("#outage", "The gateway has been unreachable since")
        assert await tab.run(is_in_view("#outage"))
    assert not tab.seen("Runtime.exceptionThrown")


@pytest.mark.outside
@pytest.mark.parametrize("pasted", ["%s", '{"name": "server", "url": "%s"}'])
async def test_a_browser_signs_in_with_the_printed_url_once_the_gateway_is_back(meshes, tmp_path, pasted):
    app = (await meshes.found()).asgi_app
    token = "a#b%/c"
    async with browser_tab(tmp_path / "profile") as tab:
        async with http_server.serving(app(token=token), "127.0.0.1", 0) as link:
            await tab.command("Page.navigate", url=link.partition("#")[0])
            await tab.shows("#sign-in", "Token")
        await tab.run(f"$('#token').value = {pasted % link!r}; $('#sign-in button').click()")
        await tab.shows("#outage", "unreachable")
        async with http_server.serving(app(token=token), "127.0.0.1", urlsplit(link).port):
            await tab.shows("#members", "server")
            assert await tab.run("$('#outage').textContent") == ""
    assert not tab.seen("Runtime.exceptionThrown")
