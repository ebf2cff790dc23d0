"""Make packets.vectors from docs/internals/formats/onion.md alone: a second, slow implementation of onion packets."""

import hashlib
import hmac
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

SLOT, SLOTS, LOCK, INSTRUCTION = 84, 6, 49, 35
ROUTING = SLOT * SLOTS
HEADER = LOCK + ROUTING
PASS_ON, DELIVER, ANSWER, EXTEND, ACCEPT = range(5)
CELL, CELL_TEXT = 1024, 998


def mix(one: bytes, other: bytes) -> bytes:
    """Return the exclusive or of two texts, as far as the shorter one goes."""
    size = min(len(one), len(other))
    mixed = int.from_bytes(one[:size], "big") ^ int.from_bytes(other[:size], "big")
    return mixed.to_bytes(size, "big")


def stream(key: bytes, size: int) -> bytes:
    """Return the beginning of AES-256-CTR's key stream."""
    return Cipher(algorithms.AES256(key), modes.CTR(bytes(16))).encryptor().update(bytes(size))


def mac(key: bytes, text: bytes) -> bytes:
    """Return HMAC-SHA-256."""
    return hmac.digest(key, text, "sha256")


class Layer:
    """The keys that follow from a layer's secret."""

    def __init__(self, secret: bytes) -> None:
        text = stream(secret, 8 + 32 + 128 + ROUTING + SLOT + 64)
        self.tag, self.mac, self.mask = text[:8], text[8:40], text[168:-64]
        self.circuit = {"there": text[-64:-32], "back": text[-32:]}
        self.payload = [text[start : start + 32] for start in range(40, 168, 32)]

    def encrypt(self, text: bytes) -> bytes:
        """Encrypt a payload."""
        left, right = text[:32], text[32:]
        for first, second in (self.payload[:2], self.payload[2:]):
            right = mix(right, stream(mix(left, first), len(right)))
            left = mix(left, mac(second, right))
        return left + right

    def decrypt(self, text: bytes) -> bytes:
        """Decrypt a payload."""
        left, right = text[:32], text[32:]
        for first, second in (self.payload[2:], self.payload[:2]):
            left = mix(left, mac(second, right))
            right = mix(right, stream(mix(left, first), len(right)))
        return left + right


def agree(own: X25519PrivateKey, other: bytes, lock_key: bytes, onion_key: bytes) -> bytes:
    """Return a layer's secret."""
    agreed = own.exchange(X25519PublicKey.from_public_bytes(other))
    return HKDF(SHA256(), 32, b"peercore onion 1", lock_key + onion_key).derive(agreed)


def public(key: X25519PrivateKey) -> bytes:
    """Return the public half of a key."""
    return key.public_key().public_bytes_raw()


@dataclass
class Node:
    """A relay or destination."""

    peer_id: bytes
    number: int
    key: X25519PrivateKey
    delay: int = 0

    def layer(self, packet: bytes) -> Layer:
        """Return the keys of the layer that is this node's."""
        lock_key = packet[1:33]
        return Layer(agree(self.key, lock_key, lock_key, public(self.key)))

    def open(self, packet: bytes) -> tuple[int, int, bytes, bytes]:
        """Return what to do, the delay, the id of the slot, and the packet for the next hop."""
        assert packet[0] == self.number
        layer, routing = self.layer(packet), packet[LOCK:HEADER]
        assert packet[33:LOCK] == mac(layer.mac, routing)[:16]
        opened = mix(routing + bytes(SLOT), layer.mask)
        payload = packet[HEADER:] if opened[0] == ANSWER else layer.decrypt(packet[HEADER:])
        return opened[0], int.from_bytes(opened[1:3], "big"), opened[3:35], opened[INSTRUCTION:] + payload


def make_header(
    path: list[Node], last: int, identity: bytes, keys: list[X25519PrivateKey], padding: bytes
) -> tuple[bytes, list[Layer]]:
    """Return the header for a path, and the layers of its nodes."""
    layers = [
        Layer(agree(key, public(node.key), public(key), public(node.key))) for node, key in zip(path, keys, strict=True)
    ]
    filler = b""
    for layer in layers[:-1]:
        filler = mix(filler + bytes(SLOT), layer.mask[-len(filler) - SLOT :])
    header, kind = b"", last
    for at in reversed(range(len(path))):
        node, layer = path[at], layers[at]
        slot = bytes([kind]) + node.delay.to_bytes(2, "big") + identity
        if header:
            routing = mix((slot + header)[:ROUTING], layer.mask)
        else:
            routing = mix((slot + padding)[: ROUTING - len(filler)], layer.mask) + filler
        header = bytes([node.number]) + public(keys[at]) + mac(layer.mac, routing)[:16] + routing
        kind, identity = EXTEND if last == ACCEPT else PASS_ON, node.peer_id
    return header, layers


def make_payload(content: bytes, size: int) -> bytes:
    """Return a payload before encryption, for a packet of a size."""
    return (bytes(16) + len(content).to_bytes(4, "big") + content).ljust(size - HEADER, b"\0")


def drawn(name: str, size: int = 32) -> bytes:
    """Return bytes that are the same each time."""
    return stream(hashlib.sha256(name.encode()).digest(), size)


