"""The database of waiting letters, and of the marks of handled ones (docs/internals/formats/mesh_mail.md).

A member with a full disk must still deliver and receive, since delivering is what frees space. Only `Store.add`
therefore needs a write to succeed. Marks and deletions take effect in memory at once, and reach the file with the next
successful `flush`. Until then the `Journal` protects the marks of received letters against a crash.

The store also migrates the files of release 0.7.0, and reads the letters that it could not copy yet from the old file.
Before it stores any letter it writes the *barrier*, a file that marks the folder as migrated (see migration.py).

`Box` uses the letters. `Inbox`, `Dispatcher` and a hub's routes use the marks, which are grouped in bitmaps (*blocks*).
"""

from __future__ import annotations

import asyncio
import errno
import itertools
import shutil
import sqlite3
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

from peercore.base.age_clock import MAX_LAG_S, AgeClock
from peercore.base.atomic_file import DISK_FULL
from peercore.base.database import Database
from peercore.base.log_throttle import LogThrottle
from peercore.base.logs import get_logger
from peercore.mailbox.replays import ReplayGuard, place_of
from peercore.mesh.mail import migration
from peercore.mesh.mail.journal import SLOTS, Journal
from peercore.mesh.mail.letter import Serial
from peercore.mesh.mail.migration import Stored

logger = get_logger("peercore.mesh")

_FILE = "mail.db"
_VERSION = 1
# No table has an index, since each would add a page to every commit. The store finds rows from memory.
_TABLES = (
    "letters (number INTEGER PRIMARY KEY, receiver TEXT NOT NULL, sender TEXT NOT NULL, id TEXT NOT NULL,"
    " expires REAL, dead TEXT, sealed BLOB NOT NULL)",
    "handled (key BLOB PRIMARY KEY, bits BLOB NOT NULL, used INTEGER NOT NULL) WITHOUT ROWID",
    "handled_ranges (key TEXT PRIMARY KEY, number INTEGER NOT NULL) WITHOUT ROWID",
)
_LIST = "SELECT number, receiver, sender, id, length(sealed), expires, dead FROM letters ORDER BY number"
_PAGE_BYTES = 4096
_SPARE_BYTES = 256 << 10  # disk space kept free, so that marks and deletions still fit into the write-ahead log
_COPIED_BYTES = 1 << 20  # the migration copies about this much in one commit
_MAX_UNCERTAIN_ROWS = 10_000  # failed inserts are queued for deletion only while fewer deletions than this are pending


def is_full(error: OSError) -> bool:
    """Return whether a write has found no room."""
    return error.errno in DISK_FULL


