"""Keys and signatures go both ways between Identity, PyNaCl and `cryptography`."""

from __future__ import annotations

from pathlib import Path

import nacl.exceptions
import nacl.signing
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, rsa, x25519
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
    load_pem_private_key,
)
from signed_entries import PUBLIC_KEY, SEED, SIGNATURE, entry

from peercore.identity import Identity
from peercore.registry.key_manager import signing_identity
from peercore.registry.validator import EntrySignatureValidator

MESSAGE = b"what is signed"


def raw_public(key: Ed25519PrivateKey) -> bytes:
    return key.public_key().public_bytes(Encoding.Raw, PublicFormat.Raw)


def test_the_same_seed_is_the_same_key_everywhere() -> None:
    identity = Identity.create()
    seed = identity.export_seed()
    assert bytes(nacl.signing.SigningKey(seed).verify_key) == identity.public_key
    assert raw_public(Ed25519PrivateKey.from_private_bytes(seed)) == identity.public_key
    assert Identity.from_seed(bytes(nacl.signing.SigningKey(seed))) == identity
    assert Identity.from_seed(Ed25519PrivateKey.from_private_bytes(seed).private_bytes_raw()) == identity


def test_signatures_are_the_same_bytes() -> None:
    identity = Identity.create()
    seed = identity.export_seed()
    signature = identity.sign(MESSAGE)
    assert nacl.signing.SigningKey(seed).sign(MESSAGE).signature == signature
    assert Ed25519PrivateKey.from_private_bytes(seed).sign(MESSAGE) == signature


def test_they_verify_ours() -> None:
    identity = Identity.create()
    signature = identity.sign(MESSAGE)
    assert nacl.signing.VerifyKey(identity.public_key).verify(MESSAGE, signature) == MESSAGE
    Ed25519PublicKey.from_public_bytes(identity.public_key).verify(signature, MESSAGE)
    with pytest.raises(nacl.exceptions.BadSignatureError):
        nacl.signing.VerifyKey(identity.public_key).verify(b"another", signature)


def test_we_verify_theirs() -> None:
    sodium, other = nacl.signing.SigningKey.generate(), Ed25519PrivateKey.generate()
    assert Identity.verify(bytes(sodium.verify_key), MESSAGE, sodium.sign(MESSAGE).signature)
    assert Identity.verify(raw_public(other), MESSAGE, other.sign(MESSAGE))
    assert not Identity.verify(raw_public(other), MESSAGE, sodium.sign(MESSAGE).signature)


def test_files_go_both_ways(tmp_path: Path) -> None:
    identity = Identity.create()
    identity.save(tmp_path / "ours.pem")
    loaded = load_pem_private_key((tmp_path / "ours.pem").read_bytes(), password=None)
    assert isinstance(loaded, Ed25519PrivateKey)
    assert raw_public(loaded) == identity.public_key
    theirs = Ed25519PrivateKey.generate()
    path = tmp_path / "theirs.pem"
    path.touch(0o600)
    path.write_bytes(theirs.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    assert Identity.load(path).public_key == raw_public(theirs)


def test_their_keys_sign_entries() -> None:
    for key in (nacl.signing.SigningKey(SEED), Ed25519PrivateKey.from_private_bytes(SEED)):
        assert signing_identity(key) == Identity.from_seed(SEED)
        signed = EntrySignatureValidator().sign_entry(entry(), key)
        assert (signed.signature, signed.public_key) == (SIGNATURE, PUBLIC_KEY)


ED25519, EC = Ed25519PrivateKey.generate(), ec.generate_private_key(ec.SECP256R1())
RSA = rsa.generate_private_key(65537, 1024)
OTHER_FILES = {
    "encrypted": ED25519.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, BestAvailableEncryption(b"secret")),
    "OpenSSH": ED25519.private_bytes(Encoding.PEM, PrivateFormat.OpenSSH, NoEncryption()),
    "public key": ED25519.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo),
    "a public key": ED25519.public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH),
    "RSA key": RSA.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()),
    "an RSA key": RSA.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption()),
    "EC key": EC.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()),
    "an EC key": EC.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption()),
    "X25519": x25519.X25519PrivateKey.generate().private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption()),
}


@pytest.mark.parametrize("cause", OTHER_FILES)
def test_other_key_files_are_refused_with_the_cause(tmp_path: Path, cause: str) -> None:
    path = tmp_path / "key"
    path.touch(0o600)
    path.write_bytes(OTHER_FILES[cause])
    with pytest.raises(ValueError, match=f"can be read: .*{cause}"):
        Identity.load(path)
