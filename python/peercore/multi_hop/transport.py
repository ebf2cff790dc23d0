"""Finds a next hop's URL, and sends messages to it by `POST /message` over pooled connections.

A hop may run v1.2, so messages are first sent one at a time in v1.2's format. A native node's response says how many it
accepts at once (`together`). From then on its messages are batched, as `{"bundle": [message, …]}`.
"""

from __future__ import annotations

import inspect
import json
from collections.abc import Sequence
from typing import Any

from peercore.asgi import PATH
from peercore.base.failures import unsent
from peercore.base.logs import get_logger
from peercore.multi_hop.options import HopOptions, Resolver
from peercore.multi_hop.types import UNHANDLED
from peercore.registry import moves
from peercore.routing.stack import find_peer_service, find_registry
lazy from peercore.pool.manager import PooledConnectionManager
lazy from peercore.pool.options import PeerKeywords

logger = get_logger("services.multi_hop_router")

MAX_BATCH_SIZE = 64
"""Maximum number of messages in one request to a native node."""
MAX_BATCH_BYTES = 2**20
"""Maximum size of a request with several messages."""
NO_RESPONSE = frozenset({"unreachable", "error"})
"""The responses after which the router backs off from a hop."""

_SETTINGS: PeerKeywords = {
    "max_connections": 100,  # a hop has one request at a time, but all of them may have the same URL
    "max_retries": 1,  # the core retries and backs off, so the pool's retries and breaker are off
    "failure_threshold": 10**9,
    "total_timeout": 30,
    "connect_timeout": 10,
}
_HEADERS = {"Content-Type": "application/json"}
_OK = 200
_ACCEPTED_OUTCOMES = frozenset({"queued", "local", "confirmed", "duplicate", "no_handler", "handler_error"})
"""The last two are for messages that their original sender resends. Any other that no handler took is "unhandled"."""
_RETRYABLE_OUTCOMES = frozenset({"no_route", "queue_full"})


class Endpoints:
    """Finds the URL of a next hop: the fixed one, the caller's resolver, or what the stack's other services know.

    fixed: the URL of all hops, or None.
    """

    def __init__(self, options: HopOptions) -> None:
        self.fixed = options.endpoint
        self._node = options.transport
        self._peers = getattr(options.transport, "peers", {})
        self._resolver: Resolver = options.resolver or self._look_up
        self._has_resolver = options.resolver is not None
        self._moved: set[str] = set()  # peers that are tried at the registry's endpoint

    async def url_of(self, peer_id: str) -> str | None:
        """Return the URL that `/message` is appended to, or None. An error of the resolver is logged, and is None."""
        if self.fixed is not None:
            return self.fixed
        try:
            found = self._resolver(peer_id)
            url = await found if inspect.isawaitable(found) else found
        except Exception:
            logger.exception("The resolver failed for %s", peer_id, extra={"peer_id": peer_id})
            return None
        return url if isinstance(url, str) and url else None

    def on_unreachable(self, peer_id: str) -> None:
        """Alternate between the registry's endpoint and the configured address, since the peer may have moved."""
        if self.fixed is not None or self._has_resolver:
            return
        address = _registered(peer_id, create=False)
        if peer_id in self._moved or not isinstance(address, str):
            self._moved.discard(peer_id)
        elif address.startswith(moves.LINK_SCHEMES):
            if self._node is not None:
                moves.follow(self._node, peer_id, address)
        elif self._configured(peer_id):
            self._moved.add(peer_id)

    def _look_up(self, peer_id: str) -> str | None:
        if peer_id in self._moved:
            return _registered(peer_id) or self._configured(peer_id)
        return self._configured(peer_id) or _registered(peer_id)

    def _configured(self, peer_id: str) -> str | None:
        return self._peers.get(peer_id) or getattr(find_peer_service(), "peers", {}).get(peer_id)


def _registered(peer_id: str, *, create: bool = True) -> str | None:
    registry = find_registry(create=create)
    return None if registry is None else getattr(registry.find_by_id(peer_id), "endpoint", None)


