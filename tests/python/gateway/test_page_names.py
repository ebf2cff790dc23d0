"""Long names that differ do not look the same on the dashboard."""

import pytest
from browsers import browser_tab
from gateways import TOKEN, serving
from mcp.server import MCPServer

from tests.python.gateway.test_page import Shown, Unserved

pytestmark = pytest.mark.outside

LONG = "quarterly_planning_for_the_european_sales_team_and_its_partners_in_the_year_"
FIND_CLIPPED = """
$$('html, main :not(svg, svg *)').filter((each) => each.clientWidth && each.scrollWidth > each.clientWidth)
  .map((each) => each.id || each.tagName)
"""


@pytest.mark.parametrize("width", [1280, 390])
async def test_a_long_name_wraps(meshes, tmp_path, width):
    server = await meshes.found(LONG[:63], region=LONG[:60])
    tools = MCPServer("tools")
    tools.tool(name=f"{LONG}2026")(lambda: "")
    server.register_agent(LONG, tools)
    await server.tasks.submit(Unserved(), id=LONG)
    server.tasks.schedule(Shown(), id=LONG, every=3e9)
    for year in (2026, 2027):
        await server.space(f"{LONG}{year}", members=[])
    async with browser_tab(tmp_path / "profile") as tab, serving(server) as http:
        await tab.command(
            "Emulation.setDeviceMetricsOverride", width=width, height=800, deviceScaleFactor=1, mobile=False
        )
        await tab.command("Page.navigate", url=f"{http.url}/#{TOKEN}")
        for selector in ("#spaces", "#jobs", "#schedules", ".chip"):
            await tab.shows(selector, LONG)
        await tab.run("$('.chip').click()")
        await tab.shows("#target", f"{LONG}2026")
        assert await tab.run(FIND_CLIPPED) == []


async def test_the_picture_keeps_what_tells_names_apart(meshes, tmp_path):
    labels = {
        "production-worker-1": "product…worker-1",
        "production-worker-2": "product…worker-2",
        "production-eu-gpu-render-node": "product…eu-…gpu…der-node",
        "production-eu-cpu-render-node": "product…eu-…cpu…der-node",
        "production-us-gpu-render-node": "product…us-…der-node",
    }
    first, *others = labels
    server = await meshes.found(first, region=first)
    for name in others:
        await meshes.join(server, name, region=name)
    async with browser_tab(tmp_path / "profile") as tab, serving(server) as http:
        await tab.command("Page.navigate", url=f"{http.url}/#{TOKEN}")
        await tab.shows("#statuses", "5 alive")
        for name, label in labels.items():
            name_and_region = await tab.run(f"$$('[data-name={name}] text').map((each) => each.textContent)")
            assert name_and_region == [label, label]
