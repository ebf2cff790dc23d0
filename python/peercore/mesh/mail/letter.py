"""A message as it is stored and sent: signed, then sealed for its receiver (docs/internals/formats/mesh_mail.md)."""

from __future__ import annotations

from typing import NamedTuple

from peercore.identity import Identity, peer_id_of
from peercore.mailbox.envelope import MAX_SEALED_BYTES
from peercore.node.errors import MessageTooLarge
from peercore.sealing import seal, unseal
from peercore.signed import Format

REQUEST_TYPE = "peercore.mesh.mail.1"
BATCH_TYPE = "peercore.mesh.mail.2"
PROGRESS_TYPE = "peercore.mesh.mail.2.progress"
MAX_BATCH, MAX_BATCH_BYTES = 500, 256 << 10  # a larger letter travels alone
SESSION_BYTES = 8
_FORMAT = Format("mesh letter", 1, (str, bytes, str, bytes, [bytes]))


class Serial(NamedTuple):
    """A letter's number. Each start has a new session, so a folder from a backup repeats no serial."""

    session: bytes
    number: int

    def __bytes__(self) -> bytes:
        return self.session + self.number.to_bytes(8, "big")

    @classmethod
    def read(cls, data: object) -> Serial:
        """Undo `bytes`. Raises ValueError."""
        if type(data) is not bytes or len(data) != SESSION_BYTES + 8:
            raise ValueError(f"a serial is {SESSION_BYTES + 8} bytes")
        return cls(data[:SESSION_BYTES], int.from_bytes(data[SESSION_BYTES:], "big"))

    def message_id(self, sender: str) -> str:
        """Return the id of the letter's row, which its handler sees too."""
        return f"{sender}.{self.session.hex()}{self.number:016x}"

    @classmethod
    def of(cls, message_id: str) -> Serial:
        """Undo `message_id`. Raises ValueError."""
        return cls.read(bytes.fromhex(message_id.rpartition(".")[2]))


def sender_of(message_id: str) -> str:
    """Return the sender's peer id in the result of `Serial.message_id`."""
    return message_id.partition(".")[0]


class Letter(NamedTuple):
    """What a sender signs, beside the receiver's id."""

    serial: Serial
    type: str
    payload: bytes  # encoded
    proof: list[bytes]  # of the sender's name, for a receiver that does not list it


def seal_letter(sender: Identity, receiver_key: bytes, letter: Letter) -> bytes:
    """Return the envelope. Raises MessageTooLarge."""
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
