"""The ASGI application through which a router receives `POST /message`.

A body is one routed message (with the key `forward`), a batch (`bundle`), a route advertisement, or a message for the
application. v1.2 peers read only the response's status, where 200 means accepted. Native peers also read `results`, the
outcome of each message, and `together`, this node's maximum batch size.
"""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable
from typing import Any

from peercore.asgi import DEFAULT_MAX_BODY_BYTES, MessageApplication
from peercore.routing.multi_hop.receiver import HopReceiver
from peercore.routing.multi_hop.transport import MAX_BATCH_SIZE

OnMessage = Callable[[Any], "Awaitable[Any] | Any"]
"""Takes the JSON of a message that is not forwarded; what it returns is the response's JSON."""

_STATUS = {"malformed": 400, "unauthenticated": 403, "queue_full": 429, "no_route": 409, "loop": 409, "hops": 409}


class HopApplication(MessageApplication):
    """ASGI application in front of a router. Messages that are not forwarded go to `on_message`, or else to `app`."""

    def __init__(
        self,
        receiver: HopReceiver,
        app: Any,
        on_message: OnMessage | None,
        max_body_bytes: int = DEFAULT_MAX_BODY_BYTES,
    ) -> None:
        super().__init__(app, max_body_bytes)
        self._receiver = receiver
        self._on_message = on_message

    async def take(self, data: Any) -> tuple[int, Any] | None:
        """Return the status and JSON of the response to a posted body, or None to leave the request to `app`."""
        message = data if isinstance(data, dict) else {}
        bundle = message.get("bundle")
        if isinstance(bundle, list) and len(bundle) <= MAX_BATCH_SIZE and not message.get("forward"):
            return 200, _response(await self._receiver.receive(bundle))
        if message.get("forward"):
            (result,) = await self._receiver.receive([data])
            return _STATUS.get(result, 200), _response([result])
        if result := await self._receiver.process("", message, False):  # a route advertisement
            return _STATUS.get(result, 200), _response([result])
        if self._on_message is None:
            return None
        reply = self._on_message(data)
        value = await reply if inspect.isawaitable(reply) else reply
        return 200, {"status": "received"} if value is None else value


def _response(results: list[str]) -> dict[str, Any]:
    return {"status": "received", "results": results, "together": MAX_BATCH_SIZE}
