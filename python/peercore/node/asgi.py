"""The ASGI application that `Node.asgi_app` returns, which makes a node reachable through a web server.

v1.2 services cannot open links, so they post JSON to `/message`. The base class parses the request and calls `take`,
which runs the node's handler. Other nodes can also open a link as a WebSocket at `/link`.

A post proves no identity and no key, so a node with `allow` or `network_key` accepts only links.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, MutableMapping
from typing import Any

from peercore import _core
from peercore.asgi import DEFAULT_MAX_BODY_BYTES, MessageApplication, Receive, Send, _path
from peercore.base.log_throttle import LogThrottle
from peercore.base.logs import get_logger
from peercore.node.chunks import CHUNK, Chunks
from peercore.node.handlers import Handlers, NoHandler
from peercore.node.http_peers import LINKS, QUERY, RESPONSE
from peercore.node.http_post import HANDLING_FAILED
from peercore.node.message import HttpMessage, InvalidMessage, check_unencrypted, is_from_v12
from peercore.node.runtime import Runtime
from peercore.transports.host import Host
lazy from peercore.transports.websocket import SUBPROTOCOL
lazy from peercore.transports.websocket_asgi import serve_link

logger = get_logger("peercore.node")

LINK_PATH = "/link"
_refusals = LogThrottle(1, 60.0)


class NodeApplication(MessageApplication):
    """Gives the messages to the node's handlers. A peer that asks for capabilities gets the link addresses."""

    def __init__(
        self,
        runtime: Runtime,
        host: Host,
        handlers: Handlers,
        addresses: Callable[[], list[str]],
        app: Any,
        takes_posts: bool,
        max_body_bytes: int = DEFAULT_MAX_BODY_BYTES,
    ) -> None:
        super().__init__(app, max_body_bytes)
        self._runtime = runtime
        self._host = host
        self._handlers = handlers
        self._addresses = addresses
        self._takes_posts = takes_posts
        self._chunks = Chunks(max_body_bytes)

    def serves(self, method: str, path: str) -> bool:
        """Return whether the request is a post that this node takes."""
        return self._takes_posts and super().serves(method, path)

    async def __call__(self, scope: MutableMapping[str, Any], receive: Receive, send: Send) -> None:
        if scope["type"] != "websocket":
            await super().__call__(scope, receive, send)
            return
        if _path(scope) == LINK_PATH and SUBPROTOCOL in scope.get("subprotocols", ()):
            await serve_link(self._running_host(), scope, receive, send)
        elif self._app is not None:
            await self._app(scope, receive, send)
        else:
            await serve_link(None, scope, receive, send)

    def _running_host(self) -> Host | None:
        """Return the host that accepts links, or None if the node is not running on the server's event loop."""
        if self._runtime.core is not None and self._runtime.loop is asyncio.get_running_loop():
            return self._host
        if _refusals.admit() is not None:
            logger.warning("Refused a link: the node does not run on the server's event loop; start it in the lifespan")
        return None

    async def take(self, data: Any) -> tuple[int, Any] | None:
        """Return the status and body of the response to a posted message."""
        if not isinstance(data, dict):
            return None
        message = HttpMessage.read(data)
        if message.type == QUERY:
            capabilities = {"protocol_version": "1.2", "peer_id": self._host.peer_id, LINKS: self._addresses()}
            return 200, {"status": "received", "type": RESPONSE, "payload": capabilities}
        if is_from_v12(data):
            return await self._take_from_v12(data, message)
        try:
            return await self._handle(message)
        except NoHandler as error:  # a node's `request` has to fail
            return 404, {"detail": str(error)}

    async def _take_from_v12(self, data: dict[str, Any], message: HttpMessage) -> tuple[int, Any]:
        """Handle a v1.2 service's message, which may be one chunk of a larger message."""
        try:
            check_unencrypted(data)
            whole = self._chunks.add(message) if message.type == CHUNK else message
            if whole is None:
                return 200, {"status": "received"}
            check_unencrypted(whole.payload)
            return await self._handle(whole)
        except InvalidMessage as error:
            return error.status, {"detail": str(error)}
        except NoHandler:  # as on v1.2's servers, where the 200 is the only response to a ping
            return 200, {"status": "received", "handled": False}

    async def _handle(self, message: HttpMessage) -> tuple[int, Any]:
        """Run the handler, and return the HTTP status and body. Raises NoHandler."""
        try:
            result = await self._handlers.request(message)
            # Check now that the result is JSON. A later failure would give a plain-text 500, which senders retry.
            _core.json_body(result)
        except NoHandler:
            raise
        except Exception as error:  # already logged by `Handlers` if the handler raised it
            return 500, {"detail": f"{HANDLING_FAILED}{type(error).__name__}: {error}"}
        return 200, {"status": "received"} if result is None else {"status": "received", "reply": result}
