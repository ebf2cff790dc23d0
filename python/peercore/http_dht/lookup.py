"""Kademlia's iterative lookup, which finds the nodes closest to an id by asking ever closer nodes.

The native ``DhtLookup`` decides whom to ask next and when to stop, but performs no I/O. This module makes the requests
concurrently for `Contacts`, and reports each as answered, failed or late, so one slow node cannot stall the lookup.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from typing import Any, NamedTuple

from peercore import _core
from peercore.http_dht.records import MALFORMED
from peercore.http_dht.types import NodeID, NodeInfo, ValueEntry, naive, padded, utc_now, value_from_dict
from peercore.http_dht.wire import read_contacts

LATE_S = 1.5
"""After this time a node is passed over, provided that another has answered."""

Ask = Callable[[NodeInfo, str, dict[str, str]], Awaitable[dict[str, Any] | None]]
"""Sends a route and a query to a node; returns the response, or None."""


class Found(NamedTuple):
    """A node that has answered, and its copy of the value."""

    node: NodeInfo
    entry: ValueEntry | None


async def look_up(
    target: NodeID | bytes, first: Iterable[NodeInfo], ask: Ask, on_late: Callable[[asyncio.Task[Any]], object]
) -> list[Found]:
    """Return the nodes that responded, closest to `target` first. They include the network's K closest.

    The search starts at the nodes in `first`. If `target` is a key (bytes), each node's copy of the value is fetched
    too. `on_late` takes over each request that is still open at the end.
    """
    place = target if isinstance(target, NodeID) else NodeID(target)
    lookup = _core.DhtLookup(padded(place))
    loop = asyncio.get_running_loop()

    # The native lookup identifies a candidate by (node id, endpoint number). `numbers` assigns those numbers.
    numbers: dict[str, int] = {}
    nodes: dict[tuple[bytes, int], NodeInfo] = {}
    requests: dict[asyncio.Task[tuple[Found, list[NodeInfo]] | None], tuple[bytes, int]] = {}
    deadlines: dict[tuple[bytes, int], float] = {}
    found: dict[NodeID, Found] = {}  # by id, since a node may be known under two endpoints

    def add(named: Iterable[NodeInfo]) -> None:
        for node in named:
            candidate = padded(node.node_id), numbers.setdefault(node.endpoint, len(numbers))
            nodes.setdefault(candidate, node)
            lookup.add(candidate)

    async def visit(node: NodeInfo) -> tuple[Found, list[NodeInfo]] | None:
        response = entry = None
        if isinstance(target, bytes):
            response = await ask(node, "find_value", {"key": target.hex()})
            if response is None:
                return None
            entry = _read_entry(target, response)
        if response is None or "value" in response:  # a node that has the value names no others
            response = await ask(node, "find_node", {"target_id": padded(place).hex()})
        return None if response is None else (Found(node, entry), read_contacts(response, node.host))

    add(first)
    try:
        while True:
            while candidate := lookup.next():
                requests[loop.create_task(visit(nodes[candidate]))] = candidate
                deadlines[candidate] = loop.time() + LATE_S
            if lookup.done():
                return sorted(found.values(), key=lambda each: each.node.distance_to(place))
            timeout = min(deadlines.values()) - loop.time() if deadlines else None
            done, _ = await asyncio.wait(requests, timeout=timeout, return_when=asyncio.FIRST_COMPLETED)
            for request in done:
                deadlines.pop(candidate := requests.pop(request), None)
                if result := request.result():
                    lookup.answered(candidate)
                    found.setdefault(result[0].node.node_id, result[0])
                    add(result[1])
                else:
                    lookup.failed(candidate)
            if not done:  # one at a time: after a stall of this loop, the others' responses may be waiting
                late = next(iter(deadlines))
                del deadlines[late]
                lookup.late(late)
    finally:
        for request in requests:
            on_late(request)


def _read_entry(key: bytes, response: dict[str, Any]) -> ValueEntry | None:
    """Return the value in a response, or None. Its timestamp is capped at now, because the newest copy wins."""
    with suppress(*MALFORMED):
        _, value, timestamp, publisher = value_from_dict(response | {"key": ""})
        return ValueEntry(key, value, min(naive(timestamp), utc_now()), publisher)
    return None
