"""Reads records for an export, and validates them for an import. A record is a message's row as a dict.

Imported records may be written by hand or by other programs, but the queue can sort and compare values only in its own
formats. `normalized` therefore converts each column with its parser in `IMPORTED`. A copy of a damaged queue must not
lose rows, so there are two ways to keep invalid values: the `damage` argument and the `VERBATIM` key.
"""

from __future__ import annotations

import operator
import re
import reprlib
from collections.abc import AsyncIterator, Callable, Mapping
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from typing import Any

from peercore import _core
from peercore.queue import codec

Record = dict[str, Any]
Packed = tuple[list[Any], list[tuple[str, str]]]
"""A normalized record as an engine takes it: the values of `IMPORTED`, and the time and error of each attempt."""

VERBATIM = "verbatim"
"""A record in which this key is True keeps its invalid values. It is a copy of a damaged or foreign row."""
ATTEMPTS = "attempts"
"""An exported record has this key if its message has failed attempts."""
OFFLINE = "recipient_offline"
"""An exported record has this key if its recipient is marked offline."""
SCHEDULED = "scheduled"
"""The status of a delayed message that has not joined the queue yet. Its ``next_retry_at`` is when it is due."""
STATUSES = {SCHEDULED: SCHEDULED, "pending": "pending", "delivered": "delivered", "failed": "failed", "dead": "failed"}
"""The words for each status. The metrics call failed messages dead."""

_PAGE_ROWS = 500  # few enough to hold the file's read lock only briefly
_PAGE_BYTES = 2**22
_REQUIRED = ("message_id", "sender_id", "recipient_id", "message_type", "payload")
_KNOWN = {*_core.RECORD_COLUMNS, VERBATIM, ATTEMPTS, OFFLINE}
_DEFAULTS = {"priority": 5, "status": "pending", "retry_count": 0, "max_retries": 5}
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_STORED_TIME = re.compile(r"\d{4}-\d\d-\d\d (?!24)\d\d:\d\d:\d\d(?:(?:\.\d{6})?\+00:00)?", re.ASCII)
# datetime.fromisoformat does not read slashes, one-digit hours or the names of zones.
_ISO_TIME = re.compile(
    r"(\d{4})[-/](\d\d)[-/](\d\d)"
    r"(?:[T ](\d\d?):(\d\d)(?::(\d\d)(?:[.,](\d+))?)? ?(?:Z|UTC|GMT|([+-])(\d\d)(?::?([0-5]\d))?)?)?",
    re.ASCII | re.IGNORECASE,
)
_EPOCH_TIME = re.compile(r"[1-9]\d{9}((?:\d{3}){0,3})(?:\.\d+)?", re.ASCII)  # s, ms, µs or ns of the years 2001 to 2286


