"""The latest marks of handled letters, in a ring of slots on disk (docs/internals/formats/mesh_mail.md).

A commit for each letter would cost more than all the rest of its way. A write without a sync outlives a killed process,
and only a loss of power can take it. Marks are only ever set, so reading a slot again does no harm.
"""

from __future__ import annotations

import os
import struct
import zlib
from contextlib import suppress
from pathlib import Path

from peercore.base.owners import open_for_owner

SLOTS = 4096
_FILE = "handled.ring"
_VERSION = 1
_MARK, _SLOT_BYTES = struct.Struct("<8sHH"), 16  # with its checksum, so that no slot lies across two sectors


class Journal:
    """It writes only between `open` and `close`."""

    def __init__(self, folder: Path) -> None:
        self._path = folder / _FILE
        self._descriptor = -1
        self._slot = 0

    def read(self) -> list[tuple[bytes, int]]:
        """Return the block and the bit of each mark in the file. Raises OSError."""
        data = self._path.read_bytes() if self._path.exists() else b""
        slots = (data[at : at + _SLOT_BYTES] for at in range(0, min(len(data), SLOTS * _SLOT_BYTES), _SLOT_BYTES))
        marks = (_MARK.unpack_from(each) for each in slots if any(each) and each == _checked(each[: _MARK.size]))
        return [(key, bit) for key, bit, version in marks if version == _VERSION]

    def open(self) -> None:
        """Begin again at the first slot. The database must have all earlier marks. A failure leaves the file closed."""
        if self._descriptor < 0:
            with suppress(OSError):
                self._descriptor = open_for_owner(self._path)
                self._slot = 0

    def close(self) -> None:
        """Close the file, if it is open."""
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1

    def write(self, key: bytes, bit: int) -> bool:
        """Put a mark in place of the oldest, and return whether that has worked."""
        try:
            written = os.pwrite(self._descriptor, _checked(_MARK.pack(key, bit, _VERSION)), self._slot * _SLOT_BYTES)
        except OSError:
            return False
        self._slot = (self._slot + 1) % SLOTS
        return written == _SLOT_BYTES


def _checked(mark: bytes) -> bytes:
    """A damaged mark would make a new letter pass for a repeat."""
    return mark + zlib.crc32(mark).to_bytes(4, "little")
