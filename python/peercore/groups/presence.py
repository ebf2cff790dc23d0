"""Tracks which group members are online, and remembers their addresses across restarts.

A member list has only peer ids. Liveness and addresses come from the node's membership, in which each node gossips a
signed record with one section per protocol. `Presence` publishes this node's section, ``[has a directory]``, and saves
the other members' last known addresses in the store.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress

from peercore.groups.errors import GroupError
from peercore.groups.store import Store
from peercore.members import Entry, Members
from peercore.members.archive import Archive, Sighting
from peercore.node import Protocol

_SECTION = "groups"
_MAX_RECORD_BYTES = 16 << 10  # if a record is larger, only its addresses are kept


class Presence:
    """Watches the peers of all groups of a node. The section is published only while there are such peers.

    ``on_living(peer)`` is called when a peer that runs groups comes back online or changes its record.
    """

    def __init__(self, protocol: Protocol, on_living: Callable[[str], None]) -> None:
        self.members = Members.of(protocol.node)
        self.archive = Archive(self.members, self._describe, self.is_lasting, self._save_soon)
        self._protocol = protocol
        self._on_living = on_living
        self._peers: set[str] = set()
        self._section: list[bool] | None = None  # as last published
        self._stop_watching: Callable[[], object] = lambda: None
        self._store: Store | None = None

    def start(self, store: Store | None, peers: set[str]) -> None:
        """Follow these peers, and look for them where they were last seen."""
        self._store = store
        self._peers = peers
        self.keep_only(peers)  # the section starts the membership, which the archive needs
        self.archive.start()
        self._stop_watching = self.members.watch(self._on_entry)

    def stop(self) -> None:
        """Take the section out of the node's record."""
        self.archive.stop()
        self._stop_watching()
        self._peers = set()
        self._publish()

    def add(self, peers: Iterable[str]) -> None:
        """Follow further peers."""
        added = [peer for peer in peers if peer not in self._peers]
        self._peers.update(added)
        self._publish()
        for entry in filter(None, map(self.members.get, added)):
            self.archive.note(entry)

    def keep_only(self, peers: set[str]) -> None:
        """Forget all other peers."""
        self._peers &= peers
        self.archive.forget(self.archive.seen.keys() - peers)
        self._publish()
        self._save_soon()

    def is_living(self, peer: str) -> bool:
        """Whether the membership considers the peer alive or suspect."""
        return (entry := self.members.get(peer)) is not None and entry.is_living

    def is_lasting(self, peer: str) -> bool:
        """Whether the peer has a directory, and so finds its groups by itself after a restart."""
        return (seen := self.archive.seen.get(peer)) is not None and seen.is_lasting

    def runs_groups(self, peer: str) -> bool:
        """Whether the peer is live and advertises that it is in at least one group."""
        return (entry := self.members.get(peer)) is not None and entry.is_living and _SECTION in entry.sections

    def records_of(self, peers: Iterable[str]) -> list[bytes]:
        """Return the records that are kept of these peers."""
        return [seen.record for seen in map(self.archive.seen.get, peers) if seen and seen.record]

    def on_forged(self, peer: str) -> None:
        """Tell the membership that a peer has sent forged data."""
        self.members.on_invalid(peer)

    async def save(self) -> None:
        """Write what has changed. After a failure, the next call tries again."""
        with suppress(GroupError):
            await self.archive.save(self._write)

    async def _write(self, changed: dict[str, Sighting | None]) -> None:
        if self._store is not None:
            await self._store.write_last_seen(changed)

    def _save_soon(self) -> None:
        if self.archive.has_unsaved:
            self._protocol.spawn(self.save())

    def _publish(self) -> None:
        section = [self._store is not None] if self._peers else None
        if section != self._section:
            with suppress(ValueError):  # other sections fill the record; the next tick tries again
                if section is None:
                    self.members.remove_section(_SECTION)
                else:
                    self.members.set_section(_SECTION, section)
                self._section = section

    def _on_entry(self, entry: Entry) -> None:
        if entry.peer_id in self._peers and entry.is_living and _SECTION in entry.sections:
            self._on_living(entry.peer_id)

    def _describe(self, entry: Entry) -> Sighting | None:
        """Return what the archive should store for a peer. Returning the old value avoids a write."""
        peer = entry.peer_id
        old = self.archive.seen.get(entry.peer_id)
        if peer not in self._peers or peer == self.members.own.peer_id:
            return old  # only `keep_only` deletes, since no peer is followed while `Groups` is stopped
        record = entry.signed if len(entry.signed) <= _MAX_RECORD_BYTES else b""
        match entry.sections.get(_SECTION):
            case [bool(has_directory), *_]:
                is_lasting = has_directory and bool(record)
            case _:  # its Groups may stop before its other protocols
                is_lasting = self.is_lasting(peer) and bool(record)
        if old is not None and (old.addresses, old.is_lasting) == (entry.addresses, is_lasting):
            return old  # a record changes with each section of any protocol, which is not worth a write
        return Sighting(record, list(entry.addresses), is_lasting)
