"""The supported versions of MCP, and the translation of results between them.

A stateless client may call a server that only knows the versions with a handshake. That server's results lack fields
that the client requires, so `StdioClient` and the gateway add them with `as_stateless`.
"""

from __future__ import annotations

from typing import Any

from peercore.agents import rpc
from peercore.agents.roots import CLIENT_CAPABILITIES

HANDSHAKE_VERSIONS = ("2025-11-25", "2025-06-18", "2025-03-26", "2024-11-05")  # newest first
STATELESS_VERSION = "2026-07-28"
"""The version without `initialize`. Each of its requests carries an `ENVELOPE` in `_meta`."""
VERSION_KEY = "io.modelcontextprotocol/protocolVersion"
SERVER_INFO = "io.modelcontextprotocol/serverInfo"
CLIENT = {"name": "peercore", "version": str(rpc.VERSION)}
ENVELOPE = {VERSION_KEY: STATELESS_VERSION, CLIENT_CAPABILITIES: {}, "io.modelcontextprotocol/clientInfo": CLIENT}
# The results of these methods need caching hints in the stateless version.
_CACHEABLE = {
    *("server/discover", "tools/list", "prompts/list"),
    *("resources/list", "resources/read", "resources/templates/list"),
}
UNSUPPORTED_VERSION = -32022  # a JSON-RPC error code


def as_stateless(method: str, result: Any, server_info: Any) -> Any:
    """Return a result with defaults for the fields that the stateless version adds. Existing fields are kept."""
    if not isinstance(result, dict):
        return result
    added: dict[str, Any] = {"resultType": "complete"}
    if method in _CACHEABLE:
        added |= {"ttlMs": 0, "cacheScope": "private"}
    if server_info and isinstance(meta := result.get("_meta") or {}, dict):
        result = result | {"_meta": {SERVER_INFO: server_info} | meta}
    return added | result
