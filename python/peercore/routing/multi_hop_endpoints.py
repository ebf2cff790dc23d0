"""Where the next hop is (contract part E, endpoint resolution; fault B-F3)."""

from __future__ import annotations

import inspect

from peercore.logs import get_logger
from peercore.routing.multi_hop_options import HopOptions, Resolver
from peercore.routing.stack import find_peer_service, find_registry

logger = get_logger("services.multi_hop_router")


class Endpoints:
    """Finds the URL of a next hop: the fixed one, the caller's resolver, or what the stack's other services know.

    fixed: the URL of all hops, or None.
    """

    def __init__(self, options: HopOptions) -> None:
        self.fixed = options.endpoint
        self._peers = getattr(options.transport, "peers", {})
        self._resolver: Resolver = options.resolver or self._known

    async def url_of(self, peer_id: str) -> str | None:
        """Return the URL that `/message` is appended to, or None. An error of the resolver is logged, and is None."""
        if self.fixed is not None:
            return self.fixed
        try:
            found = self._resolver(peer_id)
            url = await found if inspect.isawaitable(found) else found
        except Exception:
            logger.exception("The resolver failed for %s", peer_id, extra={"peer_id": peer_id})
            return None
        return url if isinstance(url, str) and url else None

    def _known(self, peer_id: str) -> str | None:
        return self._peers.get(peer_id) or known_endpoint(peer_id)


def known_endpoint(peer_id: str) -> str | None:
    """Return what the peer service has for a peer, else the registry's endpoint, else None."""
    url = getattr(find_peer_service(), "peers", {}).get(peer_id)
    if url is None:
        agent = find_registry().find_by_id(peer_id)
        url = getattr(agent, "endpoint", None)
    return url
