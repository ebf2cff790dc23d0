"""A directory that keeps a node's groups: member lists, keys, undelivered messages, and what has been received."""

from __future__ import annotations

import asyncio
import os
import sqlite3
import struct
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from peercore import cbor
from peercore.groups.errors import GroupError
from peercore.groups.sending import Batch

_VERSION = 1
_TABLES = (
    "node (peer_id TEXT NOT NULL, stream BLOB NOT NULL)",
    "groups (id BLOB PRIMARY KEY, last INTEGER NOT NULL, cursors BLOB NOT NULL)",
    "cards (id BLOB PRIMARY KEY, records BLOB NOT NULL)",
    "changes (id BLOB, number INTEGER, record BLOB NOT NULL, PRIMARY KEY (id, number))",
    "batches (id BLOB, last INTEGER, first INTEGER, key BLOB, size INTEGER, header BLOB, pieces INTEGER,"
    " PRIMARY KEY (id, last))",
    "pieces (id BLOB, last INTEGER, number INTEGER, data BLOB NOT NULL, PRIMARY KEY (id, last, number))",
)
_POSITION = struct.Struct(">32s32s16sQ40x")  # group, sender, stream, number; no record crosses a disk sector


class Saved(NamedTuple):
    """A group as it is read; or as it is written, with only those changes and batches that are new."""

    id: bytes
    last: int
    cursors: dict[str, int] | None  # None, here and for the cards: unchanged
    cards: list[bytes] | None
    changes: list[tuple[int, bytes]]
    batches: list[Batch]


