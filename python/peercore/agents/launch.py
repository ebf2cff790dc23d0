"""How a server is started apart from its operator's environment, and what becomes of its stderr."""

from __future__ import annotations

import os
import sys
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field

from peercore.agents.masking import INHERITED, without_usual_secrets
from peercore.base.logs import printable

_MAX_LINE_BYTES = 1 << 16
_TAIL_LINES = 10
_TAIL_CHARS = 600


@dataclass(frozen=True, repr=False)
class Launch:
    """A server's own variables and folder. `mask` takes the secrets out of a text."""

    env: Mapping[str, str] = field(default_factory=dict)
    cwd: str | None = None
    mask: Callable[[str], str] = str

    def environment(self) -> dict[str, str]:
        """Return all variables that the server gets."""
        return {name: os.environ[name] for name in INHERITED if name in os.environ} | dict(self.env)


class Stderr:
    """Passes a server's stderr on to ours, and keeps its end. It masks whole lines, since a read may split a secret."""

    def __init__(self, mask: Callable[[str], str]) -> None:
        self._mask = mask
        self._rest = b""
        self._last: deque[str] = deque(maxlen=_TAIL_LINES)

    def feed(self, data: bytes) -> None:
        """Take the next bytes."""
        lines, _, rest = (self._rest + data).rpartition(b"\n")
        self._rest = rest[:_MAX_LINE_BYTES]
        if text := self._mask(lines.decode(errors="replace")):
            self._last.extend(filter(None, map(str.strip, text.splitlines())))
            with suppress(OSError, ValueError, AttributeError):  # ours may be closed or absent
                sys.stderr.write(text + "\n")

    def tail(self) -> str:
        """Return the last lines as an addition to an error's text."""
        text = printable(without_usual_secrets(" | ".join(self._last)))
        return f"; its stderr ends with: {text[-_TAIL_CHARS:]}" if text else ""
