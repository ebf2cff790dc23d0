"""JSON with comments, and files of variables. Errors name the line and quote nothing, since it may hold a secret."""

from __future__ import annotations

import json
import re
from typing import Any

_STRING = r'("(?:[^"\\\n]|\\.)*")'
_COMMENT = re.compile(_STRING + r"|//.*|/\*[\s\S]*?\*/|[^\S\n ]")  # the last is a no-break space from a web page
_TRAILING_COMMA = re.compile(_STRING + r"|,(?=\s*[\]}])")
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
        end = line.end() if line else text.find("\n", position) + 1 or len(text)
        position, number = end, number + text.count("\n", position, end)
    return variables, skipped


def _value_of(line: re.Match[str]) -> str:
    if line["double"]:
        return re.sub(r"\\(.)", lambda found: _ESCAPES.get(found[1], found[0]), line["double"])
    if line["single"]:
        return re.sub(r"\\(['\\])", r"\1", line["single"])
    return line["literal"] or line["nested"] or re.sub(r"\s#.*", "", line["bare"] or "").strip()


def _line_at(text: str, position: int) -> int:
    return text.count("\n", 0, position) + 1
