"""Reads what one MCP server offers. Its responses are untrusted."""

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
"""In the `_meta` of a catalog's lists: the id of its mesh."""

_MAX_PAGES = 1000
_KEYS = {"tools": "name", "prompts": "name", "resources": "uri", "resourceTemplates": "uriTemplate"}
_TYPES: dict[str, type] = {
    **dict.fromkeys(("title", "description", "mimeType"), str),
    **dict.fromkeys(("inputSchema", "outputSchema", "annotations", "execution", "_meta"), dict),
    **dict.fromkeys(("arguments", "icons"), list),
    "size": int,
}
_ESSENTIAL = ("inputSchema", "arguments")
_SURROGATE = re.compile("[\ud800-\udfff]")  # JavaScript leaves one when it cuts a text inside an emoji


@dataclass
class Listing:
    """An agent, with those of its `LISTS` that have been read."""

    member: str
    agent: str
    spread: bool = False
    has_failed: bool = False
    is_present: bool = True
    lists: dict[str, list[Json]] = field(default_factory=dict)


async def read_list(
    call: Callable[[str, Json], Awaitable[Any]], kind: str, mesh_id: str = "", warn: Warn = lambda text: None
) -> list[Json]:
    """Return the usable items on all pages of a list; none if the server lacks the method. Raises RpcError.

    The catalog of the mesh with `mesh_id` has no items either, or it would list itself without end. `warn` is told what
    is left out.
    """
    items: dict[str, Json] = {}
    size = 0
    try:
        async for page in pages(call, LISTS[kind], _MAX_PAGES):
            if (size := size + len(rpc.encode(page))) > MAX_LIST_BYTES:
                raise RpcError(rpc.INTERNAL_ERROR, f"its list exceeds {MAX_LIST_BYTES >> 20} MiB")
            if not isinstance(page.get(kind), list):
                break
            if isinstance(meta := page.get("_meta"), dict) and meta.get(MESH_KEY) == mesh_id:
                return []
            items |= {item[_KEYS[kind]]: item for each in page[kind] if (item := _accepted(kind, each, warn))}
    except ValueError as error:
        raise RpcError(rpc.INTERNAL_ERROR, f"its list cannot be passed on: {error}") from None
    except RpcError as error:
        if error.code != rpc.METHOD_NOT_FOUND or isinstance(error, rpc.Refused):
            raise
    return list(items.values())


def _accepted(kind: str, given: Any, warn: Warn) -> Json | None:
    """Return a repaired item without what a client would still reject, or None if it is of no use without that."""
    if (item := _repaired(kind, given)) is None:
        warn(f"one of the {kind}, which lacks a name or a URI")
        return None
    for key in [key for key in SHAPES[kind] if key in item]:
        try:
            item[key] = fitted(item[key], SHAPES[kind][key], key)
            if key == "outputSchema":
                check_compilable(item[key])
        except ValueError as error:
            what = f"the {kind[:-1]} {item['name']!r:.100}: {str(error)!r:.200}"
            warn(what if key in _ESSENTIAL else f"the {key} of {what}")
            if key in _ESSENTIAL:
                return None
            del item[key]
    return item


def _repaired(kind: str, item: Any) -> Json | None:
    """Return an item without its malformed members. For one of those, a client refuses the list of the whole mesh."""
    if not isinstance(item, dict) or not all(isinstance(item.get(key), str) for key in ("name", _KEYS[kind])):
        return None
    text, count = _SURROGATE.subn("\ufffd", json.dumps(item, ensure_ascii=False))
    item = json.loads(text) if count else item
    repaired: Json = {key: value for key, value in item.items() if isinstance(value, _TYPES.get(key, object))}
    if kind == "tools":
        schema = repaired.get("inputSchema", {}) | {"type": "object"}
        types = {"properties": dict, "required": list}
        repaired["inputSchema"] = {
            key: each for key, each in schema.items() if isinstance(each, types.get(key, object))
        }
        if repaired.get("outputSchema", {}).get("type") != "object":
            repaired.pop("outputSchema", None)
    return repaired
