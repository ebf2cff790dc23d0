"""Decodes hand-edited JSON files and locates their errors, so that messages can name the line.

The `json` module keeps no positions for parsed values. `registry_file` and `bootstrap` use this module to find them.
"""

from __future__ import annotations

import contextlib
import json
import re
from typing import Any

from peercore.base import text_files

_BETWEEN_ENTRIES = re.compile(r"[\s,]*")


def decode(data: bytes) -> str:
    """Decode a registry's file as `json.loads` does. In UTF-16 it would otherwise be set aside as damaged."""
    return text_files.decode(data, json.detect_encoding(data))


def syntax_error(error: Exception) -> str:
    """Return the text of an error from reading JSON, with the text that it points at."""
    if not isinstance(error, json.JSONDecodeError):
        return str(error)
    near = " ".join(error.doc[max(0, error.pos - 30) : error.pos + 30].split())
    return f"line {error.lineno}, column {error.colno}: {error.msg}, near {near!r}"


def entry_lines(text: str, key: str, entries: list[Any]) -> list[int]:
    """Return the line number of each of `entries`, the list under `key`. An empty key means the top-level list."""
    start = re.search(rf'"{key}"\s*:\s*\[' if key else r"\[", text)
    position = start.end() if start else 0
    counted = 0
    line = 1
    lines = []
    decoder = json.JSONDecoder()
    for _ in entries:
        position = _BETWEEN_ENTRIES.match(text, position).end()  # type: ignore[union-attr]  # it always matches
        line = line + text.count("\n", counted, position)
        counted = position
        lines.append(line)
        with contextlib.suppress(ValueError, RecursionError):  # the key also occurs earlier, in another object
            position = decoder.raw_decode(text, position)[1]
    return lines
