"""Reads JSON text from a file one value at a time, so that memory does not grow with the size of the file.

The caller walks the outer arrays and objects with `members`, `peek` and `take`, and reads each element with `value`.
That uses the standard decoder on a buffer, and parses again with more input if the value may have been cut off. An
object that ends its line, as in JSON Lines, goes to the faster native parser, which needs to know where a value ends.
"""

from __future__ import annotations

import codecs
import json
import re
from collections.abc import Iterator
from typing import IO, Any

from peercore import _core
from peercore.base.text_files import HAS_NUL

_CHUNK_BYTES = 2**18
_LOOKAHEAD = 32  # characters; closer to the end of the buffer, a token may be cut off
_MAX_LINE = 2**12  # characters; bounds the search for a line's end, since a whole file may be one line
_TOKEN = re.compile(r"[^ \t\r\n\ufeff]")  # files that were concatenated have a byte order mark each
_decode = json.JSONDecoder().raw_decode


class JsonStream:
    """JSON values in UTF-8. Methods raise ValueError for anything else, and `line` says where."""

    def __init__(self, file: IO[bytes]) -> None:
        self.line = 1
        self._file = file
        self._decoder = codecs.getincrementaldecoder("utf-8-sig")("surrogatepass")
        self._text = ""
        self._position = 0
        self._ended = False

    def peek(self) -> str:
        """Return the next character that is not white space; "" at the end of the file."""
        while not (found := _TOKEN.search(self._text, self._position)):
            self._move_to(len(self._text))
            if not self._read_more():
                return ""
        self._move_to(found.start())
        return found[0]

    def take(self, *expected: str) -> str:
        """Consume and return the next character, which must be one of `expected`."""
        found = self.peek()
        if found not in expected:
            seen = repr(found) if found else "the end of the file"
            raise ValueError(f"not JSON: expected {' or '.join(map(repr, expected))}, got {seen}")
        self._position += 1
        return found

    def value(self) -> Any:
        """Consume and return the next value."""
        self.peek()
        if (end := self._text.find("\n", self._position, self._position + _MAX_LINE)) > 0 and self._text[
            end - 1
        ] == "}":
            try:
                value = _core.read_json(self._text[self._position : end])
            except ValueError, RecursionError:
                pass  # the line has more or less than one value, or an error for the standard decoder to describe
            else:
                self._position = end
                return value
        while True:
            try:
                value, end = _decode(self._text, self._position)
            except RecursionError:
                raise ValueError("nested too deep") from None
            except json.JSONDecodeError as error:
                cut_off = error.pos + _LOOKAHEAD > len(self._text) or error.msg.startswith("Unterminated")
                if not (cut_off and self._read_more()):
                    where = f" in line {self.line + lines}" if (lines := self._lines_to(error.pos)) else ""
                    problem = HAS_NUL if self._text.startswith("\0", error.pos) else error.msg.removesuffix(" at")
                    raise ValueError(f"not JSON: {problem}{where}") from None
            else:
                if end + _LOOKAHEAD <= len(self._text) or not self._read_more():
                    self._move_to(end)
                    return value

    def members(self, opening: str, closing: str) -> Iterator[None]:
        """Step through an array or object: yields before each member, which the caller consumes."""
        self.take(opening)
        if self.peek() == closing:
            self.take(closing)
            return
        while True:
            self.peek()
            yield
            if self.take(",", closing) == closing:
                return

    def _lines_to(self, position: int) -> int:
        return self._text.count("\n", self._position, position)

    def _move_to(self, position: int) -> None:
        self.line += self._lines_to(position)
        self._position = position

    def _read_more(self) -> bool:
        """Drop the consumed text, and extend the buffer. Return False if the end of the file was already reached."""
        if self._ended:
            return False
        rest = self._text[self._position :]
        data = self._file.read(max(_CHUNK_BYTES, 3 * len(rest)))  # grow geometrically, to limit reparsing
        self._ended = not data
        try:
            more = self._decoder.decode(data, self._ended)
        except UnicodeDecodeError as error:
            self.line += rest.count("\n") + error.object.count(b"\n", 0, error.start)
            byte = error.object[error.start]
            raise ValueError(f"byte 0x{byte:02x} is not valid {error.encoding}; save the file as UTF-8") from None
        self._text = rest + more
        self._position = 0
        return True
