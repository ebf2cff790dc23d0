"""Propagates OpenTelemetry traces through calls.

Both ends of a call create their span with `rpc_span`. An MCP server cannot see the trace context of peercore's own
protocol, so `with_context` copies it into the request's ``_meta``, where MCP expects it.
"""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Any

from peercore.base import tracing

PENDING_CONTEXT = "io.peercore/context"
"""The ``_meta`` key in which the gateway keeps a trace context until it has picked the agent. It is never sent."""


def rpc_span(kind: str, agent: str, method: str, parent: object = None) -> AbstractContextManager[str]:
    """Return the span for one end of a call or stream. `kind` is "CLIENT" or "SERVER"."""
    name = f"{agent}/{method}"
    return tracing.span(name, kind, {"rpc.system.name": "peercore", "rpc.method": name}, parent)


def take_pending_context(params: dict[str, Any]) -> tuple[dict[str, Any], object]:
    """Return params without their `PENDING_CONTEXT`, and that context or None."""
    if not isinstance(meta := params.get("_meta"), dict) or PENDING_CONTEXT not in meta:
        return params, None
    meta = dict(meta)
    context = meta.pop(PENDING_CONTEXT)
    rest = {key: value for key, value in params.items() if key != "_meta"}
    return rest | ({"_meta": meta} if meta else {}), context


def with_context(params: Any, context: object) -> Any:
    """Return the params of an MCP request with a context in their ``_meta``, unless the client has put one there."""
    if not isinstance(params, dict) or not (fields := tracing.as_fields(context)):
        return params
    meta = params.get("_meta", {})
    if isinstance(meta, dict) and "traceparent" not in meta:
        return params | {"_meta": meta | fields}
    return params
