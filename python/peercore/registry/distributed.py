"""`DistributedRegistry`, one node's replica of the cluster's list of agents.

Nodes must find each other's agents without a central server. They exchange digests periodically, and then send the
entries that differ. `_core.EntryTable` stores and merges the entries, and builds the messages. This module adds v1.2's
interface, signatures and the background tasks.

Programs written for v1.2 override methods and use private attributes. The registry therefore takes a slower Python path
when a method is overridden, and exposes the native state under v1.2's private names.
"""

from __future__ import annotations

import asyncio
import json
import os
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import AbstractContextManager
from typing import TYPE_CHECKING, Any, Dict, List, Optional, Tuple  # noqa: UP035  # v1.2's annotations

from peercore import _core
from peercore.base import life_cycle
from peercore.base.monitored import monitored
from peercore.base.native import native
from peercore.originals import Originals
from peercore.registry.announcements import Announcements
from peercore.registry.bounded_tasks import BoundedTaskSet
from peercore.registry.callbacks import GossipCallback, GossipCallbacks, logger
from peercore.registry.entry import EXPIRY, RegistryEntry
from peercore.registry.links import TYPE, LinkGossip
from peercore.registry.listing_stamp import MAX_HOLD_S, UNSEEN_CHANGE_S, ListingStamp
from peercore.registry.options import Validator, check_bootstrap, resolve_options
from peercore.registry.own_agents import OwnAgents
from peercore.registry.own_expiry import ScanningQueries
from peercore.registry.ownership import Owners
from peercore.registry.received import asks_to_forward, plain_digest, plain_message
from peercore.registry.refusals import RefusalLog
from peercore.registry.service_registry import ServiceRegistry
from peercore.registry.signing import OwnSignatures
from peercore.registry.upkeep import Upkeep, unless_clock_jumped
from peercore.registry.validation import SignatureGate
from peercore.registry.vector_clock import VectorClock
from peercore.registry.views import EntriesView, NodesView

if TYPE_CHECKING:
    from peercore.identity import Identity
    from peercore.node.node import Node


_VERIFY_BATCH = 200
"""Signed entries that are merged between two loop iterations: about a millisecond's work."""
_LAST_BATCH_S = 1.0
"""How long `stop` lets announcements wait for a link. A node that is down must not hold up a shutdown."""


def _seed() -> int:
    """Return 64 random bits, for the core's choice of peers."""
    return int.from_bytes(os.urandom(8), "little")