class Store:
    """The file ``mail.db``, which is created at first use. If `folder` is None, everything is kept in memory."""

    def __init__(self, folder: Path | None) -> None:
        self._folder = folder
        self.has_folder = folder is not None
        self._database = Database(folder and folder / _FILE, _VERSION, _TABLES)
        self.clock = AgeClock(self._database.transact, "mail")  # on which letters expire
        self._is_open = False
        self._is_connected = False
        self._is_migrated = False
        self._has_barrier = False
        self._is_failing = False  # a flush has failed, so the next one proceeds in small commits
        self._lock = asyncio.Lock()  # held to connect, to migrate and to flush
        self._guard = ReplayGuard(None)  # all marks, in memory
        self._journal = None if folder is None else Journal(folder)
        self._journalled = 0  # the number of marks that are in the journal, but not yet in the database
        self._unsaved: dict[bytes, int] = {}  # the keys of changed blocks, each with its latest value of `_use_counter`
        self._removals: dict[int, str | None] = {}  # by row number: None to delete it, or the reason to flag it as dead
        # The rows of the old file that are still to be copied, by their new number.
        self._unmigrated: dict[int, Stored] = {}
        self._numbers = itertools.count(1)
        # Orders the changes to blocks, so that the least recently used is evicted.
        self._use_counter = itertools.count(1)
        self._largest_size = 0  # the size of the largest letter since the start
        self._throttle = LogThrottle(3, 60.0)

    async def open(self) -> list[Stored]:
        """Return the letters that wait, in order. Raises OSError and ValueError if a file cannot be read."""
        self._removals = {}
        await self.flush()  # the mark of a handler that has stopped the mesh may still be on its way
        self._lock = asyncio.Lock()  # the event loop may have changed
        self._is_open = True
        self._is_migrated = self._has_barrier = self._folder is None
        self.clock = AgeClock(self._database.transact, "mail")
        if self._folder is None:
            return []
        try:
            async with self._lock:
                entries = await self._load(self._folder)
        except BaseException:
            self._is_open = False
            self._disconnect()
            raise
        return [entry for entry in entries if entry.dead is None]

    async def close(self) -> None:
        """Write what can be written, and close the file."""
        self._is_open = False
        self.clock.save(MAX_LAG_S)
        try:
            await self.flush()
        finally:
            self._removals = {}  # the next run offers these letters again, and their receivers ignore the duplicates

    # -- marks

    def is_handled(self, sender: str, serial: Serial) -> bool:
        """Return whether this member has handled a letter, or has delivered it as a hub."""
        return self._guard.has_seen(sender, serial)

    def note_handled(self, sender: str, serial: Serial) -> None:
        """Mark a letter as handled. The mark is only in memory until the next `flush`."""
        self._note_changed(self._guard.add(sender, serial))

    def note_received(self, sender: str, serial: Serial) -> bool:
        """Mark a letter as handled so that the mark survives a crash. Return False if that still needs a `flush`."""
        key, bit = place_of(sender, serial)
        self._note_changed(self._guard.merge(key, 1 << bit))
        if self._journal is None:
            return True
        self._journalled += 1
        # A flush is demanded at half of the ring's capacity, well before unsaved marks would be overwritten.
        return self._journal.write(key, bit) and self._journalled < SLOTS // 2

    # -- letters

    async def add(self, receiver: str, sender: str, expires: float, letters: Sequence[tuple[str, bytes]]) -> list[int]:
        """Put letters on disk behind all others, all or none, and return the numbers of their rows. Raises OSError.

        Each letter is its id and its envelope.
        """
        if not self._is_open:
            raise self._database.unusable("it is closed")
        if self._is_failing:
            await self.flush()  # deletions make room
        if not (self._is_connected and self._is_migrated):
            async with self._lock:
                await self._migrate()
        assert not self._unmigrated, "after a restart, this letter would overtake the old ones"
        self.clock.save(MAX_LAG_S)
        entries = [
            Stored(next(self._numbers), receiver, sender, key, len(data), expires, None) for key, data in letters
        ]
        try:
            await self._database.transact(partial(self._insert, entries, [data for _, data in letters]))
        except OSError as error:
            # A commit that reports a failure may still have happened, so its rows must be deleted.
            if not is_full(error) and len(self._removals) < _MAX_UNCERTAIN_ROWS:
                self._removals.update(dict.fromkeys(entry.number for entry in entries))
            raise
        return [entry.number for entry in entries]

    async def read(self, numbers: Sequence[int]) -> dict[int, object]:
        """Return envelopes by row number. A damaged one is not bytes, and a missing one is omitted. Raises OSError."""
        found: dict[int, object] = {}
        if self._unmigrated:
            async with self._lock:  # keeps the migration from deleting the old file meanwhile
                old = {number: self._unmigrated[number].number for number in numbers if number in self._unmigrated}
                if self._folder is not None and old:
                    envelopes = await asyncio.to_thread(migration.read_envelopes, self._folder, list(old.values()))
                    found = dict(zip(old, envelopes, strict=True))
        if others := [number for number in numbers if number not in found]:
            query = f"SELECT number, sealed FROM letters WHERE number IN ({', '.join('?' * len(others))})"
            found.update(await self._database.read(query, *others))
        return found

    def end(self, number: int, dead: str | None = None) -> None:
        """Have `flush` delete a row. With a reason in `dead`, the row is kept instead, but never offered again."""
        assert number not in self._removals, "a letter ends once"
        self._removals[number] = dead
        if dead is None:
            self._unmigrated.pop(number, None)
        elif number in self._unmigrated:
            self._unmigrated[number] = self._unmigrated[number]._replace(dead=dead)

    # -- writing

    async def flush(self) -> None:
        """Write the pending marks and deletions. A failure is logged, and the next call tries again."""
        async with self._lock:
            try:
                if self._unsaved or self._removals:
                    journalled = self._journalled
                    await self._write_changes()
                    if self._is_open:
                        await self._write_barrier()
                        self._open_journal()
                    self._journalled -= journalled
            except OSError as error:
                self._warn("Cannot record which mail was handled; retrying: %s", error)
            finally:
                if not self._is_open:  # a handler that stops the mesh returns, and is noted, after `close`
                    self._disconnect()

    async def maintain(self) -> None:
        """Try again whatever could not be written."""
        self.clock.save()
        await self.flush()
        async with self._lock:
            if self._is_open:
                await self._try_to_migrate()

    async def _connect(self) -> None:
        assert self._lock.locked()
        if not self._is_connected:
            # An exclusive connection has no file of shared memory, for which a full disk would have no room.
            await self._database.open(is_exclusive=True)
            self._is_connected = True

    def _open_journal(self) -> None:
        """Open the journal once it is needed. The barrier must exist first, as for every write."""
        if self._journal is not None and self._journalled and self._is_open:
            self._journal.open()

    def _disconnect(self) -> None:
        if self._journal is not None:
            self._journal.close()
        self._database.close()
        self._is_connected = False

    async def _write_changes(self) -> None:
        """Write all pending changes in one commit, or in several small ones if that fails."""
        await self._connect()
        if not self._is_failing:
            with suppress(OSError):
                return await self._commit(len(self._removals))
        # With little room, the marks go first. The deletions begin with a single one, which makes room for more.
        self._is_failing = True
        count = 1
        await self._commit(0)
        while self._removals:
            await self._commit(count)
            count *= 2
        self._is_failing = False

    async def _commit(self, count: int) -> None:
        """Write all marks and the `count` oldest deletions. They stay pending if this fails or is cancelled."""
        removals = list(itertools.islice(self._removals.items(), count))
        blocks = [(key, self._guard.blocks.get(key), used) for key, used in self._unsaved.items()]

        def write(db: sqlite3.Connection) -> None:
            for key, bits, used in blocks:
                if bits is None:
                    db.execute("DELETE FROM handled WHERE key = ?", (key,))
                else:
                    db.execute("INSERT OR REPLACE INTO handled VALUES (?, ?, ?)", (key, bits, used))
            db.executemany("DELETE FROM letters WHERE number = ?", [(n,) for n, dead in removals if dead is None])
            db.executemany("UPDATE letters SET dead = ?2 WHERE number = ?1", [each for each in removals if each[1]])

        await self._database.transact(write)
        for key, _, used in blocks:
            if self._unsaved[key] == used:  # or the block has changed again meanwhile
                del self._unsaved[key]
        for number, _ in removals:
            del self._removals[number]

    def _insert(self, entries: Sequence[Stored], envelopes: Sequence[bytes | str], db: sqlite3.Connection) -> None:
        """Insert rows, on the database's thread. Raises OSError if too little space would be left to delete them."""
        largest = max(self._largest_size, *map(len, envelopes))
        if (path := self._database.path) is not None:
            # A commit that fits only into the log would leave it full for good, and no letter could be deleted again.
            # So new pages need room in the log and in the file. A deletion moves as many pages as its letter has.
            (pages,) = db.execute("PRAGMA page_count").fetchone()
            growth = max(pages * _PAGE_BYTES - path.stat().st_size, 0) + sum(map(len, envelopes))
            disk = shutil.disk_usage(path)
            needed = 2 * growth + self._largest_size + _SPARE_BYTES
            if disk.total and disk.free < needed:  # some file systems report no sizes
                raise OSError(errno.ENOSPC, f"the disk has only {disk.free} bytes free", str(path))

        pairs = zip(entries, envelopes, strict=True)
        rows = [
            (each.number, each.receiver, each.sender, each.id, each.expires, each.dead, data) for each, data in pairs
        ]
        db.executemany("INSERT OR REPLACE INTO letters VALUES (?, ?, ?, ?, ?, ?, ?)", rows)
        self._largest_size = largest

    def _note_changed(self, keys: Sequence[bytes]) -> None:
        """Queue these blocks of marks for the next `flush`."""
        if self._folder is not None:
            self._unsaved.update(zip(keys, self._use_counter, strict=False))

    def _warn(self, text: str, error: OSError) -> None:
        if self._throttle.admit() is not None:
            logger.warning(text, error)

    # -- the start

    async def _load(self, folder: Path) -> list[Stored]:
        """Merge the database, the journal and any files of 0.7.0, and return all letters in order."""
        self._has_barrier = migration.has_barrier(folder)
        # If this object has run before, it may still have marks that it could not write.
        unsaved = {key: bits for key in self._unsaved if (bits := self._guard.blocks.get(key))}
        guard = ReplayGuard(None)
        entries = list[Stored]()
        last_use = 0
        if await self._connect_if_used(folder):
            await self.clock.load()
            for key, bits, used in await self._database.read("SELECT key, bits, used FROM handled ORDER BY used"):
                guard.blocks[key] = bits
                last_use = used
            ranges = await self._database.read("SELECT key, number FROM handled_ranges")
            guard.marks = {key: (number, 0.0) for key, number in ranges}
            entries = [Stored(*row) for row in await self._database.read(_LIST)]

        self._guard = guard
        self._unsaved = {}
        self._unmigrated = {}
        self._use_counter = itertools.count(last_use + 1)
        self._merge_marks(unsaved)
        for key, bit in Journal(folder).read():
            is_marked = int.from_bytes(guard.blocks.get(key, b""), "little") >> bit & 1
            if not is_marked:
                self._note_changed(guard.merge(key, 1 << bit))
        self._numbers = itertools.count(entries[-1].number + 1 if entries else 1)
        self._largest_size = max((entry.size for entry in entries), default=0)

        if not self._has_barrier and (folder / migration.MARKS).exists():
            old = await asyncio.to_thread(migration.read_marks, folder)
            guard.marks |= old.marks
            self._merge_marks(old.blocks)
        if (folder / migration.QUEUE).exists():
            # An earlier migration may have been cut short, and 0.7.0 may have run since. Its letters are the newer.
            copied = {(entry.receiver, entry.id) for entry in entries}
            for entry in await asyncio.to_thread(migration.list_letters, folder):
                if (entry.receiver, entry.id) not in copied:
                    number = next(self._numbers)
                    self._unmigrated[number] = entry
                    entries.append(entry._replace(number=number))
        await self._try_to_migrate()
        return entries

    async def _connect_if_used(self, folder: Path) -> bool:
        """Connect if the database exists already, and return whether it is connected."""
        path = folder / _FILE
        size = path.stat().st_size if path.exists() else 0
        if size == 0 and self._has_barrier:
            logger.warning(
                "%s is missing or empty. If it held pending messages, stop the member and restore that file.", path
            )
        try:
            if size:
                await self._connect()
        except OSError as error:
            # Only a file that was never finished needs room to be opened, and no letter is stored before the barrier.
            if not is_full(error) or (self._has_barrier and size > _PAGE_BYTES):
                raise
        return self._is_connected

    def _merge_marks(self, blocks: dict[bytes, bytes]) -> None:
        for key, bits in blocks.items():
            self._note_changed(self._guard.merge(key, int.from_bytes(bits, "little")))

    # -- the migration, each step of which can be repeated

    async def _try_to_migrate(self) -> None:
        """Migrate, and only log a failure. A member that has never used mail creates no files."""
        if self._is_migrated or (folder := self._folder) is None:
            return
        if self._is_connected or (folder / migration.QUEUE).exists() or self._unsaved or self._guard.marks:
            try:
                await self._migrate()
            except OSError as error:
                self._warn("No new mail is stored until the state directory is writable; retrying: %s", error)

    async def _migrate(self) -> None:
        """Make the database ready for new letters: create it, write the barrier, and copy any old letters."""
        await self._remove_old_queue()  # if it has filled the disk, this is the only way to get room
        await self._connect()
        await self._write_barrier()
        while self._unmigrated and self._folder is not None:
            await self._copy_batch(self._folder)
        await self._remove_old_queue()
        self._is_migrated = True

    async def _remove_old_queue(self) -> None:
        """Delete the old file, once each of its letters is copied or has ended."""
        if not self._unmigrated and self._folder is not None and (self._folder / migration.QUEUE).exists():
            await asyncio.to_thread(migration.remove_queue, self._folder)

    async def _write_barrier(self) -> None:
        """Write the barrier. It replaces the old file of marks, so those are committed to the database first."""
        if self._has_barrier or (folder := self._folder) is None:
            return
        # The oldest format has ranges of serial numbers instead of bitmaps. They are clamped to SQLite's integers.
        ranges = [(key, max(-1, min(number, 2**63 - 1))) for key, (number, _) in self._guard.marks.items()]
        query = "INSERT OR REPLACE INTO handled_ranges VALUES (?, ?)"
        await self._database.transact(lambda db: db.executemany(query, ranges).close())
        await self._commit(0)
        await self._database.transact(lambda _: migration.put_barrier(folder))
        self._has_barrier = True

    async def _copy_batch(self, folder: Path) -> None:
        """Copy the next letters from the old file, in one commit."""
        assert self._has_barrier, "the barrier must precede the first letter"
        batch = dict[int, Stored]()
        size = 0
        for number, old in self._unmigrated.items():
            batch[number] = old
            size += old.size
            if size >= _COPIED_BYTES:
                break
        envelopes = await asyncio.to_thread(migration.read_envelopes, folder, [old.number for old in batch.values()])
        entries = [old._replace(number=number) for number, old in batch.items()]
        await self._database.transact(partial(self._insert, entries, envelopes))
        for number in batch:
            self._unmigrated.pop(number, None)  # the row of one that has ended meanwhile goes with the next `flush`
