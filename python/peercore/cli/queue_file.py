"""Locates, opens and filters a queue for the ``queue`` commands.

`PersistentOfflineQueue` creates a missing queue, which a mistyped path must not cause, so `opened` checks first. A
queue may be large and in use, so `stream` reads its rows (*records*) in pages.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import datetime
from pathlib import Path
from typing import NamedTuple

import typer

from peercore.cli.ages import moment_ago
from peercore.cli.commands import path_in, wrong_usage
from peercore.postgres.libpq import ServerUrl
from peercore.queue.errors import NoQueue
from peercore.queue.location import DEFAULT_PATH, ExplicitPath, server_url
from peercore.queue.offline_queue import PersistentOfflineQueue
from peercore.queue.records import STATUSES, Record, pages

Location = Path | ServerUrl


class QueueFileError(Exception):
    """The command cannot be done on this file or with these lines; the text says why."""


class Filter(NamedTuple):
    """Selects records. A field that is None matches everything."""

    status: str | None = None
    recipient: str | None = None
    before: datetime | None = None  # created earlier than this
    limit: int | None = None  # how many at most

    @property
    def narrows(self) -> bool:
        """Whether any condition other than `limit` is set."""
        return any(field is not None for field in (self.status, self.recipient, self.before))

    def admits(self, record: Record) -> bool:
        """Return whether the record is old enough. As in `purge`, times compare as strings, and numbers sort first."""
        if self.before is None:
            return True
        created = record["created_at"]
        return created < self.before.isoformat(" ") if isinstance(created, str) else isinstance(created, (int, float))


def located(word: str | None) -> Location:
    """Return the file or URL that an argument names; without one, the default. Raises typer.BadParameter."""
    word = DEFAULT_PATH if word is None else ExplicitPath(word)
    with wrong_usage():
        return server_url(word) or path_in(word)


def split_location(words: list[str], what: str) -> tuple[Location, str]:
    """Split ``[FILE] WHAT``. Raises typer.BadParameter for more words, or a URL in the place of WHAT."""
    if len(words) > 2:
        raise typer.BadParameter(f"unexpected extra argument {words[2]!r}; expected [FILE] {what}")
    if words[-1].lower().startswith(("postgresql://", "postgres://")):
        raise typer.BadParameter(f"{what} has to follow the URL")
    return located(words[0] if len(words) == 2 else None), words[-1]


def queue_at(location: Location, *, read_only: bool = False) -> PersistentOfflineQueue:
    """Return the queue there, which is made if there is none."""
    if isinstance(location, ServerUrl):
        return PersistentOfflineQueue(location.secret, read_only=read_only)
    return PersistentOfflineQueue(ExplicitPath(location), read_only=read_only)


async def exists(location: Location) -> bool:
    """Whether there is a queue, or something else in its place."""
    if isinstance(location, Path):
        return location.exists() and location.stat().st_size > 0
    reader = queue_at(location, read_only=True)
    try:
        await reader.initialize()
    except NoQueue:
        return False
    finally:
        await reader.close()
    return True


@asynccontextmanager
async def opened(location: Location, *, read_only: bool = False) -> AsyncIterator[PersistentOfflineQueue]:
    """Give the queue that is there; raises QueueFileError if there is none."""
    if isinstance(location, Path):
        _check_file(location)
    elif not await exists(location):
        raise QueueFileError(f"there is no queue in {location}")
    queue = queue_at(location, read_only=read_only)
    try:
        await queue.initialize()
        yield queue
    finally:
        await queue.close()


def _check_file(path: Path) -> None:
    if path.is_dir():
        raise QueueFileError(f"a directory, not a queue file: {path}")
    if not path.exists():
        raise QueueFileError(f"no such file: {path}")
    if path.is_file() and not path.stat().st_size:
        # Opening it for writing would turn it into a queue.
        raise QueueFileError(f"an empty file, not a queue file: {path}")


async def resolved(queue: PersistentOfflineQueue, wanted: Filter) -> Filter:
    """Return the filter with its status as the file spells it; raises typer.BadParameter for an unknown one."""
    status = wanted.status
    if status is None or status in STATUSES.values() or await queue.records(status=status, limit=1):
        return wanted  # other programs may have statuses of their own
    if (word := status.strip().lower()) not in STATUSES:
        raise typer.BadParameter(
            f"{status!r} is not a valid status; use scheduled, pending, delivered or failed", param_hint="--status"
        )
    return wanted._replace(status=STATUSES[word])


async def stream(queue: PersistentOfflineQueue, wanted: Filter) -> AsyncIterator[Record]:
    """Yield the wanted records in the order of their insertion, page by page; between pages nothing is locked."""
    wanted = await resolved(queue, wanted)
    count = 0
    if wanted.limit == 0:
        return
    async for page in pages(queue, status=wanted.status, recipient_id=wanted.recipient):
        for record in filter(wanted.admits, page):
            yield record
            count += 1
            if count == wanted.limit:
                return


def moment_before(age: str | None) -> datetime | None:
    """Return the cutoff of ``--older-than``, if that option is given. Raises typer.BadParameter."""
    return None if age is None else moment_ago(age, "--older-than")
