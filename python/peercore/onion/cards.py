"""Reads and writes cards, the signed strings that give others a node's address and onion key.

Cards pass through untrusted places such as a registry, so each is signed with the node's identity. They expire because
onion keys rotate. `OnionRouter` writes this node's card, and `Directory` keeps those of other nodes.
"""

from __future__ import annotations

import base64
import binascii
import struct
from dataclasses import dataclass

from peercore import _core
from peercore.identity import Identity, peer_id_of

PREFIX = "onion:"
RELAY = "onion-relay"
"""The capability under which a registry lists nodes that forward the packets of others."""

CARD_LIFETIME_S = 7200

_PURPOSE = b"peercore onion card 1"  # prefixed to the signed bytes for domain separation
_HEAD = struct.Struct(">BBI32s32s")  # flags, key number, expiry, onion key, public key; the address follows
_SIGNATURE_BYTES = 64
_MAX_ADDRESS_BYTES = 255
_IS_RELAY = 1


@dataclass(frozen=True)
class Card:
    """The content of a node's card.

    Attributes
    ----------
    peer_id
        The id of the node that has signed the card.
    address
        The node's address. It is empty if the card has none.
    key_number, key
        The number and the public half of the node's onion key.
    is_relay
        Whether the node forwards the onion packets of others.
    expires
        The time at which the card expires, in seconds since the epoch.
    """

    peer_id: str
    address: str
    key_number: int
    key: bytes
    is_relay: bool
    expires: int

    @classmethod
    def read(cls, text: str) -> Card:
        """Verify a text that `write_card` has made, and return its content.

        The method does not check whether the card has expired.

        Raises
        ------
        ValueError
            The text is not a valid card, or its signature is wrong.
        """
        digits = text.removeprefix(PREFIX)
        try:
            raw = base64.b64decode(digits + "=" * (-len(digits) % 4), altchars=b"-_", validate=True)
        except binascii.Error, ValueError:
            raw = b""
        body = raw[:-_SIGNATURE_BYTES]
        signature = raw[-_SIGNATURE_BYTES:]
        if not text.startswith(PREFIX) or not _HEAD.size <= len(body) <= _HEAD.size + _MAX_ADDRESS_BYTES:
            raise ValueError(f"not an onion card: {text[:40]!r}")
        flags, number, expires, key, public_key = _HEAD.unpack_from(body)
        if not Identity.verify(public_key, _PURPOSE + body, signature):
            raise ValueError(f"the signature of the onion card of {peer_id_of(public_key)} is wrong")
        if not _core.OnionCodec.is_key(key):
            raise ValueError(f"the onion key of {peer_id_of(public_key)} is invalid")
        try:
            address = body[_HEAD.size :].decode("utf-8")
        except UnicodeDecodeError:
            raise ValueError("the address in an onion card is not UTF-8") from None
        return cls(peer_id_of(public_key), address, number, key, bool(flags & _IS_RELAY), expires)


def write_card(identity: Identity, address: str, key: tuple[int, bytes], is_relay: bool, expires: int) -> str:
    """Return a card as text, signed by `identity`.

    `key` is a pair of the number and the public half of the node's onion key. The other arguments are the attributes of
    `Card`.

    Raises
    ------
    ValueError
        The address is longer than 255 bytes.
    """
    encoded = address.encode("utf-8")
    if len(encoded) > _MAX_ADDRESS_BYTES:
        raise ValueError(f"an address in an onion card has at most {_MAX_ADDRESS_BYTES} bytes, not {len(encoded)}")
    body = _HEAD.pack(_IS_RELAY if is_relay else 0, key[0], expires, key[1], identity.public_key) + encoded
    return PREFIX + base64.urlsafe_b64encode(body + identity.sign(_PURPOSE + body)).decode("ascii").rstrip("=")
