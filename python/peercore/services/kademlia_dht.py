"""v1.2's `services.kademlia_dht`: finds peers by id or by capability, through a `DHTNode`.

New programs should use `peercore.discovery`.

A distributed hash table (DHT) can only look up exact keys. Each peer's *record* is stored under a key derived from its
id. To allow a search by capability, the id is also added to one of that capability's *pages*, which are lists of peer
ids under well-known keys. ``peercore.http_dht.records`` defines both formats.
"""

from __future__ import annotations

import asyncio
import base64
import json
import os
import random
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from peercore.base.logs import get_logger
from peercore.base.options import check_seconds
from peercore.base.paths import user_path
from peercore.base.waiting import end_task
from peercore.http_dht import files, records, wire
from peercore.http_dht.callbacks import notify
from peercore.http_dht.types import ValueEntry, naive, read_time, utc_now
from peercore.identity import Identity
from peercore.registry.key_manager import signing_identity
from peercore.services.dht_node import DHTNode, K, NodeID, NodeInfo

__all__ = ["DHTNode", "DHTRegistry", "K", "NodeID", "NodeInfo", "PeerInfo", "create_dht_registry", "logger"]

logger = get_logger("services.kademlia_dht")

_EVERYBODY = ""
"""The capability that every peer is listed under."""
_MAX_CACHED = 10_000
_MAX_PARALLEL_LOOKUPS = 16


@dataclass
class PeerInfo:
    """The record that describes a peer. ``last_seen`` defaults to the current time."""

    peer_id: str
    endpoint: str
    public_key: str
    capabilities: list[str] = field(default_factory=list)
    last_seen: datetime | None = None
    metadata: dict[str, Any] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.last_seen = self.last_seen or datetime.now(UTC)

    def to_dict(self) -> dict[str, Any]:
        """Return the record as the dict that is stored in the DHT."""
        return asdict(self) | {"last_seen": self.last_seen and self.last_seen.isoformat()}

    @classmethod
    def from_dict(cls, data: dict[str, Any]) -> PeerInfo:
        """Create a record from a dict such as `to_dict` returns. Unknown keys are ignored."""
        optional = data.get("capabilities", []), read_time(data.get("last_seen")), data.get("metadata", {})
        return cls(data["peer_id"], data["endpoint"], data["public_key"], *optional)

    def is_stale(self, timeout_seconds: float = 3600) -> bool:
        """Return whether the peer was last seen more than `timeout_seconds` ago."""
        return self.last_seen is None or (utc_now() - naive(self.last_seen)).total_seconds() > timeout_seconds


