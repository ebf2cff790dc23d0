"""The JSON format of ``queue export``, and the implementation of ``queue import``.

An invalid record must not leave a partial import, and the input may not fit in memory. All records are therefore
validated and staged in a temporary file, and then copied to the target in batches. A record is one row of the queue,
as a dict. One that is marked `VERBATIM` is copied although it is invalid.
"""

from __future__ import annotations

import asyncio
import contextlib
import marshal
import reprlib
import sqlite3
import sys
import tempfile
from collections.abc import Iterator
from typing import IO, Any

from peercore import _core
from peercore.base.json_stream import JsonStream
from peercore.cli.commands import path_in
from peercore.cli.failures import complain
from peercore.cli.queue_file import Location, QueueFileError, exists, queue_at
from peercore.queue.offline_queue import PersistentOfflineQueue
from peercore.queue.records import IMPORTED, OFFLINE, VERBATIM, Packed, Record, normalized, packed

# The limits of one transaction, which bound memory use and how long services wait for the file.
_BATCH_ROWS = 5000
_BATCH_BYTES = 2**22
_CONTENT = ("sender_id", "recipient_id", "message_type", "payload")  # must be equal in duplicates of a message
_STAGING_TABLE = "PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF; CREATE TABLE staged (message_id UNIQUE, record)"


def exported(record: Record) -> Record:
    """Return a record as `export` writes it: marked if it is a damaged or foreign row, which `import` would refuse.

    The row id goes after the other columns. That tells the record from one of release 0.5, which marked nothing.
    """
    record = dict(record)
    record["id"] = record.pop("id")
    try:
        normalized(record)
    except ValueError:
        return {**record, VERBATIM: True}
    return record


def import_lines(file: Location, lines: str, dry_run: bool) -> tuple[int, int]:
    """Put the records of `lines` (a file, ``-`` for standard input) into `file`; return numbers of new and known ones.

    Every record is checked before the first is stored. Raises QueueFileError that names the line of a wrong one.
    """
    with contextlib.nullcontext(sys.stdin.buffer) if lines == "-" else path_in(lines).open("rb") as source:
        return asyncio.run(_import(file, source, "standard input" if lines == "-" else lines, dry_run))


class _Staging:
    """Checked records in a new file, in batches. Its index finds the ids that occur twice."""

    def __init__(self, path: str) -> None:
        self._database = sqlite3.connect(path)
        self._database.executescript(_STAGING_TABLE)
        self._batch_sizes: list[int] = []
        self.offline: set[str] = set()  # the recipients that a record marks as offline

    def close(self) -> None:
        self._database.close()

    def find(self, ids: list[Any]) -> list[Record]:
        """Return the records that have these ids."""
        sql = f"SELECT record FROM staged WHERE message_id IN ({', '.join('?' * len(ids))})"
        rows = self._database.execute(sql, ids)
        return [dict(zip(IMPORTED, marshal.loads(record)[0], strict=True)) for (record,) in rows]

    def add(self, batch: list[Record]) -> None:
        """Store records whose ids are new."""
        self.offline.update(record["recipient_id"] for record in batch if record.get(OFFLINE))
        rows = [(record["message_id"], marshal.dumps(packed(record))) for record in batch]
        self._database.executemany("INSERT INTO staged VALUES (?, ?)", rows)
        self._batch_sizes.append(len(batch))

    def batches(self) -> Iterator[list[Packed]]:
        """Yield the batches as they were added."""
        rows = self._database.execute("SELECT record FROM staged ORDER BY rowid")
        for size in filter(None, self._batch_sizes):
            yield [marshal.loads(record) for (record,) in rows.fetchmany(size)]


async def _import(file: Location, source: IO[bytes], name: str, dry_run: bool) -> tuple[int, int]:
    async with contextlib.AsyncExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        staged = stack.enter_context(contextlib.closing(_Staging(f"{folder}/staged.db")))
        target = None
        if await exists(file):
            target = await stack.enter_async_context(queue_at(file, read_only=dry_run))
        total = new = 0
        for batch in _batches(source, name):
            total += len(batch)
            new += await _stage(batch, staged, target, name)
        if new and not dry_run:
            new = await _copy(staged, target or await stack.enter_async_context(queue_at(file)))
        return new, total - new


async def _stage(
    batch: list[tuple[int, Record]], staged: _Staging, target: PersistentOfflineQueue | None, name: str
) -> int:
    """Stage the records whose ids are new; return how many. Raises QueueFileError for a known id with other content."""
    ids = [record["message_id"] for _, record in batch]
    found = staged.find(ids)
    if target is not None:
        found += await target.records(message_ids=[each for each in ids if isinstance(each, str)], limit=len(batch))
    known = {record["message_id"]: record for record in found}
    new = []
    for line, record in batch:
        other = known.setdefault(record["message_id"], record)
        if other is record:
            new.append(record)
        elif column := next((column for column in _CONTENT if _differs(column, other[column], record[column])), None):
            raise QueueFileError(
                f"{name}, line {line}: message_id {record['message_id']!r} is taken by a message with another "
                f"{column}, {reprlib.repr(other[column])}; nothing was imported"
            )
    staged.add(new)
    return len(new)


def _differs(column: str, stored: Any, given: Any) -> bool:
    """Compare a column's values. A payload may be stored with escapes or without."""
    if stored == given:
        return False
    are_payloads = column == "payload" and isinstance(stored, str) and isinstance(given, str)
    return not (
        are_payloads and _core.equal_payloads(*(each.encode(errors="surrogatepass") for each in (stored, given)))
    )


async def _copy(staged: _Staging, target: PersistentOfflineQueue) -> int:
    added = 0
    try:
        for number, batch in enumerate(staged.batches()):
            added += (await target._insert_packed(batch, staged.offline if number == 0 else set()))[0]
    except BaseException:  # a full disk, a lock, Ctrl-C
        complain("queue import", f"stopped after at least {added} messages; run it again to add the rest")
        raise
    return added


def _batches(source: IO[bytes], name: str) -> Iterator[list[tuple[int, Record]]]:
    """Yield the normalized records with their line numbers. The text is a sequence of objects, or arrays of them."""
    stream = JsonStream(source)
    batch = []
    size = 0
    line = None
    try:
        while first := stream.peek():
            for _ in stream.members("[", "]") if first == "[" else (None,):
                begun = stream.line
                value = stream.value()
                line = begun
                if not isinstance(value, dict):
                    raise ValueError(f"expected an object with a message's columns, got {reprlib.repr(value)}")
                if dict in map(type, value.values()):
                    value = {column: _value(each) for column, each in value.items()}
                record = _read(value, name, line)
                batch.append((begun, record))
                size = size + len(str(record["payload"]))
                line = None
                if len(batch) == _BATCH_ROWS or size >= _BATCH_BYTES:
                    yield batch
                    batch = []
                    size = 0
    except ValueError as error:
        raise QueueFileError(f"{name}, line {line or stream.line}: {error}; nothing was imported") from None
    yield batch


def _read(record: Record, name: str, line: int) -> Record:
    """Return the normalized record. A damaged row in an export of release 0.5 is copied, with a warning."""
    try:
        return normalized(record)
    except ValueError as error:
        if tuple(record) != _core.RECORD_COLUMNS:
            raise
        copy = normalized({**record, VERBATIM: True})
        complain("queue import", f"{name}, line {line}: {error}; it is kept as it was exported")
        return copy


def _value(value: Any) -> Any:
    """Undo what `json_text` does to bytes."""
    if isinstance(value, dict) and len(value) == 1 and isinstance(value.get("$hex"), str):
        return bytes.fromhex(value["$hex"])
    return value
