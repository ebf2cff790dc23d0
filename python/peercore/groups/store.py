"""Persists a node's groups, so that member lists, keys and undelivered messages survive a restart.

Most state is in the SQLite database ``groups.db``, which `Saver` writes and `Groups` loads at startup. In the tables
``batches`` and ``pieces``, ``id`` is the group's id for this node's own batches, and a stream's id for copies. The code
calls either a `name`.

Receive positions change after every handled message, which is too often for a synced transaction. They are overwritten
in place in the file ``positions``, which has one fixed-size slot per group, sender and stream.
"""

from __future__ import annotations

import errno
import os
import sqlite3
import struct
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, NamedTuple

from peercore import cbor
from peercore.base.atomic_file import DISK_FULL
from peercore.base.database import Database
from peercore.base.owners import make_folder, open_for_owner
from peercore.base.platform.files import preallocate
from peercore.groups.errors import GroupError
from peercore.groups.receiving import MAX_STREAMS
from peercore.groups.records import CARD, Header
from peercore.groups.sending import Batch
from peercore.members.archive import Sighting
from peercore.signed import fields

_VERSION = 3
_FILES = ("groups.db", "groups.db-wal", "groups.db-wal-mark", "positions")
_TABLES = (  # the schema of version 1; `_upgrade` migrates new databases too
    "node (peer_id TEXT NOT NULL, stream BLOB NOT NULL)",
    "groups (id BLOB PRIMARY KEY, last INTEGER NOT NULL, cursors BLOB NOT NULL)",
    "cards (id BLOB PRIMARY KEY, records BLOB NOT NULL)",
    "changes (id BLOB, number INTEGER, record BLOB NOT NULL, PRIMARY KEY (id, number))",
    "batches (id BLOB, last INTEGER, first INTEGER, key BLOB, size INTEGER, header BLOB, pieces INTEGER,"
    " PRIMARY KEY (id, last))",
    "pieces (id BLOB, last INTEGER, number INTEGER, data BLOB NOT NULL, PRIMARY KEY (id, last, number))",
)
_SETTINGS = (  # a backlog is large and short-lived, so the WAL limit is higher than in `Database`, and nothing shrinks
    "journal_mode = WAL",
    "synchronous = FULL",
    f"journal_size_limit = {16 << 20}",
    "secure_delete = FAST",  # to overwrite whole pages of ciphertext would need room in the log
)
_POSITION = struct.Struct(">32s32s16sQ40x")  # group, sender, stream, number; no record crosses a disk sector


class Saved(NamedTuple):
    """A group's stored state. When it is written, `changes` and `batches` contain only what is new."""

    id: bytes
    added_by: str | None  # "" if this node has created or joined it; None in version 1
    last: int  # the number of this node's last message
    cursors: dict[str, int] | None  # None: unchanged
    changes: list[tuple[int, bytes]]  # (index, record); they replace the stored records from the first index on
    batches: list[Batch]


class Restored(NamedTuple):
    """A group as the directory had it at the start. The pieces of its batches stay on disk."""

    saved: Saved
    copies: list[tuple[bytes, Header, Batch]]  # each with the id of its stream; the oldest stream comes first
    positions: list[tuple[str, bytes, int]]  # sender, stream, and the last message that was handled


