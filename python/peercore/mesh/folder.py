"""A member's state directory: its private key, and the SQLite database with its roster, addresses and settings.

One running `Mesh` and any number of CLI commands use the directory at once. Only the `Mesh` takes the lock file, and
each process polls `news` for what the others have written. An ephemeral member uses the same class with an in-memory
database. docs/internals/formats/mesh.md, "The folder", describes the files and tables.
"""

from __future__ import annotations

import errno
import fcntl
import os
import re
import sqlite3
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from peercore import cbor
from peercore.base.atomic_file import atomic_write
from peercore.base.database import Database
from peercore.base.fork import reset_after_fork
from peercore.base.log_mark import check_log
from peercore.base.logs import get_logger
from peercore.base.owners import hand_over, make_folder, open_for_owner
from peercore.base.paths import user_path
from peercore.identity import Identity
from peercore.mesh.statements import Admission, Invitation, Statement, TicketNote

logger = get_logger("peercore.mesh")

_VERSION = 1
_KEY = "identity.pem"
_DATABASE = "mesh.db"
_SETTLED = "settled"  # an empty marker file, which shows that the directory has belonged to a mesh
_LIKE_A_TICKET = re.compile(r"peercore\d+_\w{60}", re.IGNORECASE)
_TABLES = (
    "settings (name TEXT PRIMARY KEY, value BLOB NOT NULL)",
    "statements (number INTEGER PRIMARY KEY, id BLOB UNIQUE NOT NULL, record BLOB NOT NULL)",
    "uses (ticket BLOB, peer_id TEXT, PRIMARY KEY (ticket, peer_id))",
    "promised_names (ticket BLOB PRIMARY KEY, name TEXT NOT NULL, expires_ms INTEGER NOT NULL)",
    "records (peer_id TEXT PRIMARY KEY, record BLOB NOT NULL, has_left INTEGER NOT NULL)",
)
# A folder of version 1 may lack these tables. The first write that needs one creates it.
_NOTES = "notes (number INTEGER PRIMARY KEY AUTOINCREMENT, key BLOB UNIQUE, count INTEGER, id BLOB, record BLOB)"
_VISITORS = "visitors (peer_id TEXT PRIMARY KEY, proof BLOB NOT NULL, is_hub INTEGER NOT NULL)"
_ADD_STATEMENT = "INSERT OR IGNORE INTO statements (id, record) VALUES (?, ?)"
_SET_NOTE = """REPLACE INTO notes (key, count, id, record) SELECT ?1, ?2, ?3, ?4
    WHERE NOT EXISTS (SELECT 1 FROM notes WHERE key = ?1 AND (count > ?2 OR id = ?3))"""


class News(NamedTuple):
    """The rows that were added since the last call of `Folder.news`."""

    statements: list[tuple[bytes, bytes]]  # the stored id and the record of each statement or note
    names: list[tuple[bytes, str]]  # the id and the reserved name of each of this member's tickets


