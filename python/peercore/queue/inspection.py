"""The methods with which operators and the command line inspect and repair a queue.

`PersistentOfflineQueue` inherits them. They reach the engine through `_read` and `_write` of `QueueHandle`, and may run
while workers deliver. A method that adds pending messages therefore wakes the workers with `_notify`. `purge` and
`_set_offline` use `_recall`, so that workers do not send the affected messages that they have already claimed.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from types import EllipsisType
from typing import TYPE_CHECKING, Any, cast

from peercore.outbox.store import Recall
from peercore.queue.codec import known_id, reason, text
from peercore.queue.engine import Filter
from peercore.queue.handle import BEFORE_ALL_ROWS, QueueHandle, logger
from peercore.queue.messages import QueuedMessage
from peercore.queue.options import REPLAY_LIFETIME_S
from peercore.queue.records import (
    ATTEMPTS,
    IMPORTED,
    OFFLINE,
    SCHEDULED,
    Packed,
    Record,
    attempt,
    normalized,
    packed,
    with_escaped_payload,
)

if TYPE_CHECKING:
    from peercore.queue.postgres.engine import PostgresEngine

_ATTEMPTS_PAGE = 20_000


class QueueInspection(QueueHandle):
    """The queue's methods for inspection and repair, which v1.2 does not have."""

    async def iter_pending(self, recipient_id: str, batch: int = 100) -> AsyncIterator[QueuedMessage]:
        """Yield every pending message of a recipient, by priority and then by age.

        The order is fixed when the iteration begins. Messages that are enqueued, delivered, given up or leased after
        that are left out. The method reads `batch` messages at a time, and raises `ValueError` if `batch` is below 1.
        """
        if batch < 1:
            raise ValueError(f"batch must be at least 1, got {batch}")
        rows = await self._read(lambda engine: engine.pending_rows(recipient_id, self._now_us()))
        for start in range(0, len(rows), batch):
            page = rows[start : start + batch]
            messages = await self._read(lambda engine: engine.fetch(page, self._now_us()))  # noqa: B023
            self._log_unreadable()
            for message in messages:
                yield message

    async def find(self, message_id: str) -> QueuedMessage | None:
        """Return the message with this id, whatever its status.

        The result is None if there is no such message, or if its row cannot be read. After a cancelled `enqueue`, this
        method tells you whether the message was stored.

        A delayed message has the status ``PENDING``. Until it joins the queue, ``next_retry_at`` is when it is due.
        """
        late_cancel = self._late_cancel
        if late_cancel is not None:
            await self._write(lambda engine: engine.open())  # waits for the cancelled write
            if self._late_cancel is late_cancel:  # else another call was cancelled meanwhile
                self._late_cancel = None
        return await self._read(lambda engine: engine.find(message_id))

    async def dead_letters(self, *, recipient_id: str | None = None, limit: int = 100) -> list[QueuedMessage]:
        """Return up to `limit` messages that were given up, oldest first. `replay` makes them pending again."""
        found = await self._read(lambda engine: engine.dead(recipient_id, limit))
        self._log_unreadable()
        return found

    async def attempts(self, message_id: str) -> list[dict[str, Any]]:
        """Return a message's failed attempts, oldest first.

        Each attempt is a dict with the keys ``attempted_at``, ``error_message`` and ``success``.
        """
        return await self._read(lambda engine: engine.attempts(message_id))

    async def records(
        self,
        *,
        status: str | None = None,
        recipient_id: str | None = None,
        message_ids: Iterable[str] | None = None,
        after_id: int = 0,
        limit: int = 100,
    ) -> list[dict[str, Any]]:
        """Return the stored rows of messages as dicts, including the rows that cannot be read as messages.

        Each dict has the columns of the table ``messages`` in their order, followed by ``failed_at``, ``lease_owner``
        and ``lease_until``. A missing value is None. The rows are sorted by their column ``id``.

        A delayed message has the status ``"scheduled"``, and its due time in ``next_retry_at``. It gets a new ``id``
        when it joins the queue.

        Parameters
        ----------
        status, recipient_id, message_ids
            Return only the rows that match. None matches every row.
        after_id
            Return only the rows with a larger ``id``. To get the next page, pass the ``id`` of the last row.
        limit
            How many rows to return at most.
        """
        filter_ = _filter(status, recipient_id, message_ids=message_ids)
        if message_ids is not None and not filter_["message_ids"]:
            return []
        return await self._read(lambda engine: engine.records(filter_, after_id, limit))

    async def replay(
        self, *, message_ids: Iterable[str] | None = None, recipient_id: str | None = None, dry_run: bool = False
    ) -> int:
        """Make dead letters pending again, and return their number.

        Each message is due at once, and its retry count is reset. It does not expire within the next 72 hours.

        The call is one transaction, so that the messages keep their order. Other writers wait for it, so replay a very
        large number of them one recipient at a time.

        Parameters
        ----------
        message_ids, recipient_id
            Replay only the dead letters that match. None matches all of them.
        dry_run
            Only count the messages, and change nothing.
        """
        filter_ = _filter("failed", recipient_id, message_ids=message_ids)
        if message_ids is not None and not filter_["message_ids"]:
            return 0
        if dry_run:
            return sum((await self._count(filter_)).values())
        if not self._initialized:
            await self.initialize()  # to know the server's time
        expires = round(self._time() * 1e6) + REPLAY_LIFETIME_S * 1_000_000
        replayed = await self._write(lambda engine: engine.replay(filter_, expires, self._now_us()))
        if replayed:
            self._notify(recipient_id, False)
        return replayed

    async def _count(self, filter_: Filter) -> dict[str, int]:
        """Return the numbers of the matching messages by status."""
        counts: Counter[str] = Counter()
        after_row = BEFORE_ALL_ROWS
        while True:
            found, cursor = await self._read(lambda engine: engine.count(filter_, after_row))  # noqa: B023
            counts.update(found)
            if cursor is None:
                return dict(sorted(counts.items()))
            after_row = cursor

    async def purge(
        self,
        *,
        status: str | EllipsisType | None = ...,
        recipient_id: str | EllipsisType | None = ...,
        older_than: datetime | EllipsisType | None = ...,
        message_ids: Iterable[str] | EllipsisType | None = ...,
        dry_run: bool = False,
    ) -> dict[str, int]:
        """Delete messages, and return a dict from each status to the number of deleted messages.

        Without arguments, the call deletes all messages. It deletes in batches, so the file is never locked for long.

        Once the call returns, no `DeliveryWorker` of this queue object starts to send a deleted message. A send that is
        already running may still arrive, as may the messages that workers of other queue objects have claimed.

        Parameters
        ----------
        status, recipient_id
            Delete only the messages that match. The status is ``"scheduled"``, ``"pending"``, ``"delivered"`` or
            ``"failed"``.
        older_than
            Delete only the messages that were created before this time. A time without a time zone is taken as UTC.
            Messages that are still to be sent are kept, unless `status` is ``"pending"`` or ``"scheduled"``.
        message_ids
            Delete only the messages with these ids. An empty list deletes nothing.
        dry_run
            Only count the messages, and change nothing.

        Raises
        ------
        ValueError
            All the given filters are None, as after a lookup that has found nothing. Beside another filter, or in a dry
            run, None matches every message.
        """
        filters = {"status": status, "recipient_id": recipient_id, "older_than": older_than, "message_ids": message_ids}
        given = {name: value for name, value in filters.items() if value is not ...}
        if given and not dry_run and all(value is None for value in given.values()):
            arguments = ", ".join(f"{name}=None" for name in given)
            raise ValueError(f"purge({arguments}) would delete all messages; to do that, call it without arguments")
        status = None if status is ... else status
        recipient_id = None if recipient_id is ... else recipient_id
        older_than = None if older_than is ... else older_than
        message_ids = None if message_ids is ... else message_ids
        if isinstance(message_ids, str | bytes):  # each character would be taken for an id
            raise TypeError(f"message_ids must be a list of ids, not the single value {message_ids!r}")
        filter_ = _filter(status, recipient_id, older_than, message_ids)
        if message_ids is not None and not filter_["message_ids"]:
            return {}
        # Before a deletion, the count only has to find the statuses. Their ages would take a pass through the rows.
        counts = await self._count(filter_ if dry_run else {**filter_, "created_before": None})
        if older_than is not None and status is None:
            for unsent in (SCHEDULED, "pending"):  # a purge by age is for old history
                counts.pop(unsent, None)
        if dry_run:
            return counts
        statuses = list(counts)
        if status is None and SCHEDULED in counts:  # in this order, a message that falls due meanwhile cannot escape
            statuses = list(dict.fromkeys([SCHEDULED, "pending", *counts]))
        deleted = {each: await self._purge({**filter_, "status": each}) for each in statuses}
        return {each: count for each, count in deleted.items() if count or (each in counts and older_than is None)}

    async def _purge(self, filter_: Filter) -> int:
        recall = Recall(filter_["recipient_id"], frozenset(filter_["message_ids"]) or None)

        def recall_deleted(pending_count: int) -> None:
            if pending_count:
                self._recall(recall)

        try:
            return await self._delete_in_slices(
                lambda engine, after_row, limit: engine.purge(filter_, after_row, limit), on_pending=recall_deleted
            )
        except BaseException:  # a cancelled or failed write may still have been committed
            if filter_["status"] == "pending":
                self._recall(recall)
            raise

    async def _delete(self, message_id: str) -> None:
        """Delete one message."""
        await self._write(lambda engine: engine.purge(_filter(message_ids=[message_id]), BEFORE_ALL_ROWS, 1))

    async def _give_up(self, message_id: str, error: str) -> None:
        """Make a pending message a dead letter, however many attempts it has left."""
        await self._write(
            lambda engine: engine.mark_failed(known_id(message_id), reason(error), self._now_us(), final=True)
        )

    async def import_records(self, records: Iterable[Mapping[str, Any]]) -> tuple[int, int]:
        """Store rows in the form that `records` returns. The call stores either all of them or none.

        The rows get new row ids, and columns that are left out get their defaults. The method also accepts times in ISO
        8601 or as Unix time, statuses in any case, numbers as text, and payloads as objects.

        A payload that is not JSON, an unknown status and a negative ``retry_count`` are stored as they are, with a
        warning in the log. A row with ``"verbatim": True`` keeps any unreadable value, without a warning.

        Returns
        -------
        tuple
            The number of messages that were added, and the number that the queue had already.

        Raises
        ------
        MessageIdConflict
            The queue has a message with the same id and other content.
        ValueError
            A column is unknown, is missing, or has a value that cannot be read.
        """
        if self._options.v1_2:
            records = map(with_escaped_payload, records)
        damage: list[str] = []
        counts = await self._insert([normalized(record, damage) for record in records])
        if damage:
            logger.warning("%s: %d damaged values were imported as they are; %s", self._name, len(damage), damage[0])
        return counts

    async def _insert(self, rows: list[Record]) -> tuple[int, int]:
        """Store normalized records with their attempts in one transaction."""
        offline = {row["recipient_id"] for row in rows if row.get(OFFLINE)}
        return await self._insert_packed([*map(packed, rows)], offline)

    async def _insert_packed(self, rows: list[Packed], offline: set[str]) -> tuple[int, int]:
        """Like `_insert`. `offline` has the recipients that are marked offline."""
        if not rows:
            return 0, 0
        if offline:
            # Mark recipients offline before the insert, so that no worker sends to them. A status that this queue
            # already has is assumed to be newer.
            unknown = offline - (await self._peers()).keys()
            await asyncio.gather(*map(self._set_offline, unknown))
        attempts = {values[0]: failed for values, failed in rows if failed}
        values = [values for values, _ in rows]
        added, existing = await self._write(lambda engine: engine.import_records(list(IMPORTED), values, attempts))
        if added:
            self._notify(None, False)
        return added, existing

    async def _set_offline(self, peer: str) -> None:
        try:
            await self._write(lambda engine: engine.set_peer(peer, False, self._now_us()))
        finally:  # a cancelled or failed write may still have been committed
            self._recall(Recall(peer, offline=True))

    async def _peers(self) -> dict[str, str]:
        """Return the status of every peer that has one."""
        return {peer["id"]: peer["status"] for peer in await self._read(lambda engine: engine.peer_records())}

    async def _history(self) -> Callable[[Record], Record]:
        """Return a function that adds to a record its failed attempts and its recipient's offline mark.

        All are read at once, since a file has no index on the attempts of a message.
        """
        peers = await self._peers()
        after_id = 0
        attempts: dict[str, list[Record]] = {}
        while page := await self._read(lambda engine: engine.attempt_records(after_id, _ATTEMPTS_PAGE)):  # noqa: B023
            after_id = page[-1]["id"]
            for row in page:
                with suppress(TypeError, ValueError, OverflowError):  # another program's row
                    attempts.setdefault(row["message_id"], []).append(attempt(row))

        def with_history(record: Record) -> Record:
            if failed := attempts.get(record["message_id"]):
                record[ATTEMPTS] = failed
            if peers.get(record["recipient_id"]) == "offline":
                record[OFFLINE] = True
            return record

        return with_history

    async def _count_scheduled(self) -> int:
        """Return the number of delayed messages that have not joined the queue, which `get_stats` leaves out."""
        return (await self._read(lambda engine: engine.totals()))[SCHEDULED]

    async def _server_bytes(self) -> int:
        """Return the size of the tables of a queue that is on PostgreSQL."""
        return await self._read(lambda engine: cast("PostgresEngine", engine).size())

    async def compact(self) -> None:
        """Give the space of deleted rows back to the file system, by running ``VACUUM``.

        The call needs as much free space as the file takes, both beside the file and in SQLite's temporary folder
        (``SQLITE_TMPDIR``). On PostgreSQL it runs ``CLUSTER``, which locks the tables until it ends.
        """
        await self._write(lambda engine: engine.compact())


def _filter(
    status: str | None = None,
    recipient_id: str | None = None,
    older_than: datetime | None = None,
    message_ids: Iterable[str] | None = None,
) -> Filter:
    """Return the engine's filter. None matches everything.

    So does an empty `message_ids`, which is why callers have to handle an empty list themselves.
    """
    before = None
    if older_than is not None:
        aware = older_than if older_than.tzinfo is not None else older_than.replace(tzinfo=UTC)
        before = round(aware.timestamp() * 1e6)
    return {
        "status": None if status is None else text(status, "status"),
        "recipient_id": None if recipient_id is None else text(recipient_id, "recipient_id"),
        "created_before": before,
        "message_ids": [text(each, "message_id") for each in dict.fromkeys(message_ids or ())],
    }
