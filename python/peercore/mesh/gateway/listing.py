"""Fetches and sanitizes one MCP server's lists of tools, prompts and resources.

The responses are untrusted, and a single malformed item would make a client reject the merged list of the whole mesh.
`read_list` therefore bounds a list's size, repairs what it can, and drops the rest with a warning. `Catalog` and
`SessionLists` call it.
"""

from __future__ import annotations

import json
import re
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any

from peercore.agents import rpc
from peercore.agents.mcp_client import pages
from peercore.agents.rpc import RpcError
from peercore.mesh.gateway.item_schemas import SHAPES, check_compilable, fitted

Json = dict[str, Any]
Warn = Callable[[str], None]

LISTS = {
    "tools": "tools/list",
    "prompts": "prompts/list",
    "resources": "resources/list",
    "resourceTemplates": "resources/templates/list",
}
"""The key of each list in a result, and the method that returns it."""
CHANGES = {"tools": ["tools"], "prompts": ["prompts"], "resources": ["resources", "resourceTemplates"]}
"""The lists that each `list_changed` stands for."""
MAX_LIST_BYTES = 8 << 20
MESH_KEY = "peercore/mesh"
"""The `_meta` key under which a catalog's lists carry the id of its mesh."""

_MAX_PAGES = 1000
_ID_FIELDS = {"tools": "name", "prompts": "name", "resources": "uri", "resourceTemplates": "uriTemplate"}
_FIELD_TYPES: dict[str, type] = {
    **dict.fromkeys(("title", "description", "mimeType"), str),
    **dict.fromkeys(("inputSchema", "outputSchema", "annotations", "execution", "_meta"), dict),
    **dict.fromkeys(("arguments", "icons"), list),
    "size": int,
}
_ESSENTIAL_FIELDS = ("inputSchema", "arguments")  # an item cannot be called correctly without these
_SURROGATE = re.compile("[\ud800-\udfff]")  # JavaScript leaves one when it cuts a text inside an emoji


@dataclass
class Listing:
    """One agent's lists, as far as they have been fetched."""

    member: str
    agent: str
    spread: bool = False  # whether the agent is one of several interchangeable replicas
    has_failed: bool = False  # whether the agent reports that it cannot start
    is_present: bool = True  # False once the agent is offline
    lists: dict[str, list[Json]] = field(default_factory=dict)


async def read_list(
    call: Callable[[str, Json], Awaitable[Any]], kind: str, mesh_id: str = "", warn: Warn = lambda text: None
) -> list[Json]:
    """Return the usable items from all pages of a list, or none if the server lacks the method. Raises RpcError.

    If the server is itself a catalog of the mesh `mesh_id`, the result is empty too, since the catalog would
    otherwise list itself recursively. `warn` gets a description of each part that is left out.
    """
    items: dict[str, Json] = {}
    size = 0
    try:
        async for page in pages(call, LISTS[kind], _MAX_PAGES):
            size += len(rpc.encode(page))
            if size > MAX_LIST_BYTES:
                raise RpcError(rpc.INTERNAL_ERROR, f"its list exceeds {MAX_LIST_BYTES >> 20} MiB")
            if not isinstance(page.get(kind), list):
                break
            if isinstance(meta := page.get("_meta"), dict) and meta.get(MESH_KEY) == mesh_id:
                return []
            for each in page[kind]:
                if item := _sanitize_item(kind, each, warn):
                    items[item[_ID_FIELDS[kind]]] = item
    except ValueError as error:
        raise RpcError(rpc.INTERNAL_ERROR, f"its list cannot be forwarded: {error}") from None
    except RpcError as error:
        # A `Refused` with this code means that the agent is missing, and not the method.
        if error.code != rpc.METHOD_NOT_FOUND or isinstance(error, rpc.Refused):
            raise
    return list(items.values())


def _sanitize_item(kind: str, given: Any, warn: Warn) -> Json | None:
    """Return an item without the fields that a client would reject, or None if an essential field is invalid."""
    if (item := _repair_item(kind, given)) is None:
        warn(f"one of the {kind}, which lacks a name or a URI")
        return None

    for key in [key for key in SHAPES[kind] if key in item]:
        try:
            item[key] = fitted(item[key], SHAPES[kind][key], key)
            if key == "outputSchema":
                check_compilable(item[key])
        except ValueError as error:
            what = f"the {kind[:-1]} {item['name']!r:.100}: {str(error)!r:.200}"
            warn(what if key in _ESSENTIAL_FIELDS else f"the {key} of {what}")
            if key in _ESSENTIAL_FIELDS:
                return None
            del item[key]
    return item


def _repair_item(kind: str, item: Any) -> Json | None:
    """Return an item without lone surrogates and fields of the wrong type, or None if it lacks a name or URI."""
    if not isinstance(item, dict) or not all(isinstance(item.get(key), str) for key in ("name", _ID_FIELDS[kind])):
        return None

    text, count = _SURROGATE.subn("\ufffd", json.dumps(item, ensure_ascii=False))
    item = json.loads(text) if count else item
    repaired: Json = {key: value for key, value in item.items() if isinstance(value, _FIELD_TYPES.get(key, object))}

    if kind == "tools":
        # MCP requires both schemas of a tool to describe an object.
        schema = repaired.get("inputSchema", {}) | {"type": "object"}
        types = {"properties": dict, "required": list}
        repaired["inputSchema"] = {
            key: each for key, each in schema.items() if isinstance(each, types.get(key, object))
        }
        if repaired.get("outputSchema", {}).get("type") != "object":
            repaired.pop("outputSchema", None)
    return repaired
