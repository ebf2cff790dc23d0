"""What a recipient remembers so that no message is handled twice."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from peercore import cbor
from peercore.base.atomic_file import DISK_FULL, atomic_write
from peercore.mailbox.envelope import Letter

CLOCK_SKEW_S = 3600.0
_VERSION = 2
_BLOCK = 1024  # numbers of a session that share a bitmap
_MIN_BLOCKS, _MAX_BLOCKS = 1000, 100_000  # between these, a block is forgotten once its letters have expired


class ReplayGuard:
    """The id of each letter that was handled: its sender, session and number. path: where that is kept.

    Raises ValueError and OSError if the file cannot be read.
    """

    def __init__(self, path: Path | None) -> None:
        self.path = path
        self._blocks: dict[str, tuple[bytes, float]] = {}  # bitmap and last expiry; the least recently used first
        self._marks: dict[str, tuple[int, float]] = {}  # the table of a file of version 1
        self._forgotten = 0.0  # no letter that was forgotten expires later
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
                raise ValueError(f"{path} cannot be read ({error}): restore it, or delete it to start anew") from None

    def has_seen(self, sender: str, letter: Letter) -> bool:
        """Whether this letter is known to have been handled."""
        session = f"{sender}/{letter.session.hex()}"
        bitmap, _ = self._blocks.get(f"{session}/{letter.number // _BLOCK}", (b"", 0.0))
        if int.from_bytes(bitmap, "little") >> letter.number % _BLOCK & 1:
            return True
        return letter.number <= self._marks.get(session, (-1, 0.0))[0] and (
            f"{session}/{letter.number}" not in self._marks
        )

    def may_have_forgotten(self, letter: Letter, now: float) -> bool:
        """Whether a letter has expired, and is as old as some that are no longer remembered."""
        return letter.expires <= self._forgotten and has_expired(letter.expires, now)

    def add(self, sender: str, letter: Letter, now: float) -> None:
        """Note a letter that was handled."""
        key = f"{sender}/{letter.session.hex()}/{letter.number // _BLOCK}"
        bitmap, expires = self._blocks.pop(key, (b"", 0.0))
        bits = int.from_bytes(bitmap, "little") | 1 << letter.number % _BLOCK
        self._blocks[key] = bits.to_bytes((bits.bit_length() + 7) // 8, "little"), max(expires, letter.expires)
        while len(self._blocks) > _MIN_BLOCKS:
            oldest, (_, expires) = next(iter(self._blocks.items()))
            if len(self._blocks) <= _MAX_BLOCKS and not has_expired(expires, now):
                break
            del self._blocks[oldest]
            self._forgotten = max(self._forgotten, expires)

    def encode(self) -> bytes:
        """Return what the file should hold."""
        return cbor.encode((_VERSION, self._forgotten, self._blocks, self._marks))

    def save(self, content: bytes) -> None:
        """Write the file. Blocks; raises OSError."""
        if self.path is not None:
            self.path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            with atomic_write(self.path, mode=0o600) as file:
                file.write(content)

    def _load(self, content: Any) -> None:
        match content:
            case [1, marks]:
                self._marks = _table(marks, int)
                self._forgotten = max((expires for _, expires in self._marks.values()), default=0.0)
            case [2, float(forgotten), blocks, marks]:
                self._forgotten, self._blocks, self._marks = forgotten, _table(blocks, bytes), _table(marks, int)
            case [int(version), *_] if version > _VERSION:
                raise ValueError(f"it has version {version}, and this release reads up to {_VERSION}")
            case _:
                raise ValueError("it has the fields of neither version 1 nor version 2")


def has_expired(expires: float, now: float) -> bool:
    """Whether a time on a sender's clock has passed, even if that clock differs a little from ours."""
    return now > expires + CLOCK_SKEW_S


def _table(table: Any, kind: type) -> dict[str, tuple[Any, float]]:
    if type(table) is not dict or not all(
        type(key) is str and type(entry) is list and list(map(type, entry)) == [kind, float]
        for key, entry in table.items()
    ):
        raise ValueError("a table has other entries than expected")
    return {key: (value, expires) for key, (value, expires) in table.items()}
