"""OpenTelemetry's conventions for calls, and for the context of a request to an MCP server."""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Any

from peercore.base import tracing

PENDING_CONTEXT = "io.peercore/context"
"""In the ``_meta`` of a request to the whole mesh, until its agent is known. It never leaves the member."""


def rpc_span(kind: str, agent: str, method: str, parent: object = None) -> AbstractContextManager[str]:
    """As `tracing.span`, for either end of a call or stream."""
    name = f"{agent}/{method}"
    return tracing.span(name, kind, {"rpc.system.name": "peercore", "rpc.method": name}, parent)


def take_pending_context(params: dict[str, Any]) -> tuple[dict[str, Any], object]:
    """Return params without their `PENDING_CONTEXT`, and that context or None."""
    if not isinstance(meta := params.get("_meta"), dict) or PENDING_CONTEXT not in meta:
        return params, None
    context = (meta := dict(meta)).pop(PENDING_CONTEXT)
    rest = {key: value for key, value in params.items() if key != "_meta"}
    return rest | ({"_meta": meta} if meta else {}), context


def with_context(params: Any, context: object) -> Any:
    """Return the params of an MCP request with a context in their ``_meta``, unless the client has put one there."""
    if not isinstance(params, dict) or not (fields := tracing.as_fields(context)):
        return params
    meta = params.get("_meta", {})
    return params | {"_meta": meta | fields} if isinstance(meta, dict) and "traceparent" not in meta else params
