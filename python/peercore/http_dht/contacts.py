"""Sends a DHT node's requests, and keeps its routing table up to date from their outcomes.

Nodes disappear, restart with new ids, and pass on stale contacts. A node named by others is therefore pinged before it
is queried, and one that does not respond is evicted. As in Kademlia, a newcomer never displaces a contact that still
responds. `Values` and the services make their requests through `Contacts`.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Callable, Coroutine, Iterable
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from typing import Any

from peercore.base.clock_offset import check_clock_offset
from peercore.base.task_group import TaskGroup
from peercore.base.waiting import end_task
from peercore.http_dht import wire
from peercore.http_dht.lookup import LATE_S, Found, look_up
from peercore.http_dht.records import MALFORMED
from peercore.http_dht.table import RoutingTable
from peercore.http_dht.types import K, NodeID, NodeInfo, naive, utc_now

_FRESH_S = 60.0
"""A contact that was seen within this time is not pinged to make room."""
_SKIP_SILENT_S = 60.0
"""How long an address is skipped after a timeout. Other nodes still name it, which would delay every lookup."""
_MAX_TASKS = 256
"""The limit on background tasks, since remote nodes can trigger them."""


class Contacts:
    """Sends a node's requests, and keeps its table by their outcome.

    `on_new` runs in the background for each contact that enters the table.
    """

    def __init__(self, table: RoutingTable, on_new: Callable[[NodeInfo], Coroutine[Any, Any, None]]) -> None:
        self.table = table
        self.listening: wire.Address | None = None
        """None while the node does not serve: it then tells nobody of itself, and does nothing in the background."""
        self.lost: deque[wire.Address] = deque(maxlen=K)
        """The most recently evicted addresses. They are kept for rejoining, since the outage may have been local."""
        self._silent: deque[tuple[wire.Address, float]] = deque(maxlen=3 * K)  # and until when it is skipped
        self._on_new = on_new
        self._tasks = TaskGroup()
        self._checking: set[str] = set()

    async def look_up(self, target: NodeID | bytes) -> list[Found]:
        """Return the nodes around an id, or around a key with their copies."""
        first = self.table.find_closest(target if isinstance(target, NodeID) else NodeID(target), 3 * K)
        return await look_up(target, first, self.ask, self._adopt)

    async def ask(self, node: NodeInfo, route: str, query: dict[str, str]) -> dict[str, Any] | None:
        """Return a node's response, or None. One that does not respond is evicted."""
        if node.node_id == self.table.node_id:
            return None
        address = node.host, node.port
        if not self._has(node):
            is_silent = any(each == address and time.monotonic() < until for each, until in self._silent)
            if is_silent or await self.ping(address) != node.node_id:  # only a ping's response says who sends it
                return None
        if route != "store":
            query = query | await self._introduction(address, "sender_id", "sender_host", "sender_port")
        response = await self._get(address, route, query)
        if response is not None and self._has(node):
            self.note(node)
        return response

    async def ping(self, address: wire.Address, introduce: bool = True) -> NodeID | None:
        """Return the id of the node at an address, which becomes a contact; or None."""
        query = await self._introduction(address, "node_id", "host", "port") if introduce else {}
        response = await self._get(address, "ping", query)
        try:
            node = NodeInfo(NodeID.from_hex((response or {})["node_id"]), *address)
        except MALFORMED:
            return None
        with suppress(*MALFORMED):
            offset = naive(datetime.fromisoformat((response or {})["timestamp"])) - utc_now()
            check_clock_offset(f"the DHT node {node.endpoint}", offset.total_seconds())
        self._evict(address, keep=node.node_id)
        self.note(node)
        return node.node_id

    def note(self, node: NodeInfo) -> None:
        """Add or refresh a node that was seen alive. It displaces a contact only if that contact fails a ping."""
        if node.distance_to(self.table.node_id) == 0:
            return
        known = self.table.get_node(node.node_id)
        if known and known.endpoint == node.endpoint:
            self.table.add_node(replace(known, last_seen=utc_now()))
        elif known:  # the same id at a different address
            self._check(known, node)
        elif self.table.add_node(node):
            if len(self._at((node.host, node.port))) > 1:  # it has restarted with another id
                self._check(node, None)
            self._spawn(self._on_new(node))
        elif bucket := self.table.get_bucket_for_node(node.node_id):  # the bucket is full
            oldest = bucket.nodes[-1]
            if oldest.last_seen is None or (utc_now() - naive(oldest.last_seen)).total_seconds() > _FRESH_S:
                self._check(oldest, node)

    async def ping_all(self, addresses: Iterable[wire.Address]) -> bool:
        """Return whether another node has answered."""
        found = await asyncio.gather(*map(self.ping, set(addresses)))
        return any(each and each != self.table.node_id for each in found)

    async def refresh(self, everything: bool) -> None:
        """Look up this node's id, and a random id in each empty bucket.

        With `everything`, do so for all buckets, and ping every contact.
        """
        own = self.table.node_id
        await self.look_up(own)
        for bucket in self.table.buckets:
            if everything:
                await self.ping_all((node.host, node.port) for node in bucket.nodes)
            if bucket.min_distance and (everything or not bucket.nodes):
                bit = 1 << bucket.min_distance
                await self.look_up(NodeID(own.int ^ bit ^ NodeID().int % bit))  # a random id at this bucket's distance

    async def stop(self) -> None:
        """End the background work."""
        self.listening = None
        await asyncio.gather(*map(end_task, list(self._tasks)))

    def _check(self, contact: NodeInfo, replacement: NodeInfo | None) -> None:
        """Ping a contact in the background, and add `replacement` if it is gone."""

        async def check() -> None:
            # Two nodes that know each other by other names would otherwise check each other without end.
            await self.ping((contact.host, contact.port), introduce=False)
            if replacement and not self._has(contact):
                self.note(replacement)

        if contact.endpoint not in self._checking and (task := self._spawn(check())):
            self._checking.add(contact.endpoint)
            task.add_done_callback(lambda _: self._checking.discard(contact.endpoint))

    async def _get(self, address: wire.Address, route: str, query: wire.Query) -> dict[str, Any] | None:
        """Make a request. If the address is unreachable, evict its contacts and return None."""
        began = time.monotonic()
        try:
            return await wire.get(address, route, query)
        except wire.Unreachable as error:
            wire.logger.debug("No response from %s", error)
            if time.monotonic() - began > LATE_S:
                self._silent.append((address, time.monotonic() + _SKIP_SILENT_S))
            if self._evict(address) and address not in self.lost:
                self.lost.append(address)
            return None

    async def _introduction(self, peer: wire.Address, *names: str) -> dict[str, str]:
        """Return this node's id, host and port as query parameters with the given names, if it is listening."""
        if (own := self.listening) is None:
            return {}
        values = self.table.node_id.hex, await wire.own_host(own[0], peer), str(own[1])
        return dict(zip(names, values, strict=True))

    def _has(self, node: NodeInfo) -> bool:
        known = self.table.get_node(node.node_id)
        return known is not None and known.endpoint == node.endpoint

    def _at(self, address: wire.Address) -> list[NodeID]:
        return [node.node_id for node in self.table.get_all_nodes() if (node.host, node.port) == address]

    def _evict(self, address: wire.Address, keep: NodeID | None = None) -> bool:
        """Remove all contacts at an address except `keep`, and return whether any was removed."""
        return sum(self.table.remove_node(each) for each in self._at(address) if each != keep) > 0

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None] | None:
        if self.listening is None or len(self._tasks) >= _MAX_TASKS:
            work.close()
            return None
        return self._tasks.spawn(work)

    def _adopt(self, task: asyncio.Task[Any]) -> None:
        """Keep a finished lookup's open request running, so that its timeout still evicts the node."""
        self._tasks.keep(task)
        if self.listening is None:
            task.cancel()
