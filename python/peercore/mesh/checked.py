"""A persistent cache of which stored signatures have been verified.

Verifying every stored statement and record again would make the start of an old mesh slow. `RosterSync` and
`AddressBook` therefore each save a short fingerprint of every verified row, and skip the check for rows that match.
Losing the cache costs only time.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterable
from contextlib import suppress

from peercore.mesh.folder import Folder

_FINGERPRINT_BYTES = 8
"""A fingerprint must detect corruption but not forgery, since whoever can write the state directory has its key."""
_MIN_UNLISTED = 16
"""Verifying fewer rows costs less than writing the list."""


class CheckedRows:
    """The fingerprints of verified rows, stored as one byte string in the folder's setting named `setting`.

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
        self._listed = {joined[at : at + _FINGERPRINT_BYTES] for at in range(0, len(joined), _FINGERPRINT_BYTES)}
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
        """Replace the list if enough rows are missing from it. `verified` is iterated only in that case."""
        if self._unlisted >= _MIN_UNLISTED and self._folder.path is not None:
            self._listed = set(map(_fingerprint, verified))
            self._unlisted = 0
            with suppress(OSError):  # the next start only takes longer
                await self._folder.set(**{self._setting: b"".join(sorted(self._listed))})


def _fingerprint(record: bytes) -> bytes:
    """The end of the signature tells the rows apart, and the checksum covers every byte."""
    return record[-4:] + zlib.crc32(record).to_bytes(4, "big")
