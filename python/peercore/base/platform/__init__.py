"""Everything that differs between Linux and the POSIX build, one function for each difference.

The POSIX build (`PEERCORE_POSIX=ON`) uses no Linux-only call. It is the only build on macOS. On Linux it takes the
same paths, so that they can be tested there. No module outside this package asks which system it runs on.
"""

from __future__ import annotations

import sys

from peercore import _core

POSIX: bool = _core.POSIX
"""Whether this is the POSIX build."""

MACOS: bool = sys.platform == "darwin"
"""Guards the few lines that only a Mac can run, and that no test covers."""


class NotPorted(NotImplementedError):
    """The POSIX build lacks a feature."""


def require_linux(feature: str) -> None:
    """Raise `NotPorted` in the POSIX build. `feature` is the subject of the message, such as "QUIC"."""
    if POSIX:
        raise NotPorted(f"{feature} is not available in peercore's macOS (POSIX) build: it needs the Linux build")
