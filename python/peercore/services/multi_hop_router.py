"""v1.2's `services.multi_hop_router`: forwards messages over several nodes to their destination.

Importing it configures no logging, opens no file and starts no thread.
"""

from __future__ import annotations

from typing import Optional, Unpack

from peercore.base.logs import get_logger
from peercore.multi_hop.options import HopKeywords
from peercore.multi_hop.router import MultiHopRouter
from peercore.multi_hop.types import (
    DeliveryConfirmation,
    MessageStatus,
    QueuedMessage,
    RoutingEntry,
    SendOutcome,
)

__all__ = [
    "DeliveryConfirmation",
    "MessageStatus",
    "MultiHopRouter",
    "QueuedMessage",
    "RoutingEntry",
    "SendOutcome",
    "get_multi_hop_router",
    "init_multi_hop_router",
    "logger",
]

logger = get_logger("services.multi_hop_router")

_multi_hop_router: Optional[MultiHopRouter] = None  # noqa: UP045


def init_multi_hop_router(
    entity_id: str,
    storage_path: Optional[str] = None,  # noqa: UP045
    **options: Unpack[HopKeywords],
) -> MultiHopRouter:
    """Create a `MultiHopRouter` with these arguments, and return it.

    From then on, `get_multi_hop_router` returns that router. The router is not started.
    """
    global _multi_hop_router
    _multi_hop_router = MultiHopRouter(entity_id, storage_path, **options)
    return _multi_hop_router


def get_multi_hop_router() -> Optional[MultiHopRouter]:  # noqa: UP045
    """Return the router that `init_multi_hop_router` made last, or None."""
    return _multi_hop_router


# Pickles record the module, so it has to be v1.2's.
for _public in (DeliveryConfirmation, MessageStatus, MultiHopRouter, QueuedMessage, RoutingEntry, SendOutcome):
    _public.__module__ = __name__
# Register the class with the C++ core, which implements its `@native` methods.
MultiHopRouter._bind()
del _public
