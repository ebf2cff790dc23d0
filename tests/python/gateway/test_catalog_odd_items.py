"""The official clients read the catalog's lists, whatever a server puts at any place of an item."""

import json
import sys
from pathlib import Path
from unittest.mock import AsyncMock

import mcp
import pytest
from gateways import TOKEN, serving
from test_http_outside import node

from peercore.mesh.gateway.listing import read_list

SCHEMA = {"type": "object", "properties": {"q": {"$ref": "#/$defs/a~1b"}}, "required": ["q"], "default": None}
SCHEMA["$defs"] = {"a/b": {"type": ["object", "null"], "required": [], "properties": {}}}
SCHEMA["$schema"] = "http://json-schema.org/draft-07/schema#"
ICON = {"src": "data:,", "mimeType": "image/png", "sizes": ["any"], "theme": "dark"}
COMMON = {"title": "T", "description": "D", "icons": [ICON], "_meta": {"own": 1}, "meta": {}}
HINTS = dict.fromkeys(("readOnlyHint", "destructiveHint", "idempotentHint", "openWorldHint"), True) | {"title": "T"}
ANNOTATIONS = {"audience": ["user"], "priority": 0.5, "lastModified": "2026-02-28T10:00:00.5+01:00"}
TOOL = {"inputSchema": SCHEMA, "outputSchema": SCHEMA, "annotations": HINTS, "execution": {"taskSupport": "optional"}}
WHOLE = {
    "tools": COMMON | TOOL,
    "prompts": COMMON | {"arguments": [{"name": "a", "title": "T", "description": "D", "required": True}]},
    "resources": COMMON | {"annotations": ANNOTATIONS, "mimeType": "text/plain", "size": 1},
    "resourceTemplates": COMMON | {"annotations": ANNOTATIONS, "mimeType": "text/plain"},
}
ODD = [None, True, False, -1, 1.5, "", "2026-02-30T10:00:00Z", "2026-02-28T10:00:00", [], {}, {"$ref": "#/$defs/no"}]
FOREIGN = [
    *({"pattern": each} for each in (r"(?P<a>x)", r"(?i)a", r"\d\-\d", r"[\w-.]", r"\Aa\Z", "^{.*}$", "[[:alpha:]]")),
    *({"nullable": True}, {"exclusiveMinimum": True}, {"id": "a"}, {"enum": []}, {"additionalProperties": []}),
    {"pattern": "^[a-z0-9_-.]+$"},
    {"patternProperties": {"(?i)a": {"type": "string"}}},
]
SERVER = """
import json, sys
result = json.load(open(sys.argv[1])) | {"protocolVersion": "2025-11-25", "capabilities": {"tools": {}}}
for request in map(json.loads, sys.stdin):
    if "id" in request:
        print(json.dumps({"jsonrpc": "2.0", "id": request["id"], "result": result}), flush=True)
"""


def variants_of(value):
    """Yield a container with each odd value at each of its places."""
    for key in value if isinstance(value, dict) else range(len(value)) if isinstance(value, list) else ():
        for odd in (*ODD, *variants_of(value[key])):
            (changed := value.copy())[key] = odd
            yield changed


def named(item, name):
    return item | {"name": str(name), "uri": f"odd://{name}", "uriTemplate": f"odd://{name}/{{id}}"}


@pytest.fixture
async def mesh(meshes, tmp_path):
    lists = {
        kind: [named(whole, "whole"), *(named(each, number) for number, each in enumerate(variants_of(whole)))]
        for kind, whole in WHOLE.items()
    }
    (file := tmp_path / "lists.json").write_text(json.dumps(lists))
    made = await meshes.found("ann")
    made.register_agent("odd", [sys.executable, "-c", SERVER, str(file)])
    await made.call("odd", "ping")
    return made


@pytest.mark.integration
@pytest.mark.parametrize("mode", ["legacy", "auto"])
async def test_the_python_client_reads_all_lists(mesh, mode, caplog):
    async with mcp.Client(mesh.mcp_transport(), mode=mode) as host:
        lists = [(await host.list_tools()).tools, (await host.list_prompts()).prompts]
        lists += [(await host.list_resources()).resources, (await host.list_resource_templates()).resource_templates]
    assert [items[0].name for items in lists] == ["odd_whole", "odd_whole", "whole", "whole"]
    assert caplog.text.count("a list of ann:odd, so the catalog leaves out") == 20


@pytest.mark.outside
async def test_the_typescript_client_reads_all_lists(mesh):
    async with serving(mesh) as http:
        lists = json.loads(await node(Path(__file__).parent / "outside/lists.cjs", http.url + "/mcp", TOKEN))
    assert [names[0] for names in lists] == ["odd_whole", "odd_whole", "whole", "whole"]


async def read(kind, item):
    warnings = []
    return await read_list(AsyncMock(return_value={kind: [item]}), kind, warn=warnings.append), warnings


@pytest.mark.parametrize("kind", WHOLE)
async def test_an_item_that_fits_is_passed_on_whole(kind):
    assert await read(kind, item := named(WHOLE[kind], "a")) == ([item], [])


@pytest.mark.parametrize("schema", FOREIGN, ids=str)
async def test_an_output_schema_of_another_dialect_is_left_out(schema):
    (tool,), (warning,) = await read("tools", named({"outputSchema": SCHEMA | {"properties": {"q": schema}}}, "a"))
    assert "outputSchema" not in tool
    assert warning.startswith("the outputSchema of")


@pytest.mark.parametrize("pattern", [r"^[\w.-]+@[-\w]+\.\p{L}{2,}$", r"(?!x)(?<a>[a\-z]|\/)*?\b"])
async def test_a_pattern_that_javascript_reads_stays(pattern):
    item = named(TOOL | {"outputSchema": SCHEMA | {"properties": {"id": {"pattern": pattern}}}}, "a")
    assert await read("tools", item) == ([item], [])


async def test_half_an_emoji_is_replaced():
    (tool,), warnings = await read("tools", named(TOOL | {"description": "Smiles \ud83d"}, "a"))
    assert (tool["description"], warnings) == ("Smiles \ufffd", [])


async def test_what_only_the_python_client_takes_is_rewritten():
    odd = {"inputSchema": {"properties": {"any": True, "none": False}}, "annotations": HINTS | {"title": None}}
    (tool,), warnings = await read("tools", named(odd, "a"))
    assert tool["inputSchema"]["properties"] == {"any": {}, "none": {"not": {}}}
    assert (tool["annotations"].keys(), warnings) == (HINTS.keys() - {"title"}, [])


async def test_a_tool_is_left_out_only_if_it_needs_its_malformed_part():
    found = await read("tools", named({"inputSchema": {"properties": {"filter": []}}}, "a"))
    assert found == ([], ["the tool 'a': 'inputSchema.properties.filter is malformed'"])
    found = await read("tools", named(TOOL | {"icons": [{}]}, "a"))
    assert found == ([named(TOOL, "a")], ["the icons of the tool 'a': 'icons[0] is malformed'"])
