"""Identity: keys, signatures and the peer id. The vectors are those of RFC 8032 and of v1.2."""

from __future__ import annotations

import copy
import gc
import hashlib
import logging
import pickle
import threading
import weakref
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peercore import _core
from peercore.identity import Identity, peer_id_of

SEED = bytes.fromhex("9d61b19deffd5a60ba844af492ec2cc44449c5697b326919703bac031cae7f60")
PUBLIC_KEY = bytes.fromhex("d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a")
SIGNATURE_OF_NOTHING = bytes.fromhex(
    "e5564300c360ac729086e2cc806e828a84877f1eb8e5d974d873e065224901555fb8821590a33bacc61e39701cf9b46bd25bf5f0595bbe24"
    "655141438e7a100b"
)


def test_the_published_vector() -> None:
    identity = Identity.from_seed(SEED)
    assert identity.public_key == PUBLIC_KEY
    assert identity.sign(b"") == SIGNATURE_OF_NOTHING
    assert Identity.verify(PUBLIC_KEY, b"", SIGNATURE_OF_NOTHING) is True
    assert identity.export_seed() == SEED


def test_peer_id_is_the_digest_of_the_public_key() -> None:
    assert Identity.from_seed(SEED).peer_id == hashlib.sha256(PUBLIC_KEY).hexdigest() == peer_id_of(PUBLIC_KEY)
    with pytest.raises(ValueError, match="32 bytes, not 31"):
        peer_id_of(PUBLIC_KEY[:-1])


def test_created_ones_differ() -> None:
    made = {Identity.create().peer_id for _ in range(20)}
    assert len(made) == 20


@pytest.mark.parametrize("kind", [bytes, bytearray, memoryview])
def test_seeds_of_both_lengths(kind: Any) -> None:
    assert Identity.from_seed(kind(SEED)) == Identity.from_seed(kind(SEED + PUBLIC_KEY))


@pytest.mark.parametrize("length", [0, 31, 33, 63, 65])
def test_other_lengths_are_refused_without_showing_the_key(length: int) -> None:
    with pytest.raises(ValueError, match=f"32 or 64 bytes, not {length}$"):
        Identity.from_seed(bytes(length))


def test_a_public_half_of_another_key_is_refused() -> None:
    with pytest.raises(ValueError, match="not the public key of the first") as caught:
        Identity.from_seed(SEED + bytes(32))
    assert SEED.hex() not in str(caught.value)


@pytest.mark.parametrize("seed", ["0" * 32, None, 32])
def test_what_is_not_bytes_is_refused(seed: Any) -> None:
    with pytest.raises(TypeError):
        Identity.from_seed(seed)


def test_identities_are_made_by_the_class_methods() -> None:
    with pytest.raises(TypeError, match="create"):
        Identity(SEED)  # type: ignore[arg-type]
    with pytest.raises(ValueError, match="32 bytes"):
        _core.SigningKey(b"short")


@given(message=st.binary(max_size=200), seed=st.binary(min_size=32, max_size=32), place=st.integers(0, 63))
def test_a_signature_is_good_for_its_key_and_message_only(message: bytes, seed: bytes, place: int) -> None:
    identity = Identity.from_seed(seed)
    signature = identity.sign(message)
    assert Identity.verify(identity.public_key, message, signature)
    assert not Identity.verify(identity.public_key, message + b"\0", signature)
    assert not Identity.verify(PUBLIC_KEY, message, signature)
    changed = bytearray(signature)
    changed[place] ^= 1
    assert not Identity.verify(identity.public_key, message, changed)


def test_wrong_sizes_do_not_verify_and_do_not_raise() -> None:
    assert not Identity.verify(PUBLIC_KEY[:-1], b"", SIGNATURE_OF_NOTHING)
    assert not Identity.verify(PUBLIC_KEY, b"", SIGNATURE_OF_NOTHING + b"\0")
    assert not Identity.verify(b"", b"", b"")
    with pytest.raises(TypeError):
        Identity.verify(PUBLIC_KEY, "text", SIGNATURE_OF_NOTHING)  # type: ignore[arg-type]


def test_a_key_that_would_sign_everything_does_not_verify() -> None:
    neutral = b"\1" + bytes(31)
    assert not Identity.verify(neutral, b"any message", neutral + bytes(32))


def test_nothing_shows_the_private_key(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG)
    identity = Identity.from_seed(SEED)
    identity.sign(b"message")
    assert repr(identity) == f"<Identity peer_id={identity.peer_id}>"
    for text in (repr(identity), str(identity), f"{identity}", repr(identity._key), caplog.text):
        assert SEED.hex() not in text
        assert repr(SEED) not in text
    assert not hasattr(identity, "__dict__")


@pytest.mark.parametrize("protocol", range(pickle.HIGHEST_PROTOCOL + 1))
def test_pickling_is_refused(protocol: int) -> None:
    with pytest.raises(TypeError, match="private key"):
        pickle.dumps(Identity.from_seed(SEED), protocol)
    with pytest.raises(TypeError):
        pickle.dumps(Identity.from_seed(SEED)._key, protocol)


def test_copies_are_the_identity_itself() -> None:
    identity = Identity.create()
    assert copy.copy(identity) is identity
    assert copy.deepcopy([identity])[0] is identity


def test_equality_and_hash_are_those_of_the_public_key() -> None:
    one, same, other = Identity.from_seed(SEED), Identity.from_seed(SEED), Identity.create()
    assert one == same != other
    assert {one, same, other} == {one, other}
    assert one != PUBLIC_KEY


def test_attributes_cannot_be_changed() -> None:
    identity = Identity.create()
    for name in ("public_key", "peer_id", "anything"):
        with pytest.raises(AttributeError):
            setattr(identity, name, b"")


def test_it_can_be_referred_to_weakly_and_derived_from() -> None:
    class Node(Identity):
        """With an attribute of its own."""

    node = Node.from_seed(SEED)
    node.name = "node"  # type: ignore[attr-defined]
    assert type(node) is Node
    assert node == Identity.from_seed(SEED)
    reference = weakref.ref(node)
    del node
    gc.collect()
    assert reference() is None


def test_threads_share_one() -> None:
    identity = Identity.create()
    wrong: list[int] = []

    def work(number: int) -> None:
        for turn in range(50):
            message = b"%d %d" % (number, turn)
            if not Identity.verify(identity.public_key, message, identity.sign(message)):
                wrong.append(turn)

    threads = [threading.Thread(target=work, args=(number,)) for number in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert wrong == []
