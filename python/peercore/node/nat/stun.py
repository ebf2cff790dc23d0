"""STUN's binding requests (RFC 8489), which tell a QUIC endpoint its outside address."""

from __future__ import annotations

import asyncio
import socket
from typing import TYPE_CHECKING, Any

from peercore.base.extras import needs_extra
from peercore.base.logs import printable
from peercore.node.nat.relay_client import IpPort
from peercore.node.nat.servers import StunServer

with needs_extra("quic", "STUN or TURN, from Python 3.11 on,"):
    from aioice import stun

if TYPE_CHECKING:
    from peercore.transports.quic import Address, Endpoint

RETRANSMISSIONS = 2
"""After 0.5 and 1.5 s; the request fails after 3.5 s."""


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
    """Be a server: a handler for `Endpoint.add_handler`. A response is at most 24 bytes longer than its request."""
    request = _parsed(data)
    if request is None or (request.message_method, request.message_class) != (stun.Method.BINDING, stun.Class.REQUEST):
        return False
    attributes = {"XOR-MAPPED-ADDRESS": source}
    response = stun.Message(stun.Method.BINDING, stun.Class.RESPONSE, request.transaction_id, attributes)
    endpoint.send(bytes(response), source)
    return True


async def resolve(server: StunServer, bound_ip: str, failures: int = 0) -> IpPort:
    """Return a server's address for a socket, and after each failure its next. IPv4, where the NATs are, is first."""
    family = socket.AF_UNSPEC if bound_ip == "::" else socket.AF_INET6 if ":" in bound_ip else socket.AF_INET
    found = sorted(await addresses_of(server.host, server.port, family), key=lambda each: each.ip.version)
    return found[failures % len(found)]


async def addresses_of(host: str, port: int, family: int = socket.AF_UNSPEC) -> list[IpPort]:
    """Return at least one, in the system's order of preference. Raises OSError."""
    options: dict[str, Any] = {"family": family, "type": socket.SOCK_DGRAM}
    try:  # without a thread, if it is no name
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
