"""The offline queue's own exceptions, and checks that recognize a full disk.

Applications that were written for v1.2 catch sqlite3's exceptions and ValueError, so each class derives from one of
those. The PostgreSQL engine raises sqlite3's exceptions too, with the driver's error as ``__cause__``.
"""

from __future__ import annotations

import sqlite3


class QueueFull(sqlite3.OperationalError):
    """The queue has reached a limit on messages or bytes, in total or for one recipient. Nothing was stored."""


class MessageIdConflict(sqlite3.IntegrityError):
    """The message id is in the queue already, with other content. Nothing was changed."""


class PayloadTooLarge(ValueError):
    """The payload's JSON text is longer than the queue accepts. Nothing was stored."""


class SchemaVersionError(sqlite3.DatabaseError):
    """The file's tables do not belong to an offline queue, or have a later version. The file was not changed."""


class NoQueue(sqlite3.OperationalError):
    """The PostgreSQL database has no queue, and a queue object with ``read_only=True`` does not create one."""


def is_disk_full(error: BaseException) -> bool:
    """Whether a write to a queue's file or server found no room. Nothing was changed."""
    on_server = getattr(error.__cause__, "sqlstate", None) == "53100"  # PostgreSQL's disk_full
    return on_server or getattr(error, "sqlite_errorname", None) == "SQLITE_FULL"


def is_write_failure(error: BaseException) -> bool:
    """Whether a queue's file could not be written. This includes a lack of quota, inodes or file descriptors."""
    return getattr(error, "sqlite_errorname", None) in ("SQLITE_FULL", "SQLITE_IOERR", "SQLITE_CANTOPEN")
