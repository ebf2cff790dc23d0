"""Redacts a server's secrets from logs and error messages.

Servers often echo their configuration when they fail, and those errors reach remote callers. The ``secrets_in``
functions guess which parts of a command, URL or environment variable are secret. `Mask` then replaces those strings
wherever they appear. `without_usual_secrets` is a fallback that recognizes unknown secrets by their form.
"""

from __future__ import annotations

import json
import logging
import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Any
from urllib.parse import parse_qsl, quote, unquote, urlsplit
from weakref import WeakSet

INHERITED = ("HOME", "LOGNAME", "PATH", "SHELL", "TERM", "USER")
"""The environment variables that the official SDKs pass to a server. Their values are not secret."""
_SECRET_NAME = re.compile(r"key|token|secret|pass|pwd|auth|credential|cookie|pin\b", re.IGNORECASE)
_MIN_CHARS = 6  # masking every "1" and "true" would make messages unreadable
_MIN_NAMED_CHARS = 3  # applies instead if the value's name suggests a secret
_MIN_SEGMENT_CHARS = 10  # a segment of a URL's path of this length may be a key
_PREFIX_CHARS = 24  # a truncated secret is recognized by this many leading characters
_MIN_RANDOM_CHARS = 10  # how much of a token must be unlike any name
# Matches what could be a key in hex, base64 or a vendor's format, also within a shell command or after "=".
_TOKEN = re.compile(r"[\w+/.~-]{16,}", re.ASCII)
# Matches a whole argument, with punctuation that would end a token, or what follows "user:".
_PASSWORD = re.compile(r"\A[^\s:=]{16,}\Z|(?<=\w:)[^\s:=/]{10,}\Z")
_UUID = re.compile(r"[\da-f]{8}(?:-[\da-f]{4}){3}-[\da-f]{12}", re.IGNORECASE)
# Matches what stands between the punctuation of a name: "2025", "pdf2text", "sqlite3", "70b", "HTTP" or "serverEvents".
_WORD = re.compile(r"\d{1,8}|[a-z]{3,8}2[a-z]{2,8}|\d{0,4}(?:[a-z]++|[A-Z]+)?(?:[A-Z][a-z]{2,}+)*+(?:\d{1,4}[a-z]?)?")
_UNPRONOUNCEABLE = re.compile(r"[b-df-hj-np-tv-xz]{6}", re.IGNORECASE)
# Matches `name=value` or `Name: value` in a command's argument.
_ASSIGNMENT = re.compile(r"""(?<![\w-])([\w-]+)(?:=|: *(?!//))(?:"([^"]*)"|'([^']*)'|((?:Bearer |Basic )?\S+))""")
# Matches `name=value` in a connection string, where ";" or "&" ends the value.
_SETTING = re.compile(r"""(?<![\w-])([\w-]+) *= *(?=(?:"([^"]*)"|'([^']*)'|\{([^}]*)\}|([^\s;&]+)))""")
_JSON_MEMBER = re.compile(r'"([\w.-]+)"\s*:\s*("(?:[^"\\]|\\.)*")')
_LOGIN = re.compile(r"://[^\s/:@]*:(\S+)@|:(\S+)@(?:tcp|unix)?\(")  # the second is that of Go's driver for MySQL
# Matches a URL's password, a bearer token, or a value such as `api_key=...`. The groups capture the prefix to keep.
_USUAL_SECRET = re.compile(
    r"""(://[^\s/:@]*:)[^\s/]+(?=@) | (\bbearer\ +)(?=[^\s"']{8})(?![a-z]+[.,]?(?!\S))[^\s"']+
      | ((?:api.?key|token|secret|password|pwd)(?:=["']?|["']\ ?:\ ?["']))[^\s"'&]+""",
    re.IGNORECASE | re.VERBOSE,
)
# The values of these keys in an A2A card are identifiers, which must stay intact.
_KEYS_OF_NAMES = (
    "name",
    "id",
    "tags",
    "version",
    "inputModes",
    "outputModes",
    "defaultInputModes",
    "defaultOutputModes",
)
_CONTENT_TYPES = ("text", "image", "audio", "resource", "resource_link")  # MCP clients need these to parse a result
_LOGGERS_OF_URLS = ("httpx", "httpx2", "httpcore.http11", "httpcore2.http11", "a2a.client.card_resolver")


def secrets_in(name: str, value: str) -> Iterator[str]:
    """Yield a value, and those of its parts that a program may print alone."""
    min_chars = _MIN_NAMED_CHARS if _SECRET_NAME.search(name) else _MIN_CHARS
    parts = [*value.splitlines(), *re.findall(r"(?i)\b(?:bearer|basic|token) +([^\s\"']+)", value)]
    yield from (part.strip() for part in parts if len(part.strip()) >= min_chars)
    if "://" in value:
        yield from secrets_in_url(value)
    yield from _secrets_within(value)


def _secrets_within(text: str) -> Iterator[str]:
    """Yield the values of JSON in a text, and the passwords of its connection strings, which may be no valid URLs."""
    named = [(name, "".join(value)) for name, *value in _SETTING.findall(text) if _SECRET_NAME.search(name)]
    named += [("password", "".join(each)) for each in _LOGIN.findall(text)]
    yield from (value for name, value in named if len(value) >= _MIN_NAMED_CHARS and name not in INHERITED)
    for name, quoted in _JSON_MEMBER.findall(text):
        with suppress(ValueError):
            yield from secrets_in(name, json.loads(quoted))


