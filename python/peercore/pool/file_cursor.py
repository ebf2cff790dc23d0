"""Lets several requests upload one file object at the same time.

A file object has one position, and uploads read it in threads. Each upload therefore reads through a `FileCursor`,
which has a position of its own. The cursors of a file share a lock, under which each seeks and reads.

An upload begins at the file's position and leaves the file at its end, as a plain read would. While other uploads are
in progress, that position is only where one of them has got to, so a new upload begins where they began.
"""

from __future__ import annotations

import io
import threading
import weakref
from contextlib import suppress
from typing import Any

lazy from peercore.pool.errors import BodyIsGone


class _SharedFile:
    """What the cursors of one file share. `lock` guards the file's position, `start` and `left_at`."""

    def __init__(self, file: Any) -> None:
        self.file = file  # this reference keeps the id in `_shared_files` valid
        self.lock = threading.Lock()
        self.is_seekable = False
        self.uploads: set[int] = set()  # the ids of the cursors whose uploads are in progress
        self.start = 0  # where the latest upload began
        self.left_at = 0  # where the cursors left the file; if it is elsewhere, the application has moved it


_shared_files: weakref.WeakValueDictionary[int, _SharedFile] = weakref.WeakValueDictionary()
"""By the id of the file object, which may be unhashable. An entry lasts as long as its cursors."""


def is_being_uploaded(file: Any) -> bool:
    """Return whether a request in progress has this file object in its body."""
    shared = _shared_files.get(id(file))
    return shared is not None and bool(shared.uploads)


class FileCursor:
    """One upload's view of a file, with the file methods that aiohttp's payloads use. Thread-safe.

    Raises ValueError if the file cannot seek and is being uploaded already, since each upload would get only a part.
    """

    def __init__(self, file: Any) -> None:
        self._file = file
        self.is_in_memory = type(file) is io.BytesIO  # a subclass may read from anywhere
        self._is_abandoned = False
        self._shared = shared = _shared_files.setdefault(id(file), _SharedFile(file))
        if shared.uploads and not shared.is_seekable:
            raise ValueError("another request is uploading this file, which cannot seek: read it into bytes first")
        with shared.lock:
            if not shared.uploads:
                shared.is_seekable = is_seekable(file)
            if shared.is_seekable and (not shared.uploads or file.tell() != shared.left_at):
                shared.start = shared.left_at = file.tell()
            self._position = shared.start

    def begin_upload(self) -> None:
        """Count the upload as in progress. Call it before the first read, and call `end_upload` afterwards."""
        self._shared.uploads.add(id(self))

    def end_upload(self, *, sent: bool) -> None:
        """Let a later upload begin at the file's own position, and undo the reads of a request that was not `sent`.

        A request reads ahead while it connects. If it then fails, the next peer must still get the whole file.
        """
        shared = self._shared
        shared.uploads.discard(id(self))
        if sent or not self.seekable():
            return
        with shared.lock, suppress(OSError, ValueError):  # the application may have closed the file
            self._is_abandoned = True
            if not shared.uploads and self._file.tell() == shared.left_at != shared.start:
                self._file.seek(shared.start)
                shared.left_at = shared.start

    def bytes_left(self) -> int | None:
        """Return the number of bytes up to the end of a binary file, or None if that is unknown."""
        if not self.seekable():
            return None
        with self._shared.lock:
            try:
                here = self._file.tell()
                end = self._file.seek(0, io.SEEK_END)
                self._file.seek(here)
            except OSError, ValueError:
                return None
        return int(max(0, end - self._position))

    def read_at(self, position: int, size: int) -> tuple[Any, int]:
        """Return up to `size` bytes or characters at `position`, and the position after them.

        A file that cannot seek is read from wherever it is. Raises BodyIsGone if seeking fails.
        """
        if not self.seekable():
            return self._file.read(size), 0
        with self._shared.lock:
            if self._is_abandoned:  # the read had been waiting for a thread, and must not move the file
                raise ConnectionResetError("the request has ended")
            if self._file.tell() != position:  # any seek may make a compressed text file decompress from its start
                self._move_file(position)
            data = self._file.read(size)
            self._shared.left_at = self._file.tell()
            return data, self._shared.left_at

    def _move_file(self, position: int) -> None:
        try:
            self._file.seek(position)
        except OSError as error:
            raise BodyIsGone("the file in the request's body could not be rewound") from error

    def read(self, size: int = -1) -> Any:
        """Read from the cursor's position, and advance it."""
        data, self._position = self.read_at(self._position, size)
        return data

    def readlines(self) -> list[Any]:
        """Return the rest of the file as one item. aiohttp only joins the lines."""
        return [self.read()]

    def tell(self) -> int:
        """Return the cursor's position."""
        return self._position

    def seek(self, position: int, whence: int = io.SEEK_SET) -> int:
        """Move the cursor, relative to the start or the end. The file itself moves at the next read."""
        self._position = position if whence == io.SEEK_SET else self._position + (self.bytes_left() or 0) + position
        return self._position

    def seekable(self) -> bool:
        """Return whether the file can seek."""
        return self._shared.is_seekable

    def fileno(self) -> int:
        """Return the file's descriptor, from which aiohttp learns the size."""
        return int(self._file.fileno())

    def close(self) -> None:
        """Leave the file open, because it belongs to the application and other uploads may need it."""


def is_seekable(file: Any) -> bool:
    """Return whether a file can go back to its present position."""
    try:
        position = file.tell()  # `seekable()` is also true for a text file on which `next()` has disabled `tell()`
        if isinstance(file, io.TextIOWrapper):
            return file.seekable()  # a trial seek would go back over its read-ahead, which can break a gzip stream
        file.seek(position)
    except Exception:  # file-like objects refuse in many ways, and can still be sent once
        return False
    return True
