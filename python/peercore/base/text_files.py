"""Reads the text files that users save, whichever editor or shell wrote them.

Windows tools often write UTF-16, a byte order mark or CRLF. `json.detect_encoding` recognizes the encoding from the
first bytes, which also works for files that are not JSON.
"""

from __future__ import annotations

import json
import os


def read_text(path: str | os.PathLike[str], max_bytes: int, errors: str = "strict") -> str:
    """Return the text of a file or pipe, as `decode` does.

    Raises OSError, or ValueError if it is too long or no text. The caller adds the file's name to a ValueError.
    """
    with open(path, "rb") as file:
        data = file.read(max_bytes + 1)
    if len(data) > max_bytes:
        raise ValueError(f"longer than {max_bytes} bytes")
    return decode(data, errors)


def decode(data: bytes, errors: str = "strict") -> str:
    """Return the text of UTF-8, UTF-16 or UTF-32, without its byte order mark and with ``\\n`` as the line ending.

    Raises ValueError with the line of a byte that is not valid, unless `errors` is ``"replace"``.
    """
    try:
        text = data.decode(json.detect_encoding(data), errors)
    except UnicodeDecodeError as error:
        line = _with_newlines(error.object[: error.start].decode(error.encoding, "replace")).count("\n") + 1
        found = error.object[error.start : error.end]
        raise ValueError(f"line {line}: {found!r} is not {error.encoding.upper()}; save the file as UTF-8") from None
    return _with_newlines(text)


def _with_newlines(text: str) -> str:
    return text.replace("\r\n", "\n").replace("\r", "\n") if "\r" in text else text
