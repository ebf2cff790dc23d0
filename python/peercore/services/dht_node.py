"""v1.2's `services.dht_node`: a Kademlia node over HTTP. New programs use `peercore.dht`.

A distributed hash table (DHT) stores each value on the nodes whose ids are closest to its key. This module has the
public classes and the handlers of the HTTP routes. ``peercore.http_dht`` does the lookups, storage and replication. A
*contact* is another node in the routing table, and a *seed* is a bootstrap node.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import timedelta
from pathlib import Path
from typing import Any

from peercore.base import life_cycle
from peercore.base.paths import user_path
from peercore.base.waiting import end_task
from peercore.http_dht import files, records, wire
from peercore.http_dht.lookup import look_up
from peercore.http_dht.store import OWN
from peercore.http_dht.table import KBucket, RoutingTable
from peercore.http_dht.types import (
    ALPHA,
    EXPIRATION_TIME,
    KEY_SIZE,
    K,
    NodeID,
    NodeInfo,
    ValueEntry,
    endpoint_of,
    naive,
    utc_now,
)
from peercore.http_dht.values import REPLICATION_FACTOR, Values
from peercore.http_dht.wire import logger

__all__ = [
    "ALPHA",
    "BUCKET_REFRESH_INTERVAL",
    "EXPIRATION_TIME",
    "KEY_SIZE",
    "REPLICATION_FACTOR",
    "DHTClient",
    "DHTNode",
    "K",
    "KBucket",
    "NodeID",
    "NodeInfo",
    "RoutingTable",
    "ValueEntry",
    "create_dht_node",
    "get_dht_node",
    "logger",
]

BUCKET_REFRESH_INTERVAL = 3600
"""Seconds between rounds of checking contacts and republishing values."""

_REJOIN_S = 5.0
"""The seconds between attempts to rejoin the network, while the node has no contacts."""
_node_instances: dict[str, DHTNode] = {}


class DHTNode:
    """A DHT node that stores values, and serves the HTTP routes under ``/dht/``.

    A node that is not started works as a client. It can then send requests, but serves none.

    Parameters
    ----------
    host, port
        The address to listen on. With port 0, `start` stores the chosen port in the attribute ``port``.
    node_id
        The default is a random id. A node that starts with its earlier id loads the values and contacts that it saved.
    bootstrap_nodes
        The nodes through which to join the network, each as ``{"host": …, "port": …}``.
    data_dir
        The folder in which the node saves its values and contacts. The default is ``data/dht``.
    """

    def __init__(
        self,
        host: str = "0.0.0.0",
        port: int = 0,
        node_id: NodeID | None = None,
        bootstrap_nodes: list[dict[str, Any]] | None = None,
        data_dir: str | os.PathLike[str] | None = None,
    ) -> None:
        self.host = host
        self.port = port
        self.node_id = node_id or NodeID()
        self.bootstrap_nodes = bootstrap_nodes or []
        self.data_dir = Path(user_path("data_dir", data_dir or "data/dht"))
        self._values = Values(RoutingTable(self.node_id))
        self._store = self._values.store
        self._contacts = self._values.contacts
        self._seeds: list[wire.Address] = []
        self._started = False
        self._started_at: float | None = None
        self._lifecycle = asyncio.Lock()
        # The maintenance task and the function that stops the HTTP server, while the node is started.
        self._running: tuple[asyncio.Task[None], Callable[[], Awaitable[None]]] | None = None

    @property
    def endpoint(self) -> str:
        """The node's URL, as ``http://host:port``."""
        return endpoint_of(self.host, self.port)

    @property
    def routing_table(self) -> RoutingTable:
        """The table of the other nodes that this node knows."""
        return self._contacts.table

    @routing_table.setter
    def routing_table(self, table: RoutingTable) -> None:
        self._contacts.table = table

    @property
    def storage(self) -> dict[bytes, ValueEntry]:
        """The values that this node stores, by key."""
        return self._store.entries

    @storage.setter
    def storage(self, entries: dict[bytes, ValueEntry]) -> None:
        self._store.entries = entries

    async def start(self) -> None:
        """Start to listen, load the saved values and contacts, and join the network.

        The node joins through its bootstrap nodes and its saved contacts. A second call does nothing.

        Raises
        ------
        OSError
            The node cannot listen on its address.
        """
        async with self._lifecycle:
            if self._started:
                return
            routes = {
                "ping": self._on_ping,
                "store": self._on_store,
                "find_node": self._on_find_node,
                "find_value": self._on_find_value,
                "stats": lambda *_: self.get_stats(),
                "nodes": lambda *_: _listed(self.routing_table.get_all_nodes()),
            }
            self.port, stop_server = await wire.serve((self.host, self.port), routes)
            files.load(self._file(), {"storage": self._load_entry, "nodes": self._load_contact}, logger)
            self._contacts.listening = self.host, self.port
            self._started_at = time.monotonic()
            self._started = True
            self._running = asyncio.create_task(self._maintain()), stop_server
        try:
            await self._bootstrap()
        except asyncio.CancelledError:  # as by a timeout: the caller will not stop what did not start
            await self.stop()
            raise

    async def stop(self) -> None:
        """Stop serving, and save the values and contacts. The call does nothing if the node is not started."""
        async with self._lifecycle:
            if self._running is None:
                return
            maintenance, stop_server = self._running
            self._running = None
            self._started = False
            try:
                await asyncio.gather(end_task(maintenance), self._contacts.stop(), stop_server())
            finally:
                self._store.sweep()
                storage = {key.hex(): entry.to_dict() for key, entry in self.storage.items()}
                files.save(self._file(), {"storage": storage} | _listed(self.routing_table.get_all_nodes()), logger)

    __aenter__ = life_cycle.enter
    __aexit__ = life_cycle.leave

    async def ping(self, node: NodeInfo) -> bool:
        """Return whether any node responds at the address of `node`.

        A node that responds becomes a contact. If nothing responds, the contact with that address is removed.
        """
        return await self._contacts.ping((node.host, node.port)) is not None

    async def store(self, key: bytes, value: bytes, publisher_id: NodeID | None = None) -> bool:
        """Store a value on this node and on the three nodes that are closest to the key.

        While the node is started, it renews the value every hour.

        The key and the value must not be empty, and may have 4,057 bytes together. Otherwise they cannot be sent, so
        only this node stores the value, and the result is False.

        Returns
        -------
        bool
            Whether at least three nodes have the value, including this one. In a smaller network, every node must have
            it. The result is also False if the key holds a record that someone else has signed.

        Raises
        ------
        TypeError
            The key or the value is not bytes.
        """
        entry = ValueEntry(_checked("key", key), _checked("value", value), publisher_id=publisher_id or self.node_id)
        if key and value and len(key) + len(value) <= wire.MAX_STORE_BYTES:
            return await self._values.publish(entry)
        sizes = len(key), len(value), wire.MAX_STORE_BYTES
        logger.warning(
            "Cannot send a key of %d and a value of %d bytes: neither may be empty, and their combined limit is %d",
            *sizes,
        )
        self._store.put(entry, OWN)
        return False

    async def find_node(self, target_id: NodeID) -> list[NodeInfo]:
        """Return up to 20 other nodes that are closest to an id and that respond, the closest first."""
        return [each.node for each in (await self._contacts.look_up(target_id))[:K]]

    async def find_value(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None if no node has it.

        If this node has a copy, the method returns it without asking the network. Otherwise it returns the newest copy
        in the network.
        """
        own = self.get_local_value(key := _checked("key", key))
        return own if own is not None else records.best(key, await self._values.copies(key))

    def get_local_value(self, key: bytes) -> bytes | None:
        """Return this node's copy of a value, or None if it has none."""
        entry = self._store.get(key)
        return entry.value if entry else None

    def get_stats(self) -> dict[str, Any]:
        """Return the statistics that the route ``/dht/stats`` serves. ``uptime_seconds`` is None until `start`."""
        return {
            "node_id": self.node_id.hex,
            "endpoint": self.endpoint,
            "started": self._started,
            "uptime_seconds": self._started_at and time.monotonic() - self._started_at,
            "routing_table": self.routing_table.get_stats(),
            "storage_entries": len(self.storage),
            "bootstrap_nodes": len(self.bootstrap_nodes),
        }

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.node_id} at {self.endpoint} started={self._started}>"

    async def _bootstrap(self) -> bool:
        """Join the network. Return whether a seed has answered."""
        self._seeds = wire.read_seeds(self.bootstrap_nodes)
        answered = await asyncio.gather(*map(self._ping_seed, set(self._seeds)))
        await self._contacts.refresh(everything=False)
        return any(answered)

    async def _ping_seed(self, seed: wire.Address) -> bool:
        found = await self._contacts.ping(seed)
        if found is None:
            logger.warning("No DHT node responds at the seed %s, port %d. It will be tried again.", *seed)
        return found is not None and found != self.node_id

    async def _maintain(self) -> None:
        """Refresh the contacts and republish the values periodically. Rejoin sooner if no contact is left."""
        due = time.monotonic() + BUCKET_REFRESH_INTERVAL
        while True:
            await asyncio.sleep(min(_REJOIN_S, BUCKET_REFRESH_INTERVAL))
            try:
                is_due = time.monotonic() >= due
                is_alone = not self.routing_table.find_closest(self.node_id, 1)
                if is_due or is_alone:  # the seeds also heal a partition
                    await self._contacts.ping_all([*self._seeds, *self._contacts.lost])
                    await self._contacts.refresh(everything=is_due)
                if is_due:
                    due = time.monotonic() + BUCKET_REFRESH_INTERVAL
                    await self._values.republish()
            except Exception:
                logger.exception("The maintenance of %r has failed", self)

    def _file(self) -> Path:
        return self.data_dir / f"node_{self.node_id.hex[:16]}.json"

    def _load_entry(self, saved: dict[str, Any]) -> None:
        entry = ValueEntry.from_dict(saved)
        entry.timestamp = naive(entry.timestamp)
        if not entry.is_expired() and self._store.get(entry.key) is None:
            # The file has no addresses, so the publisher stands in for the source.
            self._store.put(entry, OWN if entry.publisher_id == self.node_id else str(entry.publisher_id))

    def _load_contact(self, saved: dict[str, Any]) -> None:
        node = NodeInfo.from_dict(saved)
        with suppress(ValueError):  # v1.2 saves whatever it was told
            self.routing_table.add_node(wire.read_contact(node.node_id.hex, node.host, node.port, "127.0.0.1"))

    def _meet(self, query: wire.Query, source: str, id_name: str, host_name: str, port_name: str) -> None:
        """Note a request's sender as a contact, unless it is a client without a port.

        `source` is the address that the request came from. The other arguments name the route's query parameters.
        """
        if query.get(id_name) and query.get(port_name, "0") not in ("0", ""):
            self._contacts.note(wire.read_contact(query[id_name], query.get(host_name), query[port_name], source))

    def _on_ping(self, query: wire.Query, source: str) -> dict[str, Any]:
        self._meet(query, source, "node_id", "host", "port")
        return {"status": "ok", "node_id": self.node_id.hex, "timestamp": utc_now().isoformat()}

    def _on_store(self, query: wire.Query, source: str) -> dict[str, Any]:
        entry = ValueEntry(_hex(query, "key"), _hex(query, "value"))
        if query.get("publisher_id"):
            entry.publisher_id = NodeID(_hex(query, "publisher_id"))
        if "copy" in query:  # a replica of an earlier value; the parameter is its remaining lifetime in seconds
            if self._store.get(entry.key):
                return {"status": "stored", "key": query["key"]}
            left = min(max(int(query["copy"]), 0), EXPIRATION_TIME)
            entry.expiration = entry.timestamp + timedelta(seconds=left)
            entry.timestamp -= timedelta(seconds=EXPIRATION_TIME - left)
        if not self._store.put(entry, source):
            raise ValueError("the key has a signed record or a page of peers, which this value cannot replace")
        return {"status": "stored", "key": query["key"]}

    def _on_find_node(self, query: wire.Query, source: str) -> dict[str, Any]:
        target = NodeID(_hex(query, "target_id"))
        self._meet(query, source, "sender_id", "sender_host", "sender_port")
        return _listed(self.routing_table.find_closest(target))

    def _on_find_value(self, query: wire.Query, source: str) -> dict[str, Any]:
        key = _hex(query, "key")
        self._meet(query, source, "sender_id", "sender_host", "sender_port")
        if entry := self._store.get(key):
            fields = entry.to_dict()
            return {name: fields[name] for name in ("value", "publisher_id", "timestamp")}
        return _listed(self.routing_table.find_closest(NodeID(key)))


