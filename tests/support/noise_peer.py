"""The other side of a link in somebody else's code: the package noiseprotocol for Noise, cryptography for Ed25519."""

import hashlib
import warnings
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from noise.connection import Keypair, NoiseConnection

EXAMPLE = Path(__file__).parents[1] / "data/noise/link_handshake.vectors"
PURPOSE = b"peercore link static key v1"


def read_example() -> dict[str, list[bytes]]:
    """Return the values of the worked example by name, in the order of the file."""
    found: dict[str, list[bytes]] = {}
    for line in EXAMPLE.read_text(encoding="ascii").splitlines():
        if not line.startswith("#"):
            name, value = line.split()
            found.setdefault(name, []).append(bytes.fromhex(value))
    return found


def framed(message: bytes) -> bytes:
    """Return a message with its length in front."""
    return len(message).to_bytes(2, "big") + message


class NoisePeer:
    """One side of a link, written from docs/internals/formats/wire_format.md."""

    def __init__(
        self,
        initiator: bool,
        identity: bytes,
        static: bytes,
        ephemeral: bytes | None = None,
        features: int = 3,
        network_key: bytes | None = None,
        prologue: bytes = b"peercore link 1",
    ) -> None:
        key = Ed25519PrivateKey.from_private_bytes(identity)
        self.public_key = key.public_key().public_bytes_raw()
        self.peer_id = hashlib.sha256(self.public_key).hexdigest()
        signature = key.sign(PURPOSE + X25519PrivateKey.from_private_bytes(static).public_key().public_bytes_raw())
        self.payload = b"\x01" + features.to_bytes(4, "big") + self.public_key + signature
        self.initiator = initiator
        self.begun = False
        self.seen = ""
        self.noise = NoiseConnection.from_name(b"Noise_XX%b_25519_AESGCM_SHA256" % (b"psk0" if network_key else b""))
        if network_key:
            self.noise.set_psks(network_key)
        (self.noise.set_as_initiator if initiator else self.noise.set_as_responder)()
        self.noise.set_prologue(prologue)
        self.noise.set_keypair_from_private_bytes(Keypair.STATIC, static)
        if ephemeral is not None:
            self.noise.set_keypair_from_private_bytes(Keypair.EPHEMERAL, ephemeral)
        with warnings.catch_warnings():
            warnings.filterwarnings("ignore", "One of ephemeral keypairs is already set")
            self.noise.start_handshake()

    def write(self) -> bytes:
        """Return the next message of the handshake."""
        payload = self.payload if self.begun or not self.initiator else b""
        self.begun = True
        return framed(bytes(self.noise.write_message(payload)))

    def read(self, message: bytes) -> None:
        """Take the peer's next message; `seen` is then the peer id that it proves, if it proves one."""
        state = self.noise.noise_protocol.handshake_state
        payload = bytes(self.noise.read_message(message[2:]))
        if payload:
            key, signature = payload[5:37], payload[37:101]
            Ed25519PublicKey.from_public_bytes(key).verify(signature, PURPOSE + state.rs.public_bytes)
            self.seen = hashlib.sha256(key).hexdigest()

    def seal(self, text: bytes) -> bytes:
        """Return a record."""
        return framed(bytes(self.noise.encrypt(text)))

    def open(self, record: bytes) -> bytes:
        """Return what is in a record."""
        return bytes(self.noise.decrypt(record[2:]))
