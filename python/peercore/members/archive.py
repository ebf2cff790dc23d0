"""Persists the members' last records, so that nodes find each other again after an outage.

Gossip carries only the records of living members. An absent member can be found again only through a record from this
node's disk, or from another member's archive. An `Archive` tracks which records have changed, and does no I/O itself.
Its owner, such as the mesh's address book, calls `load`, then `start`, and then `save` with a function that writes.

A *record* is a node's signed description of itself. A peer is *listed* if `Members` has an entry for it, living or not.
A node can have several archives on the same `Members`: the mesh has one, and groups have another. An archive can be
stopped and started again, and keeps its unsaved changes meanwhile. Only what was saved outlives the process.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from peercore.members.members import Members
from peercore.members.records import Entry
from peercore.node.errors import NodeError

_REJECTED_RECORD_ERRORS = (TypeError, ValueError, NodeError)


class Sighting(NamedTuple):
    """What is stored of one member."""

    record: bytes  # empty if only the addresses are stored; the peer can then be dialled, but not listed
    addresses: Sequence[str] = ()  # hints for dialling it, even while the membership does not list it
    is_lasting: bool = True  # it keeps its state on disk, so it is expected back; only the owner reads this
    has_left: bool = False  # it shut down gracefully


Write = Callable[[dict[str, Sighting | None]], Awaitable[None]]
"""Stores sightings by peer id, all or none. None deletes one."""


class Archive:
    """Follows the membership for one file. The protocol that owns the file says what goes into it, and when.

    Parameters
    ----------
    describe
        Returns what is to be stored of an entry, or None for nothing.
    lasts
        Returns whether a peer is to be listed and dialled however long it is absent. The archive goes by this alone.
        The owner may answer from the stored `Sighting.is_lasting`, as groups do, or from a source of its own.
    on_change
        Is called when there is something new for `save`.
    """

    def __init__(
        self,
        members: Members,
        describe: Callable[[Entry], Sighting | None],
        lasts: Callable[[str], bool],
        on_change: Callable[[], object] = lambda: None,
    ) -> None:
        self.seen: dict[str, Sighting] = {}  # the current sightings by peer id, saved or not
        self._members = members
        self._describe = describe
        self._lasts = lasts
        self._on_change = on_change
        self._unsaved: dict[str, Sighting | None] = {}  # None stands for a deletion
        self._unsubscribers: list[Callable[[], None]] = []
        self._lock = asyncio.Lock()

    @property
    def has_unsaved(self) -> bool:
        """Whether `save` has something to write."""
        return bool(self._unsaved)

    def load(self, saved: Mapping[str, Sighting]) -> None:
        """Set the sightings that were read from the file. Changes that are still unsaved take priority."""
        self.seen = {peer_id: each for peer_id, each in {**saved, **self._unsaved}.items() if each is not None}

    def start(self, was_checked: Callable[[bytes], bool] = lambda record: False) -> None:
        """Give the membership all stored addresses and the records that `lasts` selects, then follow its changes.

        `was_checked` returns whether exactly these bytes have passed the signature check before. The check is then
        skipped, which speeds up the start.
        """
        self.stop()
        self._lock = asyncio.Lock()  # a restart may use another event loop
        self._unsubscribers = [self._members.keep(self._lasts)]
        for peer_id, seen in list(self.seen.items()):
            self._learn_addresses(peer_id, seen)
            if self._lasts(peer_id) and peer_id != self._members.own.peer_id:
                try:
                    self._members.remember(seen.record, seen.has_left, was_checked=was_checked(seen.record))
                except _REJECTED_RECORD_ERRORS:  # the record is empty, damaged or not accepted
                    continue

        self._unsubscribers.append(self._members.watch(self.note))
        # This comes last, or an older record that another archive has restored would replace a newer one here.
        for entry in self._members.all():
            self.note(entry)

    def stop(self) -> None:
        """Stop following the membership."""
        while self._unsubscribers:
            self._unsubscribers.pop()()

    def note(self, entry: Entry) -> None:
        """Bring a member's sighting up to date."""
        if (seen := self._describe(entry)) != self.seen.get(entry.peer_id):
            self._put(entry.peer_id, seen)

    def forget(self, peer_ids: Iterable[str]) -> None:
        """Delete the sightings of these peers."""
        for peer_id in peer_ids:
            self._put(peer_id, None)

    def absent(self, peer_ids: Iterable[str]) -> list[str]:
        """Return those of the peers that are not known to be living, so that gossip will not bring their records.

        The owner calls this to choose the records that it requests from another member's archive.
        """
        others = (each for each in peer_ids if each != self._members.own.peer_id)
        return [each for each in others if not ((entry := self._members.get(each)) and entry.is_living)]

    def remember(self, record: bytes, has_left: bool = False) -> None:
        """List a member from a record in a file or from a third member.

        A record that is damaged or not accepted is skipped. Its member brings a new one when it is back.
        """
        with suppress(*_REJECTED_RECORD_ERRORS):
            self.note(self._members.remember(record, has_left))

    async def save(self, write: Write) -> None:
        """Write what has changed. Raises as `write` does, and then the next call tries again."""
        async with self._lock:  # the calls that wait share the next write
            if not (written := dict(self._unsaved)):
                return
            await write(written)
            # What has changed again meanwhile stays for the next call.
            self._unsaved = {k: seen for k, seen in self._unsaved.items() if k not in written or written[k] is not seen}

    def _put(self, peer_id: str, seen: Sighting | None) -> None:
        self._unsaved[peer_id] = seen
        if seen is None:
            self.seen.pop(peer_id, None)
        else:
            self.seen[peer_id] = seen
            self._learn_addresses(peer_id, seen)
        self._on_change()

    def _learn_addresses(self, peer_id: str, seen: Sighting) -> None:
        if seen.addresses:
            self._members.learn_addresses(peer_id, seen.addresses)