@monitored
class DistributedRegistry(_core.DistributedRegistry):
    """This node's copy of the cluster's list of agents. Gossip keeps it equal to the copies of the other nodes.

    The entries that queries return are the stored objects, so assigning to them changes the registry. The registry
    checks each entry that it receives. A rejected entry raises nothing, and is counted by reason in
    ``get_stats()["rejected"]``. Each call is atomic under the GIL. The registry works with any event loop, or with
    none.

    Parameters
    ----------
    node_id, local_registry, gossip_interval, cleanup_interval, anti_entropy_interval, tombstone_ttl
        These have the same meaning as in v1.2. Times are in seconds.
    max_gossip_peers
        To how many nodes each round of gossip goes. 0 means all nodes. A round also goes to the unresponsive nodes
        whose agents are about to expire.
    merge_policy
        ``"join"``, or ``"v1.2"`` for v1.2's rule, whose result depends on the order in which entries arrive.
    restart_safe
        After a restart, continue this node's stamps from what other nodes remember of it.
    emit_public_key
        Send public keys and v2 signatures with the entries.
    extended_digest
        Find differences by sketches, with the peers that support them.
    digest_target
        ``"peer"``, or ``"self"`` to address digests to this node, as v1.2 does.
    keep_own_expired
        Let cleanup keep this node's expired entries, as v1.2 does.
    show_tombstones
        Let queries return tombstones, as v1.2 does.
    copy_on_read
        Let queries return copies of the entries.
    reject_naive
        Reject times without a UTC offset, instead of reading them as UTC.
    max_clock_drift
        The seconds by which a stamp or heartbeat may be ahead of this node's clock. None sets no limit.
    max_entries, max_bytes, max_message_entries
        The limits on what other nodes can make this registry store.
    validator
        The object that checks the signatures of entries.
    require_signatures
        With a validator, unsigned entries are rejected unless this is False.
    identity
        The key that signs what this node registers, changes and removes. It makes the signatures of both schemes.
    bootstrap
        The node ids or `BootstrapPeer` objects that are known from the start.
    transport
        A `peercore.Node` that carries the gossip. `node_id` must be its peer id.
    clock
        A function that returns the seconds since the epoch. An entry's ``is_alive`` and ``is_expired`` still use the
        system clock.
    compat
        ``"v1.2"`` selects v1.2's behaviour for the options that are left at None. The registry then also gossips only
        in its rounds, the first of which comes one `gossip_interval` after `start`.

    Examples
    --------
    This registry has no other nodes. With ``transport=``, it would gossip its entries to them.

    .. code-block:: python

        import asyncio

        from peercore.services.distributed_registry import DistributedRegistry

        async def main() -> None:
            async with DistributedRegistry("node-a") as registry:
                await registry.register_local("alice", "Alice", "http://127.0.0.1:8001", ["sum"])
                print(registry.find_by_capability("sum")[0].entity_id)  # alice

        asyncio.run(main())
    """

    def __init__(
        self,
        node_id: str,
        local_registry: Optional[ServiceRegistry] = None,  # noqa: UP045
        gossip_interval: int = 30,
        cleanup_interval: int = 300,
        max_gossip_peers: int = 3,
        anti_entropy_interval: int = 60,
        tombstone_ttl: int = 600,
        *,
        merge_policy: str | None = None,
        restart_safe: bool | None = None,
        emit_public_key: bool | None = None,
        extended_digest: bool | None = None,
        digest_target: str | None = None,
        keep_own_expired: bool | None = None,
        show_tombstones: bool | None = None,
        copy_on_read: bool = False,
        reject_naive: bool = False,
        max_clock_drift: float | None = 60.0,
        max_entries: int = 1_000_000,
        max_bytes: int = 1 << 30,
        max_message_entries: int = 10_000,
        validator: Validator | None = None,
        require_signatures: bool | None = None,
        identity: Identity | None = None,
        bootstrap: Iterable[Any] = (),
        transport: Node | None = None,
        clock: Callable[[], float] = time.time,
        compat: str | None = None,
    ) -> None:
        peers = check_bootstrap(bootstrap)
        options = resolve_options(
            compat,
            node_id=node_id,
            max_gossip_peers=max_gossip_peers,
            tombstone_ttl=float(tombstone_ttl),
            merge_policy=merge_policy,
            restart_safe=restart_safe,
            emit_public_key=emit_public_key,
            extended_digest=extended_digest,
            digest_target=digest_target,
            keep_own_expired=keep_own_expired,
            show_tombstones=show_tombstones,
            copy_on_read=copy_on_read,
            reject_naive=reject_naive,
            max_clock_drift=max_clock_drift,
            max_entries=max_entries,
            max_bytes=max_bytes,
            max_message_entries=max_message_entries,
            bootstrap=[getattr(peer, "node_id", peer) for peer in peers],
        )
        self.node_id = node_id
        self.local_registry = local_registry
        self.gossip_interval = gossip_interval
        self.cleanup_interval = cleanup_interval
        self._max_gossip_peers = max_gossip_peers
        self.anti_entropy_interval = anti_entropy_interval
        self.tombstone_ttl = tombstone_ttl
        self._clock = clock
        self._direct = validator is None and clock is time.time
        self._to_self = options["digest_target"] == "self" and transport is None  # links lead to other nodes only
        # Rounds that are not broadcasts reach only known nodes, so anti-entropy has to find the others. A callback that
        # was written for `bootstrap` may be unable to broadcast, and the seeds stand in for the nodes that it reaches.
        seeks_nodes = transport is None and not self._to_self
        self._anti_entropy_seeds = [each for each in options["bootstrap"] if seeks_nodes and each not in ("", node_id)]
        self._can_broadcast = seeks_nodes and not peers
        self._table = _core.EntryTable({**options, "can_broadcast": self._can_broadcast})
        self._table_heartbeat = self._table.heartbeat  # binding the method at each call costs a tenth of a heartbeat
        self._scanning = ScanningQueries(self._table, node_id, options["keep_own_expired"], options["show_tombstones"])
        self._peers: Dict[str, Any] = {}  # noqa: UP006
        self._gossip_round = 0
        self._gossip_callbacks: List[GossipCallback] = []  # noqa: UP006
        self._callbacks = GossipCallbacks(self._gossip_callbacks)
        self._links = self._gossip_over(transport, peers) if transport is not None else None
        owners = Owners(self._table, node_id, options["merge_policy"], clock)
        self._gate = SignatureGate(validator, require_signatures, owners)
        self._checks = BoundedTaskSet(2 * max_message_entries)
        self._signatures = OwnSignatures(self._table, node_id, identity, validator)
        self._own_agents = OwnAgents(self._table, node_id, self._signatures)
        self._announcements = Announcements(
            self._table,
            self._signatures,
            self._gossip_callbacks,
            linked=lambda: None if transport is None else transport.links,
            seeds=set(options["bootstrap"]) - {node_id},
            emit_public_key=options["emit_public_key"],
        )
        self._copy_on_read = copy_on_read
        self._v1_2 = options["v1_2"]
        self._v1_2_merge = options["v1_2_merge"]
        self._refusals = RefusalLog(self._table, node_id)
        self._lock = asyncio.Lock()
        self._upkeep = Upkeep()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.node_id!r}, {self._table.size()} entries>"

    # -- this node's agents

    async def register_local(
        self,
        entity_id: str,
        entity_name: str,
        endpoint: str,
        capabilities: List[str],  # noqa: UP006
    ) -> RegistryEntry:
        """Register an agent of this node, and return its stored entry.

        The entry replaces any earlier entry with that id. A started registry sends it out within a second, and the
        seeds forward it to the other nodes.

        Raises
        ------
        TypeError, ValueError
            A value is not allowed in an entry, or the entry cannot be signed with that value.
        """
        given: Any = capabilities
        if isinstance(given, str):  # it would be a capability for each letter
            raise TypeError(f'capabilities must be a list of str, not str: {given!r:.80}; write ["a", "b"]')
        fields = (entity_id, entity_name, endpoint, list(given))
        if self._signatures.enabled:
            self._signatures.check(fields)
        entry: RegistryEntry = self._table.register(fields, self._clock())
        if getattr(self._update_hlc, "__func__", None) is not _UPDATE_HLC:
            self._table.live(entity_id).hlc = self._update_hlc()
        if self._signatures.enabled:
            entry = self._signatures.sign(entry)
        own = self._table.live(entity_id) if self._copy_on_read else entry
        if self._v1_2_merge and own.node_id != self.node_id:  # v1.2's rule has kept another node's entry
            own = RegistryEntry(*fields, entry.registered_at, entry.last_heartbeat, node_id=self.node_id)
            self._own_agents.heard[entity_id] = self._clock()
        self._own_agents.entries[entity_id] = own
        self._announcements.add(entity_id)
        if self.local_registry is not None:
            self.local_registry.register(*fields)
        return entry

    def unregister_local(self, entity_id: str) -> bool:
        """Remove an agent of this node, and return whether this node had such an agent.

        The entry becomes a tombstone, which a started registry sends out within a second, or in `stop`.
        Queries do not show a tombstone. It keeps older copies of the entry from coming back, and is deleted after
        `tombstone_ttl` seconds. It does not remove a newer registration of the agent at another node. After this call,
        `update_heartbeat` does not restore the agent, even if the result was False.

        If the registry has an `identity`, it signs the tombstone. If your application signs its entries itself, sign
        the entry that `register_local` returned once more after this call. A v2 signature covers the removal, so nodes
        that check it would otherwise keep the agent until it expires.
        """
        self._own_agents.forget(entity_id)
        if not self._table.unregister(entity_id, self._clock()):
            return False
        if self._signatures.enabled:
            self._signatures.sign(self._table.stored(entity_id))
        self._announcements.add(entity_id)
        if self.local_registry is not None:
            self.local_registry.unregister(entity_id)
        return True

    def update_heartbeat(self, entity_id: str) -> bool:
        """Record that an agent of this node is alive. Return False if it is unknown or belongs to another node.

        Each heartbeat raises the ``version`` of an unsigned entry. A signed entry keeps its version, because the
        signature covers that field.

        A heartbeat restores an agent that this node registered, if the registry has neither a live entry nor a
        tombstone for its id. That happens when the entry has expired, or when another node registered the same id and
        then died. In the second case, the agent is restored only if its heartbeats at this node never paused for 120 s.
        After such a pause, it may have moved, so it has to register again.
        """
        now = self._clock()
        if not self._table_heartbeat(entity_id, now):
            return self._restore(entity_id, now)
        self._own_agents.heard[entity_id] = now
        if self.local_registry is not None:
            self.local_registry.heartbeat(entity_id)
        return True

    def _restore(self, entity_id: str, now: float) -> bool:
        """Register an agent again whose heartbeat found no entry of this node. Return whether that was done."""
        last = self._own_agents.last_entry(entity_id)
        if last is None:
            self._own_agents.warn_if_foreign(entity_id)
            return False
        self._own_agents.note_unmatched_heartbeat(last, now)
        if obstacle := self._own_agents.obstacle(last, self._queries().get(entity_id, now), now):
            self._own_agents.warn(entity_id, f"was ignored: {obstacle}")
            return False
        fields = (entity_id, last.entity_name, last.endpoint, list(last.capabilities))
        if self._v1_2_merge and self._table.contains(entity_id):
            self._table.remove(entity_id)  # v1.2's rule could prefer the expired entry
        self._table.register(fields, now)
        restored = self._table.live(entity_id)
        if _METHODS.overridden(self, "_update_hlc"):
            restored.hlc = self._update_hlc()
        self._signatures.carry_over(last, restored)
        self._own_agents.entries[entity_id] = restored
        self._announcements.add(entity_id)
        if self.local_registry is not None and not self.local_registry.heartbeat(entity_id):
            self.local_registry.register(*fields)
        self._own_agents.warn(entity_id, "restored its entry, which had expired or been replaced")
        return True

    # -- queries

    def get_entry(self, entity_id: str) -> Optional[RegistryEntry]:  # noqa: UP045
        """Return an agent's entry, or None if the agent is unknown, expired or unregistered.

        An entry expires 120 s after its last heartbeat.
        """
        entry: RegistryEntry | None = self._queries().get(entity_id, self._clock())
        return entry

    def find_by_capability(self, capability: str) -> List[RegistryEntry]:  # noqa: UP006
        """Return the entries that have the capability, in the order in which they were stored.

        The time that the call takes depends on the number of matches, not on the size of the registry.
        """
        return self._queries().find(capability, self._clock())

    def _listing_stamp(self, capability: str) -> ListingStamp | None:
        """Return the stamp for the next `find_by_capability`, or None if the router has to search for each job."""
        is_overridden = _METHODS.overridden(self, "find_by_capability") or self._queries() is not self._table
        if is_overridden or self._clock is not time.time:
            return None
        changes, now = self._count_listing_changes(), self._clock()
        first_expiry, may_revive = self._table.outlook(capability, now)
        holds_s = min(first_expiry - now, UNSEEN_CHANGE_S if may_revive else MAX_HOLD_S)
        return ListingStamp(self._count_listing_changes, changes, holds_s)

    def get_all_entries(self) -> List[RegistryEntry]:  # noqa: UP006
        """Return all entries that have not expired, without tombstones, in the order in which they were stored."""
        return self._queries().all(self._clock())

    def get_digest(self) -> Dict[str, int]:  # noqa: UP006
        """Return a dict from the id of each unexpired entry to its version. Tombstones are included."""
        return self._queries().digest(self._clock())

    def get_entries_since(self, versions: Dict[str, int]) -> List[RegistryEntry]:  # noqa: UP006
        """Return the entries that are newer than their version in `versions`, or are missing from it.

        `versions` is a dict such as `get_digest` returns. Tombstones are included.
        """
        return self._queries().since(versions, self._clock())

    def get_stats(self) -> Dict[str, Any]:  # noqa: UP006
        """Return the registry's counters.

        The dict has v1.2's keys and three more. ``tombstones`` is the number of tombstones. ``rejected`` is a dict from
        each reason to the number of entries that were rejected for it. ``dropped_messages`` counts the gossip messages
        that async callbacks did not finish sending.
        """
        total, local, expired, tombstones = self._queries().stats(self._clock())
        return {
            "node_id": self.node_id,
            "total_entries": total,
            "local_entries": local,
            "remote_entries": total - local,
            "expired_entries": expired,
            "gossip_round": self._gossip_round,
            "known_nodes": len(self._table.nodes()),
            "tombstones": tombstones,
            "rejected": self._table.rejected(),
            "dropped_messages": self._callbacks.dropped + self._announcements.callbacks.dropped,
        }

    def wire_entries(self) -> List[Dict[str, Any]]:  # noqa: UP006
        """Return every unexpired entry as a dict, in the form that a ``gossip_entries`` message carries."""
        return self._table.wire(self._clock())

    def export_json(self) -> str:
        """Return `wire_entries` as the JSON text ``{"entries": [...]}``, which ``peercore registry`` can read."""
        document = {"entries": self._table.wire(self._clock())}
        return _core.wire_json(document) or json.dumps(document)

    # -- what arrives

    @native("distributed_registry.merge_entry")
    def merge_entry(self, entry: RegistryEntry) -> bool:
        """Merge an entry from another node, and return whether the stored state changed.

        A rejected entry gives False, and `get_stats` counts it.

        Raises
        ------
        AttributeError
            The object is not an entry.
        """
        return self._check_and_merge(entry)

    def _check_and_merge(self, entry: RegistryEntry, valid: bool | None = None) -> bool:
        """`merge_entry`, with the result of the signature check if that is known."""
        reason = self._gate.refusal(entry, valid)
        if reason is not None:
            self._table.count_rejected(reason)
            return False
        changed = self._table.merge(entry, self._clock())
        if changed:
            self._gate.note_stored(entry)
        return bool(changed)

    def on_gossip(self, from_node: str, message: Dict) -> None:  # type: ignore[type-arg]  # noqa: UP006
        """Handle a gossip message from another node, and pass any responses to the gossip callbacks.

        A malformed message raises no exception.

        If the registry has a validator and an event loop is running, signatures are checked in a thread. The entries
        are then merged after this call has returned. As many entries as the registry has, plus twice
        `max_message_entries`, may wait for that check. Further entries are rejected.
        """
        refused = self._table.rejected()
        if (
            self._gate.enabled
            or _METHODS.overridden(self, "merge_entry", "_request_updates", "get_entries_since")
            or (asks_to_forward(message) and not self._v1_2)  # the table does not tell which entries were new
        ):
            self._on_gossip_in_python(from_node, plain_message(message))
        else:
            self._send(self._table.on_gossip(from_node, message, self._clock(), None))
        self._refusals.log_new(from_node, refused)

    def add_gossip_callback(self, callback: GossipCallback) -> None:
        """Add a function that sends this node's gossip messages. It may be sync or async.

        The registry calls it as ``callback(node_id, message)``, with the destination's id and the message as a dict.
        This node's own id means that the message is for all nodes that the function can reach.
        """
        self._gossip_callbacks.append(callback)

    def cleanup_expired(self) -> int:
        """Remove the expired entries, and the tombstones that are older than `tombstone_ttl`.

        The result is the number of expired entries that were removed.
        """
        removed, replaced = self._queries().cleanup(self._clock(), self._own_agents.entries)
        if replaced:
            self._own_agents.note_replaced(replaced)
        if removed:
            self._own_agents.prune()
            logger.info("Removed %d expired entries", removed, extra={"node_id": self.node_id, "count": removed})
        return removed

    # -- lifecycle

    async def start(self) -> None:
        """Start the background tasks on the running event loop. A second call does nothing.

        The first round of gossip begins at once, but the method does not wait for its responses.
        """
        if self._upkeep.running:
            return
        first_delay = iter(() if self._v1_2 else (0,))
        # The lambdas see attributes that are assigned or patched later.
        cleanup = unless_clock_jumped(lambda: self.cleanup_expired(), lambda: self.cleanup_interval, self._clock)
        schedule = {
            "gossip": (lambda: next(first_delay, self.gossip_interval), self._do_gossip_round),
            "anti-entropy": (lambda: self.anti_entropy_interval, self._do_anti_entropy),
            "cleanup": (lambda: self.cleanup_interval, cleanup),
        }
        if not self._v1_2:
            self._announcements.start(list(self._own_agents.entries))
            schedule["announcements"] = (lambda: 0, lambda: self._announcements.send_next_batch(self._nodes_to_tell))
        self._upkeep.start(self.node_id, schedule)

    async def stop(self, *, timeout: float = 5.0) -> None:
        """Stop the background tasks, and wait until they have ended. You can start the registry again afterwards.

        Registrations and removals that have not been sent yet are sent now, so stop the registry before its transport.
        Callbacks and signature checks in progress get `timeout` seconds to finish, and are then cancelled.
        """
        await self._upkeep.stop()
        self._announcements.stop(self._nodes_to_tell)
        now = asyncio.get_running_loop().time()
        deadline = now + timeout
        if self._links is not None:
            await self._announcements.callbacks.end(min(deadline, now + _LAST_BATCH_S))
            self._links.stop()
        await self._announcements.callbacks.end(deadline)
        await self._checks.end(deadline)
        await self._callbacks.end(deadline)

    __aenter__ = life_cycle.enter
    __aexit__ = life_cycle.leave

    # -- v1.2's private methods, which callers use

    async def _do_gossip_round(self) -> None:
        """Send a digest to up to `max_gossip_peers` known nodes, and to those whose entries expire soon."""
        self._gossip_round += 1
        self._signatures.renew()
        if self._links is not None:
            self._links.note_peers(self.get_entry, self.get_all_entries)
        now = self._clock()
        seed = _seed()
        messages = [(self.node_id, {})] if self._to_self else self._table.round(now, seed)
        # A node that responds in Python reads neither sketches nor heartbeat lists, so it must not ask for them.
        if self._to_self or self._responds_in_python() or _METHODS.overridden(self, "get_digest"):
            messages = [
                (node_id, {"type": "gossip_digest", "digest": self.get_digest(), "round": 0}) for node_id, _ in messages
            ]
        self._send(messages)

    async def _do_anti_entropy(self) -> None:
        """Send a full digest to one known node. Without `transport`, also send it to all seeds, or broadcast it."""
        self._signatures.renew()
        messages = self._table.anti_entropy(self._clock(), _seed())
        chosen, digest = messages[0]
        self._send([*messages, *((seed, dict(digest)) for seed in self._anti_entropy_seeds if seed != chosen)])

    def _request_updates(self, from_node: str, their_digest: Dict[str, int]) -> None:  # noqa: UP006
        """Send a node the entries that its digest lacks. Despite v1.2's name, this requests nothing."""
        entries = self.get_entries_since(their_digest)
        if entries:
            message = {"type": "gossip_entries", "entries": [entry.to_dict() for entry in entries]}
            self._callbacks.emit(from_node, message)

    def _update_hlc(self) -> Tuple[int, int]:  # noqa: UP006
        """Advance the hybrid logical clock for an event of this node; return (milliseconds, counter)."""
        return self._table.tick(self._clock())

    def _merge_hlc(self, remote: Tuple[int, int]) -> Tuple[int, int]:  # noqa: UP006
        """Advance the hybrid logical clock past a remote stamp; return (milliseconds, counter)."""
        return self._table.merge_hlc(*remote)

    @property
    def max_gossip_peers(self) -> int:
        """To how many nodes each round of gossip goes. 0 means all known nodes."""
        return self._max_gossip_peers

    @max_gossip_peers.setter
    def max_gossip_peers(self, count: int) -> None:
        self._table.set_max_gossip_peers(count)
        self._max_gossip_peers = count

    # -- v1.2's private state

    @property
    def _entries(self) -> EntriesView:
        return EntriesView(self._table, self._own_agents)

    @_entries.setter
    def _entries(self, entries: Mapping[str, RegistryEntry]) -> None:
        kept = dict(entries)
        view = self._entries
        view.clear()
        view.update(kept)

    @property
    def _known_nodes(self) -> NodesView:
        return NodesView(self._table, self._clock)

    @_known_nodes.setter
    def _known_nodes(self, nodes: Iterable[str]) -> None:
        NodesView(self._table, self._clock).replace(nodes)

    @property
    def _vector_clock(self) -> VectorClock:
        return VectorClock(self._table.vector_clock())

    @_vector_clock.setter
    def _vector_clock(self, clock: VectorClock) -> None:
        self._table.set_vector_clock(clock.clocks)

    @property
    def _local_version(self) -> int:
        return int(self._table.local_version())

    @_local_version.setter
    def _local_version(self, version: int) -> None:
        self._table.set_local_version(version)

    @property
    def _hlc_time(self) -> int:
        return int(self._table.hlc()[0])

    @_hlc_time.setter
    def _hlc_time(self, milliseconds: int) -> None:
        self._table.set_hlc(milliseconds, self._hlc_counter)

    @property
    def _hlc_counter(self) -> int:
        return int(self._table.hlc()[1])

    @_hlc_counter.setter
    def _hlc_counter(self, counter: int) -> None:
        self._table.set_hlc(self._hlc_time, counter)

    @property
    def _running(self) -> bool:
        return self._upkeep.running

    @property
    def _gossip_task(self) -> asyncio.Task[None] | None:
        return self._upkeep.task("gossip")

    @property
    def _cleanup_task(self) -> asyncio.Task[None] | None:
        return self._upkeep.task("cleanup")

    @property
    def _anti_entropy_task(self) -> asyncio.Task[None] | None:
        return self._upkeep.task("anti-entropy")

    # -- internals

    def _gossip_over(self, node: Node, bootstrap: Iterable[Any]) -> LinkGossip:
        links = LinkGossip(self._table, self.node_id, node, bootstrap)
        self.add_gossip_callback(links.send)
        node.on(TYPE, lambda message: self.on_gossip(message.sender, message.payload))
        return links

    def _responds_in_python(self) -> bool:
        """Return whether the application's overrides choose the entries that other nodes get."""
        return _METHODS.overridden(self, "_request_updates", "get_entries_since")

    def _nodes_to_tell(self) -> list[str]:
        """Return the recipients of an announcement: the known nodes, or else this node's id for a broadcast."""
        if self._responds_in_python():  # an announcement would give away what the application withholds
            return []
        if self._links is not None:
            self._links.note_new_peers()
        return self._table.nodes() or ([self.node_id] if self._can_broadcast else [])

    def _queries(self) -> _core.EntryTable | ScanningQueries:
        """Return the native table, or its slower substitute if the application overrides `is_expired`."""
        return self._scanning if EXPIRY.is_overridden(RegistryEntry) else self._table

    def _send(self, messages: list[tuple[str, dict[str, Any]]]) -> None:
        for node_id, message in messages:
            if "round" in message:
                message["round"] = self._gossip_round
            self._announcements.mark_early_copy(node_id, message)
            self._callbacks.emit(node_id, message)

    def _on_gossip_in_python(self, from_node: str, message: dict[str, Any] | None) -> None:
        """Handle a message as the table does, but call the validator and overridden methods for what is in it."""
        plain = message or {"type": ""}
        kind = plain["type"]
        wire = plain.get("entries")
        digest = plain_digest(plain.get("digest")) if self._responds_in_python() else None
        if kind == "gossip_entries" and wire is not None:
            self._table.note_node(from_node, self._clock())
            self._take_entries(from_node, wire, forward=asks_to_forward(plain))
        elif kind == "gossip_digest" and digest is not None:
            self._table.note_node(from_node, self._clock())
            for _ in range(dict.__len__(plain["digest"]) - len(digest)):  # the items that `plain_digest` has dropped
                self._table.count_rejected("wrong_type")
            self._request_updates(from_node, digest)
        else:
            with self._trusted_heartbeats() as trusted:
                responses = self._table.on_gossip(from_node, message, self._clock(), trusted)
            self._send(responses)

    def _trusted_heartbeats(self) -> AbstractContextManager[_core.TrustedHeartbeats]:
        """Return the filter for the heartbeats that bypass the validator and `merge_entry`."""
        return self._gate.heartbeats(skip_checks=not (self._v1_2 or _METHODS.overridden(self, "merge_entry")))

    def _decode(self, wire: list[Any]) -> list[RegistryEntry]:
        """Merge the received entries that are trusted heartbeats, and return the other valid ones."""
        with self._trusted_heartbeats() as trusted:
            return self._table.decode(wire, self._clock(), trusted)

    def _take_entries(self, from_node: str, wire: list[Any], *, forward: bool) -> None:
        """Merge received entries. If their signatures must be checked, do that in a background task."""
        size = max(1, list.__len__(wire))  # a subclass could report any length
        if not self._gate.enabled:
            merged = self._merge_each(self._decode(wire))
            if forward:
                self._announcements.forward(from_node, merged)
        # The table's size is extra allowance. Otherwise copies of known entries would crowd out new ones.
        elif self._checks.has_room(size - self._table.size()):
            if entries := self._decode(wire):
                self._checks.run(self._verify_and_merge(from_node, entries, forward=forward), len(entries))
        else:
            self._table.count_rejected("too_many_entries")

    def _merge_each(self, entries: list[RegistryEntry]) -> list[RegistryEntry]:
        """Merge entries through `merge_entry`, and return those that changed the table."""
        merged = []
        for entry in entries:
            try:
                if self.merge_entry(entry):
                    merged.append(entry)
            except Exception as error:  # raised by an overriding method
                logger.error("Entry %r not merged: %s", entry.entity_id, error, extra={"entity_id": entry.entity_id})
        return merged

    async def _verify_and_merge(self, from_node: str, entries: list[RegistryEntry], *, forward: bool) -> None:
        for start in range(0, len(entries), _VERIFY_BATCH):
            some = entries[start : start + _VERIFY_BATCH]
            try:
                found = await self._gate.verify(some)
                await asyncio.sleep(0)  # lets the loop go on: `verify` does not wait if all results are cached
            except asyncio.CancelledError:
                self._table.count_rejected("too_many_entries")
                raise
            refused = self._table.rejected()
            checked = zip(some, found, strict=True)
            if _METHODS.overridden(self, "merge_entry"):
                merged = self._merge_each([entry for entry, valid in checked if valid is not False])
                for _ in range(found.count(False)):
                    self._table.count_rejected("bad_signature")
            else:
                merged = [entry for entry, valid in checked if self._check_and_merge(entry, valid)]
            if forward:
                self._announcements.forward(from_node, merged)
            self._refusals.log_new(from_node, refused)


_METHODS = Originals(
    DistributedRegistry,
    "merge_entry",
    "find_by_capability",
    "get_entries_since",
    "get_digest",
    "_request_updates",
    "_update_hlc",
)
"""The methods that the native code bypasses, unless the application overrides them."""
_UPDATE_HLC = DistributedRegistry._update_hlc
"""`register_local` compares with this directly, because asking `_METHODS` would take a tenth of its time."""
