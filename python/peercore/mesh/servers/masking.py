"""Keeps the secrets of a configuration out of logs and errors."""

from __future__ import annotations

import json
import logging
import re
from collections.abc import Iterable, Iterator
from typing import Any
from urllib.parse import parse_qsl, quote, unquote, urlsplit
from weakref import WeakSet

_SECRET_NAME = re.compile(r"key|token|secret|pass|pwd|auth|credential|cookie|pin\b", re.IGNORECASE)
_MIN_CHARS, _MIN_NAMED_CHARS = 6, 3  # to mask every "1" and "true" would leave nothing to read
_MIN_SEGMENT_CHARS, _PREFIX_CHARS = 10, 24
_LOGGERS_OF_URLS = ("httpx", "httpx2", "httpcore.http11", "httpcore2.http11", "a2a.client.card_resolver")


def secrets_in(name: str, value: str) -> Iterator[str]:
    """Yield a value, and those of its parts that a program may print alone."""
    min_chars = _MIN_NAMED_CHARS if _SECRET_NAME.search(name) else _MIN_CHARS
    parts = [*value.splitlines(), *re.findall(r"(?i)\b(?:bearer|basic|token) +([^\s\"']+)", value)]
    yield from (part.strip() for part in parts if len(part.strip()) >= min_chars)
    if "://" in value:
        yield from secrets_in_url(value)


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


class Mask:
    """Replaces secrets by ``***``, also where they are escaped for JSON or a URL, and long ones that are cut off."""

    def __init__(self, secrets: Iterable[str]) -> None:
        forms = {form for each in secrets for form in (each, json.dumps(each)[1:-1], quote(each, "", errors="replace"))}
        whole = [re.escape(form) for form in sorted(forms, key=len, reverse=True)]
        tokens = [form for form in forms if len(form) > _PREFIX_CHARS and not form.startswith("/")]
        cut = [re.escape(token[:_PREFIX_CHARS]) + r"\S*" for token in tokens]
        self._pattern = re.compile("|".join(whole + cut) or "(?!)")

    def __call__(self, value: Any) -> Any:
        """Return a text, or a value of JSON, without the secrets."""
        if isinstance(value, dict):
            return {key: self(each) for key, each in value.items()}
        if isinstance(value, list):
            return [self(each) for each in value]
        return self._pattern.sub("***", value) if isinstance(value, str) else value

    def cover_http_logs(self) -> None:
        """Mask the URLs that the HTTP libraries log, as long as this object lives."""
        _log_masks.add(self)
        for name in _LOGGERS_OF_URLS:
            logging.getLogger(name).addFilter(_mask_record)


_log_masks: WeakSet[Mask] = WeakSet()


def _mask_record(record: logging.LogRecord) -> bool:
    for mask in list(_log_masks):
        if (masked := mask(text := record.getMessage())) != text:
            record.msg, record.args = masked, ()
    return True
