"""The errors of a WebSocket. The connection pool has classes of the same names that derive from aiohttp's."""

from __future__ import annotations

from typing import Any, Literal


class WebSocketError(ConnectionError):
    """The other side broke RFC 6455, refused the handshake, or sent too large a message."""


class WebSocketClosed(WebSocketError):
    """The WebSocket is closed. `code` is 1006 if it broke without a close frame."""

    def __init__(self, code: int, reason: str = "") -> None:
        super().__init__(f"the WebSocket is closed: {code} {reason}".rstrip())
        self.code = code
        self.reason = reason

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.code, self.reason)


class HandshakeError(WebSocketError):
    """The opening handshake failed; `kind` says how."""

    def __init__(self, text: str, kind: Literal["refused", "malformed", "too_large", "disconnected"] = "refused"):
        super().__init__(text)
        self.kind = kind
