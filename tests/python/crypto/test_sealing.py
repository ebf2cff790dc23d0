"""Sealed boxes and the AEAD, against PyNaCl."""

import pytest
from nacl.public import SealedBox
from nacl.secret import Aead
from nacl.signing import SigningKey

from peercore import Identity, _core
from peercore.sealing import seal, unseal

SIZES = [0, 1, 1000, 3 << 20]
KEY = bytes(range(32))


@pytest.mark.parametrize("size", SIZES)
def test_pynacl_opens_our_boxes_and_we_open_its(size: int) -> None:
    identity, data = Identity.create(), b"x" * size
    theirs = SealedBox(SigningKey(identity.export_seed()).to_curve25519_private_key())
    assert theirs.decrypt(seal(identity.public_key, data)) == data
    assert unseal(identity, theirs.encrypt(data)) == data


def test_a_box_that_is_changed_cut_or_for_another_is_refused() -> None:
    identity = Identity.create()
    box = seal(identity.public_key, b"secret")
    changed = [box[:at] + bytes([box[at] ^ 1]) + box[at + 1 :] for at in range(len(box))]
    for bad in [*changed, *(box[:size] for size in range(len(box))), seal(Identity.create().public_key, b"secret")]:
        with pytest.raises(ValueError, match="damaged, or sealed for another"):
            unseal(identity, bad)


@pytest.mark.parametrize("key", [b"", bytes(31), bytes(32), b"\1" + bytes(31), bytes(33)])
def test_nothing_is_sealed_for_an_invalid_key(key: bytes) -> None:
    with pytest.raises(ValueError, match="not an Ed25519 public key"):
        seal(key, b"secret")


@pytest.mark.parametrize("size", SIZES)
def test_the_aead_is_pynacls(size: int) -> None:
    data = b"x" * size
    assert Aead(KEY).decrypt(_core.aead_encrypt(KEY, b"header", data), b"header") == data
    assert _core.aead_decrypt(KEY, b"header", Aead(KEY).encrypt(data, b"header")) == data


def test_the_aead_binds_key_and_header_and_repeats_no_nonce() -> None:
    message = _core.aead_encrypt(KEY, b"header", b"secret")
    assert message[:24] != _core.aead_encrypt(KEY, b"header", b"secret")[:24]
    for key, header in [(bytes(32), b"header"), (KEY[:31], b"header"), (KEY, b"other")]:
        with pytest.raises(ValueError, match="damaged, or encrypted with another key"):
            _core.aead_decrypt(key, header, message)
