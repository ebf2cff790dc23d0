"""Processes the batches of messages that arrive by HTTP (`asgi.py`) or over a node (`links.py`).

The C++ fast path first queues the messages that only pass through. The rest go to the router's Python code. The sender
waits for the outcomes, so handlers run as tasks, and are awaited only briefly.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

from peercore import _core
from peercore.multi_hop.dispatch import HopDispatcher
from peercore.multi_hop.types import UNHANDLED

_HANDLER_GRACE_S = 1.0
"""How long the response to the sender waits for handlers. They go on after it."""
_FAILED = ("no_handler", "handler_error")


@dataclass(frozen=True)
class HopReceiver:
    """The router's callbacks that one transport needs.

    The transport holds this object, which keeps the router alive.
    """

    entity_id: str
    forwarding: _core.HopForwarding
    dispatcher: HopDispatcher
    relay_natively: Callable[[list[Any], bool], list[str]]
    """Takes messages and `over_link`. Returns their outcomes, with "" for each that Python has to see."""
    process: Callable[[Any, Any, bool], Awaitable[str]]
    """Takes the last hop, a decoded message and `over_link`. Returns the outcome."""
    after_receive: Callable[[], None]
    over_link: bool
    checks_signatures: bool

    def decode(self, text: bytes) -> Any:
        """Decode a message from a link. A message that is only relayed keeps its payload as bytes."""
        if self.checks_signatures:
            return _core.read_json_body(text)
        data = _core.read_hop_message(text)
        payload = data.get("payload") if isinstance(data, dict) else None
        if isinstance(payload, bytes) and (not data.get("forward") or destination_of(data) == self.entity_id):
            data["payload"] = _core.read_json_body(payload)
        return data

    async def receive(self, messages: list[Any], decode: Callable[[Any], Any] = lambda data: data) -> list[str]:
        """Receive messages in order and return their outcomes. A slow handler delays neither the rest nor the response.

        `decode` is applied to the messages that Python has to see. Its exceptions propagate.
        """
        outcomes = self.relay_natively(messages, self.over_link)

        async def process(index: int, data: Any) -> None:
            outcomes[index] = await self.process(_last_hop(data), data, self.over_link) or "malformed"

        async def handle(index: int, data: Any) -> None:
            try:
                await process(index, data)
            except asyncio.CancelledError:
                outcomes[index] = "handler_error"
                raise
            finally:
                if outcomes[index] in _FAILED and self._give_up(str(data.get("message_id"))):
                    outcomes[index] = UNHANDLED

        handlers = []
        try:
            remaining = {index: decode(messages[index]) for index, outcome in enumerate(outcomes) if not outcome}
            for index, data in remaining.items():
                if destination_of(data) != self.entity_id:
                    await process(index, data)
                    continue
                outcomes[index] = "local"  # a handler that ends in time replaces this
                if not (task := self.dispatcher.spawn_handler(handle, index, data)).done():
                    task.add_done_callback(self._after_handler)
                    handlers.append(task)
        finally:
            self.after_receive()
        if handlers:
            await asyncio.wait(handlers, timeout=_HANDLER_GRACE_S)
        return list(outcomes)

    def _give_up(self, message_id: str) -> bool:
        """Forget a message that no handler took, so that its replay is no duplicate.

        Returns False if the message asks for a confirmation, because its original sender then resends it.
        """
        if _core.base_message_id(message_id) != message_id:
            return False
        self.forwarding.withdraw(message_id)
        return True

    def _after_handler(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled():  # `stop` cancels the handlers
            self.after_receive()


def destination_of(data: Any) -> str:
    """Return a message's final destination, or "" if it names none."""
    forward = data.get("forward") if isinstance(data, dict) else None
    destination = forward.get("final_destination") if isinstance(forward, dict) else None
    return destination if isinstance(destination, str) else ""


def _last_hop(data: Any) -> str:
    forward = data.get("forward") if isinstance(data, dict) else None
    path = forward.get("path") if isinstance(forward, dict) else None
    return str(path[-1]) if isinstance(path, list) and path else ""