class Folder:
    """Reads and writes one state directory. If `path` is None, everything stays in memory.

    Methods raise OSError, and return once their writes are durable. The constructor raises ValueError if the directory
    is new and `may_be_new` is False.
    """

    def __init__(self, path: str | os.PathLike[str] | None, *, may_be_new: bool) -> None:
        if path == "":
            raise ValueError("the state directory is an empty string: pass a path, or None for an ephemeral member")
        if _LIKE_A_TICKET.search(str(path)):
            raise ValueError("the state directory looks like a ticket: pass a ticket as join=")
        self.path = None if path is None else Path(user_path("the state directory", path)).absolute()
        if not may_be_new:
            exists = self.path is not None and any((self.path / each).exists() for each in (_KEY, _DATABASE))
            if not exists:
                raise self.without_mesh()

        self.identity = Identity.create() if self.path is None else _load_or_create_identity(self.path)
        self._database = database = Database(self.path and self.path / _DATABASE, _VERSION, _TABLES, has_log=False)
        self._transact = database.transact
        self._read = database.read
        self.unusable = database.unusable  # builds the error for a damaged database
        self._lock: int | None = None
        self._last_read = [0, 0, 0]  # the last rowid that `news` has read from each of its three tables
        reset_after_fork(self, Folder._unlock)  # or a child that outlives this process would keep the lock

    def without_mesh(self) -> ValueError:
        """Return the error for a start that neither creates a mesh nor joins one."""
        what = "an ephemeral member" if self.path is None else f"the state directory {self.path}"
        return ValueError(
            f"{what} belongs to no mesh: specify the state directory of an existing member (--home), "
            "give a ticket as join= (--join), or create a new mesh with create=True (--create)"
        )

    def part(self, name: str) -> Path | None:
        """Create and return a subdirectory, or return None for an ephemeral member."""
        if self.path is None:
            return None
        make_folder(self.path / name, 0o700)
        return self.path / name

    async def open(self, *, is_exclusive: bool) -> None:
        """Open the database. `close` must follow, also after an error."""
        if is_exclusive and self.path is not None:
            self._lock = open_for_owner(self.path / "lock")
            try:
                fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise OSError(errno.EBUSY, f"the state directory {self.path} is in use by another Mesh") from None
        if self.path is not None:
            _check_logs(self.path)
        self._last_read = [0, 0, 0]
        await self._database.open()

    def close(self) -> None:
        """Finish what is being written, and release the folder."""
        self._database.close()
        self._unlock()

    def _unlock(self) -> None:
        if self._lock is not None:
            os.close(self._lock)
            self._lock = None

    async def settings(self) -> dict[str, Any]:
        """Return all that `set` and `settle` have written."""
        rows = "SELECT name, value FROM settings"
        # Without this mark, a folder that has lost its database would pass for new, and create another mesh.
        was_settled = self.path is not None and (self.path / _SETTLED).exists()
        settings = await self._transact(lambda db: {name: cbor.decode(value) for name, value in db.execute(rows)})
        if was_settled and "proof" not in settings:
            raise self.unusable("it was emptied or deleted. Restore it, or start over with a new state directory")
        if self.path is not None and "proof" in settings and not was_settled:
            os.close(open_for_owner(self.path / _SETTLED))
        return settings

    async def set(self, **settings: object) -> None:
        """Write settings."""
        rows = [(name, cbor.encode(value)) for name, value in settings.items()]
        await self._transact(lambda db: db.executemany("REPLACE INTO settings VALUES (?, ?)", rows).close())

    async def settle(self, proof: list[Admission], **settings: object) -> None:
        """Save the proof of membership and the first settings. If another process was first, its values stay."""
        settings["proof"] = [each.record for each in proof]
        rows = [(name, cbor.encode(value)) for name, value in settings.items()]
        await self._transact(lambda db: db.executemany("INSERT OR IGNORE INTO settings VALUES (?, ?)", rows).close())

    async def news(self) -> News:
        """Return what any process has added since the last call."""
        tables = ("statements", "id, record"), ("notes", "id, record"), ("promised_names", "ticket, name")
        queries = [f"SELECT rowid, {columns} FROM {table} WHERE rowid > ? ORDER BY 1" for table, columns in tables]
        after = self._last_read
        found = await self._transact(lambda db: [_rows(db, *each) for each in zip(queries, after, strict=True)])
        self._last_read = [rows[-1][0] if rows else last for rows, last in zip(found, after, strict=True)]
        statements, notes, names = ([row[1:] for row in rows] for rows in found)
        return News(statements + notes, names)

    async def add_statements(self, statements: Iterable[Statement | TicketNote]) -> None:
        """Store statements in one transaction. A note replaces the one on its ticket, unless that counts more uses."""
        listed = list(statements)
        notes = [(n.author.encode() + n.ticket, n.count, n.id, n.record) for n in listed if isinstance(n, TicketNote)]
        others = [(each.id, each.record) for each in listed if not isinstance(each, TicketNote)]

        def write(db: sqlite3.Connection) -> None:
            db.executemany(_ADD_STATEMENT, others)
            if notes:
                db.execute(f"CREATE TABLE IF NOT EXISTS {_NOTES}")
                db.executemany(_SET_NOTE, notes)

        await self._transact(write)

    async def users_of(self, invitation: Invitation) -> list[str]:
        """Return the peers that 0.7.0 has admitted here with a counted ticket."""
        # Releases up to 0.12.0 have also stored placeholders, which begin with "#", for the uses that a note counts.
        query = "SELECT peer_id FROM uses WHERE ticket = ? AND peer_id NOT LIKE '#%'"
        return [peer_id for (peer_id,) in await self._read(query, invitation.id)]

    async def promise_name(self, invitation: Invitation) -> None:
        """Store the name that a new ticket reserves. `RosterSync.load` then publishes it as a note."""
        row = invitation.id, invitation.name, invitation.expires_ms
        await self._transact(lambda db: db.execute("INSERT INTO promised_names VALUES (?, ?, ?)", row).close())

    async def visitors(self) -> dict[str, tuple[list[bytes], bool]]:
        """Return what `set_visitors` has written."""
        query = "SELECT peer_id, proof, is_hub FROM visitors"
        return await self._transact(
            lambda db: {row[0]: (cbor.decode(row[1]), bool(row[2])) for row in _rows(db, query)}
        )

    async def set_visitors(self, visitors: Mapping[str, tuple[list[bytes], bool] | None]) -> None:
        """Replace the proofs of members without a folder, and whether each is a hub, by peer id. None deletes one."""
        rows = [(peer_id, cbor.encode(each[0]), each[1]) for peer_id, each in visitors.items() if each]

        def write(db: sqlite3.Connection) -> None:
            db.execute(f"CREATE TABLE IF NOT EXISTS {_VISITORS}")
            db.executemany("DELETE FROM visitors WHERE peer_id = ?", [(peer_id,) for peer_id in visitors])
            db.executemany("INSERT INTO visitors VALUES (?, ?, ?)", rows)

        await self._transact(write)

    async def records(self) -> list[tuple[str, bytes, bool]]:
        """Return the peer id and last record of each member, and whether it has left; the newest first."""
        return await self._read("SELECT peer_id, record, has_left FROM records ORDER BY rowid DESC")

    async def set_records(self, records: Mapping[str, tuple[bytes, bool] | None]) -> None:
        """Replace the records of members, by peer id. None deletes one."""

        def write(db: sqlite3.Connection) -> None:
            db.executemany("DELETE FROM records WHERE peer_id = ?", [(peer_id,) for peer_id in records])
            db.executemany("INSERT INTO records VALUES (?, ?, ?)", [(key, *row) for key, row in records.items() if row])

        await self._transact(write)


