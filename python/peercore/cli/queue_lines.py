"""The JSON format of ``queue export``, and the implementation of ``queue import``.

An invalid record must not leave a partial import, and the input may not fit in memory. All records are therefore
validated and staged in a temporary queue, and then copied to the target in batches. A record is one row of the queue,
as a dict. One that is marked `VERBATIM` is copied although it is invalid.
"""

from __future__ import annotations

import asyncio
import contextlib
import reprlib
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
from peercore.queue.records import VERBATIM, Record, normalized, pages

# The limits of one transaction, which bound memory use and how long services wait for the file.
_BATCH_ROWS = 5000
_BATCH_BYTES = 2**22
_CONTENT = ("sender_id", "recipient_id", "message_type", "payload")  # must be equal in duplicates of a message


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


async def _import(file: Location, source: IO[bytes], name: str, dry_run: bool) -> tuple[int, int]:
    async with contextlib.AsyncExitStack() as stack:
        # Checked records wait in a queue file of their own, which also finds ids that occur twice.
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        staged = await stack.enter_async_context(PersistentOfflineQueue(f"{folder}/staged.db"))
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
    batch: list[tuple[int, Record]], staged: PersistentOfflineQueue, target: PersistentOfflineQueue | None, name: str
) -> int:
    """Stage the records whose ids are new; return how many. Raises QueueFileError for a known id with other content."""
    ids = [record["message_id"] for _, record in batch if isinstance(record["message_id"], str)]
    known: dict[Any, Record] = {}
    for queue in filter(None, (staged, target)):
        known |= {record["message_id"]: record for record in await queue.records(message_ids=ids, limit=len(batch))}
    new = []
    for line, record in batch:
        other = known.setdefault(record["message_id"], record)
        if other is record:
            new.append(record)
        elif column := next((column for column in _CONTENT if other[column] != record[column]), None):
            raise QueueFileError(
                f"{name}, line {line}: message_id {record['message_id']!r} is taken by a message with another "
                f"{column}, {reprlib.repr(other[column])}; nothing was imported"
            )
    return (await staged._insert(new))[0]


async def _copy(staged: PersistentOfflineQueue, target: PersistentOfflineQueue) -> int:
    added = 0
    with_history = await staged._history()
    try:
        async for page in pages(staged, max_rows=_BATCH_ROWS):
            added += (await target._insert([*map(with_history, page)]))[0]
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
                record = _read({column: _value(each) for column, each in value.items()}, f"{name}, line {line}")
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


def _read(record: Record, where: str) -> Record:
    """Return the normalized record. A damaged row in an export of release 0.5 is copied, with a warning."""
    try:
        return normalized(record)
    except ValueError as error:
        if tuple(record) != _core.RECORD_COLUMNS:
            raise
        copy = normalized({**record, VERBATIM: True})
        complain("queue import", f"{where}: {error}; it is kept as it was exported")
        return copy


def _value(value: Any) -> Any:
    """Undo what `json_text` does to bytes."""
    if isinstance(value, dict) and len(value) == 1 and isinstance(value.get("$hex"), str):
        return bytes.fromhex(value["$hex"])
    return value