class Store:
    """One node's directory, locked until `close`. Raises GroupError if it cannot be used."""

    def __init__(self, directory: Path, peer_id: str) -> None:
        self._path = directory / "groups.db"
        self._database = Database(self._path)
        self._first_positions: dict[bytes, list[tuple[str, bytes, int]]] = defaultdict(list)  # by group
        self._slots: dict[tuple[bytes, str], dict[bytes, int]] = defaultdict(dict)  # by group and sender, then stream
        self._slot_count = 0
        self._unwritten: dict[int, bytes] = {}  # by slot
        with ExitStack() as stack:
            try:
                make_folder(directory, 0o700)
                _make_private(directory)
                # Closing a descriptor of the database drops SQLite's lock, so these are closed after it.
                descriptors = stack.enter_context(ExitStack())
                self._database.open_now(lambda db: self._prepare(db, peer_id))
                stack.callback(self._database.close)
                self._file = os.open(self._path, os.O_RDWR)
                descriptors.callback(os.close, self._file)
                self._positions = open_for_owner(directory / "positions")
                descriptors.callback(os.close, self._positions)
                self._read_positions()
            except OSError as error:
                raise self._unusable(error) from error
            self._resources = stack.pop_all()
        self.is_closed = False

    def close(self) -> None:
        """Finish what is being written, and release the directory."""
        self.flush_positions()
        self.is_closed = True
        self._resources.close()

    def load(self) -> Iterator[Restored]:
        """Yield every stored group. Raises GroupError, or ValueError for corrupt data."""
        changes = self._read_by_id("SELECT id, number, record FROM changes ORDER BY 1, 2")
        streams = self._read_by_id("SELECT id, stream FROM copies ORDER BY rowid")
        batches = self._read_by_id("SELECT id, first, last, key, size, header, pieces FROM batches ORDER BY 1, 3")
        for group, added_by, last, encoded in self._read("SELECT id, added_by, last, cursors FROM groups"):
            (cursors,) = fields([cbor.decode(encoded)], dict)
            own = [batch for _, batch in map(_batch_of, batches[group])]
            copies = [(name, *_batch_of(row)) for (name,) in streams[group] for row in batches[name]]
            saved = Saved(group, added_by, last, cursors, changes[group], own)
            yield Restored(saved, copies, self._first_positions.pop(group, []))

    def load_last_seen(self) -> dict[str, Sighting]:
        """Return the last known addresses of all members. Raises GroupError, or ValueError for corrupt data."""
        rows = self._read("SELECT peer_id, last_seen FROM peers")
        decoded = {peer: fields(cbor.decode(encoded), [str], bool, bytes) for peer, encoded in rows}
        return {peer: Sighting(record, addresses, lasts) for peer, (addresses, lasts, record) in decoded.items()}

    async def write(self, saved: Saved) -> None:
        """Write all or nothing, and return when it is on disk. Deletes the batches that every cursor has passed."""
        insert_batches = _inserter({saved.id: saved.batches})

        def write(db: sqlite3.Connection) -> None:
            if saved.cursors is not None:
                row = saved.id, saved.last, cbor.encode(saved.cursors), saved.added_by
                db.execute("REPLACE INTO groups VALUES (?, ?, ?, ?)", row)
                _delete_batches(db, saved.id, min(saved.cursors.values(), default=saved.last))
            if saved.changes:
                db.execute("DELETE FROM changes WHERE id = ? AND number >= ?", (saved.id, saved.changes[0][0]))
                db.executemany("INSERT INTO changes VALUES (?, ?, ?)", [(saved.id, *each) for each in saved.changes])
            insert_batches(db)

        await self._transact(write)

    async def write_last_seen(self, peers: dict[str, Sighting | None]) -> None:
        """Replace what is known of these members. None forgets one."""
        await self._transact(lambda db: _write_last_seen(db, peers))

    async def write_copies(self, group: bytes, streams: dict[bytes, list[Batch]]) -> None:
        """Add batches to streams of copies."""
        insert_batches = _inserter(streams)
        names = [name for name, batches in streams.items() if batches]

        def write(db: sqlite3.Connection) -> None:
            db.executemany("INSERT OR IGNORE INTO copies VALUES (?, ?)", [(name, group) for name in names])
            insert_batches(db)

        await self._transact(write)

    async def drop_copies(self, batches: list[tuple[bytes, int]]) -> None:
        """Delete copies, each named by its stream and its `last`."""

        def drop(db: sqlite3.Connection) -> None:
            for table in ("batches", "pieces"):
                db.executemany(f"DELETE FROM {table} WHERE id = ? AND last = ?", batches)
            db.execute("DELETE FROM copies WHERE NOT EXISTS (SELECT 1 FROM batches WHERE batches.id = stream)")

        await self._transact(drop)

    async def read_pieces(self, name: bytes, wanted: list[tuple[int, int]]) -> list[bytes]:
        """Return pieces, each named by its batch's `last` and its number; b"" for one that has been deleted."""

        def read(db: sqlite3.Connection) -> list[bytes]:
            query = "SELECT data FROM pieces WHERE id = ? AND last = ? AND number = ?"
            return [(db.execute(query, (name, *each)).fetchone() or [b""])[0] for each in wanted]

        return await self._database.transact(read)

    async def delete(self, group: bytes) -> None:
        """Forget a group."""

        def delete(db: sqlite3.Connection) -> None:
            for (name,) in [(group,), *db.execute("SELECT stream FROM copies WHERE id = ?", (group,))]:
                _delete_batches(db, name)
            for table in ("groups", "changes", "copies"):
                db.execute(f"DELETE FROM {table} WHERE id = ?", (group,))

        await self._transact(delete)

    def write_position(self, group: bytes, sender: str, stream: bytes, number: int) -> None:
        """Record that a message was handled. The write is not synced, since losing it only causes a redelivery."""
        slots = self._slots[group, sender]
        if stream not in slots:
            if len(slots) >= MAX_STREAMS:
                slots[stream] = slots.pop(next(iter(slots)))
            else:
                slots[stream] = self._slot_count
                self._slot_count += 1
        self._unwritten[slots[stream]] = _POSITION.pack(group, bytes.fromhex(sender), stream, number)
        self.flush_positions()

    def flush_positions(self) -> None:
        """Write the pending positions. Any that fail, as on a full disk, are kept for the next call."""
        while self._unwritten and not self.is_closed:  # a handler may return after it has stopped `Groups`
            slot, record = self._unwritten.popitem()
            try:
                os.pwrite(self._positions, record, slot * _POSITION.size)
            except OSError:
                self._unwritten[slot] = record
                return

    def _read(self, query: str) -> list[Any]:
        try:
            return self._database.read_now(query)
        except OSError as error:
            raise self._unusable(error) from error

    def _read_by_id(self, query: str) -> dict[bytes, list[Any]]:
        """Return the rows of a query by their first column, without it."""
        rows: dict[bytes, list[Any]] = defaultdict(list)
        for row in self._read(query):
            rows[row[0]].append(row[1:])
        return rows

    async def _transact(self, work: Callable[[sqlite3.Connection], None]) -> None:
        def write(db: sqlite3.Connection) -> None:
            work(db)
            self._reserve(db)

        try:
            await self._database.transact(write)
        except OSError as error:
            raise GroupError(f"{self._path} cannot be written: {error.__cause__ or error}") from error

    def _reserve(self, db: sqlite3.Connection) -> None:
        """Preallocate the space that a WAL checkpoint will need. Otherwise a full disk could never be freed again."""
        size = db.execute("PRAGMA page_count").fetchone()[0] * self._page_size
        if size > (present := os.fstat(self._file).st_size):
            preallocate(self._file, present, size - present)

    def _prepare(self, db: sqlite3.Connection, peer_id: str) -> None:
        """Check the database's version and owner, and create or migrate its schema."""
        (version,) = db.execute("PRAGMA user_version").fetchone()
        (self._page_size,) = db.execute("PRAGMA page_size").fetchone()
        if version > _VERSION:
            raise GroupError(f"{self._path} has version {version}, and this release reads {_VERSION}: upgrade peercore")
        if not version and db.execute("SELECT 1 FROM sqlite_master").fetchone():
            raise GroupError(f"{self._path} is another program's database: choose another directory")
        for setting in _SETTINGS:
            db.execute(f"PRAGMA {setting}")
        with db:  # one transaction, so a process that is killed leaves the old version or the new one
            db.execute("BEGIN EXCLUSIVE")
            if not version:
                for table in _TABLES:
                    db.execute(f"CREATE TABLE {table}")
                db.execute("INSERT INTO node VALUES (?, ?)", (peer_id, b""))  # only version 1 uses the stream
            (owner,) = db.execute("SELECT peer_id FROM node").fetchone() or [None]
            if owner != peer_id:
                raise GroupError(
                    f"{self._path} belongs to the node {owner}, not {peer_id}: use that identity, or another directory"
                )
            if version < _VERSION:
                _upgrade(db, version)

    def _read_positions(self) -> None:
        self._slot_count = os.fstat(self._positions).st_size // _POSITION.size
        data = os.pread(self._positions, self._slot_count * _POSITION.size, 0)
        oldest_first = sorted(enumerate(_POSITION.iter_unpack(data)), key=lambda each: each[1][3])  # slots are reused
        for slot, (group, sender, stream, number) in oldest_first:
            self._slots[group, sender.hex()][stream] = slot
            self._first_positions[group].append((sender.hex(), stream, number))

    def _unusable(self, error: OSError) -> GroupError:
        cause = str(error.__cause__ or error)
        if error.errno == errno.EBUSY:
            return GroupError(
                f"{self._path} is in use: close any program that reads it, such as a backup, "
                "and give each node its own directory"
            )
        if error.errno in DISK_FULL:
            return GroupError(f"{self._path} cannot be opened ({cause}): make room on its disk")
        return GroupError(f"{self._path} cannot be used ({cause}): restore its whole directory, or choose another one")


