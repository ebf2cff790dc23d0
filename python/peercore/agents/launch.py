"""The environment and the diagnostics of a stdio server's process.

A server should not inherit its operator's secrets, or leak its own into logs. `Launch` gives it a minimal
environment, and `Stderr` and `redacted` mask what it prints and sends. `Process` uses all three.
"""

from __future__ import annotations

import os
import sys
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field

from peercore.agents.lines import Output
from peercore.agents.masking import INHERITED, Mask, without_usual_secrets
from peercore.base.logs import printable

_MAX_LINE_BYTES = 1 << 16
_TAIL_LINES = 10
_TAIL_CHARS = 600


@dataclass(frozen=True, repr=False)
class Launch:
    """A server's own environment variables and working directory. `mask` redacts its secrets."""

    env: Mapping[str, str] = field(default_factory=dict)
    cwd: str | None = None
    mask: Mask = field(default_factory=lambda: Mask(()))

    def environment(self) -> dict[str, str]:
        """Return all variables that the server gets."""
        return {name: os.environ[name] for name in INHERITED if name in os.environ} | dict(self.env)


class Stderr:
    """Forwards a server's stderr to ours, and keeps the last lines.

    It masks whole lines, since a read may split a secret.
    """

    def __init__(self, mask: Callable[[str], str]) -> None:
        self._mask = mask
        self._partial_line = b""
        self._last_lines: deque[str] = deque(maxlen=_TAIL_LINES)

    def feed(self, data: bytes) -> None:
        """Forward the lines that `data` completes, and buffer the rest."""
        lines, _, rest = (self._partial_line + data).rpartition(b"\n")
        self._partial_line = rest[:_MAX_LINE_BYTES]
        if text := self._mask(lines.decode(errors="replace")):
            self._last_lines.extend(filter(None, map(str.strip, text.splitlines())))
            with suppress(OSError, ValueError, AttributeError):  # ours may be closed or absent
                sys.stderr.write(text + "\n")

    def tail(self) -> str:
        """Return the last lines as a suffix for an error message, or "" if there are none."""
        text = printable(without_usual_secrets(" | ".join(self._last_lines)))
        return f"; its stderr ends with: {text[-_TAIL_CHARS:]}" if text else ""


def redacted(output: Output, mask: Mask) -> Output:
    """Mask a server's errors, log messages and progress. Successful results are unchanged."""
    if not mask.has_secrets:
        return output
    match message := output.message:
        case {"error": error} if error:
            masked = message | {"error": mask(error)}
        case {"result": {"isError": True} as result}:
            masked = message | {"result": mask(result)}
        case {"method": "notifications/message" | "notifications/progress", "params": dict(params)}:
            texts = {key: mask(params[key]) for key in ("data", "message") if key in params}
            masked = message | {"params": params | texts}
        case _:
            return output
    return output if masked == message else output._replace(message=masked, line=None)
