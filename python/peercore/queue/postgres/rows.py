"""Converts between messages or records and the rows of `peercore_messages`.

A queue's file holds values that a typed column cannot: NUL in text, a priority "high", a damaged time. The column then
gets a stand-in that sorts and compares like the value, and the value goes into the column `originals`, as JSON.
"""

from __future__ import annotations

import hashlib
import json
import math
from collections.abc import Callable, Mapping
from datetime import UTC, datetime, timedelta
from typing import Any

from peercore import _core
from peercore.queue import codec
from peercore.queue.messages import MessageStatus, QueuedMessage
from peercore.queue.records import IMPORTED, Record
from peercore.queue.stored_payload import unparsed_message

Row = Mapping[str, Any]

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
EARLIEST = datetime(1, 1, 2, tzinfo=UTC)
LATEST = datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)
MAX_KEY = 255  # characters; an index entry holds 2,700 bytes
MAX_EXACT = 2**53  # a float8 represents integers exactly up to this size
CONTENT_FIELDS = ("message_id", "sender_id", "recipient_id", "message_type", "payload", "priority", "max_retries")
"""The fields in which a repeated message equals the stored one."""

_MESSAGE_TIMES = ("created_at", "expires_at", "next_retry_at")
_TIMES = (*_MESSAGE_TIMES, "delivered_at", "failed_at")
_MUTABLE = {"status", "retry_count", "error_message", *_TIMES}  # an update of these columns outdates their `originals`


def shifted(time: datetime, seconds: float) -> datetime:
    """Return a later or earlier time, within the calendar."""
    try:
        return max(EARLIEST, min(time + timedelta(seconds=seconds), LATEST))
    except OverflowError:
        return LATEST if seconds > 0 else EARLIEST


def instant(us: int | None) -> datetime | None:
    """Return the time of microseconds since the epoch."""
    return None if us is None else EPOCH + timedelta(microseconds=us)


def key(value: Any) -> str:
    """Return the string under which an id is stored and indexed.

    An id that is empty, too long or contains NUL is replaced by a padded prefix and a hash. That is longer than
    `MAX_KEY`, so it cannot collide with an ordinary id.
    """
    if isinstance(value, str) and 0 < len(value) <= MAX_KEY and "\0" not in value:
        return value
    return _text(value)[:MAX_KEY].ljust(MAX_KEY) + hashlib.sha256(_to_json(value).encode()).hexdigest()


def _text(value: Any) -> str:
    return (value.decode(errors="replace") if isinstance(value, bytes) else str(value)).replace("\0", "\ufffd")


def _priority(value: Any) -> float:
    """As in SQLite, NULL comes before the numbers and text after them. PostgreSQL sorts NaN last."""
    return float(value) if isinstance(value, (int, float)) else -math.inf if value is None else math.nan


def _priority_tie(value: Any) -> bytes:
    """Return a second sort key for the priorities that a float8 cannot distinguish: huge numbers and strings."""
    if isinstance(value, (int, float)):
        return b"" if abs(value) < MAX_EXACT else (int(max(-(2**63), min(value, 2**63))) + 2**63).to_bytes(9, "big")
    return b"" if value is None else _text(value)[:MAX_KEY].encode()


def time_of(value: Any) -> datetime | None:
    """Parse a time in any format that an import accepts. Return None if it is missing or invalid."""
    try:
        return datetime.fromisoformat(IMPORTED["created_at"](value)).replace(tzinfo=UTC)
    except TypeError, ValueError, OverflowError:
        return None


COLUMNS: dict[str, tuple[str, Callable[[Any], Any]]] = {
    **dict.fromkeys(("message_id", "recipient_id", "status"), ("text", key)),
    **dict.fromkeys(("sender_id", "message_type", "payload"), ("text", _text)),
    **dict.fromkeys(_TIMES, ("timestamptz", time_of)),
    "priority": ("float8", _priority),
    "max_retries": ("float8", lambda value: float(value) if isinstance(value, (int, float)) else 5.0),
    "retry_count": ("bigint", lambda value: int(value) if isinstance(value, int) else 0),
    "error_message": ("bytea", lambda value: None if value is None else str(value).encode()),
}
"""Each column's SQL type, and the function that converts a record's value to it. 5 is the default `max_retries`."""