def _batch_of(row: tuple[Any, ...]) -> tuple[Header, Batch]:
    batch = Batch(*fields(list(row), int, int, bytes, int, bytes, int))
    header = Header.read(batch.header, is_stored=True)
    batch.stream = header.stream
    return header, batch


def _upgrade(db: sqlite3.Connection, version: int) -> None:
    """Migrate an older schema to the current version, within the caller's transaction."""
    if version < 2:
        db.execute("ALTER TABLE groups ADD COLUMN added_by TEXT")
        db.execute("CREATE TABLE copies (stream BLOB PRIMARY KEY, id BLOB NOT NULL)")  # `stream` names its batches

    # Version 3 replaces each group's signed address cards with one row per peer.
    addresses: dict[str, dict[str, None]] = defaultdict(dict)
    for (encoded,) in db.execute("SELECT records FROM cards").fetchall():
        with suppress(ValueError, TypeError):  # the groups work without them
            for card in cbor.decode(encoded):
                peer, _, (_, on_card) = CARD.open(card)
                addresses[peer] |= dict.fromkeys(on_card)
    db.execute("DROP TABLE cards")
    db.execute("CREATE TABLE peers (peer_id TEXT PRIMARY KEY, last_seen BLOB NOT NULL)")
    _write_last_seen(db, {peer: Sighting(b"", list(each), is_lasting=False) for peer, each in addresses.items()})
    db.execute(f"PRAGMA user_version = {_VERSION}")


