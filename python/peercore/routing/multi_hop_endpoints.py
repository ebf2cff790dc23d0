"""Where the next hop is (contract part E, endpoint resolution; fault B-F3)."""

from __future__ import annotations

import inspect

from peercore.base.logs import get_logger
from peercore.registry import moves
from peercore.routing.multi_hop_options import HopOptions, Resolver
from peercore.routing.stack import find_peer_service, find_registry

logger = get_logger("services.multi_hop_router")


class Endpoints:
    """Finds the URL of a next hop: the fixed one, the caller's resolver, or what the stack's other services know.

    fixed: the URL of all hops, or None.
    """

    def __init__(self, options: HopOptions) -> None:
        self.fixed = options.endpoint
        self._node = options.transport
        self._peers = getattr(options.transport, "peers", {})
        self._resolver: Resolver = options.resolver or self._known
        self._has_resolver = options.resolver is not None
        self._moved: set[str] = set()  # peers that are tried at the registry's endpoint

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

    def note_unreachable(self, peer_id: str) -> None:
        """The peer may have moved: try it in turn at the registry's endpoint and at its configured address."""
        if self.fixed is not None or self._has_resolver:
            return
        address = _registered(peer_id, create=False)
        if peer_id in self._moved or not isinstance(address, str):
            self._moved.discard(peer_id)
        elif address.startswith(moves.LINK_SCHEMES):
            if self._node is not None:
                moves.follow(self._node, peer_id, address)
        elif self._configured(peer_id):
            self._moved.add(peer_id)

    def _known(self, peer_id: str) -> str | None:
        if peer_id in self._moved:
            return _registered(peer_id) or self._configured(peer_id)
        return self._configured(peer_id) or _registered(peer_id)

    def _configured(self, peer_id: str) -> str | None:
        return self._peers.get(peer_id) or getattr(find_peer_service(), "peers", {}).get(peer_id)


def _registered(peer_id: str, *, create: bool = True) -> str | None:
    registry = find_registry(create=create)
    return None if registry is None else getattr(registry.find_by_id(peer_id), "endpoint", None)
