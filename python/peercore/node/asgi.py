"""A node's receiving side over HTTP, for peers that speak v1.2."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from peercore import _core
from peercore.asgi import DEFAULT_MAX_BODY_BYTES, MessageApplication
from peercore.node.chunks import CHUNK, Chunks
from peercore.node.handlers import NoHandler
from peercore.node.http_peers import LINKS, QUERY, RESPONSE
from peercore.node.http_post import HANDLING_FAILED
from peercore.node.message import HttpMessage, InvalidMessage, check_unencrypted, is_from_v12

if TYPE_CHECKING:
    from peercore.node.node import Node


class NodeApplication(MessageApplication):
    """Gives the messages to the node's handlers. A peer that asks for capabilities gets the link addresses."""

    def __init__(self, node: Node, app: Any = None, max_body_bytes: int = DEFAULT_MAX_BODY_BYTES) -> None:
        super().__init__(app, max_body_bytes)
        self._node = node
        self._chunks = Chunks(max_body_bytes)

    async def take(self, data: Any) -> tuple[int, Any] | None:
        """Return the status and body of the response to a posted message."""
        if not isinstance(data, dict):
            return None
        message = HttpMessage.read(data)
        if message.type == QUERY:
            capabilities = {"protocol_version": "1.2", "peer_id": self._node.peer_id, LINKS: self._node.addresses}
            return 200, {"status": "received", "type": RESPONSE, "payload": capabilities}
        if is_from_v12(data):
            return await self._take_from_v12(data, message)
        try:
            return await self._handle(message)
        except NoHandler as error:  # a node's `request` has to fail
            return 404, {"detail": str(error)}

    async def _take_from_v12(self, data: dict[str, Any], message: HttpMessage) -> tuple[int, Any]:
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
        try:
            result = await self._node._handlers.request(message)
            _core.json_body(result)  # failing later gives a plain-text 500, after which senders retry
        except NoHandler:
            raise
        except Exception as error:  # a handler's is logged there
            return 500, {"detail": f"{HANDLING_FAILED}{type(error).__name__}: {error}"}
        return 200, {"status": "received"} if result is None else {"status": "received", "reply": result}
