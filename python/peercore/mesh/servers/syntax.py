"""JSON with comments, and files of variables. Errors name the line and quote nothing, since it may hold a secret."""

from __future__ import annotations

import json
import re
from typing import Any

_STRING = r'("(?:[^"\\\n]|\\.)*")'
_COMMENT = re.compile(_STRING + r"|//.*|/\*[\s\S]*?\*/|[^\S\n ]")  # the last is a no-break space from a web page
_TRAILING_COMMA = re.compile(_STRING + r"|,(?=\s*[\]}])")
_ENV_LINE = re.compile(
    r"""[^\S\n]* (?: (?:export[^\S\n]+)? (?P<name>[\w.-]+) [^\S\n]* =
        (?: [^\S\n]* (?: "(?P<double>(?:[^"\\]|\\[\s\S])*)" | '(?P<single>[^']*)' )
          | (?![^\S\n]*["']) (?P<bare>.*) ) )?
        [^\S\n]* (?:\#.*)? (?:\n|\Z)""",
    re.VERBOSE,
)
_ESCAPES = {"n": "\n", "r": "\r", '"': '"', "\\": "\\"}


class Document:
    """The `value` of JSON that may have comments and trailing commas. Raises ValueError."""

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
        """Return an error with the line of a member, which is given by the keys that lead to it."""
        position = 0
        for key in keys:
            pattern = re.compile(re.escape(json.dumps(key, ensure_ascii=False)) + r"\s*:")
            position = found.end() if (found := pattern.search(self._text, position)) else position
        return ValueError(f"line {_line_at(self._text, position)}: {problem}")


class _Number(float):
    """Keeps its spelling, so that the version 3.10 does not reach a server as 3.1."""

    def __init__(self, text: str) -> None:
        self._text = text

    def __str__(self) -> str:
        return self._text


def read_variables(text: str) -> dict[str, str]:
    """Return the variables of a ``.env`` file. Raises ValueError."""
    variables, position = {}, 0
    while position < len(text):
        if (line := _ENV_LINE.match(text, position)) is None or "\0" in line[0]:
            raise ValueError(f"line {_line_at(text, position)}: expected NAME=VALUE, with all quotes closed")
        if line["double"]:
            variables[line["name"]] = re.sub(r"\\(.)", lambda found: _ESCAPES.get(found[1], found[0]), line["double"])
        elif line["name"]:
            variables[line["name"]] = line["single"] or re.sub(r"\s#.*", "", line["bare"] or "").strip()
        position = line.end()
    return variables


def _line_at(text: str, position: int) -> int:
    return text.count("\n", 0, position) + 1
