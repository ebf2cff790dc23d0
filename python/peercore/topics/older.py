"""Detects peers that run the incompatible version 1 of topics, and logs an error that names them.

Such peers do not take part in the membership, so they would otherwise be ignored silently. `Topics` claims their
message type, and shortly after its start probes the linked peers that are not members.
"""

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
    """Register a handler that logs version 1 messages. Unlike `Protocol.claim_replaced`, it ignores `_PROBE`."""
    throttle = LogThrottle(3, 60.0)

    def refuse(message: Any) -> None:
        if message.payload != _PROBE and throttle.admit() is not None:
            logger.error("A message is refused, because %s", version_mismatch("topics", message.sender, 1, VERSION))

    protocol.claim(_MESSAGE_TYPE, refuse)


def probe(protocol: Protocol, peer_ids: Iterable[str]) -> None:
    """Provoke a response from version 1 peers. They greet only when a link opens, which may have been long ago."""
    for peer_id in peer_ids:
        with contextlib.suppress(NodeError):
            protocol.send_nowait(peer_id, _MESSAGE_TYPE, _PROBE)
