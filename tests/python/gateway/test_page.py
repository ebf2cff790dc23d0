"""The mesh's page: its routes, and what Chromium makes of it."""

import pytest
from browsers import browser_tab
from gateways import TOKEN, serving
from mcp.server import MCPServer
from waiting import until

from peercore.tasks import Task

MARKUP = "<img src=x onerror=alert(1)>"


class Shown(Task):
    async def process(self):
        return None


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
            await tab.shows("#connection", "Wrong token")
            await tab.command("Page.navigate", url=f"{http.url}/#{TOKEN}")
            await tab.shows("#members", "server")
            assert await tab.run("location.hash") == ""

            laptop = await meshes.join(server, "laptop", region=MARKUP)
            laptop.register_agent(MARKUP, tools)
            await tab.shows("#members", f"laptopalive{MARKUP}")
            await laptop.tasks.submit(Shown(), id="first")
            await laptop.space(MARKUP)
            await tab.shows("#jobs", "Shownfirstwaitinglaptop")
            await tab.shows("#spaces", MARKUP)
            await tab.shows(".chip", "echo")
            await tab.run("$('.chip').click()")
            await tab.shows("#description", MARKUP)
            await tab.run("""$('#arguments').value = '{"number": 9007199254740993}'; $('#send').click()""")
            await tab.shows("#result", f"{MARKUP} 9007199254740993")
            assert await tab.run("['main img', 'line', 'polyline'].map((each) => $$(each).length)") == [0, 1, 6]

            server.register_agent("plain", large_number)
            await tab.shows("#agents", "plain")
            await tab.run("$('[data-target$=plain] button').click(); $('#method').value = 'get'; $('#send').click()")
            await tab.shows("#result", "9007199254740995")

            await tab.run("$('#filter').value = 'ECHO'; $('#filter').dispatchEvent(new Event('input'))")
            assert await tab.run("$$('#members b').map((each) => each.textContent)") == ["laptop"]
            await laptop.stop()
            await tab.shows("#statuses", "1 left")
        await tab.shows("#connection", "Reconnecting")
    assert not tab.seen("Runtime.exceptionThrown")
    assert all(each["request"]["url"].startswith(http.url) for each in tab.seen("Network.requestWillBeSent"))
