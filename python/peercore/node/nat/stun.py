"""STUN's binding requests (RFC 8489), which tell a QUIC endpoint its outside address.

A NAT maps each socket separately, so the request must leave from the socket that QUIC uses. aioice encodes and
retransmits the messages, and a temporary handler on the endpoint picks out the response. `ask` is the client, and
`respond` is the server that hubs run. In a STUN header, bytes 4 to 7 are the magic cookie, and 8 to 19 the transaction
id.
"""

from __future__ import annotations

import asyncio
import socket
from typing import TYPE_CHECKING, Any

from peercore.base.extras import needs_extra
from peercore.base.logs import printable
from peercore.node.nat.relay_client import IpPort
from peercore.node.nat.servers import StunServer

with needs_extra("quic", "STUN or TURN"):
    from aioice import stun

if TYPE_CHECKING:
    from peercore.transports.quic import Address, Endpoint

RETRANSMISSIONS = 2
"""A request is sent again after 0.5 and 1.5 s, and fails after 3.5 s."""


async def ask(endpoint: Endpoint, server: IpPort) -> IpPort:
    """Return where the server sees the endpoint. Raises ConnectionError."""

    class Sender:
        def send_stun(self, message: stun.Message, addr: Address) -> None:
            endpoint.send(bytes(message), addr)

    def on_datagram(data: bytes, source: Address) -> bool:
        message = _parsed(data) if data[8:20] == request.transaction_id and source == server.name else None
        if message is None or message.message_class not in (stun.Class.RESPONSE, stun.Class.ERROR):
            return False
        transaction.response_received(message, source)
        return True

    request = stun.Message(stun.Method.BINDING, stun.Class.REQUEST)
    transaction = stun.Transaction(request, server.name, Sender(), RETRANSMISSIONS)
    endpoint.add_handler(on_datagram)
    try:
        response, _ = await transaction.run()
    except stun.TransactionError as error:
        raise ConnectionError(reason_of(error)) from None
    finally:
        endpoint.remove_handler(on_datagram)
    if (outside := response.attributes.get("XOR-MAPPED-ADDRESS")) is None or not outside[1]:
        raise ConnectionError("its response names no address")
    return IpPort.of(outside)


def respond(endpoint: Endpoint, data: bytes, source: Address) -> bool:
    """Respond to a binding request, and return whether `data` was one. This is a handler for `Endpoint.add_handler`.

    A response is at most 24 bytes longer than its request, which limits amplification.
    """
    request = _parsed(data)
    if request is None or (request.message_method, request.message_class) != (stun.Method.BINDING, stun.Class.REQUEST):
        return False
    attributes = {"XOR-MAPPED-ADDRESS": source}
    response = stun.Message(stun.Method.BINDING, stun.Class.RESPONSE, request.transaction_id, attributes)
    endpoint.send(bytes(response), source)
    return True


async def resolve(server: StunServer, bound_ip: str, failures: int = 0) -> IpPort:
    """Return an address of the server that a socket bound to `bound_ip` can reach.

    `failures` rotates through the server's addresses. IPv4 comes first, because that is where NATs are used.
    """
    family = socket.AF_UNSPEC if bound_ip == "::" else socket.AF_INET6 if ":" in bound_ip else socket.AF_INET
    found = sorted(await addresses_of(server.host, server.port, family), key=lambda each: each.ip.version)
    return found[failures % len(found)]


async def addresses_of(host: str, port: int, family: int = socket.AF_UNSPEC) -> list[IpPort]:
    """Resolve a host to at least one address, in the system's order of preference. Raises OSError."""
    options: dict[str, Any] = {"family": family, "type": socket.SOCK_DGRAM}
    try:  # a numeric address needs no resolver thread
        found = socket.getaddrinfo(host, port, flags=socket.AI_NUMERICHOST, **options)
    except socket.gaierror:
        found = await asyncio.get_running_loop().getaddrinfo(host, port, **options)
    return list(dict.fromkeys(IpPort.of(each[4]) for each in found))


def reason_of(error: stun.TransactionError) -> str:
    """Return why a request to a server has failed."""
    if error.response is None:
        return "it does not respond"
    code, phrase = error.response.attributes.get("ERROR-CODE", ("?", ""))
    return f"it refuses with error {code} ({printable(phrase[:100].rstrip(chr(0)))})"


def _parsed(data: bytes) -> stun.Message | None:
    try:
        return stun.parse_message(data) if data[4:8] == stun.COOKIE.to_bytes(4, "big") else None
    except ValueError:
        return None