class DHTRegistry:
    """Publishes the records of peers in the DHT, and finds them by id or by capability.

    A method that fails returns False, None or an empty list instead of raising an exception. The methods that use the
    network also return those results while the registry is not started.

    Parameters
    ----------
    entity_id
        This peer's id. The id of its DHT node is the SHA-1 of this text.
    keypair
        The key that signs this peer's record. Only a record that is signed with the same key can replace a signed
        record. Pass an `Identity`, an Ed25519 private key, or an object that has such a key as ``private_key``.
    listen_port
        The port on which the node listens, on all IPv4 addresses. With 0, the system chooses a free port.
    bootstrap_nodes
        The nodes through which to join the network, each as ``(host, port)``.
    refresh_interval
        The seconds between renewals of this peer's record.
    data_dir
        The folder of the registry's files. The default is ``data/dht_registry``.
    """

    DEFAULT_REFRESH_INTERVAL = 600
    DEFAULT_TTL = 3600
    PEER_KEY_PREFIX = "peer:"
    CAPABILITY_KEY_PREFIX = "cap:"

    def __init__(
        self,
        entity_id: str,
        keypair: Any = None,
        listen_port: int = 0,
        bootstrap_nodes: list[tuple[str, int]] | None = None,
        refresh_interval: float = DEFAULT_REFRESH_INTERVAL,
        data_dir: str | os.PathLike[str] | None = None,
    ) -> None:
        check_seconds("refresh_interval", refresh_interval)
        self.entity_id = entity_id
        self.keypair = keypair
        self.listen_port = listen_port
        self.bootstrap_nodes = bootstrap_nodes or []
        self.refresh_interval = refresh_interval
        self.data_dir = Path(user_path("data_dir", data_dir or "data/dht_registry"))
        self._identity = _identity_of(keypair)
        self._number = 0  # the sequence number of the last record that we signed
        self._dht_node: DHTNode | None = None
        self._refresh_task: asyncio.Task[None] | None = None
        self._lifecycle = asyncio.Lock()
        self._own: dict[str, PeerInfo] = {}  # the records that this registry renews
        self._peers: dict[str, PeerInfo] = {}  # the cache of records, least recently found first
        self._signed: dict[str, bytes] = {}  # the signed records among them, which pin their keys
        self._reported: set[str] = set()  # the peers that the callbacks have been told about
        self._peer_callbacks: list[Callable[[PeerInfo], object]] = []
        self._started_at: float | None = None
        self._registrations_sent = self._lookups_performed = 0

    @property
    def is_running(self) -> bool:
        """Whether the registry is started."""
        return self._dht_node is not None

    @property
    def node_id(self) -> str:
        """The id of the registry's DHT node, in hex."""
        return NodeID(self.entity_id).hex

    async def start(self) -> bool:
        """Start the DHT node, join the network, and load the saved peers. Return whether that succeeded.

        The result is False if the node cannot listen, or if an entry of `bootstrap_nodes` is not a pair. The cause is
        logged.
        """
        async with self._lifecycle:
            if self._dht_node is not None:
                return True
            try:
                seeds = list(map(_seed, self.bootstrap_nodes))
                node = DHTNode("0.0.0.0", self.listen_port, NodeID(self.entity_id), seeds, self.data_dir)
                await node.start()
            except (OSError, ImportError, *records.MALFORMED) as error:
                logger.error("Cannot start the DHT registry on port %r: %s", self.listen_port, error)
                return False
            files.load(self.data_dir / "peer_cache.json", {"peers": lambda saved: self._cache(_read(saved))}, logger)
            self._started_at = time.monotonic()
            self._dht_node = node
            self._refresh_task = asyncio.create_task(self._refresh_loop())
            return True

    async def stop(self) -> None:
        """Save the cached peers, and stop the DHT node. The call does nothing if the registry is not started."""
        async with self._lifecycle:
            node, self._dht_node = self._dht_node, None
            if node is None:
                return
            peers = {peer_id: peer.to_dict() for peer_id, peer in self._peers.items()}
            saved = {"peers": peers, "saved_at": datetime.now(UTC).isoformat()}
            files.save(self.data_dir / "peer_cache.json", saved, logger)
            try:
                if self._refresh_task:
                    await end_task(self._refresh_task)
            finally:
                await node.stop()

    async def register_peer(
        self,
        peer_id: str,
        endpoint: str,
        public_key: str,
        capabilities: list[str] | None = None,
        metadata: dict[str, Any] | None = None,
    ) -> bool:
        """Publish a peer's record, and list the peer under each of its capabilities.

        A record is this registry's own if it has the registry's `entity_id` or public key. The registry renews its own
        records, and signs them if it has a `keypair`. Any other peer stays listed for a day.

        Returns
        -------
        bool
            Whether the record was stored on enough nodes, as for `DHTNode.store`. The result is also False if another
            key has signed the peer's record, or if the record takes more than about 4 KB.
        """
        if (node := self._dht_node) is None:
            return False
        try:
            if isinstance(capabilities, str):
                raise TypeError(f"capabilities must be a list, got {capabilities!r:.80}")
            given = PeerInfo(peer_id, endpoint, public_key, list(capabilities or ()), None, metadata or {})
            value = json.dumps(given.to_dict()).encode()
            peer = _read(json.loads(value))
            key = records.peer_key(peer_id)
            is_own = peer_id == self.entity_id or public_key in self._public_keys()
            if is_own and self._identity:
                self._number = max(self._number + 1, time.time_ns() // 1000)
                lifetime = max(self.DEFAULT_TTL, 3 * self.refresh_interval)
                value = records.sign(peer.to_dict(), self._identity, self._number, lifetime)
            if len(value) > (limit := wire.MAX_STORE_BYTES - len(key)):
                raise ValueError(f"its record has {len(value)} bytes, above the maximum of {limit}; shorten metadata")
        except records.MALFORMED as error:
            logger.error("Cannot register %.200r: %s", peer_id, error)
            return False
        if is_own:
            self._own[peer_id] = replace(peer)
        if not await node.store(key, value, node.node_id):
            logger.warning("The record of %.200r has too few replicas, or belongs to another key", peer_id)
            return False
        self._cache(peer, value)
        self._registrations_sent += 1
        pages = [records.listing(capability, peer_id) for capability in {*peer.capabilities, _EVERYBODY}]
        for first in range(0, len(pages), _MAX_PARALLEL_LOOKUPS):
            await asyncio.gather(*(node.store(*page) for page in pages[first : first + _MAX_PARALLEL_LOOKUPS]))
        return True

    async def lookup_peer(self, peer_id: str) -> PeerInfo | None:
        """Return a peer's newest record in the network.

        If the network has none, the method returns the cached record, unless that is stale. Otherwise it returns None.
        """
        if (node := self._dht_node) is None:
            return None
        self._lookups_performed += 1
        key = records.peer_key(peer_id)
        copies = [copy for copy in await node._values.copies(key) if _peer_in(key, copy.value)]
        # `records.best` trusts the first signer. Put our cached record first while it is valid, so that another key
        # cannot take over the peer's id.
        if (pinned := self._signed.get(peer_id)) and records.claim_of(key, pinned):
            copies.insert(0, ValueEntry(key, pinned))
        value = records.best(key, copies)
        if value is not None and (peer := _peer_in(key, value)):
            self._cache(peer, value)
        elif (peer := self._peers.get(peer_id)) is None or peer.is_stale():
            return None
        if peer_id != self.entity_id and peer_id not in self._reported:
            self._reported.add(peer_id)
            await notify(self._peer_callbacks, peer, logger)
        return peer

    async def discover_random_peers(self, count: int = 10) -> list[PeerInfo]:
        """Return the records of up to `count` other peers, chosen at random."""
        return await self._search(_EVERYBODY, count, lambda peer: peer.peer_id != self.entity_id)

    async def find_peers_by_capability(self, capability: str, count: int = 10) -> list[PeerInfo]:
        """Return the records of up to `count` peers that have the capability. This peer may be among them."""
        return await self._search(capability, count, lambda peer: capability in peer.capabilities)

    def add_peer_discovered_callback(self, callback: Callable[[PeerInfo], object]) -> None:
        """Add a sync or async function that gets the `PeerInfo` of each other peer when it is first found."""
        self._peer_callbacks.append(callback)

    def remove_peer_discovered_callback(self, callback: Callable[[PeerInfo], object]) -> None:
        """Remove a callback. An unknown callback is ignored."""
        with suppress(ValueError):
            self._peer_callbacks.remove(callback)

    def get_cached_peers(self) -> list[PeerInfo]:
        """Return the cached records of the peers that this registry has registered or found."""
        return list(self._peers.values())

    def get_stats(self) -> dict[str, Any]:
        """Return the registry's counters. The key ``dht`` holds the result of `DHTNode.get_stats`."""
        return {
            "running": self.is_running,
            "entity_id": self.entity_id,
            "node_id": self.node_id,
            "uptime_seconds": self._started_at and time.monotonic() - self._started_at,
            "peers_cached": len(self._peers),
            "registrations_sent": self._registrations_sent,
            "lookups_performed": self._lookups_performed,
            "dht": self._dht_node.get_stats() if self._dht_node else {},
        }

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.entity_id!r} running={self.is_running} peers={len(self._peers)}>"

    def _public_keys(self) -> tuple[str, ...]:
        own = self._identity and self._identity.public_key
        return (own.hex(), base64.b64encode(own).decode()) if own else ()

    def _cache(self, peer: PeerInfo, value: bytes = b"") -> None:
        self._peers.pop(peer.peer_id, None)
        self._peers[peer.peer_id] = peer
        if records.claim_of(records.peer_key(peer.peer_id), value):
            self._signed[peer.peer_id] = value
        if len(self._peers) > _MAX_CACHED:
            self._forget(next(iter(self._peers)))

    def _forget(self, peer_id: str) -> None:
        self._peers.pop(peer_id, None)
        self._signed.pop(peer_id, None)
        self._reported.discard(peer_id)

    async def _search(self, capability: str, count: int, fits: Callable[[PeerInfo], bool]) -> list[PeerInfo]:
        """Return up to `count` random peers that `fits` accepts.

        Anybody can write a page, so pages only supply candidates. Each candidate's own record is looked up and checked.
        """
        if (node := self._dht_node) is None:
            return []
        keys = [records.page_key(capability, page) for page in range(records.PAGES)]
        # v1.2's registries write no pages, but their records may be in our cache or in our node's storage.
        held = (_peer_in(key, entry.value) for key, entry in node.storage.items())
        listed = {peer.peer_id for peer in (*self._peers.values(), *held) if peer and fits(peer)}
        for key, copies in zip(keys, await asyncio.gather(*map(node._values.copies, keys)), strict=True):
            if page := records.read_page(key, records.best(key, copies) or b""):
                listed.update(page["peers"])
        untried = random.sample(list(listed), len(listed))
        found: list[PeerInfo] = []
        while untried and len(found) < count:
            batch = [untried.pop() for _ in range(min(len(untried), count - len(found), _MAX_PARALLEL_LOOKUPS))]
            found += [peer for peer in await asyncio.gather(*map(self.lookup_peer, batch)) if peer and fits(peer)]
        return found

    async def _refresh_loop(self) -> None:
        while self.is_running:
            await asyncio.sleep(self.refresh_interval)
            try:
                for peer_id in list(self._own):
                    own = self._own[peer_id]
                    await self.register_peer(peer_id, own.endpoint, own.public_key, own.capabilities, own.metadata)
                for peer in self.get_cached_peers():
                    if peer.is_stale(max(self.DEFAULT_TTL, 2 * self.refresh_interval)):
                        self._forget(peer.peer_id)
                if self._peer_callbacks:
                    await self.discover_random_peers()
            except Exception:
                logger.exception("The refresh of %r has failed", self)


