"""The versions of MCP, and what translates between those with a handshake and the stateless one."""

from __future__ import annotations

from typing import Any

from peercore.agents import rpc
from peercore.agents.roots import CLIENT_CAPABILITIES

HANDSHAKE_VERSIONS = ("2025-11-25", "2025-06-18", "2025-03-26", "2024-11-05")
STATELESS_VERSION = "2026-07-28"
"""It has no `initialize`: each request carries an envelope in `_meta`."""
VERSION_KEY = "io.modelcontextprotocol/protocolVersion"
SERVER_INFO = "io.modelcontextprotocol/serverInfo"
CLIENT = {"name": "peercore", "version": str(rpc.VERSION)}
ENVELOPE = {VERSION_KEY: STATELESS_VERSION, CLIENT_CAPABILITIES: {}, "io.modelcontextprotocol/clientInfo": CLIENT}
_CACHEABLE = {
    *("server/discover", "tools/list", "prompts/list"),
    *("resources/list", "resources/read", "resources/templates/list"),
}
UNSUPPORTED_VERSION = -32022


def as_stateless(method: str, result: Any, server_info: Any) -> Any:
    """Return a result with the members that the stateless protocol adds."""
    if not isinstance(result, dict):
        return result
    added: dict[str, Any] = {"resultType": "complete"}
    if method in _CACHEABLE:
        added |= {"ttlMs": 0, "cacheScope": "private"}
    if server_info and isinstance(meta := result.get("_meta") or {}, dict):
        result = result | {"_meta": {SERVER_INFO: server_info} | meta}
    return added | result
