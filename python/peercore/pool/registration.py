"""Where and how a peer's requests are sent, as of one call of `register_peer`."""

from __future__ import annotations

import re
import string
from typing import Any, NamedTuple
lazy from urllib.parse import quote

from peercore import _core
from peercore.pool.config import PeerConnectionPool
from peercore.pool.proxy import Proxy


def append_path(url: str, path: str) -> str:
    """Return `url` without its fragment, and with `path` appended to its path. A query in `path` comes last."""
    url = url.partition("#")[0]
    if not path:
        return url
    prefix, _, query = url.partition("?")
    suffix, _, added_query = path.partition("#")[0].partition("?")
    url = f"{prefix.rstrip('/')}/{suffix.removeprefix('/')}" if suffix else prefix
    if query or added_query:
        url += "?" + "&".join(filter(None, (query, added_query)))
    return url


class PostTargets(dict[str, str]):
    """The request targets of `_post_once` and `_post_json` for one URL, by the path to append.

    Each is computed at its first use. A target is the path and query of `append_path`'s result. Escapes stay as they
    are written, because a signature in the URL may cover them.
    """

    __slots__ = ("_url",)

    def __init__(self, url: str) -> None:
        self._url = url

    def __missing__(self, path: str) -> str:
        target = append_path(re.sub(r"^[^/]*//[^/?#]*", "", self._url), path)
        target = self[path] = quote(target if target.startswith("/") else f"/{target}", safe=string.punctuation)
        return target


class Registration(NamedTuple):
    """A snapshot of a peer's address, credentials and route.

    A peer can be registered again while a request waits, even by another thread. Each attempt therefore reads these
    settings from a single snapshot, so that one host never receives the token or the API key of another.
    """

    config: PeerConnectionPool
    native: _core.HttpPeer | None  # None if the settings were invalid
    has_query: bool  # no path can be appended to the URL, so only the `post_targets` can be used
    post_targets: PostTargets
    tls: dict[str, Any]
    headers: tuple[tuple[str, str], ...]
    proxy: Proxy | None
    unix_socket: str  # or ""
    span_attributes: dict[str, str | int]  # a cache, which `span` fills for the first traced request

    @property
    def needs_aiohttp(self) -> bool:
        """Whether the native client cannot use the proxy. It must then make no connection at all."""
        return self.proxy is not None and self.proxy.uses_tls

    def __repr__(self) -> str:
        return f"<Registration of {self.config.peer_id!r}>"  # the other fields may hold secrets
