"""Large specs of a folder's jobs, as files. SQLite would write each twice, and again at each change of its row."""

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
_REFERENCE = b"\x82\x02\x48"
"""Begins the CBOR of ``[2, name]``. To 0.7.0 that is a spec of a later format, so it leaves the job alone."""
LOST_SPEC = cbor.encode([1, b"\xa0", 5, 0, None, None, [], False, "lost"])
"""Stands for a spec whose file is missing. It can be read, and has no fields, no inputs and no hooks."""
_REFERENCES = f"SELECT spec FROM peercore_jobs WHERE length(spec) = 11 AND substr(spec, 1, 3) = x'{_REFERENCE.hex()}'"


class SpecFiles:
    """A file is on disk before the row that refers to it. Calls use the database's thread, and raise OSError."""

    def __init__(self, backend: Sqlite, folder: Path) -> None:
        self._transact = backend.transact
        self._folder = folder / "jobs"
        self._new: set[Path] = set()  # their rows may be yet to come

    @staticmethod
    def are_needed(specs: list[bytes]) -> bool:
        """Return whether any of the specs is too large for its row."""
        return max(map(len, specs)) > _MAX_INLINE_BYTES

    @asynccontextmanager
    async def put(self, specs: list[bytes]) -> AsyncIterator[list[bytes]]:
        """Write the large specs, and yield what the rows are to hold. The block stores the rows."""
        stored = [_REFERENCE + randomness.token(8) if len(each) > _MAX_INLINE_BYTES else each for each in specs]
        files = {self._path_of(each): spec for each, spec in zip(stored, specs, strict=True) if each is not spec}

        def write(_: object) -> None:
            if not self._folder.exists():
                make_folder(self._folder, 0o700)
                sync_folder(str(self._folder.parent))
            for path, spec in files.items():
                with atomic_write(path, mode=0o600) as file:
                    hand_over(file.fileno(), self._folder)
                    file.write(spec)

        self._new.update(files)
        try:
            await self._transact(write)
            yield stored
        except OSError:
            with suppress(OSError):
                await self.delete(stored)
            raise
        finally:
            self._new.difference_update(files)

    async def get(self, stored: bytes) -> bytes:
        """Return the spec that a row holds or refers to, or `LOST_SPEC`."""
        if stored.startswith(_REFERENCE):
            try:
                return await self._transact(lambda _: self._path_of(stored).read_bytes())
            except FileNotFoundError as error:  # an error would keep all other jobs from being read
                logger.error("The file with a job's fields is missing: %s", error.filename)
                return LOST_SPEC
        return stored

    async def delete(self, stored: Collection[bytes]) -> None:
        """Delete the files of rows that were not stored."""
        if paths := [self._path_of(each) for each in stored if each.startswith(_REFERENCE)]:
            await self._transact(lambda _: _unlink(paths))

    async def prune(self) -> None:
        """Delete the files to which no row refers, and those that a crash has left half written."""

        def sweep(db: sqlite3.Connection) -> None:
            if found := {each for each in self._folder.glob("*.job*") if each not in self._new}:
                _unlink(found.difference(self._path_of(each) for (each,) in db.execute(_REFERENCES)))

        await self._transact(sweep)

    def _path_of(self, reference: bytes) -> Path:
        return self._folder / f"{reference[len(_REFERENCE) :].hex()}.job"


def _unlink(paths: Collection[Path]) -> None:
    for path in paths:
        path.unlink(missing_ok=True)
