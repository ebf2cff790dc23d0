"""v1.2's `services.message_router`: routes messages to one peer, to all peers, or by capability.

Importing it configures no logging, opens no file and starts no thread; the peer service and the registry are looked for
when they are needed.
"""

from __future__ import annotations

from typing import Any, Optional

from peercore.routing.http_service import HttpPeerService
from peercore.routing.result import RoutingResult, RoutingStrategy
from peercore.routing.router import MessageRouter, logger

__all__ = [
    "HttpPeerService",
    "MessageRouter",
    "RoutingResult",
    "RoutingStrategy",
    "get_router",
    "init_router",
    "logger",
]

_router: Optional[MessageRouter] = None  # noqa: UP045


def init_router(peer_service: Optional[Any] = None) -> MessageRouter:  # noqa: UP045
    """Create a router and return it. From then on, `get_router` returns that router."""
    global _router
    _router = MessageRouter(peer_service)
    return _router


def get_router() -> Optional[MessageRouter]:  # noqa: UP045
    """Return the router that `init_router` created last, or None if there is none."""
    return _router


# Pickles record the module, so it has to be v1.2's.
for _public in (MessageRouter, RoutingResult, RoutingStrategy):
    _public.__module__ = __name__
del _public
