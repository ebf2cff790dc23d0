"""Remembers which letters a recipient has handled, so that redelivered ones can be dropped.

Letters can be handled out of order, so the highest number alone is not enough. Each letter has one bit in a *block*, a
bitmap for 1,024 consecutive numbers of one sender's session. `MailboxClient` saves the blocks in a file, and the mesh's
mail store saves them itself.
"""

from __future__ import annotations

import hashlib
from functools import lru_cache
from pathlib import Path
from typing import Any, Protocol

from peercore import cbor
from peercore.base.atomic_file import DISK_FULL, atomic_write

_VERSION = 2
_BLOCK = 1024  # numbers of a session that share a bitmap
_MAX_BLOCKS = 100_000


class Numbered(Protocol):
    """What tells the letters of one sender apart."""

    @property
    def session(self) -> bytes:
        """Random, and new whenever the numbers begin again."""

    @property
    def number(self) -> int:
        """Grows within a session."""


class ReplayGuard:
    """The set of handled letters, identified by sender, session and number. `path` is its file, if it has one.

    Entries are evicted by count and never by age. A new letter from a sender with a slow clock looks old, and rejecting
    it would lose it.

    Raises ValueError or OSError if the file cannot be read.
    """

    def __init__(self, path: Path | None) -> None:
        self.path = path
        self.blocks: dict[bytes, bytes] = {}  # bitmaps, the least recently used first
        self.marks: dict[str, tuple[int, float]] = {}  # the table of a file of version 1
        if path is None:
            return
        try:
            path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        except OSError as error:
            if error.errno not in DISK_FULL:  # `save` makes it when there is room
                raise
        if path.exists():
            try:
                self._load(cbor.decode(path.read_bytes()))
            except ValueError as error:
                advice = "restore it, or delete it, after which handled messages may be delivered again"
                raise ValueError(f"{path} cannot be read ({error}): {advice}") from None

    def has_seen(self, sender: str, letter: Numbered) -> bool:
        """Whether this letter is known to have been handled."""
        key, bit = place_of(sender, letter)
        if int.from_bytes(self.blocks.get(key, b""), "little") >> bit & 1:
            return True
        if not self.marks:
            return False

        # Version 1 stored each session's highest handled number, plus a key for each unhandled letter below it.
        session = f"{sender}/{letter.session.hex()}"
        return letter.number <= self.marks.get(session, (-1, 0.0))[0] and (
            f"{session}/{letter.number}" not in self.marks
        )

    def add(self, sender: str, letter: Numbered) -> list[bytes]:
        """Note a letter that was handled. The result is that of `merge`."""
        key, bit = place_of(sender, letter)
        return self.merge(key, 1 << bit)

    def merge(self, key: bytes, bits: int) -> list[bytes]:
        """Set bits in a block. Return the changed keys: this block's, and that of any block evicted to make room."""
        bits |= int.from_bytes(self.blocks.pop(key, b""), "little")
        self.blocks[key] = bits.to_bytes((bits.bit_length() + 7) // 8, "little")
        if len(self.blocks) <= _MAX_BLOCKS:
            return [key]
        del self.blocks[oldest := next(iter(self.blocks))]
        return [key, oldest]

    def encode(self) -> bytes:
        """Return what the file should hold."""
        return cbor.encode((_VERSION, self.blocks, self.marks))

    def save(self, content: bytes) -> None:
        """Write the file. Blocks; raises OSError."""
        if self.path is not None:
            self.path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            with atomic_write(self.path, mode=0o600) as file:
                file.write(content)

    def _load(self, content: Any) -> None:
        match content:
            case [1, marks]:
                self.marks = _marks(marks)
            case [2, dict(blocks), marks] if all(type(key) is type(bitmap) is bytes for key, bitmap in blocks.items()):
                self.blocks = blocks
                self.marks = _marks(marks)
            case [int(version), *_] if version > _VERSION:
                raise ValueError(f"it has version {version}, and this release reads up to {_VERSION}")
            case _:
                raise ValueError("it has the fields of neither version 1 nor version 2")


def place_of(sender: str, letter: Numbered) -> tuple[bytes, int]:
    """Return the key of a letter's block, and its bit there."""
    return _block_key(sender, letter.session, letter.number // _BLOCK), letter.number % _BLOCK


@lru_cache(maxsize=64)
def _block_key(sender: str, session: bytes, block: int) -> bytes:
    """Return a short key, since the whole file is written after each message."""
    return hashlib.sha256(f"{sender}/{session.hex()}/{block}".encode()).digest()[:8]


def _marks(table: Any) -> dict[str, tuple[int, float]]:
    """Validate and return the table of a version 1 file. Raises ValueError."""
    if type(table) is not dict or not all(
        type(key) is str and type(entry) is list and list(map(type, entry)) == [int, float]
        for key, entry in table.items()
    ):
        raise ValueError("a table has other entries than expected")
    return {key: (value, expires) for key, (value, expires) in table.items()}
