"""Where a queue is: in a file, or on the server that a URL names."""

from __future__ import annotations

import os
import re
from dataclasses import dataclass, field
from typing import Any

from peercore.base.url import without_credentials

DEFAULT_PATH = "data/offline_queue.db"
URL_VARIABLE = "PEERCORE_QUEUE_URL"

_URL = re.compile(r"\s*(?:[\w+.:-]+://|postgres(?:ql)?:/)", re.IGNORECASE)  # Path() makes one slash of two
_HOST = r"(?:\[[^]]*\]|[^:,]*)(?::\d{0,5})?"
_HOSTS = re.compile(rf"{_HOST}(?:,{_HOST})*")
_EXAMPLE = "postgresql://user:password@host:5432/database"


@dataclass(frozen=True)
class ServerUrl:
    """A checked URL, which is shown without its credentials."""

    secret: str = field(repr=False)

    def __str__(self) -> str:
        return without_credentials(self.secret)


def server_url(db_path: Any) -> ServerUrl | None:
    """Return the URL that `db_path` is, or that the environment gives for the default path; None for a file.

    Raises
    ------
    ValueError
        For another scheme than PostgreSQL's, or a URL in which the password's end is ambiguous.
    """
    text = os.fspath(db_path)
    if text == DEFAULT_PATH and (configured := os.environ.get(URL_VARIABLE, "").strip()):
        if not _URL.match(text := configured):  # not shown: where a password is in it cannot be told
            raise ValueError(f"{URL_VARIABLE} is not a URL; write {_EXAMPLE}")
    elif not (isinstance(text, str) and _URL.match(text)):
        return None
    scheme, slashes, rest = text.strip().partition("://")
    if not slashes or not re.fullmatch(r"[\w+.:-]+", scheme):
        raise ValueError(f"a queue's URL needs two slashes, which pathlib.Path does not keep; write {_EXAMPLE}")
    if scheme.lower() not in ("postgresql", "postgres"):
        raise ValueError(f"unknown scheme {scheme!r} for a queue; give a file's path, or {_EXAMPLE}")
    # Part of such a password would be taken for the host, and be sent to a name server.
    if "#" in rest or re.search(r"[/?@\[\]].*@", rest, re.DOTALL):
        raise ValueError("a queue's URL is ambiguous: percent-encode @ / ? # [ ] in user and password (@ is %40)")
    hosts, _, query = rest.rpartition("@")[2].partition("?")
    if not _HOSTS.fullmatch(hosts.partition("/")[0]) or not all("=" in each for each in query.split("&") if each):
        raise ValueError(f"a queue's URL has a bad port or parameter; write {_EXAMPLE}")
    return ServerUrl(f"{scheme.lower()}://{rest}")
