"""Records handled letters cheaply, so that a crash does not cause duplicates (docs/internals/formats/mesh_mail.md).

A database commit for each letter would cost more than the rest of its delivery. The `Store` instead writes each mark to
this ring buffer without an fsync, and commits the marks to the database before they are overwritten. Such a write
survives a killed process, and only a power failure can lose it.

A mark is the key of a bitmap (a *block*) and the number of a bit in it. Bits are only ever set, so reading an old slot
again does no harm, and the file never needs clearing.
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
_MARK = struct.Struct("<8sHH")  # block key, bit number, version
_SLOT_BYTES = 16  # a mark and its checksum; a power of two, so that no slot spans two disk sectors


class Journal:
    """The file ``handled.ring``. `read` works at any time, and `write` only between `open` and `close`."""

    def __init__(self, folder: Path) -> None:
        self._path = folder / _FILE
        self._descriptor = -1
        self._next_slot = 0

    def read(self) -> list[tuple[bytes, int]]:
        """Return the block and the bit of each mark in the file. Raises OSError."""
        data = self._path.read_bytes() if self._path.exists() else b""
        marks = []
        for offset in range(0, min(len(data), SLOTS * _SLOT_BYTES), _SLOT_BYTES):
            slot = data[offset : offset + _SLOT_BYTES]
            is_valid = any(slot) and slot == _with_checksum(slot[: _MARK.size])
            if is_valid:
                key, bit, version = _MARK.unpack_from(slot)
                if version == _VERSION:
                    marks.append((key, bit))
        return marks

    def open(self) -> None:
        """Begin again at the first slot. The database must have all earlier marks. A failure leaves the file closed."""
        if self._descriptor < 0:
            with suppress(OSError):
                self._descriptor = open_for_owner(self._path)
                self._next_slot = 0

    def close(self) -> None:
        """Close the file, if it is open."""
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1

    def write(self, key: bytes, bit: int) -> bool:
        """Overwrite the oldest slot with a mark. Return False if the file is closed or the write has failed."""
        try:
            slot = _with_checksum(_MARK.pack(key, bit, _VERSION))
            written = os.pwrite(self._descriptor, slot, self._next_slot * _SLOT_BYTES)
        except OSError:
            return False
        self._next_slot = (self._next_slot + 1) % SLOTS
        return written == _SLOT_BYTES


def _with_checksum(mark: bytes) -> bytes:
    """Append a CRC-32. Without it, a damaged mark could make a new letter look like a duplicate."""
    return mark + zlib.crc32(mark).to_bytes(4, "little")