def to_row(record: Row) -> dict[str, Any]:
    """Return what is stored for the columns that `record` has, with `priority_tie` and `originals`."""
    row = {name: COLUMNS[name][1](value) for name, value in record.items()}
    originals = {name: value for name, value in record.items() if not _is_exact(_read(name, row[name]), value)}
    row["priority_tie"] = _priority_tie(record["priority"])
    row["originals"] = _to_json(originals) if originals else None
    return row


def _is_exact(read: Any, value: Any) -> bool:
    return bool(read == value) and isinstance(read, float) == isinstance(value, float)


def to_record(row: Row) -> Record:
    """Return a row as a queue's file would hold it."""
    record = {name: _read(name, row[name]) for name in _core.RECORD_COLUMNS}
    for name, value in originals_in(row["originals"]).items():
        if name not in _MUTABLE or COLUMNS[name][1](value) == row[name]:  # else it was changed since
            record[name] = value
    return record


def originals_in(text: str | None) -> Record:
    """Return the values in a column `originals`."""
    return {} if text is None else json.loads(text, object_hook=_from_json)


def number(value: float) -> int | float:
    """Convert a float8 to the form that SQLite would return."""
    return int(value) if value.is_integer() and abs(value) < MAX_EXACT else value


def _read(name: str, value: Any) -> Any:
    """Convert a column's value to the form that SQLite would return."""
    kind = type(value)
    if kind is float:
        return number(value)
    if kind is datetime:
        text = value.isoformat(" ")
        # By default, `created_at` has the form "YYYY-MM-DD HH:MM:SS", without an offset.
        return text[:19] if name == "created_at" and not value.microsecond else text
    return value.decode(errors="replace") if kind is bytes else value


def _to_json(value: Any) -> str:
    return json.dumps(value, default=lambda blob: {"$hex": blob.hex()})


def _from_json(members: dict[str, Any]) -> Any:
    return bytes.fromhex(members["$hex"]) if "$hex" in members else members


def is_readable(row: Row) -> bool:
    """Whether the payload is JSON and the times are times."""
    if row["originals"] is None:
        return _core.is_readable_payload(row["payload"])
    record = to_record(row)
    has_times = all(record[name] is None or row[name] is not None for name in _MESSAGE_TIMES)
    return has_times and _core.is_readable_payload(_as_text(record["payload"]))


def to_message(row: Row, text_timestamps: bool, parse: bool = True) -> QueuedMessage:
    """Return the message of a row. Raises ValueError if it is not readable.

    Without `parse`, the result is an unparsed message, and the caller must know that the row is readable.
    """
    record = to_record(row) if text_timestamps or row["originals"] is not None else row
    for name in _MESSAGE_TIMES:
        if row[name] is None and record[name] is not None and not text_timestamps:
            raise ValueError(f"unreadable time {record[name]!r} in the queue")
    times = record if text_timestamps else row
    payload = _as_text(record["payload"])
    make: Callable[..., QueuedMessage] = QueuedMessage if parse else unparsed_message
    return make(
        _as_text(record["message_id"]),
        _as_text(record["sender_id"]),
        _as_text(record["recipient_id"]),
        _as_text(record["message_type"]),
        _parse(payload) if parse else payload.encode(),
        _read("priority", record["priority"]),
        times["created_at"],
        times["expires_at"],
        MessageStatus(row["status"]),
        row["retry_count"],
        5 if record["max_retries"] is None else _read("max_retries", record["max_retries"]),
        times["next_retry_at"],
    )


def _parse(payload: str) -> Any:
    text = payload.encode()
    return codec.read_payload(text) if _core.is_readable_payload(text) else json.loads(payload)


def has_content(row: Row, record: Record) -> bool:
    """Return whether a record repeats the message in a row."""
    stored = to_record(row)
    if any(record[name] != stored[name] for name in CONTENT_FIELDS if name != "payload"):
        return False
    return _core.equal_payloads(_as_text(record["payload"]), _as_text(stored["payload"]))


def text_of(row: Row, column: str) -> str:
    """Return a column's original string, even if the column holds a stand-in."""
    return _as_text(originals_in(row["originals"]).get(column, row[column]))


def _as_text(value: Any) -> str:
    return value if type(value) is str else value.decode(errors="replace") if isinstance(value, bytes) else str(value)
