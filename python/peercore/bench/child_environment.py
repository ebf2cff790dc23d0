"""Environment variables for child processes, when this process may be running under a sanitizer.

Sanitizer builds load their runtime through ``LD_PRELOAD``. Children inherit that, and could then fail on problems in
code that is not peercore's.
"""

from __future__ import annotations

import os


def without_preload() -> dict[str, str]:
    """Return the environment for a program such as nginx, without the sanitizer."""
    return {name: value for name, value in os.environ.items() if name != "LD_PRELOAD"}


def without_leak_check() -> dict[str, str]:
    """Return the environment for Python, which needs the sanitizer. Other packages may leak, so that check is off."""
    options = [option for option in (os.environ.get("ASAN_OPTIONS"), "detect_leaks=0") if option]
    return {**os.environ, "ASAN_OPTIONS": ":".join(options)}
