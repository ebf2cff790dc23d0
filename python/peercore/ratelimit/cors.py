"""Adds CORS headers to the 429 responses of `RateLimitMiddleware`.

If the limiter is added last, it wraps the application's CORSMiddleware. Its responses would then lack CORS headers, and
browsers would hide them from scripts. This module sends them through a copy of that middleware.
"""

from __future__ import annotations

import copy
import sys
from typing import Any

from peercore.asgi import Receive, Send
from peercore.ratelimit.clients import Scope
from peercore.ratelimit.headers import Fields
from peercore.ratelimit.routes import layers

_EXPOSE = b"access-control-expose-headers"


def is_preflight(scope: Scope) -> bool:
    """Whether an OPTIONS request is a CORS preflight."""
    return {b"origin", b"access-control-request-method"} <= {name for name, _ in scope["headers"]}


def cors_middleware(app: Any) -> Any:
    """Return Starlette's CORSMiddleware among the layers of `app`, or None."""
    cors = sys.modules.get("starlette.middleware.cors")
    return cors and next((layer for layer in layers(app) if isinstance(layer, cors.CORSMiddleware)), None)


async def send_readable(
    app: Any, scope: Scope, receive: Receive, send: Send, status: int, fields: Fields, body: bytes
) -> None:
    """Send a response in the place of `app`, readable with its header fields by the origins that `app` allows."""

    async def respond(scope: Scope, receive: Receive, send: Send) -> None:
        await send({"type": "http.response.start", "status": status, "headers": list(fields)})
        await send({"type": "http.response.body", "body": body})

    async def send_exposed(message: Scope) -> None:
        if message["type"] == "http.response.start":
            exposed = [value for name, value in message["headers"] if name == _EXPOSE]
            exposed += [name for name, _ in fields if not name.startswith(b"content-")]
            others = [field for field in message["headers"] if field[0] != _EXPOSE]
            message["headers"] = [*others, (_EXPOSE, b", ".join(exposed))]
        await send(message)

    if all(name != b"origin" for name, _ in scope.get("headers", ())):
        return await respond(scope, receive, send)
    cors = copy.copy(cors_middleware(app))
    if cors is None:
        return await respond(scope, receive, send_exposed)
    cors.app = respond
    await cors(scope, receive, send_exposed)
