"""What a recipient remembers so that no message is handled twice."""

from __future__ import annotations

from pathlib import Path

from peercore import cbor
from peercore.base.atomic_file import atomic_write
from peercore.mailbox.envelope import Letter

CLOCK_SKEW_S = 3600.0
_VERSION = 1
_MAX_SESSIONS = 100_000


class ReplayGuard:
    """The last number of each sender's session, until all of its letters have expired. path: where that is kept."""

    def __init__(self, path: Path | None) -> None:
        self._path = path
        self._last: dict[str, tuple[int, float]] = {}  # the least recently used first
        if path is None:
            return
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        if path.exists():
            try:
                version, last = cbor.decode(path.read_bytes())
                if version != _VERSION:
                    raise ValueError(f"it has version {version!r:.20}, and this release reads {_VERSION}")
                self._last = {key: (int(number), float(expires)) for key, (number, expires) in last.items()}
            except (TypeError, ValueError, AttributeError) as error:
                raise ValueError(f"{path} cannot be read ({error}): restore it, or delete it to start anew") from None

    def has_seen(self, sender: str, letter: Letter) -> bool:
        """Whether this letter was handled, or has come out of order."""
        session, own = _keys(sender, letter)
        return own not in self._last and letter.number <= self._last.get(session, (-1, 0.0))[0]

    def add(self, sender: str, letter: Letter, now: float, *, handled: bool) -> None:
        """Note a letter. One that was not handled may come again at any time, as a dead letter that is replayed."""
        session, own = _keys(sender, letter)
        self._last.pop(own, None)
        number, expires = self._last.pop(key := session if handled else own, (0, 0.0))
        self._last[key] = max(number, letter.number), max(expires, letter.expires)
        while (oldest := next(iter(self._last))) != key:
            if len(self._last) <= _MAX_SESSIONS and now <= self._last[oldest][1] + CLOCK_SKEW_S:
                break
            del self._last[oldest]

    @property
    def is_persistent(self) -> bool:
        """Whether `save` does anything."""
        return self._path is not None

    def save(self) -> None:
        """Write the file. Blocks; raises OSError."""
        if self._path is not None:
            with atomic_write(str(self._path), mode=0o600) as file:
                file.write(cbor.encode((_VERSION, self._last)))


def _keys(sender: str, letter: Letter) -> tuple[str, str]:
    """Return the key of a letter's session, and its own."""
    session = f"{sender}/{letter.session.hex()}"
    return session, f"{session}/{letter.number}"