def _rows(db: sqlite3.Connection, query: str, *values: object) -> list[Any]:
    """Run a query. The tables that are created on first use count as empty until then."""
    try:
        return db.execute(query, values).fetchall()
    except sqlite3.OperationalError as error:
        if str(error) not in ("no such table: notes", "no such table: visitors"):
            raise
        return []


def _check_logs(path: Path) -> None:
    """Raise OSError if a write-ahead log belongs to another copy of its database, as after a careless restore.

    All databases are checked here at once, since some parts open theirs late, or let the member run without them.
    """
    refusals = []
    suspects = []
    for database in sorted([*path.glob("*.db"), *path.glob("*/*.db")]):
        logs = [Path(f"{database}-journal"), Path(f"{database}-wal")]
        try:
            check_log(database)
        except OSError as error:
            refusals.append(str(error))
            logs.pop()  # the error names the write-ahead log already
        # A log that passes may still be foreign: a backup made during the crashed run has the same marker.
        # But the log of a database that was not restored has the only copy of its latest commits.
        advice = f"may be foreign too. Only if you restored {database.name} without this file, delete"
        suspects += [f"{log} {advice} {log}*" for log in logs if log.exists()]
    if refusals:
        raise OSError("\n".join(refusals + suspects))


def _load_or_create_identity(path: Path) -> Identity:
    make_folder(path, 0o700)
    if (path / _DATABASE).exists() and not (path / _KEY).exists():
        raise FileNotFoundError(
            f"the key {path / _KEY} is missing: restore it, or join again with a new state directory"
        )
    if not (path / _KEY).exists():
        # Another process may be first.
        with suppress(FileExistsError), atomic_write(path / _KEY, mode=0o600, overwrite=False) as file:
            hand_over(file.fileno(), path)
            file.write(Identity.create()._as_pem())

    # Secrets are often mounted with the mode 0444, which nobody in the container can change.
    is_mounted = bool(os.statvfs(path / _KEY).f_flag & os.ST_RDONLY)
    with suppress(PermissionError):  # such as a volume that belongs to root
        path.chmod(0o700)
    if not is_mounted:
        with suppress(PermissionError):
            (path / _KEY).chmod(0o600)
    elif all(each.stat().st_mode & 0o005 for each in (path / _KEY, (path / _KEY).resolve().parent)):
        # Both the key and its directory have the read or execute bit for other users.
        logger.warning("Other users can read the key %s: mount it with the mode 0400", (path / _KEY).resolve())
    return Identity._load(str(path / _KEY), checks_mode=not is_mounted)
