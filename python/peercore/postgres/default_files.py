"""Makes asyncpg treat the default TLS files in an unreadable ``~/.postgresql`` as absent.

A supervisor such as ``gunicorn --user`` changes the user but not ``HOME``. asyncpg then raises PermissionError while it
looks for optional certificates, even if the server has no TLS.

asyncpg has no option to skip these files, and with an `ssl.SSLContext` of ours it would ignore ``sslmode``. So we wrap
the function that locates them. The application's own asyncpg connections are not affected.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from pathlib import Path

from asyncpg import connect_utils

_is_our_login: ContextVar[bool] = ContextVar("is_our_login", default=False)


@contextmanager
def skipping_unreadable_defaults() -> Iterator[None]:
    """Skip the unreadable default files for the connections that the current task opens in this block."""
    _is_our_login.set(True)
    try:
        yield
    finally:
        _is_our_login.set(False)


def _locate(original: Callable[[str], Path | None], filename: str) -> Path | None:
    path = original(filename)
    if path is None or not _is_our_login.get():
        return path
    try:
        path.stat()
    except PermissionError:
        return None
    except OSError:
        return path  # asyncpg handles a missing file, and names it if it is required
    # A root certificate or revocation list that is known to exist stays an error if it cannot be read. Skipping it
    # would weaken the verification of the server. The key is read only together with a client certificate.
    is_client_certificate = filename == "postgresql.crt"
    if is_client_certificate and not os.access(path, os.R_OK, effective_ids=True):
        return None
    return path


if hasattr(connect_utils, "_dot_postgresql_path"):  # it is private, so a later asyncpg may lack it
    connect_utils._dot_postgresql_path = partial(_locate, connect_utils._dot_postgresql_path)
