"""Replicates values, so that they stay findable while nodes join and leave.

A value belongs on the `REPLICATION_FACTOR` nodes closest to its key. The DHT node service calls `publish` to put it
there, and `republish` periodically to replace lost copies. A new contact is handed the values that it is now among the
closest to. Only a value's publisher extends its lifetime.
"""

from __future__ import annotations

import asyncio
from dataclasses import replace

from peercore.http_dht import records
from peercore.http_dht.contacts import Contacts
from peercore.http_dht.lookup import Found
from peercore.http_dht.store import OWN, ValueStore
from peercore.http_dht.table import RoutingTable
from peercore.http_dht.types import EXPIRATION_TIME, NodeID, NodeInfo, ValueEntry, naive, utc_now

REPLICATION_FACTOR = 3


class Values:
    """A node's store, and the contacts that it shares values with."""

    def __init__(self, table: RoutingTable) -> None:
        self.store = ValueStore()
        self.contacts = Contacts(table, self._hand_over)

    async def copies(self, key: bytes) -> list[ValueEntry]:
        """Return the copies of a value in the network and here, the most trusted first."""
        return self._ranked(key, await self.contacts.look_up(key))

    async def publish(self, entry: ValueEntry) -> bool:
        """Store a value here and on the closest nodes. Return whether there are enough copies."""
        found = await self.contacts.look_up(entry.key)
        value = records.successor(entry.key, records.best(entry.key, self._ranked(entry.key, found)), entry.value)
        return value is not None and await self._spread(replace(entry, value=value), found)

    async def republish(self) -> None:
        """Renew this node's values, and give those of others to the closest nodes that lack them."""
        self.store.sweep()
        for key in list(self.store.entries):
            found = await self.contacts.look_up(key)
            if (entry := self.store.get(key)) is None:
                continue
            value = records.best(key, self._ranked(key, found))
            if value is None or (value != entry.value and not records.read_page(key, value)):
                self.store.remove(key)  # the local copy has been superseded
            elif self.store.is_own(key):
                await self._spread(replace(entry, value=value), found)
            else:
                closest = found[:REPLICATION_FACTOR]
                await asyncio.gather(*(self._send(each.node, entry, copy=True) for each in closest if not each.entry))

    def _ranked(self, key: bytes, found: list[Found]) -> list[ValueEntry]:
        """Order the copies by trust: this node's own first, then by distance, since anyone can fill distant nodes."""
        place = NodeID(key)
        copies = [(each.node.distance_to(place), each.entry) for each in found if each.entry]
        if own := self.store.get(key):
            copies.append((-1 if self.store.is_own(key) else self.contacts.table.node_id.distance_to(place), own))
        return [entry for _, entry in sorted(copies, key=lambda copy: copy[0])]

    async def _spread(self, entry: ValueEntry, found: list[Found]) -> bool:
        """Store a value here and on the closest nodes with a new lifetime. Return whether enough nodes have it."""
        entry = ValueEntry(entry.key, entry.value, publisher_id=entry.publisher_id)
        if not self.store.put(entry, OWN) and self.store.is_own(entry.key):
            return False  # a newer record has overtaken it
        # Also update every node that has an older copy, which readers could otherwise still get.
        holders = [each.node for rank, each in enumerate(found) if rank < REPLICATION_FACTOR or each.entry]
        table = self.contacts.table
        answered = {node.node_id for node in holders}
        if len(holders) < REPLICATION_FACTOR:  # those that are slow, or have joined during the lookup
            known = table.find_closest(NodeID(entry.key), REPLICATION_FACTOR)
            holders += [node for node in known if node.node_id not in answered]
        stored = await asyncio.gather(*(self._send(node, entry) for node in holders))

        # This node counts as one copy. A small network needs only as many copies as it has live nodes.
        alive = sum(ok or table.get_node(node.node_id) is not None for node, ok in zip(holders, stored, strict=True))
        return 1 + sum(stored) >= min(REPLICATION_FACTOR, alive + 1)

    async def _send(self, node: NodeInfo, entry: ValueEntry, copy: bool = False) -> bool:
        """Store an entry on a node, and return whether it accepted.

        A `copy` never replaces a value on peercore nodes.
        """
        query = {"key": entry.key.hex(), "value": entry.value.hex()}
        if entry.publisher_id:
            query["publisher_id"] = entry.publisher_id.hex
        if copy:  # with its remaining life, or holders would keep each other's copies alive for ever
            left = (naive(entry.expiration) - utc_now()).total_seconds() if entry.expiration else EXPIRATION_TIME
            query["copy"] = str(int(left))
        return await self.contacts.ask(node, "store", query) is not None

    async def _hand_over(self, joiner: NodeInfo) -> None:
        """Give a new contact the values that it lacks and is among the closest nodes for."""
        table = self.contacts.table
        for count, key in enumerate(list(self.store.entries), 1):
            if count % 256 == 0:
                await asyncio.sleep(0)
            if any(each.node_id == joiner.node_id for each in table.find_closest(NodeID(key), REPLICATION_FACTOR)):
                # Ask first, because a v1.2 node would let this copy replace a newer one.
                response = await self.contacts.ask(joiner, "find_value", {"key": key.hex()})
                if response and "value" not in response and (entry := self.store.get(key)):
                    await self._send(joiner, entry, copy=True)