class HopTransport:
    """Sends to next hops and reads their responses. Retries are up to HopForwarding."""

    def __init__(self, endpoints: Endpoints) -> None:
        self.endpoints = endpoints
        self._pool: PooledConnectionManager | None = None
        self._urls: dict[str, str] = {}
        self._batch_sizes: dict[str, int] = {}

    def max_batch_size(self, hop: str) -> int:
        """Return how many messages the hop accepts in one request."""
        return self._batch_sizes.get(self._pool_key(hop), 1)

    def _pool_key(self, hop: str) -> str:
        """Return a hop's name in the pool. With one URL for all they share a name, since peers can invent hops."""
        return self.endpoints.fixed or hop

    async def send(self, hop: str, messages: Sequence[bytes]) -> list[str]:
        """Send messages (JSON texts); return the hop's response to each, as `HopForwarding.settle` takes it.

        They go in one request, and then one by one if the response has no result for each.
        """
        body = messages[0] if len(messages) == 1 else b'{"bundle": [' + b", ".join(messages) + b"]}"
        failure = "unreachable"
        try:
            response = await self._post(hop, body)
        except Exception as error:  # the network or HTTP has failed, or the URL is invalid
            warn_send_failed(hop, len(messages), error)
            response = None
            if len(messages) == 1 and not unsent.reason_of(error):  # such as a 500 or a timeout
                failure = "error"
        if response is None:
            self._batch_sizes.pop(self._pool_key(hop), None)  # the next node at that address may accept fewer
            self.endpoints.on_unreachable(hop)
            return [failure] * len(messages)
        return self._read(hop, response, len(messages)) or await self._send_one_by_one(hop, messages)

    async def _send_one_by_one(self, hop: str, messages: Sequence[bytes]) -> list[str]:
        responses: list[str] = []
        while len(responses) < len(messages) and NO_RESPONSE.isdisjoint(responses):
            responses += await self.send(hop, [messages[len(responses)]])
        return responses + ["unreachable"] * (len(messages) - len(responses))

    async def _post(self, hop: str, body: bytes) -> Any:
        url = await self.endpoints.url_of(hop)
        if url is None:
            logger.warning("No URL is known for next hop %s", hop, extra={"peer_id": hop})
            return None
        if self._pool is None:
            self._pool = PooledConnectionManager(compat="native")
        peer = self._pool_key(hop)
        if self._urls.get(peer) != url:
            self._pool.register_peer(peer, url, **_SETTINGS)
            self._urls[peer] = url
        return await self._pool.request_full(peer, "POST", PATH, data=body, headers=_HEADERS, allow_redirects=False)

    def _read(self, hop: str, response: Any, count: int) -> list[str]:
        """Return the response to each message; empty if the hop does not support batches."""
        results = None
        try:
            body = json.loads(response.content)
            results = body["results"]
            self._batch_sizes[self._pool_key(hop)] = max(1, min(int(body["together"]), MAX_BATCH_SIZE))
        except ValueError, TypeError, KeyError, OverflowError, RecursionError:  # a v1.2 node
            self._batch_sizes.pop(self._pool_key(hop), None)
        if isinstance(results, list) and len(results) == count:
            return responses_of(hop, results)
        return ["accepted" if response.status == _OK else "declined"] if count == 1 else []

    async def close(self) -> None:
        """End the connections."""
        self._urls.clear()
        self._batch_sizes.clear()
        if self._pool is not None:
            await self._pool.stop()


def warn_send_failed(hop: str, count: int, error: Exception) -> None:
    """Log that messages did not get to a next hop."""
    logger.warning(
        "Next hop %s did not take %d messages: %s",
        hop,
        count,
        str(error) or repr(error),
        extra={"peer_id": hop, "count": count},
    )


def responses_of(hop: str, results: list[Any]) -> list[str]:
    """Convert a native node's results, and log those messages that no handler took."""
    if count := results.count(UNHANDLED):
        text = "%d messages to %s have failed, because its handler is missing or has raised; its log has the cause"
        logger.warning(text, count, hop, extra={"peer_id": hop, "count": count})
    return [_response_of(result) for result in results]


def _response_of(result: Any) -> str:
    """Convert a native node's result for a message to the response that `HopForwarding.settle` takes."""
    if not isinstance(result, str):
        return "declined"
    return "accepted_ex" if result in _ACCEPTED_OUTCOMES else "declined" if result in _RETRYABLE_OUTCOMES else "refused"
