"""Decides whether a queue's `db_path` names an SQLite file or a PostgreSQL server.

A mistyped URL must not be taken for a file name, because the application would silently get an empty local queue.
Anything that resembles a server's address is therefore parsed as a URL or rejected. An environment variable can replace
the default path, so that an application moves to PostgreSQL without a code change.
"""

from __future__ import annotations

import os
import re
from typing import Any

from peercore.base.paths import is_address
from peercore.base.variables import unquoted
from peercore.postgres.libpq import EXAMPLE, ServerUrl, parse_url

DEFAULT_PATH = "data/offline_queue.db"
URL_VARIABLE = "PEERCORE_QUEUE_URL"

_URL = re.compile(r"\s*(?:[\w+.:-]+://|postgres(?:ql)?:/)", re.IGNORECASE)  # Path() turns "//" into "/"
_MISTYPED = re.compile(r"\s*(?:postgres(?:ql)?(?:;|:|//)|\$\{?\w+}?\s*$)", re.IGNORECASE)
"""A URL without its colon or slashes, or a variable that no shell has replaced."""


class ExplicitPath(str):
    """A path that the user named on the command line. The environment variable does not apply to it."""


def server_url(db_path: Any) -> ServerUrl | None:
    """Return the URL that `db_path` is, or that the environment gives for the default path; None for a file.

    Raises
    ------
    ValueError
        For any other address than a URL of PostgreSQL, for one that `parse_url` refuses, and for another spelling of
        the default path while the environment replaces that.
    """
    text = os.fspath(db_path)
    configured = "" if isinstance(db_path, ExplicitPath) else unquoted(os.environ.get(URL_VARIABLE, ""))
    if text == DEFAULT_PATH and configured:
        if not _URL.match(text := configured):  # the error omits the value, which may contain a password
            raise ValueError(f"{URL_VARIABLE} is not a URL; write {EXAMPLE}")
    elif not (isinstance(text, str) and _URL.match(text)):
        if is_address(path := os.fsdecode(text)) or (_MISTYPED.match(path) and not os.path.lexists(path)):
            raise ValueError(
                f"a queue's path looks like the address of a server; write the URL {EXAMPLE}, without quotes, "
                "or begin a file's path with ./"
            )
        # Following the variable would strand the messages that this file has. Ignoring it would hide new messages from
        # the workers that follow it.
        if configured and _is_default_file(path):
            raise ValueError(
                f"{URL_VARIABLE} replaces only the exact path {DEFAULT_PATH!r}, and {path!r} is the same file; "
                f"unset the variable to use the file. To use PostgreSQL, set the variable in your shell too, move the "
                f"file's messages with `python -m peercore queue export {DEFAULT_PATH} | python -m peercore queue "
                f"import -`, and pass {DEFAULT_PATH!r}"
            )
        return None
    return parse_url(text)


def _is_default_file(path: str) -> bool:
    """Return whether `path` leads to the same file as the default path. The file need not exist."""
    try:
        return os.path.realpath(os.path.expanduser(os.path.expandvars(path))) == os.path.realpath(DEFAULT_PATH)
    except OSError, ValueError:  # the working directory is gone, or the path has a null byte
        return False
