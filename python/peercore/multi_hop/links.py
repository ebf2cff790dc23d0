"""Sends the router's messages over a `peercore.Node` instead of HTTP, when the `transport` option is set.

`HopLinks` uses the node's encrypted link to the next hop. `PrivateHops` uses onion relays to the destination. Both have
the interface of `HopTransport`, and also register the handler that receives. A batch is one request, whose payload is a
list of JSON messages as bytes. The reply lists their outcomes, like `results` over HTTP.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from peercore import _core
from peercore.multi_hop.receiver import HopReceiver
from peercore.multi_hop.transport import MAX_BATCH_SIZE, HopTransport, responses_of, warn_send_failed
lazy from peercore.node.errors import MessageTooLarge, NodeError, RequestFailed
lazy from peercore.node.node import Node
lazy from peercore.onion.message import AnonymousMessage

TYPE = "multi_hop"
PRIVATE_TYPE = "multi_hop_private"
_TIMEOUT_S = 30.0


class HopLinks:
    """Sends and receives over a node's links. It uses `http` for next hops to which the node has no link."""

    def __init__(self, node: Node, receiver: HopReceiver, http: HopTransport) -> None:
        self._node = node
        self._receiver = receiver
        self._http = http
        self._routerless = set[str]()
        node.on(TYPE, self._receive)

    def max_batch_size(self, hop: str) -> int:
        """Return how many messages the hop accepts in one request."""
        return MAX_BATCH_SIZE if self._node.speaks_links(hop) else self._http.max_batch_size(hop)

    async def send(self, hop: str, messages: Sequence[bytes]) -> list[str]:
        """Send a batch of JSON messages, and return the hop's response to each."""
        if not self._node.speaks_links(hop):
            return await self._http.send(hop, messages)
        outcomes = await _request(self._node.request, hop, TYPE, messages, self._routerless)
        if "unreachable" in outcomes:
            self._http.endpoints.on_unreachable(hop)
        return outcomes

    async def close(self) -> None:
        """Close the HTTP connections. The node keeps running."""
        await self._http.close()

    async def _receive(self, message: _core.Message) -> list[str]:
        def decode(text: bytes) -> Any:
            data = self._receiver.decode(text)
            if isinstance(data, dict) and not data.get("forward"):
                data["sender"] = message.sender  # trust the link, not the message, about who advertises routes
            return data

        return await self._receiver.receive(_texts(message.payload), decode)


class PrivateHops:
    """Sends and receives over onion relays. A message goes to its destination, never to a next hop."""

    def __init__(self, node: Node, receiver: HopReceiver) -> None:
        self._onion = node.onion
        self._receiver = receiver
        self._routerless = set[str]()
        node.on(PRIVATE_TYPE, self._receive)

    def max_batch_size(self, hop: str) -> int:
        """Return how many messages the hop accepts in one request."""
        return MAX_BATCH_SIZE

    async def send(self, hop: str, messages: Sequence[bytes]) -> list[str]:
        """Send a batch of JSON messages to their destination, `hop`, and return its response to each."""
        return await _request(self._onion.request, hop, PRIVATE_TYPE, messages, self._routerless)

    async def close(self) -> None:
        """Nothing to close: the node keeps running."""

    async def _receive(self, message: AnonymousMessage) -> list[str]:
        return await self._receiver.receive(_texts(message.payload), _core.read_json_body)


async def _request(
    request: Callable[..., Awaitable[Any]],
    hop: str,
    message_type: str,
    messages: Sequence[bytes],
    routerless: set[str],
) -> list[str]:
    """Send a batch, and return the response to each message.

    `routerless` holds the nodes that have responded but run no router, so that each is logged only once.
    """
    try:
        results = await request(hop, message_type, list(messages), timeout=_TIMEOUT_S)
    except (TimeoutError, NodeError) as error:
        if not isinstance(error, RequestFailed):
            warn_send_failed(hop, len(messages), error)
        elif hop not in routerless:
            routerless.add(hop)
            warn_send_failed(hop, len(messages), error)
        # Only a single message can be too large: batches are bounded.
        return ["refused" if isinstance(error, MessageTooLarge) else "unreachable"] * len(messages)
    routerless.discard(hop)
    if not isinstance(results, list) or len(results) != len(messages):
        return ["declined"] * len(messages)
    return responses_of(hop, results)


def _texts(texts: Any) -> list[Any]:
    if not isinstance(texts, list) or len(texts) > MAX_BATCH_SIZE:
        raise ValueError(f"expected a list of at most {MAX_BATCH_SIZE} messages")
    return texts
