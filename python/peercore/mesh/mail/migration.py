"""Reads the mail files of release 0.7.0, so that an upgrade loses nothing (docs/internals/formats/mesh_mail.md).

That release keeps letters in ``letters.db`` and marks in ``handled.cbor``. The `Store` copies both into ``mail.db``
with the functions here, all of which block.

The *barrier* is a ``handled.cbor`` with only the version number 3. It shows that the old marks are in ``mail.db``,
and so reveals a ``mail.db`` that was emptied since. It also keeps 0.7.0 from starting without that file's contents.
"""

from __future__ import annotations

import base64
import json
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import NamedTuple

from peercore import cbor
from peercore.base.atomic_file import atomic_write
from peercore.base.logs import get_logger
from peercore.base.owners import hand_over
from peercore.base.platform.files import enable_full_sync
from peercore.mailbox.replays import ReplayGuard
from peercore.mesh.mail.letter import Serial
from peercore.outbox.store import to_epoch

logger = get_logger("peercore.mesh")

QUEUE = "letters.db"
MARKS = "handled.cbor"
_BARRIER = cbor.encode([3])  # 0.7.0 reads the versions 1 and 2
# The old payload is JSON around a base64 string, so three quarters of its length approximate the envelope's size.
_LIST = """
    SELECT id, CAST(recipient_id AS TEXT), CAST(sender_id AS TEXT), CAST(message_id AS TEXT), length(payload) * 3 / 4,
        expires_at, status, CAST(error_message AS TEXT)
    FROM messages WHERE status IS NOT 'delivered' ORDER BY id
"""


class Stored(NamedTuple):
    """A stored letter's metadata, from either the old database or the current one."""

    number: int  # the row's primary key
    receiver: str
    sender: str
    id: str
    size: int
    expires: float | None  # on the store's clock
    dead: str | None  # why the row is unusable, or None for a letter that awaits delivery


def has_barrier(folder: Path) -> bool:
    """Return whether the folder has the barrier. Raises OSError."""
    return (folder / MARKS).exists() and (folder / MARKS).read_bytes() == _BARRIER


def put_barrier(folder: Path) -> None:
    """Replace the old marks with the barrier. Raises OSError."""
    for leftover in folder.glob(f"{MARKS}.*.tmp"):
        leftover.unlink()
    with atomic_write(folder / MARKS, mode=0o600) as file:
        hand_over(file.fileno(), folder)
        file.write(_BARRIER)


def read_marks(folder: Path) -> ReplayGuard:
    """Return the old marks of a folder without the barrier. Raises ValueError and OSError."""
    return ReplayGuard(folder / MARKS)


def list_letters(folder: Path) -> list[Stored]:
    """Return the old letters in their order. Raises OSError."""
    with _open_old_queue(folder) as db:
        if db.execute("PRAGMA user_version").fetchone() != (0,):
            raise sqlite3.DatabaseError("it is not a queue of release 0.7.0")
        if not db.execute("SELECT 1 FROM sqlite_master").fetchone():  # a full disk has cut its creation short
            logger.warning("%s is empty. If it held pending messages, restore the file from a backup.", folder / QUEUE)
            return []
        return [
            Stored(number, receiver, sender, message_id, size, to_epoch(expires), _why_dead(message_id, status, error))
            for number, receiver, sender, message_id, size, expires, status, error in db.execute(_LIST)
        ]


def read_envelopes(folder: Path, numbers: Sequence[int]) -> list[bytes | str]:
    """Return the envelope in each old row, or the row's text if it holds none. Raises OSError."""
    with _open_old_queue(folder) as db:
        query = "SELECT coalesce((SELECT CAST(payload AS TEXT) FROM messages WHERE id = ?), '')"
        return [_decode_envelope(db.execute(query, (number,)).fetchone()[0]) for number in numbers]


def remove_queue(folder: Path) -> None:
    """Delete the old letters. Raises OSError."""
    for suffix in ("-journal", "-wal", "-shm", ""):  # the file itself is last, since it shows that work remains
        (folder / f"{QUEUE}{suffix}").unlink(missing_ok=True)


@contextmanager
def _open_old_queue(folder: Path) -> Iterator[sqlite3.Connection]:
    """Open the old database without creating it, and turn SQLite's errors into OSError."""
    try:
        # Only a connection that may write rolls back the commit in which 0.7.0 was killed.
        with closing(sqlite3.connect(f"{(folder / QUEUE).absolute().as_uri()}?mode=rw", uri=True)) as db:
            enable_full_sync(db)
            db.text_factory = lambda text: text.decode(errors="replace")
            yield db
    except sqlite3.Error as error:
        raise OSError(f"the file {QUEUE} in {folder} cannot be read: {error}") from error


def _why_dead(message_id: str, status: object, error: str | None) -> str | None:
    """Return why an old row cannot be delivered, or None if it can."""
    if status != "pending":
        return error or f"its status was {status!r}"
    try:
        Serial.of(message_id)
    except ValueError:
        return "its id is not that of a letter"
    return None


def _decode_envelope(payload: str) -> bytes | str:
    """Decode an old payload. A damaged one is returned unchanged, so that the migration preserves it."""
    try:
        return base64.b64decode(json.loads(payload)["sealed"])
    except KeyError, TypeError, ValueError, RecursionError:
        return payload
