"""Sends messages to the next hop by HTTP: `POST /message` over kept connections.

One message goes as v1.2 sends it. A native node's answer says how many it takes at once; from then on those that wait
for it travel together, as `{"bundle": [message, …]}`.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from peercore.asgi import PATH
from peercore.base.logs import get_logger
from peercore.routing.multi_hop_endpoints import Endpoints

if TYPE_CHECKING:
    from peercore.pool.manager import PooledConnectionManager

logger = get_logger("services.multi_hop_router")

MOST_TOGETHER = 64
"""Messages that a native node takes in one request."""
MOST_BYTES = 2**20
"""Most bytes of a request that has several messages."""

_SETTINGS = {
    "max_connections": 100,  # a hop has one request at a time, but all of them may have the same URL
    "max_retries": 1,  # the decider tries again, and has a hop rest that does not answer: a breaker is not needed
    "failure_threshold": 10**9,
    "total_timeout": 30,
    "connect_timeout": 10,
}
_HEADERS = {"Content-Type": "application/json"}
_OK = 200
_TAKEN = frozenset({"queued", "local", "confirmed", "duplicate", "no_handler", "handler_error"})
_LATER = frozenset({"no_route", "queue_full"})


class HopTransport:
    """Sends to next hops and reads their answers. What is sent again, and when, is for the decider to say."""

    def __init__(self, endpoints: Endpoints) -> None:
        self.endpoints = endpoints
        self._pool: PooledConnectionManager | None = None
        self._urls: dict[str, str] = {}
        self._together: dict[str, int] = {}

    def most(self, hop: str) -> int:
        """How many messages the hop takes at once."""
        return self._together.get(self._peer(hop), 1)

    def _peer(self, hop: str) -> str:
        """Return what the pool knows a hop as. With one URL for all they are one: strangers can invent hops."""
        return self.endpoints.fixed or hop

    async def send(self, hop: str, messages: Sequence[bytes]) -> list[str]:
        """Send messages (JSON texts); the hop's answer to each, as `HopForwarding.settle` takes it.

        They go in one request, and then one by one if the hop's answer does not say what became of each.
        """
        body = messages[0] if len(messages) == 1 else b'{"bundle": [' + b", ".join(messages) + b"]}"
        try:
            answer = await self._post(hop, body)
        except Exception as error:  # of the network, of HTTP, or of what the resolver said
            warn_not_taken(hop, len(messages), error)
            answer = None
        if answer is None:
            self._together.pop(self._peer(hop), None)  # whatever node answers there next may take fewer
            self.endpoints.note_unreachable(hop)
            return ["unreachable"] * len(messages)
        return self._read(hop, answer, len(messages)) or await self._send_one_by_one(hop, messages)

    async def _send_one_by_one(self, hop: str, messages: Sequence[bytes]) -> list[str]:
        answers: list[str] = []
        while len(answers) < len(messages) and "unreachable" not in answers:
            answers += await self.send(hop, [messages[len(answers)]])
        return answers + ["unreachable"] * (len(messages) - len(answers))

    async def _post(self, hop: str, body: bytes) -> Any:
        url = await self.endpoints.url_of(hop)
        if url is None:
            logger.warning("No URL is known for next hop %s", hop, extra={"peer_id": hop})
            return None
        if self._pool is None:  # a third of this service's import, which a router that has links is spared
            from peercore.pool.manager import PooledConnectionManager

            self._pool = PooledConnectionManager(compat="native")
        peer = self._peer(hop)
        if self._urls.get(peer) != url:
            self._pool.register_peer(peer, url, **_SETTINGS)
            self._urls[peer] = url
        return await self._pool.request_full(peer, "POST", PATH, data=body, headers=_HEADERS, allow_redirects=False)

    def _read(self, hop: str, answer: Any, count: int) -> list[str]:
        """Return what the hop says of each message: nothing, if it does not know several in one request."""
        results = None
        try:
            said = json.loads(answer.content)
            results = said["results"]
            self._together[self._peer(hop)] = max(1, min(int(said["together"]), MOST_TOGETHER))
        except (ValueError, TypeError, KeyError, OverflowError, RecursionError):  # a v1.2 node
            self._together.pop(self._peer(hop), None)
        if isinstance(results, list) and len(results) == count:
            return [answer_of(result) for result in results]
        return ["accepted" if answer.status == _OK else "declined"] if count == 1 else []

    async def close(self) -> None:
        """End the connections."""
        self._urls.clear()
        self._together.clear()
        if self._pool is not None:
            await self._pool.stop()


def warn_not_taken(hop: str, count: int, error: Exception) -> None:
    """Log that messages did not get to a next hop."""
    logger.warning(
        "Next hop %s did not take %d messages: %s",
        hop,
        count,
        str(error) or repr(error),
        extra={"peer_id": hop, "count": count},
    )


def answer_of(result: Any) -> str:
    """Return the answer that `HopForwarding.settle` takes, from what a native node says became of a message."""
    if not isinstance(result, str):
        return "declined"
    return "accepted_ex" if result in _TAKEN else "declined" if result in _LATER else "refused"
