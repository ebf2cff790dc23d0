"""Persists the dot store, with one row for each batch that it holds.

Writes to a map are synchronous and cannot wait for the disk. `State` therefore only calls `save_soon`, and a background
task writes the changed rows, with retries while the disk is full. A row is rewritten when some of its batch's writes
are replaced, and deleted when the store drops the batch.
"""

from __future__ import annotations

import asyncio
import sqlite3
from functools import partial

from peercore._core import DotStore, StateBatch, sha256
from peercore.base.attempts import Attempts
from peercore.base.logs import get_logger
from peercore.mesh.spaces.part import Frame
from peercore.mesh.spaces.state.encoding import now_ms

logger = get_logger("peercore.mesh")

TABLES = (
    "state_batches (space INTEGER NOT NULL, writer BLOB NOT NULL, next_seq INTEGER NOT NULL, "
    "checksum BLOB NOT NULL, record BLOB NOT NULL, UNIQUE (space, writer, next_seq))",
)

# Changed rows, by writer and the batch's end (the number after its last dot, stored as `next_seq`). None deletes a row.
_Rows = dict[tuple[bytes, int], StateBatch | None]

_SAVE_DELAY_S = 0.1
_MAX_RETRY_DELAY_S = 5.0
_ROWS_AT_ONCE = 128  # each statement has to win the GIL back from a busy loop


class Storage:
    """Saves in the background. Each save is one transaction, so the disk always has a state that once was in memory."""

    def __init__(self, frame: Frame, store: DotStore) -> None:
        self._frame = frame
        self._store = store
        self._unsaved: _Rows = {}
        self._saved_ends: dict[bytes, int] = {}  # by writer, the end of its last batch on disk
        self._saving = asyncio.Lock()
        self._saver: asyncio.Task[None] | None = None
        self._has_changed = False

    async def load(self) -> None:
        """Fill the store. Raises OSError."""
        query = (
            "SELECT writer, next_seq, checksum, record FROM state_batches "
            "WHERE space = ? AND (writer, next_seq) > (?, ?) ORDER BY writer, next_seq LIMIT ?"
        )
        writer = b""
        end = 0
        while rows := await self._frame.read(query, self._frame.number, writer, end, _ROWS_AT_ONCE):
            for writer, end, checksum, record in rows:
                # Skipping the row would look like a delete of its keys, and that would spread.
                if {type(writer), type(record)} != {bytes} or checksum != _checksum(writer, record):
                    raise OSError(
                        "spaces.db is damaged: stop the member, and restore spaces/ or move it out of the state "
                        "directory. It holds all spaces, and only what other members have can be fetched again"
                    )
                self._store.restore(StateBatch(writer, record), now_ms())
                self._saved_ends[writer] = end
        self._store.take_rows()  # restoring has flagged the rows as changed, but they need no saving

    def save_soon(self) -> None:
        """Schedule a save, because the store has changed."""
        self._has_changed = True
        if self._saver is None or self._saver.done():
            self._saver = self._frame.spawn(self._save_until_done())

    async def save(self) -> None:
        """Return when the store's present state is on disk. Raises OSError."""
        async with self._saving:
            self._has_changed = False
            # Deletions of rows that never reached the disk are dropped, or they would pile up while it is full.
            self._unsaved = {
                (writer, end): batch
                for (writer, end), batch in (self._unsaved | self._store.take_rows()).items()
                if batch or end <= self._saved_ends.get(writer, 0)
            }
            if self._unsaved:
                await self._save_rows()

    async def _save_rows(self) -> None:
        previous_ends = self._saved_ends
        # The ends are updated first, because the transaction continues even if this call is cancelled.
        self._saved_ends = previous_ends | {writer: self._store.seen(writer) for writer, _ in self._unsaved}
        try:
            await self._frame.transact(partial(_write, self._frame.number, self._unsaved))
        except OSError:
            self._saved_ends = previous_ends
            self._frame.count("saves_failed")
            raise
        self._unsaved = {}

    async def _save_until_done(self) -> None:
        attempts = Attempts(_SAVE_DELAY_S, _MAX_RETRY_DELAY_S)
        while self._has_changed or self._unsaved:
            await asyncio.sleep(attempts.next_delay())
            try:
                await self.save()
                attempts.succeeded()
            except OSError as error:
                if attempts.failures == 1:
                    logger.warning("the changes of a space stay in memory until they can be saved: %s", error)


def _write(space: int, rows: _Rows, db: sqlite3.Connection) -> None:
    """Delete all changed rows, and insert those that still have a batch. This runs on the database's thread."""
    ends: dict[bytes, list[str]] = {}
    for writer, end in rows:
        ends.setdefault(writer, []).append(str(end))
    for writer, listed in ends.items():
        condition = f"space = ? AND writer = ? AND next_seq IN ({', '.join(listed)})"
        db.execute(f"DELETE FROM state_batches WHERE {condition}", (space, writer))

    batches = [batch for batch in rows.values() if batch]
    for start in range(0, len(batches), _ROWS_AT_ONCE):
        chunk = batches[start : start + _ROWS_AT_ONCE]
        values = [value for batch in chunk for value in _row_of(space, batch)]
        db.execute(f"INSERT INTO state_batches VALUES {', '.join(['(?, ?, ?, ?, ?)'] * len(chunk))}", values)


def _row_of(space: int, batch: StateBatch) -> tuple[object, ...]:
    writer = batch.writer
    record = batch.record
    return space, writer, batch.end, _checksum(writer, record), record


def _checksum(writer: bytes, record: bytes) -> bytes:
    return sha256(writer + record)[:4]  # zlib and hashlib would give up the GIL for each row
