"""Reads the text files that users save. They must be UTF-8, and may have a byte order mark and any line ending."""

from __future__ import annotations

import os

HAS_NUL = "found a NUL byte, as in UTF-16; save the file as UTF-8"
"""The error for UTF-16 without a byte order mark, which can be valid UTF-8. PowerShell's ``>>`` appends such text."""


def read_text(path: str | os.PathLike[str], max_bytes: int) -> str:
    """Return the text of a file or pipe, as `decode` does.

    Raises OSError, or ValueError if it is too long or no text. The caller adds the file's name to a ValueError.
    """
    with open(path, "rb") as file:
        data = file.read(max_bytes + 1)
    if len(data) > max_bytes:
        raise ValueError(f"longer than {max_bytes} bytes")
    text = decode(data)
    if "\0" in text:
        raise ValueError(HAS_NUL)
    return text


def decode(data: bytes, encoding: str = "utf-8-sig") -> str:
    """Return the text with ``\\n`` as the line ending. Raises ValueError with the line of a byte that is not valid."""
    try:
        text = data.decode(encoding)
    except UnicodeDecodeError as error:
        line = _with_newlines(error.object[: error.start].decode(error.encoding, "replace")).count("\n") + 1
        found = error.object[error.start : error.end]
        raise ValueError(f"line {line}: {found!r} is not {error.encoding.upper()}; save the file as UTF-8") from None
    return _with_newlines(text)


def _with_newlines(text: str) -> str:
    return text.replace("\r\n", "\n").replace("\r", "\n") if "\r" in text else text
