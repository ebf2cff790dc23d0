"""Where and how a peer's requests are sent, as of one call of `register_peer`."""

from __future__ import annotations

from typing import Any, NamedTuple

from peercore import _core
from peercore.pool.config import PeerConnectionPool


class Registration(NamedTuple):
    """A snapshot of a peer's address, credentials and route.

    A peer can be registered again while a request waits, even by another thread. Each attempt therefore reads these
    settings from a single snapshot, so that one host never receives the token or the API key of another.
    """

    config: PeerConnectionPool
    native: _core.HttpPeer | None  # None if the settings were invalid
    has_query: bool  # no path can be appended to the URL, so only `post_once` can use it
    tls: dict[str, Any]
    headers: tuple[tuple[str, str], ...]
    proxy: str | None

    def __repr__(self) -> str:
        return f"<Registration of {self.config.peer_id!r}>"  # the other fields may hold secrets
