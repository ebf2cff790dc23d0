"""Encodes a broadcast once for all Starlette WebSockets.

Starlette's `send_json` encodes its message on every call, which is most of the cost of a large broadcast. Its JSON
options differ between versions, so we do not imitate it. We run it once against a recorder, and send the recorded ASGI
event to each socket.
"""

from __future__ import annotations

from types import FunctionType, MethodType
from typing import Any

from peercore.pool.websocket.offline import Message


class Broadcast:
    """A message on its way to several sockets."""

    __slots__ = ("_event", "message")

    def __init__(self, message: Message) -> None:
        self.message = message
        self._event: dict[str, Any] | None = None

    async def send_to(self, websocket: Any) -> None:
        """Send what ``websocket.send_json(message)`` would send, and raise what it would raise."""
        send_json = websocket.send_json
        if not is_method_from(send_json, "starlette.websockets"):
            await send_json(self.message)
            return
        if self._event is None:
            recorder = _Recorder()
            try:
                await send_json.__func__(recorder, self.message)
            except AttributeError:  # this version of Starlette needs more of its socket than `send`
                await send_json(self.message)
                return
            self._event = recorder.event
        # Each socket gets a copy, because middleware may modify the event.
        await send_json.__self__.send(self._event.copy())


class _Recorder:
    """Stands in for a Starlette WebSocket."""

    event: dict[str, Any]

    async def send(self, event: dict[str, Any]) -> None:
        self.event = event


def is_method_from(method: Any, module: str) -> bool:
    """Return whether a bound method was defined in `module`, and so is not an override, a mock or a wrapper."""
    if type(method) is not MethodType:
        return False
    function = method.__func__
    # `__module__` would not do, because `functools.wraps` copies it.
    return type(function) is FunctionType and function.__globals__.get("__name__") == module
