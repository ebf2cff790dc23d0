"""The dashboard's filter finds whatever a row shows, and says what it has not searched."""

import pytest
from browsers import browser_tab
from gateways import TOKEN, serving
from mcp.server import MCPServer

from peercore.mesh.gateway import overview, stuck_work
from tests.python.gateway.test_page import (
    Failing,
    Shown,
    Unserved,
    count_jobs_often,  # noqa: F401
    run_all,
    set_filter,
)

pytestmark = pytest.mark.outside

# Tries each line of each row, as the screen has it. One script, so that no refresh comes between reading and filtering.
FIND_MISSED_LINES = """
$$('[data-key]:is(article, tr)').flatMap((row) =>
  row.innerText.split('\\n').map((line) => ({ list: row.parentNode, key: row.dataset.key, line }))
).filter(({ list, key, line }) => {
  $('#filter').value = line;
  $('#filter').dispatchEvent(new Event('input'));
  return ![...list.children].some((row) => row.dataset.key === key);
}).map(({ line }) => line)
"""


async def found_by(tab, text, card):
    await set_filter(tab, text)
    return await tab.run(f"$$('#{card} b').map((each) => each.firstChild.data)")


async def test_it_finds_the_text_of_every_row(meshes, tmp_path, monkeypatch):
    monkeypatch.setattr(stuck_work, "_REFRESH_S", 0.05)
    server = await meshes.found()
    worker = await meshes.join(server, "worker", region="berlin")
    tools = MCPServer("tools")
    tools.tool(name="now")(lambda: "noon")
    server.register_agent("time", tools)
    worker.register_agent("plain", lambda method, params: None)
    await run_all(server, Failing())
    await server.space("plan-1")
    await server.space("diary", members=[])
    worker.tasks.schedule(Unserved(), id="backup", every=0.2)
    async with browser_tab(tmp_path / "profile") as tab, serving(server) as http:
        await tab.command("Page.navigate", url=f"{http.url}/#{TOKEN}")
        rows = {"members": "degraded", "agents": "now", "jobs": "Waiting", "spaces": "diary", "schedules": "skipping"}
        for card, text in rows.items():
            await tab.shows(f"#{card}", text)

        assert await found_by(tab, "server:time", "agents") == ["time"]
        assert await found_by(tab, "berlin", "agents") == ["plain"]
        assert await found_by(tab, "degraded", "members") == ["worker"]
        assert await found_by(tab, worker.addresses[0], "members") == ["worker"]
        assert await found_by(tab, "private", "spaces") == ["diary"]
        assert await found_by(tab, "plan-11", "spaces") == []  # the next cell has the 1 of its replicas
        await set_filter(tab, "")
        assert await tab.run(FIND_MISSED_LINES) == []
    assert not tab.seen("Runtime.exceptionThrown")


async def test_it_finds_the_addresses_and_tools_that_a_row_has_no_room_for(meshes, tmp_path):
    server = await meshes.found(listen=["tcp://127.0.0.1:0"] * 10)
    tools = MCPServer("tools")
    for letter in "abcdefghijklmn":
        tools.tool(name=f"tool_{letter}")(lambda: "")
    server.register_agent("tools", tools)
    async with browser_tab(tmp_path / "profile") as tab, serving(server) as http:
        await tab.command("Page.navigate", url=f"{http.url}/#{TOKEN}")
        await tab.shows("#members", "2 more")
        await tab.shows("#agents", "2 more")
        assert await found_by(tab, server.addresses[-1], "members") == ["server"]
        assert await found_by(tab, "tool_n", "agents") == ["tools"]


async def test_it_says_what_it_has_not_searched(meshes, tmp_path, monkeypatch):
    monkeypatch.setattr(overview, "_MAX_ROWS", 2)
    server = await meshes.found()
    for name in "abcde":
        await server.tasks.submit(Unserved(), id=f"job-{name}")
        await server.space(name)
        server.tasks.schedule(Shown(), id=name, every=3e9)
    async with browser_tab(tmp_path / "profile") as tab, serving(server) as http:
        await tab.command("Page.navigate", url=f"{http.url}/#{TOKEN}")
        await tab.shows("#jobs-count", "2 of 5")
        assert "Not searched" not in await tab.run("document.body.textContent")

        for text, matches in {"job-e": 0, "job-": 2}.items():
            await set_filter(tab, text)
            await tab.shows("#jobs-count", f"{matches} of 2 searched")
            await tab.shows("#jobs-notes", "Not searched: 3 more stored jobs.")
        for card in ("spaces", "schedules"):
            await tab.shows(f"#{card}-notes", "Only the first rows from server are listed.")
            await tab.shows(f"#{card}-notes", "Not searched: the missing rows.")
        assert "Not searched" not in await tab.run("$('#members-notes').textContent")
