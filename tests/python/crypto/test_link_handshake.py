"""The handshake of links and the records after it, against another implementation of Noise."""

import copy
import pickle
import socket
from collections.abc import Iterator

import pytest
from noise_peer import NoisePeer, read_example

from peercore import _core
from peercore.identity import Identity

SEED, STATIC = bytes(range(32)), bytes(range(32, 64))
ERRORS = _core.error_table()
NO_LINK = ERRORS["link handshake failed"]
WRONG_PEER = ERRORS["peer identity mismatch"]
VIOLATION = ERRORS["the peer violated the link protocol"]


@pytest.fixture
def sockets() -> Iterator[tuple[socket.socket, socket.socket]]:
    """Both ends of a connection."""
    one, other = socket.socketpair()
    with one, other:
        yield one, other


def shake_hands(ours: _core.LinkHandshake, theirs: NoisePeer, sockets: tuple[socket.socket, socket.socket]) -> None:
    """Run the three messages over the sockets; ours reads whatever pieces come, theirs reads whole messages."""
    here, there = sockets

    def take() -> None:
        size = int.from_bytes(there.recv(2), "big")
        theirs.read(size.to_bytes(2, "big") + there.recv(size, socket.MSG_WAITALL))

    def give(data: bytes) -> None:
        there.sendall(data)
        while data:
            piece = here.recv(100)
            taken, answer = ours.receive(piece)
            assert taken == len(piece)
            here.sendall(answer)
            data = data[taken:]

    here.sendall(ours.start())
    if not theirs.initiator:
        take()
    give(theirs.write())
    take()
    if theirs.initiator:
        give(theirs.write())


def pair_of(initiator: bool) -> tuple[_core.LinkHandshake, NoisePeer]:
    """Return our side in a role, which wants the other one, and the other one."""
    theirs = NoisePeer(not initiator, SEED, STATIC, features=0b0110)
    key = _core.SigningKey.generate()
    return _core.LinkHandshake(key, initiator, peer_id=theirs.peer_id, features=0b0011), theirs


def test_the_worked_example_is_what_others_make() -> None:
    example = read_example()
    sides = [
        NoisePeer(
            side == "initiator",
            example[f"{side}_identity"][0],
            example[f"{side}_static"][0],
            example[f"{side}_ephemeral"][0],
            int.from_bytes(example[f"{side}_features"][0], "big"),
        )
        for side in ("initiator", "responder")
    ]
    initiator, responder = sides
    assert [side.payload for side in sides] == example["initiator_payload"] + example["responder_payload"]
    assert [bytes.fromhex(side.peer_id) for side in sides] == example["initiator_peer_id"] + example[
        "responder_peer_id"
    ]
    for number, message in enumerate(example["message"]):
        writer, reader = (responder, initiator) if number == 1 else (initiator, responder)
        assert writer.write() == message
        reader.read(message)
    assert [initiator.seal(b"first"), initiator.seal(b"second")] == example["initiator_record"]
    assert [responder.seal(b"first")] == example["responder_record"]
    initiator.noise.rekey_outbound_cipher()
    assert [initiator.seal(b"third")] == example["initiator_record_after_rekey"]


@pytest.mark.parametrize("initiator", [True, False], ids=["initiator", "responder"])
def test_links_with_another_implementation(initiator: bool, sockets: tuple[socket.socket, socket.socket]) -> None:
    ours, theirs = pair_of(initiator)
    assert not ours.finished
    shake_hands(ours, theirs, sockets)
    assert ours.finished
    assert (ours.peer_id, ours.peer_public_key) == (theirs.peer_id, theirs.public_key)
    assert (ours.version, ours.features) == (1, 0b0010)
    for text in (b"", b"text", bytes(16384)):
        assert theirs.noise.decrypt(ours.seal(text)) == text
        assert ours.open(theirs.noise.encrypt(text)) == text
    ours.rekey_sending()
    theirs.noise.rekey_inbound_cipher()
    assert theirs.noise.decrypt(ours.seal(b"with a new key")) == b"with a new key"
    theirs.noise.rekey_outbound_cipher()
    ours.rekey_receiving()
    assert ours.open(theirs.noise.encrypt(b"and back")) == b"and back"


def test_the_other_side_sees_our_peer_id(sockets: tuple[socket.socket, socket.socket]) -> None:
    identity = Identity.from_seed(bytes(32))
    theirs = NoisePeer(False, SEED, STATIC)
    shake_hands(_core.LinkHandshake(_core.SigningKey(bytes(32)), True), theirs, sockets)
    assert theirs.seen == identity.peer_id


def test_a_stranger_is_refused() -> None:
    ours = _core.LinkHandshake(_core.SigningKey.generate(), True, peer_id="0" * 64)
    theirs = NoisePeer(False, SEED, STATIC)
    theirs.read(ours.start())
    with pytest.raises(WRONG_PEER, match=theirs.peer_id):
        ours.receive(theirs.write())
    assert not ours.finished


def test_a_signature_of_somebody_else_is_refused() -> None:
    ours, theirs = pair_of(True)
    theirs.payload = NoisePeer(False, SEED, bytes(32)).payload
    theirs.read(ours.start())
    with pytest.raises(NO_LINK, match="has not signed its static key"):
        ours.receive(theirs.write())


def test_changed_and_repeated_records_are_refused(sockets: tuple[socket.socket, socket.socket]) -> None:
    ours, theirs = pair_of(False)
    shake_hands(ours, theirs, sockets)
    record = theirs.noise.encrypt(b"text")
    with pytest.raises(VIOLATION, match="does not authenticate"):
        ours.open(record[:-1] + bytes([record[-1] ^ 1]))
    assert ours.open(record) == b"text"
    with pytest.raises(VIOLATION, match="does not authenticate"):
        ours.open(record)


def test_misuse_is_a_value_error() -> None:
    ours = _core.LinkHandshake(_core.SigningKey.generate(), True)
    for misuse in (lambda: ours.seal(b""), lambda: ours.open(b""), ours.rekey_sending, lambda: ours.peer_id):
        with pytest.raises(ValueError, match="not finished"):
            misuse()


def test_keys_do_not_leave() -> None:
    ours = _core.LinkHandshake(_core.SigningKey(SEED), True)
    assert repr(ours).startswith("<peercore._core.LinkHandshake object at ")
    for leak in (pickle.dumps, copy.copy):
        with pytest.raises(TypeError, match="is not pickled"):
            leak(ours)
