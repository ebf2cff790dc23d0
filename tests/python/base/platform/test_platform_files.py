"""Durable syncs and preallocation."""

import errno
import fcntl
import os
import sqlite3
import sys
from contextlib import closing
from pathlib import Path

import pytest

from peercore.base.platform import POSIX, files

F_FULLFSYNC = 51


@pytest.mark.parametrize(
    ("number", "calls"), [(None, [F_FULLFSYNC]), (errno.ENOTSUP, [F_FULLFSYNC, "fsync"]), (errno.EIO, None)]
)
def test_macos_settles_for_fsync_only_where_a_full_sync_does_not_exist(
    number: int | None, calls: list[object] | None
) -> None:
    made: list[object] = []

    def control(_: int, command: int) -> None:
        made.append(command)
        if number is not None:
            raise OSError(number, os.strerror(number))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, "platform", "darwin")
        patch.setattr(fcntl, "F_FULLFSYNC", F_FULLFSYNC, raising=False)
        patch.setattr(fcntl, "fcntl", control)
        patch.setattr(os, "fsync", lambda _: made.append("fsync"))
        if calls is None:
            with pytest.raises(OSError, match="Input/output error"):
                files.sync(0)
        else:
            files.sync(0)
    assert made == (calls or [F_FULLFSYNC])


def test_the_posix_build_asks_sqlite_for_full_syncs() -> None:
    with closing(sqlite3.connect(":memory:")) as db:
        files.enable_full_sync(db)
        assert db.execute("PRAGMA fullfsync").fetchone() == (POSIX,)
        assert db.execute("PRAGMA checkpoint_fullfsync").fetchone() == (POSIX,)


@pytest.mark.parametrize("hole", [0, 1 << 20])
def test_preallocation_keeps_the_content_and_fills_holes(tmp_path: Path, hole: int) -> None:
    path, size = tmp_path / "file", (3 << 20) + 5
    with path.open("w+b", buffering=0) as file:
        file.write(b"head")
        file.seek(hole, os.SEEK_CUR)
        file.write(b"tail")
        files.preallocate(file.fileno(), 0, size)
        files.preallocate(file.fileno(), 0, 10)
    assert path.read_bytes() == (b"head" + bytes(hole) + b"tail").ljust(size, b"\0")
    assert path.stat().st_blocks * 512 >= size