class Store:
    """One node's directory, locked until `close`. Raises GroupError if it cannot be used."""

    def __init__(self, directory: Path, peer_id: str) -> None:
        self._path = directory / "groups.db"
        self.positions: dict[bytes, dict[str, tuple[bytes, int]]] = defaultdict(dict)  # as they were at the start
        self._slots: dict[tuple[bytes, str], int] = {}
        with ExitStack() as stack:
            try:
                directory.mkdir(mode=0o700, parents=True, exist_ok=True)
                # Closing a descriptor of the database would drop the lock of another Store in this process.
                if not self._path.exists():
                    self._path.touch(0o600)
                self._path.chmod(0o600)  # SQLite's log gets the same mode
                self._db = sqlite3.connect(self._path, timeout=0, check_same_thread=False)
                stack.callback(self._db.close)
                self.stream = self._prepare(peer_id)
                self._positions = os.open(directory / "positions", os.O_RDWR | os.O_CREAT, 0o600)
                stack.callback(os.close, self._positions)
                self._read_positions()
            except (OSError, sqlite3.Error) as error:
                raise self._unusable(error) from error
            self._thread = stack.enter_context(ThreadPoolExecutor(1, "peercore-groups"))
            self.close = stack.pop_all().close

    def load(self) -> Iterator[Saved]:
        """Yield every group. The pieces of its batches stay on disk."""
        query = self._db.execute
        try:
            for group, last, cursors, cards in query("SELECT * FROM groups NATURAL JOIN cards").fetchall():
                changes = query("SELECT number, record FROM changes WHERE id = ? ORDER BY 1", (group,)).fetchall()
                columns = "first, last, key, size, header, pieces"
                rows = query(f"SELECT {columns} FROM batches WHERE id = ? ORDER BY last", (group,))
                yield Saved(group, last, cbor.decode(cursors), cbor.decode(cards), changes, [Batch(*r) for r in rows])
        except sqlite3.Error as error:
            raise self._unusable(error) from error

    async def write(self, saved: Saved) -> None:
        """Write all or nothing, and return when it is on disk. Deletes the batches that every cursor has passed."""
        batches = [(saved.id, b.last, b.first, b.key, b.size, b.header, b.piece_count) for b in saved.batches]
        pieces = [(saved.id, b.last, number, data) for b in saved.batches for number, data in enumerate(b.pieces or ())]

        def write() -> None:
            with self._db as db:
                if saved.cursors is not None:
                    row = saved.id, saved.last, cbor.encode(saved.cursors)
                    db.execute("REPLACE INTO groups VALUES (?, ?, ?)", row)
                    ended = min(saved.cursors.values(), default=saved.last)
                    for table in ("batches", "pieces"):
                        db.execute(f"DELETE FROM {table} WHERE id = ? AND last <= ?", (saved.id, ended))
                if saved.cards is not None:
                    db.execute("REPLACE INTO cards VALUES (?, ?)", (saved.id, cbor.encode(saved.cards)))
                db.executemany("REPLACE INTO changes VALUES (?, ?, ?)", [(saved.id, *each) for each in saved.changes])
                db.executemany("REPLACE INTO batches VALUES (?, ?, ?, ?, ?, ?, ?)", batches)
                db.executemany("REPLACE INTO pieces VALUES (?, ?, ?, ?)", pieces)

        try:
            await asyncio.wrap_future(self._thread.submit(write))
        except sqlite3.Error as error:
            raise GroupError(f"{self._path} cannot be written: {error}") from error

    async def read_pieces(self, group: bytes, wanted: list[tuple[int, int]]) -> list[bytes]:
        """Return pieces, each named by its batch's `last` and its number; b"" for one that has been deleted."""

        def read() -> list[bytes]:
            query = "SELECT data FROM pieces WHERE id = ? AND last = ? AND number = ?"
            return [(self._db.execute(query, (group, *each)).fetchone() or [b""])[0] for each in wanted]

        return await asyncio.wrap_future(self._thread.submit(read))

    async def delete(self, group: bytes) -> None:
        """Forget a group."""

        def delete() -> None:
            with self._db as db:
                for table in ("groups", "cards", "changes", "batches", "pieces"):
                    db.execute(f"DELETE FROM {table} WHERE id = ?", (group,))

        await asyncio.wrap_future(self._thread.submit(delete))

    def write_position(self, group: bytes, sender: str, stream: bytes, number: int) -> None:
        """Note that a message was handled. One write and no sync: to lose it costs a repeat, never a message."""
        slot = self._slots.setdefault((group, sender), len(self._slots))
        os.pwrite(self._positions, _POSITION.pack(group, bytes.fromhex(sender), stream, number), slot * _POSITION.size)

    def _prepare(self, peer_id: str) -> bytes:
        db = self._db
        db.execute("PRAGMA locking_mode = EXCLUSIVE")
        (version,) = db.execute("PRAGMA user_version").fetchone()
        if version > _VERSION:
            raise GroupError(f"{self._path} has version {version}, and this release reads {_VERSION}: upgrade peercore")
        if not version and db.execute("SELECT 1 FROM sqlite_master").fetchone():
            raise GroupError(f"{self._path} is another program's database: choose another directory")
        for setting in ("journal_mode = WAL", "synchronous = FULL", f"journal_size_limit = {16 << 20}"):
            db.execute(f"PRAGMA {setting}")
        with db:
            db.execute("BEGIN EXCLUSIVE")
            if not version:
                for table in _TABLES:
                    db.execute(f"CREATE TABLE {table}")
                db.execute("INSERT INTO node VALUES (?, ?)", (peer_id, os.urandom(16)))
                db.execute(f"PRAGMA user_version = {_VERSION}")
            owner, stream = db.execute("SELECT * FROM node").fetchone()
        if owner != peer_id:
            raise GroupError(
                f"{self._path} belongs to the node {owner}, not {peer_id}: use that identity, or another directory"
            )
        return bytes(stream)

    def _read_positions(self) -> None:
        data = os.pread(self._positions, os.fstat(self._positions).st_size // _POSITION.size * _POSITION.size, 0)
        for slot, (group, sender, stream, number) in enumerate(_POSITION.iter_unpack(data)):
            is_hole = (group, sender.hex()) in self._slots  # a power failure can leave several records of zeros
            self._slots[group, str(slot) if is_hole else sender.hex()] = slot
            self.positions[group][sender.hex()] = stream, number

    def _unusable(self, error: Exception) -> GroupError:
        if "locked" in str(error):
            return GroupError(f"{self._path} is in use by another Groups: give each node its own directory")
        return GroupError(f"{self._path} cannot be used ({error}): restore it from a copy, or choose another directory")
