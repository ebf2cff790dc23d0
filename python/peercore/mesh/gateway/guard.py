"""Access control for the gateway: the bearer token, and the allowed Host and Origin headers.

Even a gateway on loopback can be reached by any web page in the user's browser. The Origin check blocks cross-site
requests, and the Host check blocks DNS rebinding. app.py applies both before it checks the token.
"""

from __future__ import annotations

import hmac
import ipaddress
import os
import re
from collections.abc import Iterable
from contextlib import suppress
from functools import lru_cache
from pathlib import Path

from starlette.datastructures import Headers
from starlette.exceptions import HTTPException
from starlette.types import Scope

from peercore.base import randomness
from peercore.base.atomic_file import atomic_write
from peercore.base.owners import hand_over
from peercore.base.text_files import read_text
from peercore.base.variables import unquoted
from peercore.wire.origins import AUTHORITY, read_origin

TOKEN_VARIABLE = "PEERCORE_HTTP_TOKEN"
_MAX_TOKEN_FILE_BYTES = 2**16


def find_token(given: str | None, folder: Path | None) -> str:
    """Return the given token, or else the environment's, or else the stored one. Raises ValueError, OSError.

    The stored token is created on first use in the state directory `folder`. Without one, each call returns a new
    token.
    """
    if given is not None:
        return _validate_token("token", given)
    if token := unquoted(os.environ.get(TOKEN_VARIABLE, "")).strip():
        return _validate_token(TOKEN_VARIABLE, token)

    token = randomness.token(24).hex()
    if folder is None:
        return token
    if not (path := folder / "http_token").exists():
        # If another process creates the file first, its token is the one that is read below.
        with suppress(FileExistsError), atomic_write(path, mode=0o600, overwrite=False) as file:
            hand_over(file.fileno(), folder)
            file.write(f"{token}\n".encode())
    try:
        return _validate_token("the token", read_text(path, _MAX_TOKEN_FILE_BYTES).strip())
    except ValueError as error:
        raise ValueError(f"{path}: {error}") from None


def _validate_token(name: str, token: object) -> str:
    if not isinstance(token, str):
        raise TypeError(f"{name} must be a str, not {type(token).__name__}")
    if not re.fullmatch("[!-~]+", token):
        raise ValueError(f"{name} must be one or more ASCII letters, digits or punctuation marks")
    return token


class Guard:
    """Checks a request's headers. The Host header may name loopback, the local address, or one of `hosts`."""

    def __init__(self, token: str, origins: str | Iterable[str]) -> None:
        self._token = token.encode()
        self.origins = [read_origin(each) for each in ([origins] if isinstance(origins, str) else origins)]
        self.hosts = {_host_in(each.partition("://")[2]) for each in self.origins}

    def check_source(self, scope: Scope) -> None:
        """Raise HTTPException unless the request's Host and Origin headers are allowed."""
        headers = Headers(scope=scope)
        authority = ",".join(headers.getlist("host")).lower()  # joined, so that several Host headers are invalid
        host = _host_in(authority)
        (local_address, *_) = scope.get("server") or ("",)
        is_allowed_host = host and (
            _is_loopback(host) or host in self.hosts or host == local_address.removeprefix("::ffff:")
        )
        if not is_allowed_host:
            raise HTTPException(
                421, f"the host {authority!r:.100} is not allowed by this gateway: allow it with --origin"
            )

        for origin in headers.getlist("origin"):
            if origin not in self.origins and origin != f"{scope.get('scheme', 'http')}://{authority}":
                raise HTTPException(
                    403, f"the origin {origin!r:.100} is not allowed by this gateway: allow it with --origin"
                )

    def has_token(self, scope: Scope) -> bool:
        """Return whether a request has the token."""
        scheme, _, token = Headers(scope=scope).get("authorization", "").partition(" ")
        return scheme.lower() == "bearer" and hmac.compare_digest(token.strip().encode(), self._token)


def _host_in(authority: str) -> str:
    """Return the host in ``HOST[:PORT]``, or "" if that is malformed."""
    return found["host"].strip("[]") if (found := AUTHORITY.fullmatch(authority)) else ""


@lru_cache(16)
def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