def _write_last_seen(db: sqlite3.Connection, peers: dict[str, Sighting | None]) -> None:
    for peer, seen in peers.items():
        if seen is None:
            db.execute("DELETE FROM peers WHERE peer_id = ?", (peer,))
        else:
            encoded = cbor.encode([seen.addresses, seen.is_lasting, seen.record])
            db.execute("REPLACE INTO peers VALUES (?, ?)", (peer, encoded))


def _make_private(directory: Path) -> None:
    """Restrict the files to their owner, because they contain encryption keys."""
    # A folder that the user shares with other files, such as the home folder, keeps its mode.
    if directory.stat().st_uid == os.geteuid() and set(os.listdir(directory)) <= set(_FILES):
        directory.chmod(0o700)
    for name in _FILES:
        with suppress(FileNotFoundError):
            (directory / name).chmod(0o600)


def _inserter(batches: dict[bytes, list[Batch]]) -> Callable[[sqlite3.Connection], None]:
    """Return a function that inserts these batches. Their pieces are captured now, as they may be freed meanwhile."""
    named = [(name, batch) for name, each in batches.items() for batch in each]
    rows = [(name, b.last, b.first, b.key, b.size, b.header, b.piece_count) for name, b in named]
    pieces = [(name, b.last, number, data) for name, b in named for number, data in enumerate(b.pieces or ())]

    def insert(db: sqlite3.Connection) -> None:
        db.executemany("REPLACE INTO batches VALUES (?, ?, ?, ?, ?, ?, ?)", rows)
        db.executemany("REPLACE INTO pieces VALUES (?, ?, ?, ?)", pieces)

    return insert


def _delete_batches(db: sqlite3.Connection, name: bytes, last: int = 2**63 - 1) -> None:
    for table in ("batches", "pieces"):
        db.execute(f"DELETE FROM {table} WHERE id = ? AND last <= ?", (name, last))
