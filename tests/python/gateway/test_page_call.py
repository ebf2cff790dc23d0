"""The dashboard's form for a call loses neither a part of the result nor what the user has typed."""

import pytest
from browsers import browser_tab
from gateways import TOKEN, serving
from mcp.server import MCPServer

from tests.python.gateway.test_page import MARKUP

pytestmark = pytest.mark.outside


async def choose(tab, selector):
    """Click a button in the list of agents, and return the arguments that the form then has."""
    await tab.run(f"$({selector!r}).click()")
    await tab.shows("#call:not([hidden])", "Call")
    return await tab.run("$('#arguments').value")


async def type_arguments(tab, text):
    await tab.run("$('#arguments').focus(); $('#arguments').select()")
    await tab.command("Input.insertText", text=text)


async def test_a_result_has_its_structured_content_after_its_text(meshes, tmp_path):
    async def weather(method, params):
        structured = {"sky": MARKUP, "station": 9007199254740993}
        return {"content": [{"type": "text", "text": "Sunny"}], "structuredContent": structured, "isError": False}

    server = await meshes.found()
    server.register_agent("weather", weather)
    async with browser_tab(tmp_path / "profile") as tab, serving(server) as http:
        await tab.command("Page.navigate", url=f"{http.url}/#{TOKEN}")
        await tab.shows("#agents", "weather")
        await choose(tab, ".plain")
        await tab.run("$('#method').value = 'get'; $('#send').click()")
        await tab.shows("#result", "Sunny")
        expected = f'Sunny\n\nstructuredContent: {{\n  "sky": "{MARKUP}",\n  "station": 9007199254740993\n}}'
        assert await tab.run("$('#result').textContent") == expected


async def test_each_tool_keeps_its_typed_arguments(meshes, tmp_path):
    server = await meshes.found()
    for agent in ("one", "two"):
        tools = MCPServer(agent)
        for name in ("first", "second"):
            tools.tool(name=name)(lambda: "")
        server.register_agent(agent, tools)
    server.register_agent("plain", lambda method, params: None)
    typed = '{"query": "unfinished'
    async with browser_tab(tmp_path / "profile") as tab, serving(server) as http:
        await tab.command("Page.navigate", url=f"{http.url}/#{TOKEN}")
        for agent in ("one", "two"):
            await tab.shows(f"[data-key$={agent}]", "second")
        await choose(tab, "[data-key$=one] [value=second]")
        await type_arguments(tab, typed)
        assert await choose(tab, "[data-key$=one] [value=second]") == typed
        assert await choose(tab, "[data-key$=one] .plain") == typed
        assert await choose(tab, "[data-key$=two] [value=second]") == "{}"
        assert await choose(tab, "[data-key$=one] [value=first]") == "{}"
        await tab.run("$('#tool').value = 'second'; $('#tool').dispatchEvent(new Event('change'))")
        assert await tab.run("$('#arguments').value") == typed
        assert await choose(tab, "[data-key$=one] .plain") == typed

        await choose(tab, "[data-key$=plain] .plain")
        await type_arguments(tab, "[1]")
        assert await choose(tab, "[data-key$=plain] .plain") == "[1]"
    assert not tab.seen("Runtime.exceptionThrown")


async def test_the_errors_chart_says_that_it_omits_the_errors_of_tools(meshes, tmp_path):
    server = await meshes.found()
    tools = MCPServer("tools")
    tools.tool(name="divide")(lambda: 1 / 0)
    server.register_agent("tools", tools)
    async with browser_tab(tmp_path / "profile") as tab, serving(server) as http:
        await tab.command("Page.navigate", url=f"{http.url}/#{TOKEN}")
        await tab.shows(".chip", "divide")
        await choose(tab, ".chip")
        await tab.run("$('#send').click()")
        await tab.shows("#took", "Failed")
        counters = (await http.get("/api/state")).json()["counters"]
        assert (counters["made_failed"], counters["served_failed"]) == (0, 0)
        await tab.shows(".errors", "Excludes errors that tools return")
