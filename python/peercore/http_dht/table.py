"""The Kademlia routing table, with the interface of v1.2's `RoutingTable` and `KBucket`.

The native ``DhtTable`` arranges the ids in buckets, and `RoutingTable` maps them to contacts. v1.2 programs also
inspect buckets, so the table builds `KBucket` snapshots on demand. Changing a snapshot does not change the table.
"""

from __future__ import annotations

from typing import Any

from peercore import _core
from peercore.base.options import check_int
from peercore.http_dht.types import KEY_SIZE, K, NodeID, NodeInfo, padded, utc_now


class KBucket:
    """One bucket of a `RoutingTable`. Its list ``nodes`` holds up to `k` contacts, the most recently seen first.

    Parameters
    ----------
    min_distance, max_distance
        The bucket's range, as bit indices. A contact belongs in the bucket if the highest set bit of its distance is in
        this range, which includes both ends.
    """

    _origin = NodeID(0)
    """The id from which distances are measured. A table sets it to its own id."""

    def __init__(self, min_distance: int, max_distance: int, k: int = K) -> None:
        self.min_distance = min_distance
        self.max_distance = max_distance
        self.k = k
        self.nodes: list[NodeInfo] = []
        self.last_updated = utc_now()

    def add_node(self, node: NodeInfo) -> bool:
        """Add a contact, or move a known contact to the front. Return False if it is new and the bucket is full."""
        if not self.remove_node(node.node_id) and self.is_full():
            return False
        self.nodes.insert(0, node)
        self.last_updated = utc_now()
        return True

    def remove_node(self, node_id: NodeID) -> bool:
        """Remove the contact with this id, and return whether it was in the bucket."""
        if found := self.get_node(node_id):
            self.nodes.remove(found)
        return found is not None

    def get_node(self, node_id: NodeID) -> NodeInfo | None:
        """Return the contact with this id, or None."""
        return next((node for node in self.nodes if node.node_id == node_id), None)

    def get_all_nodes(self) -> list[NodeInfo]:
        """Return a copy of `nodes`."""
        return list(self.nodes)

    def get_least_recently_seen(self) -> NodeInfo | None:
        """Return the contact that was seen least recently, or None if the bucket is empty."""
        return self.nodes[-1] if self.nodes else None

    def is_full(self) -> bool:
        """Return whether the bucket has `k` contacts."""
        return len(self.nodes) >= self.k

    def is_in_range(self, distance: int) -> bool:
        """Return whether `distance`, which is a bit index, lies in the bucket's range."""
        return self.min_distance <= distance <= self.max_distance

    def split(self) -> tuple[KBucket, KBucket]:
        """Return two new buckets, with the contacts of the nearer and of the farther half of the range."""
        middle = (self.min_distance + self.max_distance) // 2
        halves = KBucket(self.min_distance, middle, self.k), KBucket(middle + 1, self.max_distance, self.k)
        halves[0]._origin = halves[1]._origin = self._origin
        for node in self.nodes:
            halves[node.distance_to(self._origin).bit_length() - 1 > middle].nodes.append(node)
        return halves

    def __contains__(self, node: NodeInfo | NodeID) -> bool:
        return self.get_node(node if isinstance(node, NodeID) else node.node_id) is not None

    def __repr__(self) -> str:
        return f"<{type(self).__name__} bits={self.min_distance}..{self.max_distance} nodes={len(self.nodes)}>"


class RoutingTable:
    """The contacts of the node `node_id`, which are the other nodes that it knows.

    The table groups the contacts by distance, in buckets of up to `k`. The nearest bucket splits when it is full.
    """

    def __init__(self, node_id: NodeID, k: int = K) -> None:
        self.node_id = node_id
        self.k = check_int("k", k)
        self._ids = _core.DhtTable(padded(node_id), k)
        self._nodes: dict[bytes, NodeInfo] = {}

    @property
    def buckets(self) -> list[KBucket]:
        """Copies of the buckets, the nearest first."""
        found: list[KBucket] = []
        levels = self._ids.buckets()

        # The native table lists buckets and contacts in the opposite order. The nearest bucket covers all lower bits.
        for bit, ids in enumerate(reversed(levels), KEY_SIZE - len(levels)):
            bucket = KBucket(bit if found else 0, bit, self.k)
            bucket._origin = self.node_id
            bucket.nodes = [self._nodes[each] for each in reversed(ids)]
            if bucket.nodes and (seen := bucket.nodes[0].last_seen):
                bucket.last_updated = seen
            found.append(bucket)
        return found

    def add_node(self, node: NodeInfo) -> bool:
        """Add a contact, or mark a known contact as seen. Return False if it is new and its bucket is full.

        A contact with the table's own id is ignored, and the result is True.
        """
        if added := self._ids.add(padded(node.node_id)):
            self._nodes[padded(node.node_id)] = node
        return added or node.distance_to(self.node_id) == 0

    def remove_node(self, node_id: NodeID) -> bool:
        """Remove the contact with this id, and return whether it was in the table."""
        self._nodes.pop(padded(node_id), None)
        return self._ids.remove(padded(node_id))

    def get_node(self, node_id: NodeID) -> NodeInfo | None:
        """Return the contact with this id, or None."""
        return self._nodes.get(padded(node_id))

    def get_all_nodes(self) -> list[NodeInfo]:
        """Return all contacts, in the order of `buckets`."""
        return [node for bucket in self.buckets for node in bucket.nodes]

    def find_closest(self, target_id: NodeID, count: int = K) -> list[NodeInfo]:
        """Return up to `count` contacts, the closest to `target_id` first."""
        return [self._nodes[each] for each in self._ids.closest(padded(target_id), max(count, 0))]

    def get_bucket_index(self, distance: int) -> int:
        """Return the index in `buckets` for an XOR distance from the table's own id. The distance 0 gives -1."""
        if distance == 0:
            return -1
        # The core counts from the farthest bucket.
        nearest = self._ids.bucket_index(padded(self.node_id))
        return nearest - self._ids.bucket_index(padded(NodeID(self.node_id.int ^ distance)))

    def get_bucket_for_node(self, node_id: NodeID) -> KBucket | None:
        """Return a copy of the bucket that an id belongs in, or None for the table's own id."""
        index = self.get_bucket_index(self.node_id.distance_to(node_id))
        return self.buckets[index] if index >= 0 else None

    def get_stats(self) -> dict[str, Any]:
        """Return the table's sizes.

        ``total_nodes`` is the number of contacts, and ``buckets`` is the number of buckets. ``bucket_sizes`` lists the
        number of contacts in each bucket.
        """
        sizes = [len(bucket.nodes) for bucket in self.buckets]
        return {"total_nodes": sum(sizes), "buckets": len(sizes), "bucket_sizes": sizes}

    def __repr__(self) -> str:
        return f"<{type(self).__name__} node_id={self.node_id} nodes={len(self._nodes)}>"
