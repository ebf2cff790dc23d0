"""Makes a broadcast cheap: the message is encoded once, and only a send that has to wait needs a task of its own.

Encoding is most of the cost of a large broadcast. The connections that the pool has opened all get the same text.
Starlette's JSON options differ between versions, so we do not imitate its `send_json`. We run it once against a
recorder, and send the recorded ASGI event to each socket.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from itertools import chain
from types import BuiltinMethodType, FunctionType, MethodType
from typing import Any

from peercore import _core
from peercore.base.eager_task import start_eagerly
from peercore.pool.websocket.offline import Message
from peercore.wire.json_text import json_text


async def send_to_all(send: Callable[[str, Any], Awaitable[bool]], peers: list[str], message: Any) -> dict[str, bool]:
    """Send to all `peers` concurrently. A peer's result is False if its send raises an exception.

    A task costs more than a send that returns at once. One task therefore sends to one peer after the other, until a
    send has to wait. The next task then starts at once, so that a later message cannot overtake this one.
    """
    results = dict.fromkeys(peers, False)

    async def send_in_turn(some: Iterable[str]) -> None:
        for peer in some:
            try:  # noqa: SIM105  # `suppress` would cost a tenth of a send
                results[peer] = await send(peer, message) is True
            except Exception:
                pass

    # Let the tasks that are ready go first. Otherwise a loop of broadcasts would never let anything else run.
    await asyncio.sleep(0)
    pending = iter(peers)
    # Each task gets its first peer here, because an application's task factory may start it only later.
    tasks = [start_eagerly(send_in_turn(chain([first], pending))) for first in pending]
    if waiting := [task for task in tasks if not task.done()]:
        await asyncio.gather(*waiting, return_exceptions=True)
    for task in tasks:
        task.result()  # raises if a send was cancelled
    return results


class Broadcast:
    """A message on its way to several sockets."""

    __slots__ = ("_event", "_text", "message")

    def __init__(self, message: Message) -> None:
        self.message = message
        self._text: str | None = None  # for the pool's own connections
        self._event: dict[str, Any] | None = None  # for Starlette's sockets

    def send_to(self, websocket: Any) -> Awaitable[Any]:
        """Send what ``websocket.send_json(message)`` would send, and raise what it would raise."""
        send_json: Callable[[Message], Awaitable[Any]] = websocket.send_json
        if type(send_json) is BuiltinMethodType and isinstance(websocket, _core.WebSocketStream):
            if self._text is None:
                self._text = _core.plain_json(self.message, True) or json_text(self.message, (",", ":"))
            return websocket.send(self._text)
        if is_method_from(send_json, "starlette.websockets"):
            return self._send_event(send_json)
        return send_json(self.message)

    async def _send_event(self, send_json: Any) -> None:
        """Send to the socket that Starlette's own `send_json` is bound to."""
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
