"""The connectivity checks of ``doctor``, which time a link's handshake and round trip.

`try_link` connects two nodes within this process. `visit` connects to a running node, for ``--node``.
"""

from __future__ import annotations

import asyncio
import contextlib
import statistics
import time
from collections.abc import Awaitable, Callable
from typing import Any

from peercore import Identity, Node
from peercore.node.errors import RequestFailed

_REQUESTS = 20
_TIMEOUT_S = 10.0
_CIPHER = "Noise_XX_25519_AESGCM_SHA256"


def try_link() -> str:
    """Send requests over a loopback link, and return a summary of the timings. Errors propagate."""
    return asyncio.run(asyncio.wait_for(_try_link(), _TIMEOUT_S))


def visit(
    address: str, identity: Identity, network_key: bytes | None = None
) -> tuple[str, dict[str, float | None] | None]:
    """Connect to the node at `address`, and return a summary with its peer id and the timings. Errors propagate.

    Also returns that node's own links as `Node.links` has them; None if it does not show its status to `identity`.
    """
    return asyncio.run(asyncio.wait_for(_visit(address, Node(identity, None, network_key=network_key)), _TIMEOUT_S))


async def _try_link() -> str:
    async def echo(peer_id: str) -> None:
        if await client.request(peer_id, "echo", peer_id) != peer_id:
            raise ConnectionError("the echo response differs from the request")

    async with Node(Identity.create()) as server, Node(Identity.create(), None) as client:
        server.on("echo", lambda message: message.payload)
        _, times = await _timed(client.dial(server.addresses[0], server.peer_id), echo)
        return f"{server.addresses[0]}: {times}"


async def _visit(address: str, own: Node) -> tuple[str, dict[str, float | None] | None]:
    async def ask(peer_id: str, message_type: str = "ping") -> Any:
        with contextlib.suppress(RequestFailed):  # an error response also proves that the link works
            return await own.request(peer_id, message_type)

    async with own:
        peer_id, times = await _timed(own.dial(address), ask)
        return f"{peer_id}: {times}", _links_in(await ask(peer_id, "status"), own.peer_id)


async def _timed(dial: Awaitable[str], ask: Callable[[str], Awaitable[Any]]) -> tuple[str, str]:
    """Return the peer's id, and a summary of the connection time and the median round trip."""
    begun = time.perf_counter()
    peer_id = await dial
    linked = time.perf_counter()
    times = []
    for _ in range(_REQUESTS):
        start = time.perf_counter()
        await ask(peer_id)
        times.append(time.perf_counter() - start)
    median = statistics.median(times)
    return peer_id, f"{_CIPHER}, linked in {1e3 * (linked - begun):.1f} ms, round trip {1e6 * median:.0f} µs"


def _links_in(health: Any, visitor: str) -> dict[str, float | None] | None:
    """Return the links that a node's `Monitor.health` names, but for the visitor's. The response is untrusted."""
    try:
        nodes = [each for each in health["components"].values() if each["component"] == "node"]
        links = {str(peer): took for each in nodes for peer, took in each["figures"]["links"].items()}
        return {peer: None if took is None else float(took) for peer, took in links.items() if peer != visitor}
    except LookupError, TypeError, AttributeError, ValueError, OverflowError:
        return None