async def create_dht_registry(
    entity_id: str, keypair: Any = None, listen_port: int = 0, bootstrap_nodes: list[tuple[str, int]] | None = None
) -> DHTRegistry | None:
    """Create a `DHTRegistry`, start it, and return it. The result is None if it cannot start."""
    registry = DHTRegistry(entity_id, keypair, listen_port, bootstrap_nodes)
    return registry if await registry.start() else None


def _seed(given: Any) -> dict[str, Any]:
    try:
        host, port = given
    except TypeError, ValueError:
        raise ValueError(f"the seed {given!r:.200} is not a pair of host and port") from None
    return {"host": host, "port": port}


def _identity_of(keypair: Any) -> Identity | None:
    if keypair is None:
        return None
    try:
        return signing_identity(getattr(keypair, "private_key", keypair))
    except (TypeError, ValueError) as error:  # v1.2 takes any object
        logger.warning("Records will not be signed, so anybody can replace them: keypair has no private key: %s", error)
        return None


def _read(data: dict[str, Any]) -> PeerInfo:
    """Return a record whose fields have the right types. Raises one of `records.MALFORMED`."""
    peer = PeerInfo.from_dict(data)
    if not isinstance(peer.capabilities, list) or not isinstance(peer.metadata, dict):
        raise TypeError("capabilities must be a list, and metadata a dict")
    for text in (peer.peer_id, peer.endpoint, *peer.capabilities):
        if not isinstance(text, str):
            raise TypeError(f"the peer id, the endpoint and each capability must be a str, got {text!r:.80}")
    peer.is_stale()  # raises for a time that UTC cannot express
    return peer


def _peer_in(key: bytes, value: bytes) -> PeerInfo | None:
    """Return the record in a value, if it belongs under `key`."""
    with suppress(*records.MALFORMED):
        peer = _read(json.loads(value))
        return peer if records.peer_key(peer.peer_id) == key else None
    return None
