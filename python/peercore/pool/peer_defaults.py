"""The ``headers``, ``read_timeout``, ``proxy`` and ``unix_socket`` options of `register_peer`.

They are not fields of `PeerConnectionPool`. Programs print and serialize that dataclass, so it keeps v1.2's fields and
must not contain API keys or passwords.
"""

from __future__ import annotations

import math
import os
import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple

from peercore.base.logs import get_logger
from peercore.base.options import check_seconds
from peercore.pool.call import header_pairs
from peercore.pool.proxy import Proxy, check_proxy, proxy_from_environment

logger = get_logger("services.connection_pool")

_HEADER_NAME = r"[-!#$%&'*+.^_`|~0-9A-Za-z]+"
_INVALID_IN_VALUE = r"[\x00-\x08\x0a-\x1f\x7f\ud800-\udfff]"


class PeerDefaults(NamedTuple):
    """The settings that apply to every request to one peer, unless the call overrides them."""

    headers: tuple[tuple[str, str], ...] = ()
    read_timeout: float | None = None
    proxy: Proxy | None = None
    unix_socket: str = ""

    def __repr__(self) -> str:
        return f"<PeerDefaults read_timeout={self.read_timeout}>"  # the others may hold secrets


NO_DEFAULTS = PeerDefaults()


def read_defaults(base_url: str, options: Mapping[str, Any], *, trust_env: bool, ignore_invalid: bool) -> PeerDefaults:
    """Return the defaults among the keywords of `register_peer`. With `trust_env`, the environment may add a proxy.

    An invalid value raises TypeError or ValueError. With `ignore_invalid`, it is logged and skipped instead, because
    programs written for v1.2 may pass anything under these names.
    """
    checks: dict[str, Callable[[Any], Any]] = {
        "headers": _check_headers,
        "read_timeout": _check_read_timeout,
        "proxy": check_proxy,
        "unix_socket": _check_unix_socket,
    }
    checked: dict[str, Any] = {}
    for name, check in checks.items():
        if options.get(name) is None:
            continue
        try:
            checked[name] = check(options[name])
        except (TypeError, ValueError) as error:
            if not ignore_invalid:
                raise
            logger.warning("register_peer() ignores its %s option: %s", name, error)
    if "proxy" in checked and "unix_socket" in checked:
        raise ValueError("a peer on a Unix socket cannot have a proxy")
    if trust_env and "proxy" not in checked and "unix_socket" not in checked:
        checked["proxy"] = proxy_from_environment(base_url)
    return PeerDefaults(**checked)


def _check_read_timeout(given: Any) -> float | None:
    seconds = check_seconds("read_timeout", given, allow_zero=True, allow_infinite=True)
    return seconds if 0 < seconds < math.inf else None  # as for the other timeouts, 0 means no limit


def _check_unix_socket(given: Any) -> str:
    if not isinstance(given, (str, os.PathLike)):
        raise TypeError(f"unix_socket must be a path, not {type(given).__name__}")
    if not (path := os.fsdecode(given)):
        raise ValueError("unix_socket must not be empty")
    return path


def _check_headers(given: Any) -> tuple[tuple[str, str], ...]:
    """Return a copy of the headers. No error quotes a value or an invalid name, since either may be a secret."""
    if isinstance(given, (str, bytes)) or not isinstance(given, Iterable):
        raise TypeError(f"headers must be a mapping or a list of pairs, not {type(given).__name__}")
    headers = header_pairs(given)
    for name, value in headers:
        if not re.fullmatch(_HEADER_NAME, name):
            raise ValueError("a header name is empty or contains an invalid character")
        if re.search(_INVALID_IN_VALUE, value):
            raise ValueError(f"header {name} contains a line break or another invalid character")
        if name.lower() in ("content-length", "transfer-encoding"):
            raise ValueError(f"header {name} cannot be a default, because it depends on each request's body")
    return tuple(headers)
