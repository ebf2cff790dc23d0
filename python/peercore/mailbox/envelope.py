"""The end-to-end encryption of mailbox messages, and the constants that client and server share.

The mailbox is not trusted with the content. The sending client signs a `Letter` and seals it for the recipient's public
key. The letter names its recipient and mailbox, so it cannot be replayed to another recipient or mailbox.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from peercore import cbor
from peercore.identity import Identity, peer_id_of
from peercore.sealing import seal, unseal

REQUEST_TYPE = "peercore.mailbox.1"
MAX_SEALED_BYTES = 10 << 20  # in base64 it fits a queue's default limit
LEAVE_TIMEOUT_S = 1.0  # how long leaving waits for a delivery in progress
_CONTEXT = b"peercore mailbox 1"  # prefixed to the signed bytes for domain separation


def delivery_type(mailbox_id: str) -> str:
    """Return the type of a mailbox's deliveries. Each has its own, so that a node can be a client of several."""
    return f"{REQUEST_TYPE}.{mailbox_id}"


@dataclass(frozen=True)
class MailMessage:
    """The message that a handler receives from `Mesh.send` or from a mailbox.

    It has the same attributes as a `peercore.Message`. A message that is delivered again has the same ``id``.
    """

    sender: str
    type: str
    payload: Any = field(repr=False)  # keep it out of logs
    id: str
    verified: bool = field(default=True, init=False)
    anonymous: bool = field(default=False, init=False)


class Letter(NamedTuple):
    """What a sender signs."""

    mailbox: str
    recipient: str
    session: bytes  # new for each client
    number: int  # grows within a session
    expires: float  # seconds since 1970
    type: str
    payload: bytes  # encoded


def seal_letter(sender: Identity, recipient_key: bytes, letter: Letter) -> bytes:
    """Return the envelope: the sender's public key (32 bytes), the signature (64) and the letter, all encrypted."""
    signed = cbor.encode(tuple(letter))
    return seal(recipient_key, sender.public_key + sender.sign(_CONTEXT + signed) + signed)


def open_letter(recipient: Identity, mailbox_id: str, sealed: Any) -> tuple[str, Letter]:
    """Return the sender's id and the letter. Raises ValueError unless it was signed for this recipient and mailbox."""
    if type(sealed) is not bytes:
        raise ValueError("an envelope is bytes")
    content = unseal(recipient, sealed)
    public_key = content[:32]
    signature = content[32:96]
    signed = content[96:]
    if not Identity.verify(public_key, _CONTEXT + signed, signature):
        raise ValueError("the signature is wrong")
    fields = cbor.decode(signed)
    if type(fields) is not list or tuple(map(type, fields)) != (str, str, bytes, int, float, str, bytes):
        raise ValueError("the letter has other fields than expected")
    letter = Letter(*fields)
    if (letter.mailbox, letter.recipient) != (mailbox_id, recipient.peer_id):
        raise ValueError("it was signed for another recipient or mailbox")
    if len(letter.session) != 8 or not 0 <= letter.number < 1 << 63 or not math.isfinite(letter.expires):
        raise ValueError("the letter's session, number or expiry is out of range")
    return peer_id_of(public_key), letter