class DHTClient:
    """Reads values from the DHT without joining it.

    Parameters
    ----------
    bootstrap_nodes
        The nodes to ask first, each as ``{"host": …, "port": …}``.
    """

    def __init__(self, bootstrap_nodes: list[dict[str, Any]]) -> None:
        self.bootstrap_nodes = bootstrap_nodes
        self._nodes: list[NodeInfo] = []

    async def connect(self) -> bool:
        """Contact the bootstrap nodes, and return whether any of them responds."""

        async def identify(address: wire.Address) -> NodeInfo | None:
            with suppress(wire.Unreachable, *records.MALFORMED):
                return NodeInfo(NodeID.from_hex((await wire.get(address, "stats", {}) or {})["node_id"]), *address)
            return None

        self._nodes = list(filter(None, await asyncio.gather(*map(identify, wire.read_seeds(self.bootstrap_nodes)))))
        return bool(self._nodes)

    async def get(self, key: bytes) -> bytes | None:
        """Return the newest value of a key in the network, or None if there is none. Call `connect` first."""

        async def ask(node: NodeInfo, route: str, query: wire.Query) -> dict[str, Any] | None:
            with suppress(wire.Unreachable):
                return await wire.get((node.host, node.port), route, query)
            return None

        found = await look_up(key := _checked("key", key), self._nodes, ask, asyncio.Task.cancel)
        return records.best(key, [each.entry for each in found if each.entry])

    def __repr__(self) -> str:
        return f"<{type(self).__name__} nodes={len(self._nodes)}>"


