"""v1.2's `services.dht_node`: a Kademlia node over HTTP. New programs use `peercore.dht`."""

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
"""Between the attempts of a node that has no contact."""
_node_instances: dict[str, DHTNode] = {}


class DHTNode:
    """A node that holds values and serves ``/dht/…``. Until it is started it works as a client.

    Parameters
    ----------
    host, port
        Where it listens. `start` sets `port` to the real one.
    node_id
        Random by default. With the same id a node finds the values and contacts that it has saved.
    bootstrap_nodes
        Seeds, as ``{"host": …, "port": …}``.
    data_dir
        The folder of its file; by default ``data/dht``.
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
        self._store, self._contacts = self._values.store, self._values.contacts
        self._seeds: list[wire.Address] = []
        self._started = False
        self._started_at: float | None = None
        self._lifecycle = asyncio.Lock()
        self._running: tuple[asyncio.Task[None], Callable[[], Awaitable[None]]] | None = None

    @property
    def endpoint(self) -> str:
        """``http://host:port``"""
        return endpoint_of(self.host, self.port)

    @property
    def routing_table(self) -> RoutingTable:
        """Its contacts."""
        return self._contacts.table

    @routing_table.setter
    def routing_table(self, table: RoutingTable) -> None:
        self._contacts.table = table

    @property
    def storage(self) -> dict[bytes, ValueEntry]:
        """The values that it holds, by key."""
        return self._store.entries

    @storage.setter
    def storage(self, entries: dict[bytes, ValueEntry]) -> None:
        self._store.entries = entries

    async def start(self) -> None:
        """Listen, read the file, and join through seeds and saved contacts. Raises OSError if it cannot listen."""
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
            self._started, self._started_at = True, time.monotonic()
            self._running = asyncio.create_task(self._maintain()), stop_server
        try:
            await self._bootstrap()
        except asyncio.CancelledError:  # as by a timeout: the caller will not stop what did not start
            await self.stop()
            raise

    async def stop(self) -> None:
        """Stop serving, and save the values and contacts. Does nothing unless it is started."""
        async with self._lifecycle:
            if self._running is None:
                return
            (maintenance, stop_server), self._running, self._started = self._running, None, False
            try:
                await asyncio.gather(end_task(maintenance), self._contacts.stop(), stop_server())
            finally:
                self._store.sweep()
                storage = {key.hex(): entry.to_dict() for key, entry in self.storage.items()}
                files.save(self._file(), {"storage": storage} | _listed(self.routing_table.get_all_nodes()), logger)

    __aenter__ = life_cycle.enter
    __aexit__ = life_cycle.leave

    async def ping(self, node: NodeInfo) -> bool:
        """Return whether a node answers at that address. If so it becomes a contact, and otherwise it is evicted."""
        return await self._contacts.ping((node.host, node.port)) is not None

    async def store(self, key: bytes, value: bytes, publisher_id: NodeID | None = None) -> bool:
        """Store a value here and on the three nodes closest to the key, and renew it hourly.

        Returns
        -------
        bool
            Whether there are three copies, or one on every node if there are fewer. False also if the key has
            another's signed record, and for what the wire cannot carry: an empty key or value, or more than 4,057
            bytes of both. That is kept on this node only.

        Raises
        ------
        TypeError
            Unless key and value are bytes.
        """
        entry = ValueEntry(_checked("key", key), _checked("value", value), publisher_id=publisher_id or self.node_id)
        if key and value and len(key) + len(value) <= wire.MAX_STORE_BYTES:
            return await self._values.publish(entry)
        sizes = len(key), len(value), wire.MAX_STORE_BYTES
        logger.warning("Cannot send a key of %d and a value of %d bytes: each needs 1, and both may have %d", *sizes)
        self._store.put(entry, OWN)
        return False

    async def find_node(self, target_id: NodeID) -> list[NodeInfo]:
        """Return the 20 other nodes closest to an id that answer, the closest first."""
        return [each.node for each in (await self._contacts.look_up(target_id))[:K]]

    async def find_value(self, key: bytes) -> bytes | None:
        """Return the own copy of a value, or else the newest in the network, or None."""
        own = self.get_local_value(key := _checked("key", key))
        return own if own is not None else records.best(key, await self._values.copies(key))

    def get_local_value(self, key: bytes) -> bytes | None:
        """Return the own copy of a value, or None."""
        entry = self._store.get(key)
        return entry.value if entry else None

    def get_stats(self) -> dict[str, Any]:
        """Return what ``/dht/stats`` shows. ``uptime_seconds`` is None before the first start."""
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
        due = time.monotonic() + BUCKET_REFRESH_INTERVAL
        while True:
            await asyncio.sleep(min(_REJOIN_S, BUCKET_REFRESH_INTERVAL))
            try:
                is_due, is_alone = time.monotonic() >= due, not self.routing_table.find_closest(self.node_id, 1)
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
        if query.get(id_name) and query.get(port_name, "0") not in ("0", ""):
            self._contacts.note(wire.read_contact(query[id_name], query.get(host_name), query[port_name], source))

    def _on_ping(self, query: wire.Query, source: str) -> dict[str, Any]:
        self._meet(query, source, "node_id", "host", "port")
        return {"status": "ok", "node_id": self.node_id.hex, "timestamp": utc_now().isoformat()}

    def _on_store(self, query: wire.Query, source: str) -> dict[str, Any]:
        entry = ValueEntry(_hex(query, "key"), _hex(query, "value"))
        if query.get("publisher_id"):
            entry.publisher_id = NodeID(_hex(query, "publisher_id"))
        if "copy" in query:  # of a value that was published earlier, with the seconds that it has left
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
    """Reads values without joining. `bootstrap_nodes` are seeds, as ``{"host": …, "port": …}``."""

    def __init__(self, bootstrap_nodes: list[dict[str, Any]]) -> None:
        self.bootstrap_nodes = bootstrap_nodes
        self._nodes: list[NodeInfo] = []

    async def connect(self) -> bool:
        """Return whether a seed answers."""

        async def identify(address: wire.Address) -> NodeInfo | None:
            with suppress(wire.Unreachable, *records.MALFORMED):
                return NodeInfo(NodeID.from_hex((await wire.get(address, "stats", {}) or {})["node_id"]), *address)
            return None

        self._nodes = list(filter(None, await asyncio.gather(*map(identify, wire.read_seeds(self.bootstrap_nodes)))))
        return bool(self._nodes)

    async def get(self, key: bytes) -> bytes | None:
        """Return the newest value in the network, or None. Call `connect` first."""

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
    """Return a new node, not started, which `get_dht_node` finds."""
    node = DHTNode(host, port, node_id, bootstrap_nodes)
    _node_instances[node.node_id.hex] = node
    return node


def get_dht_node(node_id: str | None = None) -> DHTNode | None:
    """Return the node from `create_dht_node` with this hex id, or the first without one; None if there is none."""
    return _node_instances.get(node_id) if node_id else next(iter(_node_instances.values()), None)


def _listed(nodes: list[NodeInfo]) -> dict[str, Any]:
    return {"nodes": [node.to_dict() for node in nodes]}


def _checked(name: str, data: object) -> bytes:
    if not isinstance(data, (bytes, bytearray, memoryview)):
        raise TypeError(f"{name} must be bytes, got {type(data).__name__}; encode a text first")
    return bytes(data)


def _hex(query: wire.Query, name: str) -> bytes:
    try:
        data = bytes.fromhex(query[name])
    except ValueError:
        raise ValueError(f"{name} must be pairs of hex digits, got {query[name]!r:.80}") from None
    if not data:
        raise KeyError(name)
    return data
