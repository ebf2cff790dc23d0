"""Where and how a peer's requests are sent, as of one call of `register_peer`."""

from __future__ import annotations

import re
from typing import Any, NamedTuple

from peercore import _core
from peercore.pool.config import PeerConnectionPool
from peercore.pool.proxy import Proxy


def base_target_of(url: str) -> str:
    """Return what follows a URL's host and port."""
    return re.sub(r"^[^/]*//[^/?#]*", "", url)


class Registration(NamedTuple):
    """A snapshot of a peer's address, credentials and route.

    A peer can be registered again while a request waits, even by another thread. Each attempt therefore reads these
    settings from a single snapshot, so that one host never receives the token or the API key of another.
    """

    config: PeerConnectionPool
    native: _core.HttpPeer | None  # None if the settings were invalid
    has_query: bool  # no path can be appended to the URL, so only a `post_target` can be used
    base_target: str
    tls: dict[str, Any]
    headers: tuple[tuple[str, str], ...]
    proxy: Proxy | None
    unix_socket: str  # or ""
    span_attributes: dict[str, str | int]  # a cache, which `span` fills for the first traced request

    @property
    def needs_aiohttp(self) -> bool:
        """Whether the native client cannot use the proxy. It must then make no connection at all."""
        return self.proxy is not None and self.proxy.uses_tls

    def post_target(self, path: str) -> str:
        """Return the request target of `_post_once` and `_post_json`: the URL's own, with `path` appended."""
        return _core.post_target(self.base_target, path)

    def __repr__(self) -> str:
        return f"<Registration of {self.config.peer_id!r}>"  # the other fields may hold secrets