def create_dht_node(
    host: str = "0.0.0.0",
    port: int = 0,
    node_id: NodeID | None = None,
    bootstrap_nodes: list[dict[str, Any]] | None = None,
) -> DHTNode:
    """Return a new `DHTNode`, which you still have to start. `get_dht_node` finds it later."""
    node = DHTNode(host, port, node_id, bootstrap_nodes)
    _node_instances[node.node_id.hex] = node
    return node


def get_dht_node(node_id: str | None = None) -> DHTNode | None:
    """Return a node that `create_dht_node` has created, or None if there is no such node.

    `node_id` is the node's id in hex. Without it, the function returns the first node that was created.
    """
    return _node_instances.get(node_id) if node_id else next(iter(_node_instances.values()), None)


def _listed(nodes: list[NodeInfo]) -> dict[str, Any]:
    return {"nodes": [node.to_dict() for node in nodes]}


def _checked(name: str, data: object) -> bytes:
    if not isinstance(data, (bytes, bytearray, memoryview)):
        raise TypeError(f"{name} must be bytes, got {type(data).__name__}; encode a string first")
    return bytes(data)


def _hex(query: wire.Query, name: str) -> bytes:
    """Decode a query parameter from hex. An empty parameter raises KeyError, like a missing one."""
    try:
        data = bytes.fromhex(query[name])
    except ValueError:
        raise ValueError(f"{name} must be pairs of hex digits, got {query[name]!r:.80}") from None
    if not data:
        raise KeyError(name)
    return data