def secrets_in_url(text: str) -> Iterator[str]:
    """Yield the parts of a URL in which services put a key."""
    try:
        url = urlsplit(text)
    except ValueError:
        return
    parts = [url.password or url.username or "", url.query]
    parts += [segment for segment in url.path.split("/") if len(segment) >= _MIN_SEGMENT_CHARS]
    yield from (form for part in parts if len(part) >= _MIN_NAMED_CHARS for form in (part, unquote(part)))
    for name, value in parse_qsl(url.query):
        yield from secrets_in(name, value)


def secrets_in_command(command: Sequence[str]) -> Iterator[str]:
    """Yield the secrets in URLs, ``NAME=value`` arguments and options such as ``--token``, and what looks random."""
    for argument in command[1:]:
        yield from filter(_looks_random, _TOKEN.findall(argument) + _PASSWORD.findall(argument))
    for before, word in zip(["", *command], command, strict=False):
        named = [(name, "".join(value)) for name, *value in _ASSIGNMENT.findall(word)]
        named += re.findall(r"^([\w-]+)=(.*)", word, re.DOTALL)
        follows_option = re.fullmatch(r"--?[\w-]+", before)
        if follows_option and not re.fullmatch(r"--[a-z-]+(=.*)?|-\w?", word):  # a value, and not the next option
            named.append((before, word))
        for name, value in named:
            is_environment_variable = name.isupper() and name[0] != "-"
            if name not in INHERITED and (is_environment_variable or _SECRET_NAME.search(name)):
                yield from secrets_in(name, value)
        yield from _secrets_within(word)
        for url in re.findall(r"\b\w+://\S+", word):
            yield from secrets_in_url(url)


def _looks_random(token: str) -> bool:
    """Return whether a token resembles a key, and not a path or the name of a package."""
    parts = re.findall(r"[A-Za-z0-9]+", token)
    # A path may have a random part, and an error is of little use without it. A key in base64 may begin with "/" too.
    if token.startswith(("/", "./", "../", "~/")) and parts and _is_word(parts[0]):
        return False
    if _UUID.fullmatch(token):  # whose short parts may resemble words
        return True
    return sum(len(part) for part in parts if not _is_word(part)) >= _MIN_RANDOM_CHARS


def _is_word(text: str) -> bool:
    return bool(_WORD.fullmatch(text)) and not _UNPRONOUNCEABLE.search(text)


def without_usual_secrets(text: str) -> str:
    """Mask what has the form of a secret. A server may have read one from a file that only it knows."""
    return _USUAL_SECRET.sub(r"\1\2\3***", text)


class Mask:
    """Replaces secrets by ``***``, also where they are escaped for JSON or a URL, and long ones that are cut off.

    The `names` stay as they are, also if a secret is part of one.
    """

    def __init__(self, secrets: Iterable[str], names: Iterable[str] = ()) -> None:
        self._secrets = set(secrets)
        self._names = set(names) - {""}
        forms = {
            form for each in self._secrets for form in (each, json.dumps(each)[1:-1], quote(each, "", errors="replace"))
        }
        # The longest alternative comes first, so that a name or secret wins over a shorter one that it begins with.
        whole = [re.escape(form) for form in sorted(forms | self._names, key=len, reverse=True)]
        tokens = [form for form in forms if len(form) > _PREFIX_CHARS and not form.startswith("/")]
        cut = [re.escape(token[:_PREFIX_CHARS]) + r"\S*" for token in tokens]
        self._pattern = re.compile("|".join(whole + cut) or "(?!)")  # "(?!)" never matches

    @property
    def has_secrets(self) -> bool:
        """Whether there is anything to replace."""
        return bool(self._secrets)

    def __call__(self, value: Any) -> Any:
        """Return a string or a JSON value with the secrets replaced."""
        if isinstance(value, dict):
            return {
                key: each if key == "type" and each in _CONTENT_TYPES else self(each) for key, each in value.items()
            }
        if isinstance(value, list):
            return [self(each) for each in value]
        return self._pattern.sub(self._replacement, value) if isinstance(value, str) else value

    def keeping(self, names: Iterable[str]) -> Mask:
        """Return a mask that leaves these names as they are."""
        return Mask(self._secrets, [*self._names, *filter(self._pattern.search, names)])

    def keeping_program(self, path: str) -> Mask:
        """Return a mask that leaves a program's name as it is, unless the whole name is a secret."""
        return self.keeping({path, path.rpartition("/")[2]} - self._secrets)

    def card(self, card: Any) -> Any:
        """Return an A2A card without the secrets, but with its names. A URL's path often repeats one of them."""
        return self.keeping(_names_in(card))(card)

    def _replacement(self, found: re.Match[str]) -> str:
        return found[0] if found[0] in self._names else "***"

    def cover_http_logs(self) -> None:
        """Mask the URLs that the HTTP libraries log, as long as this object lives."""
        _log_masks.add(self)
        for name in _LOGGERS_OF_URLS:
            logging.getLogger(name).addFilter(_mask_record)


def _names_in(value: Any, key: str = "") -> Iterator[str]:
    """Yield the identifiers at any depth of an A2A card."""
    if isinstance(value, dict):
        yield from (name for inner, each in value.items() for name in _names_in(each, inner))
    elif isinstance(value, list):
        yield from (name for each in value for name in _names_in(each, key))
    elif isinstance(value, str) and key in _KEYS_OF_NAMES:
        yield value


_log_masks: WeakSet[Mask] = WeakSet()


def _mask_record(record: logging.LogRecord) -> bool:
    """Redact a log record in place. As a logging filter, it lets every record through."""
    for mask in list(_log_masks):
        text = record.getMessage()
        masked = mask(text)
        if masked != text:
            record.msg = masked
            record.args = ()
    return True
