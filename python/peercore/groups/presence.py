"""What groups take from the node's membership: who is there, and where. The directory keeps it for the next start."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress

from peercore.groups.errors import GroupError
from peercore.groups.store import LastSeen, Store
from peercore.members import Entry, Members
from peercore.node import Protocol
from peercore.node.errors import NodeError

_SECTION = "groups"
_MAX_RECORD_BYTES = 16 << 10  # of a larger record only the addresses are kept


class Presence:
    """The peers of all groups of a node. The node has a section in its record only while there are some.

    on_living(peer): a peer that runs groups is back, or its record has changed.
    """

    def __init__(self, protocol: Protocol, on_living: Callable[[str], None]) -> None:
        self.members = Members.of(protocol.node)
        self.last_seen: dict[str, LastSeen] = {}
        self._protocol, self._on_living = protocol, on_living
        self._peers: set[str] = set()
        self._section: list[bool] | None = None
        self._cancels: list[Callable[[], object]] = []
        self._store: Store | None = None
        self._unsaved: set[str] = set()

    def start(self, store: Store | None, peers: set[str]) -> None:
        """Follow these peers, and look for them where they were last seen."""
        self._store, self._lock = store, asyncio.Lock()
        self._cancels = [self.members.watch(self._on_entry), self.members.keep(self.is_lasting)]
        self.keep_only(peers)
        self.add(peers)
        for peer, seen in list(self.last_seen.items()):
            self._protocol.learn_addresses(peer, seen.addresses)
            if seen.is_lasting:
                self.remember(seen.record)

    def stop(self) -> None:
        """Take the section out of the node's record."""
        while self._cancels:
            self._cancels.pop()()
        self._peers = set()
        self._publish()

    def add(self, peers: Iterable[str]) -> None:
        """Follow further peers."""
        added = set(peers) - self._peers
        self._peers |= added
        self._publish()
        for peer in added - {self._protocol.node.peer_id}:
            if (entry := self.members.get(peer)) is not None:
                self._note(entry)

    def keep_only(self, peers: set[str]) -> None:
        """Forget all other peers."""
        self._peers &= peers
        for peer in self.last_seen.keys() - peers:
            del self.last_seen[peer]
            self._unsaved.add(peer)
        self._publish()
        self._save_soon()

    def is_living(self, peer: str) -> bool:
        """Whether the membership holds the peer for alive or suspect."""
        return (entry := self.members.get(peer)) is not None and entry.is_living

    def is_lasting(self, peer: str) -> bool:
        """Whether the peer has a directory, and so finds its groups by itself after a restart."""
        return peer in self.last_seen and self.last_seen[peer].is_lasting

    def runs_groups(self, peer: str) -> bool:
        """Whether the peer is living, and is in some group."""
        return (entry := self.members.get(peer)) is not None and entry.is_living and _SECTION in entry.sections

    def records_of(self, peers: Iterable[str]) -> list[bytes]:
        """Return the records that are kept of these peers."""
        return [record for peer in peers if peer in self.last_seen and (record := self.last_seen[peer].record)]

    def remember(self, record: bytes) -> None:
        """Take a record from the disk or a third member, unless it is damaged or the node does not accept its peer."""
        with suppress(ValueError, NodeError):
            self._note(self.members.remember(record))

    async def save(self) -> None:
        """Write what has changed. After a failure, the next call tries again."""
        async with self._lock:
            peers, self._unsaved = self._unsaved, set()
            try:
                if peers and self._store is not None:
                    await self._store.write_last_seen({peer: self.last_seen.get(peer) for peer in peers})
            except GroupError:
                self._unsaved |= peers

    def _save_soon(self) -> None:
        if self._unsaved:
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
        if entry.peer_id in self._peers and entry.is_living:
            self._note(entry)
            if _SECTION in entry.sections:
                self._on_living(entry.peer_id)

    def _note(self, entry: Entry) -> None:
        peer, record = entry.peer_id, entry.signed if len(entry.signed) <= _MAX_RECORD_BYTES else b""
        match entry.sections.get(_SECTION):
            case [bool(has_directory), *_]:
                is_lasting = has_directory and bool(record)
            case _:  # its Groups may stop before its other protocols
                is_lasting = self.is_lasting(peer) and bool(record)
        old = self.last_seen.get(peer)
        if peer in self._peers and (old is None or (old.addresses, old.is_lasting) != (entry.addresses, is_lasting)):
            self.last_seen[peer] = LastSeen(list(entry.addresses), is_lasting, record)
            self._protocol.learn_addresses(peer, entry.addresses)
            self._unsaved.add(peer)
            self._save_soon()
