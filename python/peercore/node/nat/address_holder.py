"""What reservations, port mappings and the clients of STUN and TURN have in common."""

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
