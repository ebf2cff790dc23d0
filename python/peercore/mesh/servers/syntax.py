"""Parsers for JSON with comments and for ``.env`` files, which config.py reads.

MCP hosts accept comments and trailing commas, but the `json` module does not. They are replaced by spaces before
parsing, which preserves line and column numbers. Errors name a line but never quote it, since it may hold a secret.
"""

from __future__ import annotations

import io
import json
import re
from typing import Any

from peercore.base.extras import needs_extra

_STRING = r'("(?:[^"\\\n]|\\.)*")'
# Both patterns match strings first, as group 1, so that the contents of a string are left alone.
_COMMENT = re.compile(_STRING + r"|//.*|/\*[\s\S]*?\*/|[^\S\n ]")  # the last is a no-break space from a web page
_TRAILING_COMMA = re.compile(_STRING + r"|,(?=\s*[\]}])")
# python-dotenv takes any word for a name, so it does not object to `TOKEN:abc` or to PowerShell's `$env:TOKEN="abc"`.
_VARIABLE_NAME = re.compile(r"[\w.-]+")


class Document:
    """Parses JSON with comments and trailing commas into the attribute `value`. Raises ValueError."""

    def __init__(self, text: str) -> None:
        for pattern in (_COMMENT, _TRAILING_COMMA):
            text = pattern.sub(lambda found: found[1] or re.sub(".", " ", found[0]), text)
        self._text = text
        try:
            self.value: Any = json.loads(text, parse_float=_Number)
        except json.JSONDecodeError as error:
            raise ValueError(f"line {error.lineno}, column {error.colno}: {error.msg.removesuffix(' at')}") from None
        except RecursionError:
            raise ValueError("line 1: the JSON is nested too deeply") from None

    def error(self, problem: str, *keys: str) -> ValueError:
        """Return an error that names the line of a setting. The path `keys` is located by a simple text search."""
        position = 0
        for key in keys:
            pattern = re.compile(re.escape(json.dumps(key, ensure_ascii=False)) + r"\s*:")
            if found := pattern.search(self._text, position):
                position = found.end()
        return ValueError(f"line {_line_at(self._text, position)}: {problem}")


class _Number(float):
    """A float that keeps its spelling, so that the version 3.10 does not reach a server as 3.1."""

    def __init__(self, text: str) -> None:
        self._text = text

    def __str__(self) -> str:
        return self._text


def read_variables(text: str) -> tuple[dict[str, str], list[int]]:
    """Return the variables of a ``.env`` file, and the numbers of the lines that cannot be read.

    A name alone sets nothing, and references to variables stay as they are. Raises ModuleNotFoundError.
    """
    # `dotenv_values` would log each bad line without the file's name, every time that the file is checked for changes.
    with needs_extra("mcp", "envFile"):
        from dotenv.parser import parse_stream

    variables = {}
    skipped = []
    for name, value, (source, line), is_bad in parse_stream(io.StringIO(text)):
        if is_bad or (name is not None and not _VARIABLE_NAME.fullmatch(name)):
            indentation = len(source) - len(source.lstrip())  # which includes the blank lines before the statement
            skipped.append(line + source.count("\n", 0, indentation))
        elif name is not None and value is not None:
            variables[name] = value
    return variables, skipped


def _line_at(text: str, position: int) -> int:
    return text.count("\n", 0, position) + 1
