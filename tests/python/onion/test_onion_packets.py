"""Onion packets of the core and of the slow implementation that was made from the document, exchanged."""

from __future__ import annotations

import importlib.util
import os
from collections.abc import Callable, Iterable
from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey

from peercore import _core


def _second_implementation() -> ModuleType:
    path = Path(__file__).parents[2] / "data" / "onion" / "make_vectors.py"
    spec = importlib.util.spec_from_file_location("onion_make_vectors", path)
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


slow = _second_implementation()
LENGTHS = range(1, 7)


def native_hop(codec: _core.OnionCodec) -> tuple[bytes, int, bytes, int]:
    """A hop that the core plays, as the core wants it."""
    return (os.urandom(32), *codec.key, 0)


def slow_hop(codec: _core.OnionCodec) -> Any:
    """The same, as far as the slow implementation has to know it."""
    number, key = codec.key
    return slow.Node(os.urandom(32), number, SimpleNamespace(public_key=lambda: X25519PublicKey.from_public_bytes(key)))


def slow_path(length: int) -> list[Any]:
    """Hops that the slow implementation plays."""
    return [slow.Node(os.urandom(32), 200 + at, X25519PrivateKey.generate(), at) for at in range(length)]


def native_path(path: list[Any]) -> list[tuple[bytes, int, bytes, int]]:
    """The same, as the core wants them."""
    return [(node.peer_id, node.number, slow.public(node.key), node.delay) for node in path]


def slow_header(path: list[Any], last: int, slot_id: bytes) -> tuple[bytes, list[Any]]:
    """A header of the slow implementation, and its layers."""
    keys = [X25519PrivateKey.generate() for _ in path]
    made: tuple[bytes, list[Any]] = slow.make_header(path, last, slot_id, keys, os.urandom(slow.ROUTING))
    return made


def encrypt(layers: Iterable[Any], payload: bytes) -> bytes:
    """Encrypt with one layer after the other."""
    for layer in layers:
        payload = layer.encrypt(payload)
    return payload


@pytest.mark.parametrize("length", LENGTHS)
def test_the_slow_one_opens_what_the_core_writes(length: int) -> None:
    path = slow_path(length)
    packet = _core.OnionCodec().write(native_path(path), b"a secret")
    for node, after in zip(path, [*path[1:], None], strict=True):
        assert len(packet) == 2048
        kind, delay, slot_id, packet = node.open(packet)
        assert delay == node.delay
        assert (kind, slot_id) == ((slow.PASS_ON, after.peer_id) if after else (slow.DELIVER, bytes(32)))
    assert packet[slow.HEADER :] == slow.make_payload(b"a secret", 2048)


@pytest.mark.parametrize("length", LENGTHS)
def test_the_core_opens_what_the_slow_one_writes(length: int) -> None:
    codecs = [_core.OnionCodec() for _ in range(length)]
    path = [slow_hop(codec) for codec in codecs]
    header, layers = slow_header(path, slow.DELIVER, bytes(32))
    packet = header + encrypt(reversed(layers), slow.make_payload(b"a secret", 8192))
    for codec, after in zip(codecs, path[1:], strict=False):
        opened = codec.open(packet)
        assert codec.open(packet) is None  # a second time
        assert codec.refused()["replayed"] == 1
        assert opened is not None
        kind, _, slot_id, packet, _ = opened
        assert (kind, slot_id, len(packet)) == (slow.PASS_ON, after.peer_id, 8192)
    assert codecs[-1].open(packet) == (slow.DELIVER, 0, bytes(32), b"a secret", None)


@pytest.mark.parametrize("length", LENGTHS)
def test_the_slow_one_answers_the_core(length: int) -> None:
    asking = _core.OnionCodec()
    path, block_id = slow_path(length - 1), os.urandom(32)
    block, keys = asking.make_reply_block([*native_path(path), native_hop(asking)], block_id)
    packet = block[32:-32] + slow.Layer(block[-32:]).encrypt(slow.make_payload(b"an answer", 2048))
    for node in path:
        packet = node.open(packet)[3]
    opened = asking.open(packet)
    assert opened is not None
    assert opened[0] == slow.ANSWER
    assert opened[2] == block_id
    assert asking.read_answer(keys, opened[3]) == b"an answer"
    changed = bytearray(opened[3])
    changed[700] ^= 1
    assert asking.read_answer(keys, bytes(changed)) is None


@pytest.mark.parametrize("length", LENGTHS)
def test_the_core_answers_the_slow_one(length: int) -> None:
    path, key = slow_path(length), os.urandom(32)
    header, layers = slow_header(path, slow.ANSWER, b"i" * 32)
    first, packet = _core.OnionCodec().write_answer(path[0].peer_id + header + key, b"an answer")
    assert first == path[0].peer_id
    for node in path:
        kind, _, slot_id, packet = node.open(packet)
    assert (kind, slot_id) == (slow.ANSWER, b"i" * 32)
    payload = encrypt(reversed(layers[:-1]), packet[slow.HEADER :])
    assert slow.Layer(key).decrypt(payload) == slow.make_payload(b"an answer", 2048)


def test_what_cannot_be_a_packet_is_refused_and_counted() -> None:
    codec = _core.OnionCodec()
    packet = codec.write([native_hop(codec)], b"")
    assert codec.open(b"") is None
    assert codec.open(packet[:-1]) is None
    assert codec.open(bytes([packet[0] ^ 1]) + packet[1:]) is None
    assert codec.open(packet[:100] + bytes([packet[100] ^ 1]) + packet[101:]) is None
    assert codec.open(packet[:1000] + bytes([packet[1000] ^ 1]) + packet[1001:]) is None
    refused = {reason: count for reason, count in codec.refused().items() if count}
    assert refused == {"size": 2, "unknown_key": 1, "forged": 1, "garbled": 1}


@pytest.mark.parametrize(
    ("call", "text"),
    [
        (lambda codec, hop: codec.write([], b""), "path"),
        (lambda codec, hop: codec.write([hop] * 7, b""), "path"),
        (lambda codec, hop: codec.write([(b"short", 0, b"k" * 32, 0)], b""), "a peer id must have 32 bytes, got 5"),
        (lambda codec, hop: codec.write([(b"i" * 32, 0, b"k", 0)], b""), "an onion key must have 32 bytes, got 1"),
        (lambda codec, hop: codec.write([(*hop[:3], 70_000)], b""), "delay"),
        (lambda codec, hop: codec.write([(*hop[:2], bytes(32), 0)], b""), "key"),
        (lambda codec, hop: codec.write([hop], bytes(40_000)), "bytes"),
        (lambda codec, hop: codec.write_answer(b"short", b""), "a reply block must have 617 bytes, got 5"),
        (lambda codec, hop: codec.make_reply_block([hop], b"short"), "an id must have 32 bytes, got 5"),
    ],
)
def test_bad_input_is_named(call: Callable[[Any, Any], Any], text: str) -> None:
    codec = _core.OnionCodec()
    with pytest.raises(ValueError, match=text):
        call(codec, native_hop(codec))
