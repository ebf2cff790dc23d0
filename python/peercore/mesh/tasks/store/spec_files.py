"""Stores large job specs as files next to the SQLite database.

SQLite would write a large spec twice, to its log and to the database, and again at each change of the row. `JobTable`
therefore puts such a spec into ``jobs/NAME.job``, and stores only a *reference* with the random name in the row. The
file is written first, so a crash leaves at worst an unreferenced file, which `prune` deletes.
"""

from __future__ import annotations

import sqlite3
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from peercore import cbor
from peercore.base import randomness
from peercore.base.atomic_file import atomic_write, sync_folder
from peercore.base.owners import hand_over, make_folder
from peercore.mesh.member_list import logger
from peercore.mesh.tasks.store.sqlite import Sqlite

_MAX_INLINE_BYTES = 100_000
_REFERENCE_PREFIX = b"\x82\x02\x48"
"""Begins the CBOR of ``[2, name]``, which stands in the `spec` column of a job whose spec is in a file."""
LOST_SPEC = cbor.encode([1, b"\xa0", 5, 0, None, None, [], False, "lost"])
"""Stands for a spec whose file is missing. It can be read, and has no fields, no inputs and no hooks."""
# A reference has the 3 bytes of the prefix and the 8 bytes of the name.
IS_REFERENCE = f"length(spec) = 11 AND substr(spec, 1, 3) = x'{_REFERENCE_PREFIX.hex()}'"
_SELECT_REFERENCES = f"SELECT spec FROM peercore_jobs WHERE {IS_REFERENCE}"


class SpecFiles:
    """The spec files of one member. File I/O runs on the database's thread, through `transact`, and raises OSError."""

    def __init__(self, backend: Sqlite, folder: Path) -> None:
        self._transact = backend.transact
        self._folder = folder / "jobs"
        self._pending: set[Path] = set()  # files that `prune` must keep, because their rows are still being inserted

    @staticmethod
    def are_needed(specs: list[bytes]) -> bool:
        """Return whether any of the specs is too large for its row."""
        return max(map(len, specs)) > _MAX_INLINE_BYTES

    @asynccontextmanager
    async def put(self, specs: list[bytes]) -> AsyncIterator[list[bytes]]:
        """Write the large specs to files, and yield each row's value: the spec itself, or a reference.

        Insert the rows inside the ``async with`` block. If it raises OSError, the files are deleted.
        """
        stored = [_REFERENCE_PREFIX + randomness.token(8) if len(each) > _MAX_INLINE_BYTES else each for each in specs]
        files = {self._path_of(each): spec for each, spec in zip(stored, specs, strict=True) if each is not spec}

        def write(_: object) -> None:
            if not self._folder.exists():
                make_folder(self._folder, 0o700)
                sync_folder(str(self._folder.parent))
            for path, spec in files.items():
                with atomic_write(path, mode=0o600) as file:
                    hand_over(file.fileno(), self._folder)
                    file.write(spec)

        self._pending.update(files)
        try:
            await self._transact(write)
            yield stored
        except OSError:
            with suppress(OSError):
                await self.delete(stored)
            raise
        finally:
            self._pending.difference_update(files)

    async def get(self, stored: bytes) -> bytes:
        """Return the spec that a row holds or refers to, or `LOST_SPEC`."""
        if stored.startswith(_REFERENCE_PREFIX):
            try:
                return await self._transact(lambda _: self._path_of(stored).read_bytes())
            except FileNotFoundError as error:  # an error would keep all other jobs from being read
                logger.error("The file with a job's fields is missing: %s", error.filename)
                return LOST_SPEC
        return stored

    async def delete(self, stored: Collection[bytes]) -> None:
        """Delete the files of rows that were not stored."""
        if paths := [self._path_of(each) for each in stored if each.startswith(_REFERENCE_PREFIX)]:
            await self._transact(lambda _: _unlink(paths))

    async def prune(self) -> None:
        """Delete the files to which no row refers, and those that a crash has left half written."""

        def sweep(db: sqlite3.Connection) -> None:
            if found := {each for each in self._folder.glob("*.job*") if each not in self._pending}:
                _unlink(found.difference(self._path_of(each) for (each,) in db.execute(_SELECT_REFERENCES)))

        await self._transact(sweep)

    def _path_of(self, reference: bytes) -> Path:
        return self._folder / f"{reference[len(_REFERENCE_PREFIX) :].hex()}.job"


def _unlink(paths: Collection[Path]) -> None:
    for path in paths:
        path.unlink(missing_ok=True)
