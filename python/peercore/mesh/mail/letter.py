"""The format of a letter, and the constants of the mail protocol (docs/internals/formats/mesh_mail.md).

Hubs store letters, but must not be able to read or forge them. The sender therefore signs a letter and then encrypts it
for the receiver. The signature covers the receiver's id, so that the receiver cannot pass the letter on to another
member as the sender's. `Outgoing` seals letters, and `Inbox` opens them.
"""

from __future__ import annotations

from typing import NamedTuple

from peercore.identity import Identity, peer_id_of
from peercore.mailbox.envelope import MAX_SEALED_BYTES
from peercore.node.errors import MessageTooLarge
from peercore.sealing import seal, unseal
from peercore.signed import Format

REQUEST_TYPE = "peercore.mesh.mail.1"  # the requests that carry no letters
BATCH_TYPE = "peercore.mesh.mail.2"
PROGRESS_TYPE = "peercore.mesh.mail.2.progress"  # verdicts that are sent ahead of a batch's response
MAX_BATCH = 500  # letters
MAX_BATCH_BYTES = 256 << 10  # a larger letter is sent alone
SESSION_BYTES = 8
_FORMAT = Format("mesh letter", 1, (str, bytes, str, bytes, [bytes]))  # the receiver's id, then the `Letter`


class Serial(NamedTuple):
    """Identifies a letter among those of its sender.

    The session is random, and new for each receiver and start, so a member restored from a backup reuses no serial.
    """

    session: bytes
    number: int

    def __bytes__(self) -> bytes:
        return self.session + self.number.to_bytes(8, "big")

    @classmethod
    def read(cls, data: object) -> Serial:
        """Parse the result of ``bytes(serial)``, which may be untrusted. Raises ValueError."""
        if type(data) is not bytes or len(data) != SESSION_BYTES + 8:
            raise ValueError(f"a serial is {SESSION_BYTES + 8} bytes")
        return cls(data[:SESSION_BYTES], int.from_bytes(data[SESSION_BYTES:], "big"))

    def message_id(self, sender: str) -> str:
        """Return the id of the letter's row, which its handler sees too."""
        return f"{sender}.{self.session.hex()}{self.number:016x}"

    @classmethod
    def of(cls, message_id: str) -> Serial:
        """Return the serial in a result of `message_id`. Raises ValueError."""
        return cls.read(bytes.fromhex(message_id.rpartition(".")[2]))


def sender_of(message_id: str) -> str:
    """Return the sender's peer id in the result of `Serial.message_id`."""
    return message_id.partition(".")[0]


class Letter(NamedTuple):
    """The content of an envelope."""

    serial: Serial
    type: str
    payload: bytes  # CBOR
    proof: list[bytes]  # the sender's proof of membership, which gives its name to a receiver that does not list it


def seal_letter(sender: Identity, receiver_key: bytes, letter: Letter) -> bytes:
    """Sign and encrypt a letter, and return the envelope. Raises MessageTooLarge."""
    sealed = seal(receiver_key, _FORMAT.sign(sender, peer_id_of(receiver_key), bytes(letter.serial), *letter[1:]))
    check_size(sealed)
    return sealed


def check_size(sealed: bytes) -> None:
    """Raise MessageTooLarge for an envelope that no hub takes."""
    if len(sealed) > MAX_SEALED_BYTES:
        raise MessageTooLarge(f"the message takes {len(sealed)} bytes, and the limit is {MAX_SEALED_BYTES}")


def open_letter(receiver: Identity, sealed: bytes) -> tuple[str, Letter]:
    """Return the sender's id and the letter. Raises ValueError unless it was signed for this receiver."""
    check_size(sealed)
    sender, _, (receiver_id, serial, *content) = _FORMAT.open(unseal(receiver, sealed))
    if receiver_id != receiver.peer_id:
        raise ValueError("the letter was signed for another receiver")
    return sender, Letter(Serial.read(serial), *content)
