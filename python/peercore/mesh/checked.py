"""Which of a folder's signed rows have been verified, so that a start need not verify its whole past again."""

from __future__ import annotations

import zlib
from collections.abc import Iterable
from contextlib import suppress

from peercore.mesh.folder import Folder

_BYTES = 8
"""Of a fingerprint. It has to reveal damage and not forgery, since whoever can write the folder has its key."""
_MIN_UNLISTED = 16
"""Verifying fewer rows costs less than writing the list."""


class CheckedRows:
    """A setting with a fingerprint of each verified row, signature included.

    A row that is damaged, or that another process has written, is not on the list, and so is verified as usual.
    """

    def __init__(self, folder: Folder, setting: str) -> None:
        self._folder = folder
        self._setting = setting
        self._listed: set[bytes] = set()
        self._unlisted = 0

    async def load(self) -> None:
        """Read the list. Raises OSError."""
        joined = (await self._folder.settings()).get(self._setting)
        joined = joined if type(joined) is bytes else b""
        self._listed = {joined[at : at + _BYTES] for at in range(0, len(joined), _BYTES)}
        self._unlisted = 0

    def has(self, record: bytes) -> bool:
        """Return whether a row is on the list. One that is not counts toward the next `save`."""
        is_listed = _fingerprint(record) in self._listed
        self._unlisted += not is_listed
        return is_listed

    def count_new(self, rows: int) -> None:
        """Count rows that this process has stored toward the next `save`."""
        self._unlisted += rows

    async def save(self, verified: Iterable[bytes]) -> None:
        """Replace the list, if that is worthwhile. Only then is `verified` read."""
        if self._unlisted >= _MIN_UNLISTED and self._folder.path is not None:
            self._listed = set(map(_fingerprint, verified))
            self._unlisted = 0
            with suppress(OSError):  # the next start only takes longer
                await self._folder.set(**{self._setting: b"".join(sorted(self._listed))})


def _fingerprint(record: bytes) -> bytes:
    """The end of the signature tells the rows apart, and the checksum covers every byte."""
    return record[-4:] + zlib.crc32(record).to_bytes(4, "big")