def a_path(length: int, name: str) -> tuple[list[Node], list[X25519PrivateKey], bytes]:
    """Return nodes, and what the sender draws for a packet to them."""
    private = X25519PrivateKey.from_private_bytes
    nodes = [
        Node(drawn(f"{name} id {at}"), at * 50, private(drawn(f"{name} key {at}")), 250 * at) for at in range(length)
    ]
    return nodes, [private(drawn(f"{name} lock {at}")) for at in range(length)], drawn(f"{name} padding", ROUTING)


def described(path: list[Node], keys: list[X25519PrivateKey], padding: bytes) -> Iterator[tuple[str, bytes]]:
    """Return what is given."""
    for node, key in zip(path, keys, strict=True):
        yield "hop_id", node.peer_id
        yield "hop_key_number", bytes([node.number])
        yield "hop_secret", node.key.private_bytes_raw()
        yield "hop_delay_ms", node.delay.to_bytes(2, "big")
        yield "lock_secret", key.private_bytes_raw()
    yield "padding", padding[: ROUTING - INSTRUCTION]


def travel(path: list[Node], packet: bytes) -> Iterator[tuple[str, bytes]]:
    """Return the packet as every hop gets it, and as the last one leaves it."""
    for at, node in enumerate(path):
        yield "packet", packet
        kind, delay, identity, packet = node.open(packet)
        assert delay == node.delay
        assert kind != PASS_ON or identity == path[at + 1].peer_id
    yield "opened", packet[HEADER:]


def make_packet(header: bytes, layers: list[Layer], content: bytes, size: int) -> bytes:
    """Return the packet with this header."""
    payload = make_payload(content, size)
    for layer in reversed(layers):
        payload = layer.encrypt(payload)
    return header + payload


def message(length: int, size: int, content: bytes) -> list[tuple[str, bytes]]:
    """Return a packet's whole way."""
    path, keys, padding = a_path(length, f"message over {length}")
    header, layers = make_header(path, DELIVER, bytes(32), keys, padding)
    packet = make_packet(header, layers, content, size)
    lines = [*described(path, keys, padding), ("content", content), *travel(path, packet)]
    assert lines[-1][1] == make_payload(content, size)
    return lines


def answer(length: int, content: bytes) -> list[tuple[str, bytes]]:
    """Return a reply block, and the way of the answer that is given with it."""
    path, keys, padding = a_path(length, f"answer over {length}")
    identity, key = drawn("id of the block"), drawn("key of the block")
    header, layers = make_header(path, ANSWER, identity, keys, padding)
    block = path[0].peer_id + header + key
    lines = [*travel(path, header + Layer(key).encrypt(make_payload(content, 2048)))]
    payload = lines.pop()[1]
    for layer in reversed(layers[:-1]):
        payload = layer.encrypt(payload)
    assert Layer(key).decrypt(payload) == make_payload(content, 2048)
    given = [("block_id", identity), ("block_key", key), ("content", content)]
    return [*described(path, keys, padding), *given, ("block", block), *lines]


def make_cell(keys: list[bytes], number: int, text: bytes, circuit: int) -> bytes:
    """Return a direction's nth cell, with the layers of these keys; the last one is that of the end."""
    plain = len(text).to_bytes(2, "big") + text.ljust(CELL_TEXT, b"\0")
    body = AESGCM(keys[-1]).encrypt(bytes(4) + number.to_bytes(8, "big"), plain, b"")
    for key in keys[:-1]:
        body = mix(body, stream(key, (number + 1) * len(body))[number * len(body) :])
    return circuit.to_bytes(8, "big") + body


def circuit(length: int, texts: list[bytes]) -> list[tuple[str, bytes]]:
    """Return the packet that begins a circuit, and cells in both directions on every link, the first one first."""
    path, keys, padding = a_path(length, f"circuit over {length}")
    header, layers = make_header(path, ACCEPT, bytes(32), keys, padding)
    lines = [*described(path, keys, padding), ("content", b"session.")]
    lines += [*travel(path, make_packet(header, layers, b"session.", 2048))][:-1]
    for direction in ("there", "back"):
        for number, text in enumerate(texts):
            lines.append((f"text_{direction}", text))
            for at in range(length):
                used = [layer.circuit[direction] for layer in layers[at:]]
                lines.append((direction, make_cell(used, number, text, 100 + at)))
    return lines


def main() -> None:
    """Write the file."""
    blocks = {
        "Three relays and the destination": message(4, 2048, b"nobody knows who asks"),
        "The longest path": message(6, 2048, b"x" * 1475),
        "No relay": message(1, 8192, b""),
        "An answer over two relays": answer(3, b"nor who answers"),
        "A circuit over two relays": circuit(3, [b"the first cell", b"x" * CELL_TEXT]),
    }
    lines = ["# Onion packets (README.md). Hexadecimal digits."]
    for title, block in blocks.items():
        lines += ["", f"# {title}", *(f"{name} {content.hex()}" for name, content in block)]
    Path(__file__).with_name("packets.vectors").write_text("\n".join(lines) + "\n", encoding="utf-8")


if __name__ == "__main__":
    main()
