"""Names the peers that speak version 1. They have no membership, so they would just seem to have no topics."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable
from typing import Any

from peercore import cbor
from peercore.base.log_throttle import LogThrottle
from peercore.node.errors import NodeError, version_mismatch
from peercore.node.protocol import Protocol
from peercore.topics.subscription import logger
from peercore.topics.wire import VERSION

_MESSAGE_TYPE = "peercore.topics.1"
_PING = cbor.encode(["ping", 1 << 32, []])  # with a number of neighbours that version 1 never has
_PROBE = [0, len(_PING), _PING]


def claim(protocol: Protocol) -> None:
    """As `Protocol.claim_replaced`, but with a probe to which version 1 responds."""
    throttle = LogThrottle(3, 60.0)

    def refuse(message: Any) -> None:
        if message.payload != _PROBE and throttle.admit() is not None:
            logger.error("A message is refused, because %s", version_mismatch("topics", message.sender, 1, VERSION))

    protocol.claim(_MESSAGE_TYPE, refuse)


def probe(protocol: Protocol, peer_ids: Iterable[str]) -> None:
    """Make version 1 show itself. By itself it greets only when a link opens, which may have been long ago."""
    for peer_id in peer_ids:
        with contextlib.suppress(NodeError):
            protocol.send_nowait(peer_id, _MESSAGE_TYPE, _PROBE)
