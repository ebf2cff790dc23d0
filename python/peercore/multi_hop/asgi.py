"""The ASGI application through which a router receives `POST /message`.

A body is one of these:

- One routed message. Its key `forward` holds the routing header, such as the final destination and the path so far.
- A batch of messages, as `{"bundle": [message, ...]}`. A body that also has `forward` counts as one routed message.
- A route advertisement from a neighbour.
- Anything else, which is a message for the application.

v1.2 peers read only the response's status, where 200 means accepted. peercore's routers also read `results`, the
outcome of each message, and `together`, this node's maximum batch size.
"""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable
from typing import Any

from peercore.asgi import DEFAULT_MAX_BODY_BYTES, MessageApplication
from peercore.multi_hop.receiver import HopReceiver
from peercore.multi_hop.transport import MAX_BATCH_SIZE

OnMessage = Callable[[Any], "Awaitable[Any] | Any"]
"""Takes the JSON of a message that is not forwarded; what it returns is the response's JSON."""

_STATUS = {"malformed": 400, "unauthenticated": 403, "queue_full": 429, "no_route": 409, "loop": 409, "hops": 409}
"""The status for each outcome that rejects a single message.

All others get 200: the successes, and also "duplicate", "ttl" (expired), and those of a message that no handler took.
"""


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
        # An oversized bundle is not routed, and goes to the application like any unknown body. Even with status 200,
        # its sender finds no `results` in the response, and so sends the messages again one by one.
        if isinstance(bundle, list) and len(bundle) <= MAX_BATCH_SIZE and not message.get("forward"):
            return 200, _response(await self._receiver.receive(bundle))
        if message.get("forward"):
            (result,) = await self._receiver.receive([data])
            return _STATUS.get(result, 200), _response([result])

        # Without `forward`, the router takes only a route advertisement, and returns "" for anything else.
        last_hop = ""  # unknown, but an advertisement names its sender
        over_link = False  # it came by HTTP, not over a node's link
        if result := await self._receiver.process(last_hop, message, over_link):
            return _STATUS.get(result, 200), _response([result])

        if self._on_message is None:
            return None
        reply = self._on_message(data)
        value = await reply if inspect.isawaitable(reply) else reply
        if value is None:
            return 200, {"status": "received"}
        return 200, value


def _response(results: list[str]) -> dict[str, Any]:
    return {"status": "received", "results": results, "together": MAX_BATCH_SIZE}
