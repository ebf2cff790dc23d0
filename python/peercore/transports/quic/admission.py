"""Validates a client's address before a QUIC handshake may use any memory (RFC 9000, section 8.1.2).

UDP source addresses can be forged. `Endpoint` therefore responds to a first Initial packet with a Retry that holds a
token, and accepts only clients that send the token back. A token is an HMAC, so nothing is stored for it. This module
parses the headers and handles the tokens. It does no I/O and reads no clock.
"""

from __future__ import annotations

import hmac
from typing import NamedTuple

from peercore.base import randomness
from peercore.transports.quic.udp import Address

DATAGRAM_BYTES = 1200
"""The size that every QUIC path must carry, and the minimum of a client's Initial. With IPv6's headers it is 1,248."""
ID_BYTES = 8
"""The length of the connection ids that this side issues."""

_VERSION_1 = b"\0\0\0\1"
_MAX_ID_BYTES = 20
_TOKEN_LIFE_S = 30
_MAC_BYTES = 16


class Initial(NamedTuple):
    """The header of a client's Initial packet."""

    destination_id: bytes
    source_id: bytes
    token: bytes


def destination_id(datagram: bytes) -> bytes:
    """Return what would be the connection id, if the datagram were QUIC for this side."""
    # The top bit marks a long header, in which the version and the id's length come before the id.
    return datagram[6 : 6 + ID_BYTES] if datagram[:1] >= b"\x80" else datagram[1 : 1 + ID_BYTES]


def read_initial(datagram: bytes) -> Initial | None:
    """Return the header if the datagram can open a connection of QUIC version 1 (RFC 9000, 17.2.2)."""
    # The layout is: flags (0xC_ for an Initial), version, destination id, source id, token. Each id follows a length
    # byte. The token's length is a variable-length integer, whose top two bits give its own size.
    if len(datagram) < DATAGRAM_BYTES or datagram[0] >> 4 != 0xC or datagram[1:5] != _VERSION_1:
        return None
    source_at = 7 + datagram[5]
    length_at = source_at + datagram[source_at - 1]
    if not 8 <= datagram[5] <= _MAX_ID_BYTES or length_at - source_at > _MAX_ID_BYTES:
        return None
    token_at = length_at + (1 << (datagram[length_at] >> 6))
    end = token_at + int.from_bytes(bytes([datagram[length_at] & 0x3F]) + datagram[length_at + 1 : token_at], "big")
    if end > len(datagram):
        return None
    return Initial(datagram[6 : source_at - 1], datagram[source_at:length_at], datagram[token_at:end])


class Tokens:
    """Issues and checks Retry tokens, and remembers none. qh3's own need an RSA key, and never expire."""

    def __init__(self) -> None:
        self._key = randomness.token(32)

    def issue(self, source: Address, first_id: bytes, now: float) -> tuple[bytes, bytes]:
        """Return the connection id and the token for the Retry to an Initial whose destination id was `first_id`."""
        retry_id = randomness.token(ID_BYTES)
        return retry_id, self._token(source, first_id, retry_id, int(now // _TOKEN_LIFE_S))

    def first_id(self, source: Address, initial: Initial, now: float) -> bytes | None:
        """Return the `first_id` of a token that this source got in the last 30 to 60 s; else None."""
        first_id = initial.token[_MAC_BYTES:]
        period = int(now // _TOKEN_LIFE_S)
        valid = (self._token(source, first_id, initial.destination_id, each) for each in (period, period - 1))
        return first_id if any(hmac.compare_digest(initial.token, token) for token in valid) else None

    def _token(self, source: Address, first_id: bytes, retry_id: bytes, period: int) -> bytes:
        signed = repr((source, first_id, retry_id, period)).encode()
        return hmac.digest(self._key, signed, "sha256")[:_MAC_BYTES] + first_id
