"""Builds the exception with which `decorators` and `dependency` deny a request.

Unlike the middleware, they run inside the application and cannot send a response themselves. FastAPI and Starlette are
optional, so they are imported only when needed.
"""

from __future__ import annotations

from typing import Any

from peercore.ratelimit.headers import ERROR, Info, denial_detail, denial_header_texts, json_body, retry_after_seconds

_POLICY_VIOLATION = 1008  # a WebSocket close code


class _Detail(dict[str, Any]):
    """A dict with `encode`, because Starlette's exception handler, unlike FastAPI's, treats the detail as a string."""

    def encode(self, charset: str) -> bytes:
        return json_body(self)


def http_exception() -> type[Any]:
    """Return FastAPI's HTTPException, as v1.2 raised, or Starlette's where there is no FastAPI.

    Raises ImportError without either.
    """
    try:
        from fastapi import HTTPException
    except ImportError:
        from starlette.exceptions import HTTPException  # type: ignore[assignment]
    return HTTPException


def refusal(info: Info, connection: Any, *, every_header: bool) -> Exception:
    """Return HTTPException(429), or WebSocketException(1008) for a WebSocket that cannot get an HTTP response.

    The detail has ``error`` and ``retry_after``. Retry-After is always set, and `every_header` adds X-RateLimit-*.
    """
    if connection is not None and connection.scope["type"] == "websocket" and not _takes_response(connection):
        from starlette.exceptions import WebSocketException

        return WebSocketException(_POLICY_VIOLATION, ERROR)
    if every_header:
        headers = denial_header_texts(info)
    else:
        headers = {"Retry-After": str(retry_after_seconds(info["retry_after"]))}
    detail = _Detail(denial_detail(info, with_limit=False))
    exception: Exception = http_exception()(429, detail=detail, headers=headers)
    return exception


def _takes_response(websocket: Any) -> bool:
    """Whether the handshake is still open, and both the server and Starlette can reject it with an HTTP response."""
    from starlette.websockets import WebSocket, WebSocketState

    return (
        websocket.application_state is WebSocketState.CONNECTING
        and "websocket.http.response" in (websocket.scope.get("extensions") or ())
        and hasattr(WebSocket, "send_denial_response")
    )
