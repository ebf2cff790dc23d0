"""The base class of reservations, port mappings, and the clients of STUN and TURN servers.

Each of them obtains an address in the background. `Traversal` waits briefly for their `tried` events, so that the
addresses are usually known when `Node.start` returns.
"""

import asyncio

from peercore.node.base_protocol import BaseProtocol
from peercore.node.connector import Connector


class AddressHolder(BaseProtocol):
    """A protocol that gets the node an address from a server or a router, and holds it while the node runs."""

    def __init__(self, connector: Connector) -> None:
        super().__init__(connector.protocols)
        self._connector = connector
        self._host = connector.host
        self.tried = asyncio.Event()  # set when the first attempt since the start has ended