async def pages(queue: Any, max_rows: int = _PAGE_ROWS, **filters: Any) -> AsyncIterator[list[Record]]:
    """Yield what `queue.records(**filters)` selects, in pages of a few megabytes. Between pages nothing is locked."""
    after_id = 0
    # Payloads can be huge, so start with a small page, and size the next one by the largest payload in it.
    limit = 4
    while page := await queue.records(**filters, after_id=after_id, limit=limit):
        yield page
        if len(page) < limit:
            return
        largest = max(len(record["payload"]) for record in page)
        after_id = page[-1]["id"]
        limit = min(4 * limit, max_rows, 1 + _PAGE_BYTES // (1 + largest))


def normalized(record: Mapping[str, Any], damage: list[str] | None = None) -> Record:
    """Return a record with every column of `IMPORTED`, in the form that the file needs.

    If the list `damage` is given, the invalid values that `_is_tolerated` allows are kept, and described in that list.

    Raises
    ------
    ValueError
        For a column that is unknown, missing, or has a value that cannot be read; it names column, value and cause.
    """
    if not _KNOWN.issuperset(record):
        unknown = record.keys() - _KNOWN
        raise ValueError(f"unknown column {reprlib.repr(unknown.pop())}; the columns are {', '.join(IMPORTED)}")
    for name in _REQUIRED:
        if record.get(name) is None:
            raise ValueError(f"{name} is missing; a record needs {', '.join(_REQUIRED)}")
    row = {**_DEFAULTS, **record}
    if "created_at" not in row:
        row["created_at"] = f"{datetime.now(UTC):%Y-%m-%d %H:%M:%S}"
    result = dict.fromkeys(IMPORTED)
    verbatim = record.get(VERBATIM) is True
    for name, read in IMPORTED.items():
        if (value := row.get(name)) is None and name != "status":
            continue
        try:
            result[name] = read(value)
            if name == "status" and result[name] == SCHEDULED and not str(row.get("next_retry_at") or "").strip():
                raise ValueError("a scheduled message needs its due time in next_retry_at")
        except (TypeError, ValueError, OverflowError) as error:
            if not (verbatim and (value is None or isinstance(value, (str, bytes, float)) or _is_int64(value))):
                fault = f"{name} is {reprlib.repr(value)}: {error}"
                if damage is None or not _is_tolerated(name, value):
                    raise ValueError(fault) from None
                damage.append(f"in message {result['message_id']!r}, {fault}")
            result[name] = value
    for name, read in ((ATTEMPTS, _attempts), (OFFLINE, _flag)):
        try:
            if record.get(name) is not None:
                result[name] = read(record[name])
        except (TypeError, ValueError, OverflowError) as error:
            raise ValueError(f"{name} is {reprlib.repr(record[name])}: {error}") from None
    return result


def packed(record: Record) -> Packed:
    """Convert a normalized record."""
    attempts = [(each["attempted_at"], each["error_message"]) for each in record.get(ATTEMPTS, ())]
    return list(_imported_values(record)), attempts


def with_escaped_payload(record: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return a record whose payload is in ASCII, unless it is unreadable."""
    try:
        return {**record, "payload": codec.escaped(_payload(record["payload"]))} if record.get("payload") else record
    except TypeError, ValueError:  # `normalized` reports it
        return record


def attempt(record: Any) -> Record:
    """Return a normalized failed attempt. Raises TypeError, ValueError and OverflowError."""
    if not isinstance(record, Mapping) or not (at := _time(record.get("attempted_at", ""))):
        raise ValueError("expected objects with attempted_at and error_message")
    return {"attempted_at": at, "error_message": _text(record.get("error_message") or "")}


def _attempts(value: Any) -> list[Record]:
    if not isinstance(value, list):
        raise TypeError("expected an array")
    return [attempt(each) for each in value]


def _flag(value: Any) -> bool:
    if not isinstance(value, bool):
        raise TypeError("expected true or false")
    return value


def _is_tolerated(name: str, value: Any) -> bool:
    """Return whether an invalid value may be imported. An invalid time could get a message deleted as expired."""
    if name in ("payload", "status"):
        return isinstance(value, str)
    return name in ("priority", "retry_count", "max_retries") and _is_int64(value)


def _is_int64(value: Any) -> bool:
    return isinstance(value, int) and -(2**63) <= value < 2**63


def _text(value: Any) -> str:
    if type(value) is str and value.isascii():
        return value
    if not isinstance(value, str) and type(value) is not int:
        raise TypeError("expected text")
    return codec.text(value, "")


def _payload(value: Any) -> str:
    if not isinstance(value, str):
        return codec.payload_text(value)
    if not _core.is_readable_payload(codec.text(value, "")):
        raise ValueError("expected an object, or JSON text of up to 500 levels (a plain string needs its own quotes)")
    return value


def _number(value: Any) -> int | float:
    if type(value) is int and _is_int64(value):
        return value
    number = codec.priority(value) if isinstance(value, (str, int, float)) and not isinstance(value, bool) else "?"
    if number is None or isinstance(number, str):
        raise ValueError("expected a number such as 5 or 1.5")
    return number


def _count(value: Any) -> int:
    number = _number(value)
    if not isinstance(number, int) or number < 0:
        raise ValueError("expected a whole number, 0 or more")
    return number


def _status(value: Any) -> str:
    word = value.strip().lower() if isinstance(value, str) else ""
    if word not in STATUSES:
        raise ValueError("expected scheduled, pending, delivered or failed")
    return STATUSES[word]


def _time(value: Any) -> str | None:
    """Convert a time to the stored format. A time without an offset is taken as UTC.

    SQLite compares times as strings, so any other format or time zone would sort incorrectly.
    """
    text = str(value).strip() if isinstance(value, (str, int, float, datetime)) else "?"
    if not text:
        return None
    if _STORED_TIME.fullmatch(text):
        datetime.fromisoformat(text)  # raises for an impossible date, such as February 30
        return text
    if found := _ISO_TIME.fullmatch(text):
        *fields, fraction, sign, hours, minutes = found.groups("0")
        year, month, day, hour, minute, second = map(int, fields)
        offset = timedelta(hours=int(hours), minutes=int(minutes))
        zone = timezone(-offset if sign == "-" else offset)
        time = datetime(year, month, day, hour, minute, second, int(fraction[:6].ljust(6, "0")), zone)
    elif found := _EPOCH_TIME.fullmatch(text):
        # The digits after the tenth give the unit: none for seconds, three for milliseconds, and so on.
        time = _EPOCH + timedelta(microseconds=int(Decimal(text).scaleb(6 - len(found[1]))))
    else:
        raise ValueError("expected a time such as 2026-01-31T12:00:00Z, Unix time such as 1769860800, or null")
    return time.astimezone(UTC).isoformat(" ")


IMPORTED: dict[str, Callable[[Any], Any]] = {
    **dict.fromkeys(("message_id", "sender_id", "recipient_id", "message_type", "error_message"), _text),
    "payload": _payload,
    "priority": _number,
    "status": _status,
    "retry_count": _count,
    "max_retries": _number,
    **dict.fromkeys(("created_at", "expires_at", "next_retry_at", "delivered_at", "failed_at"), _time),
}
"""The columns that an import stores, each with its parser. Row ids and leases are not carried over."""
_imported_values = operator.itemgetter(*IMPORTED)
