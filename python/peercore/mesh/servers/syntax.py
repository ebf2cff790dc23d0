"""Parsers for JSON with comments and for ``.env`` files, which config.py reads.

MCP hosts accept comments and trailing commas, but the `json` module does not. They are replaced by spaces before
parsing, which preserves line and column numbers. Errors name a line but never quote it, since it may hold a secret.
"""

from __future__ import annotations

import json
import re
from typing import Any

_STRING = r'("(?:[^"\\\n]|\\.)*")'
# Both patterns match strings first, as group 1, so that the contents of a string are left alone.
_COMMENT = re.compile(_STRING + r"|//.*|/\*[\s\S]*?\*/|[^\S\n ]")  # the last is a no-break space from a web page
_TRAILING_COMMA = re.compile(_STRING + r"|,(?=\s*[\]}])")
# Matches a blank line, a comment, or `[export] NAME=VALUE`. The value is in one of these groups: `double` and
# `single` are quoted with escapes, `literal` is quoted without any, `nested` contains its own kind of quote, and
# `bare` is unquoted.
_ENV_LINE = re.compile(
    r"""[^\S\n]* (?: (?:export[^\S\n]+)? '?(?P<name>[\w.-]+)'? (?: [^\S\n]* (?: = | :(?=[^\S\n]) ) (?P<value>
            [^\S\n]* (?: "(?P<double>(?:[^"\\]|\\[\s\S])*)"
                       | (?P<mark>['`]) (?P<literal>(?:(?!(?P=mark))[\s\S])*) (?P=mark)
                       | '(?P<single>(?:[^'\\]|\\[\s\S])*)'
                       | (?P<outer>["'`]) (?P<nested>.*?) (?P=outer) )
          | (?![^\S\n]*["'`]) (?P<bare>.*) ) )? )?
        [^\S\n]* (?:\#.*)? (?:\n|\Z)""",
    re.VERBOSE,
)
_ESCAPES = {"n": "\n", "r": "\r", '"': '"', "\\": "\\"}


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

    It takes what python-dotenv or Node's dotenv takes. A name alone sets nothing.
    """
    variables = {}
    skipped = []
    position = 0
    number = 1
    while position < len(text):
        line = _ENV_LINE.match(text, position)
        value = _value_of(line) if line else ""
        if line is None or "\0" in value or "\ufffd" in value:  # the latter stands for bytes of another encoding
            skipped.append(number)
        elif line["value"] is not None:
            variables[line["name"]] = value

        if line:
            end = line.end()
        else:
            newline = text.find("\n", position)
            end = len(text) if newline == -1 else newline + 1
        number += text.count("\n", position, end)
        position = end
    return variables, skipped


def _value_of(line: re.Match[str]) -> str:
    """Return the value in a match of `_ENV_LINE`, without quotes, escapes or a trailing comment."""
    if line["double"]:
        return re.sub(r"\\(.)", lambda found: _ESCAPES.get(found[1], found[0]), line["double"])
    if line["single"]:
        return re.sub(r"\\(['\\])", r"\1", line["single"])
    return line["literal"] or line["nested"] or re.sub(r"\s#.*", "", line["bare"] or "").strip()


def _line_at(text: str, position: int) -> int:
    return text.count("\n", 0, position) + 1
