"""Node identity: an Ed25519 key pair and the peer id derived from its public key.

Nodes have to recognize each other without a certificate authority. A peer id is the hash of a public key, so only the
holder of the private key can prove that the id is its own. The C++ core holds the key and does the cryptography. This
module reads and writes key files, and explains what is wrong with a file that it cannot use.
"""

from __future__ import annotations

import base64
import contextlib
import os
import re
import stat
from typing import Any, NoReturn, Self

from peercore import _core
from peercore.base import text_files
from peercore.base.atomic_file import atomic_write
from peercore.base.logs import get_logger
from peercore.base.paths import user_path

logger = get_logger(__name__)

SEED_BYTES = 32
PUBLIC_KEY_BYTES = 32

_PEM_BEGIN = "-----BEGIN PRIVATE KEY-----"
_PEM_END = "-----END PRIVATE KEY-----"
_PKCS8_HEAD = bytes.fromhex("302e020100300506032b657004220420")
"""The prefix of the seed in PKCS #8 (RFC 8410): version 0, Ed25519, 32 bytes."""
_MAX_FILE_BYTES = 2**20
_PEM_BLOCK = re.compile(f"{_PEM_BEGIN}([^-]*){_PEM_END}")
_MAKE_ONE = "make an Ed25519 key with `openssl genpkey -algorithm ed25519 -out FILE`"
# Regular expressions for files that users may pass by mistake, each with its error message. The first match wins.
_OTHER_CONTENT = {
    "\0": text_files.HAS_NUL,
    "BEGIN ENCRYPTED PRIVATE": "the key is encrypted; remove its password with `openssl pkey -in FILE -out NEW`",
    "BEGIN OPENSSH PRIVATE": "the key is in OpenSSH's format; convert it to PKCS #8 (`load_ssh_private_key` and "
    f"`private_bytes` of the cryptography package), or {_MAKE_ONE}",
    "BEGIN RSA PRIVATE": f"it is an RSA key; {_MAKE_ONE}",
    "BEGIN EC PRIVATE": f"it is an EC key; {_MAKE_ONE}",
    "BEGIN DSA PRIVATE": f"it is a DSA key; {_MAKE_ONE}",
    "BEGIN PRIVATE KEY": f"the key is cut off or damaged before {_PEM_END}; restore the file from a copy",
    r"BEGIN (\w+ )?PUBLIC KEY|^(ssh|ecdsa)-": "it is a public key; name the file of the private key",
    "BEGIN CERTIFICATE": "it is a certificate; name the file of the private key",
}
_OTHER_ALGORITHMS = {
    "06092a864886f70d0101": "RSA",
    "06072a8648ce3d0201": "EC",
    "06032b656e": "X25519",
    "06032b6571": "Ed448",
}
"""The names of unsupported algorithms, by the DER encoding of their object identifier in hex."""


class Identity:
    """An Ed25519 key pair and its peer id. An identity is immutable and thread-safe.

    Make one with `create`, `load`, `load_or_create` or `from_seed`. In the paths that these methods take, a leading
    ``~`` means the home folder. Two identities are equal if their public keys are equal.

    The private key never appears in a `repr` or a log, and pickling an identity raises TypeError. The key is wiped from
    memory when the identity is destroyed.
    """

    __slots__ = ("_key", "_public_key", "_peer_id", "__weakref__")

    def __init__(self, key: _core.SigningKey) -> None:
        """Wrap a native key pair. Applications use the class methods instead."""
        if not isinstance(key, _core.SigningKey):
            raise TypeError("use Identity.create(), .load(path) or .from_seed(seed)")
        self._key = key
        self._public_key = key.public_key
        self._peer_id = peer_id_of(self._public_key)

    @classmethod
    def create(cls) -> Self:
        """Return a new identity, made from the operating system's random numbers.

        Raises
        ------
        RuntimeError
            The operating system provides no random numbers.
        """
        return cls(_core.SigningKey.generate())

    @classmethod
    def from_seed(cls, seed: bytes | bytearray | memoryview) -> Self:
        """Return the identity for a raw private key.

        Parameters
        ----------
        seed
            The 32 bytes of the private key, as PyNaCl's ``bytes(key)`` and cryptography's ``private_bytes_raw()``
            return them. The method also accepts 64 bytes, which are the private key followed by the public key.

        Raises
        ------
        ValueError
            The seed has another length, or its public key does not match its private key.
        """
        raw = memoryview(seed).cast("B")
        if len(raw) not in (SEED_BYTES, SEED_BYTES + PUBLIC_KEY_BYTES):
            raise ValueError(f"an Ed25519 private key has 32 or 64 bytes, not {len(raw)}")
        made = cls(_core.SigningKey(raw[:SEED_BYTES]))
        if len(raw) > SEED_BYTES and bytes(raw[SEED_BYTES:]) != made.public_key:
            raise ValueError("the second half of the private key is not the public key of the first")
        return made

    @classmethod
    def load(cls, path: str | os.PathLike[str]) -> Self:
        """Return the identity in a key file.

        The file holds a PKCS #8 key as PEM or DER. `save` and ``openssl genpkey -algorithm ed25519`` write such files.
        Text and certificates around a PEM key are ignored. Error messages never show the file's content.

        Raises
        ------
        PermissionError
            The file's group or other users have access to the file.
        OSError
            The file cannot be read.
        ValueError
            The file does not hold exactly one unencrypted Ed25519 private key.
        """
        return cls._load(_key_path(path), checks_mode=True)

    @classmethod
    def _load(cls, name: str, *, checks_mode: bool) -> Self:
        descriptor = os.open(name, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)
        try:
            status = os.fstat(descriptor)
            if not stat.S_ISREG(status.st_mode):
                raise ValueError(f"{name} is not a regular file")
            if checks_mode and status.st_mode & (stat.S_IRWXG | stat.S_IRWXO):
                mode = stat.S_IMODE(status.st_mode)
                raise PermissionError(f"{name} is accessible to group or others (mode {mode:04o}): chmod 600 {name}")
            content = os.read(descriptor, _MAX_FILE_BYTES + 1)
        finally:
            os.close(descriptor)
        try:
            return cls.from_seed(_seed_in(content))
        except ValueError as error:
            raise ValueError(f"{name} holds no Ed25519 private key that can be read: {error}") from None

    @classmethod
    def load_or_create(cls, path: str | os.PathLike[str]) -> Self:
        """Return the identity in a key file. If the file does not exist, first create it with a new key.

        A new file gets the mode 0600, and a missing folder is created too. The method logs a warning when it creates
        the file, because a mistyped path would make a key that no peer knows. Processes that call the method at the
        same time all get the same identity.

        Raises
        ------
        OSError, ValueError
            The causes are those of `load` and `save`. A file that cannot be read is never replaced.
        """
        name = _key_path(path)
        if not os.path.lexists(name):
            with contextlib.suppress(FileExistsError):  # if the parent is not a directory, `save` reports it
                os.makedirs(os.path.dirname(name) or os.curdir, 0o700)
            with contextlib.suppress(FileExistsError):  # another process was first
                made = cls.create()
                made.save(name)
                logger.warning("Created the key file %s for the new peer id %s.", os.path.abspath(name), made.peer_id)
        return cls.load(name)

    def save(self, path: str | os.PathLike[str], *, overwrite: bool = False) -> None:
        """Write the private key to a PEM file with the mode 0600. The write is atomic.

        Raises
        ------
        FileExistsError
            The file exists, and `overwrite` is False.
        OSError
            The file cannot be written.
        """
        name = _key_path(path)
        try:
            with atomic_write(name, mode=0o600, overwrite=overwrite) as file:
                file.write(self._as_pem())
        except FileNotFoundError as error:  # it is the folder that is missing
            raise FileNotFoundError(error.errno, error.strerror, os.path.dirname(name) or os.curdir) from None

    def _as_pem(self) -> bytes:
        body = base64.b64encode(_PKCS8_HEAD + self.export_seed()).decode("ascii")
        return f"{_PEM_BEGIN}\n{body}\n{_PEM_END}\n".encode("ascii")

    def export_seed(self) -> bytes:
        """Return the 32 bytes of the private key. Python cannot wipe this copy, so export the key only if you must."""
        return self._key.export_seed()

    @property
    def public_key(self) -> bytes:
        """The 32 bytes of the public key, in the raw form that PyNaCl and cryptography use."""
        return self._public_key

    @property
    def peer_id(self) -> str:
        """The SHA-256 of the public key, as 64 lower-case hexadecimal digits."""
        return self._peer_id

    def sign(self, message: bytes | bytearray | memoryview) -> bytes:
        """Return the Ed25519 signature (RFC 8032) of a bytes-like message. A signature has 64 bytes."""
        return self._key.sign(message)

    @staticmethod
    def verify(public_key: bytes, message: bytes, signature: bytes) -> bool:
        """Return whether `signature` is a valid signature of `message` by the owner of `public_key`.

        The result is False if the key or the signature has the wrong length. It is also False for a key of small order,
        because one signature fits many messages under such a key. The check releases the GIL.

        Raises
        ------
        TypeError
            An argument is not bytes-like.
        """
        return _core.verify_signature(public_key, message, signature)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} peer_id={self._peer_id}>"

    def __eq__(self, other: object) -> bool:
        return self._public_key == other._public_key if isinstance(other, Identity) else NotImplemented

    def __hash__(self) -> int:
        return hash(self._public_key)

    def __copy__(self) -> Self:
        return self

    def __deepcopy__(self, memo: dict[int, Any]) -> Self:
        return self

    def __reduce_ex__(self, protocol: Any) -> NoReturn:
        raise TypeError(
            "an Identity cannot be pickled, because that would expose the private key; use save() or export_seed()"
        )


def peer_id_of(public_key: bytes) -> str:
    """Return the peer id of a public key: SHA-256 of its 32 bytes as hexadecimal text. ValueError for other lengths."""
    raw = bytes(public_key)
    if len(raw) != PUBLIC_KEY_BYTES:
        raise ValueError(f"an Ed25519 public key has 32 bytes, not {len(raw)}")
    return _core.sha256(raw).hex()


def check_peer_id(peer_id: str) -> None:
    """Raise TypeError or ValueError unless this is a peer id."""
    if not isinstance(peer_id, str):
        raise TypeError(f"a node is named by its peer id, such as node.peer_id, not by a {type(peer_id).__name__}")
    _core.Node.check_peer_id(peer_id[:200])  # the error quotes it, and a peer may have sent a huge string


def _key_path(path: str | os.PathLike[str]) -> str:
    text = os.fsdecode(path)
    if "PRIVATE KEY-----" in text:  # it would become the name of a file, and be logged
        raise ValueError("the key file must be a path, but this is the text of a key; save it to a file with mode 0600")
    if not text:
        raise ValueError("the path of the key file is empty")
    return user_path("the key file", text)


def _seed_in(content: bytes) -> bytes:
    """Return the private key in a file's content; raises ValueError with the cause, which quotes none of it."""
    if len(content) > _MAX_FILE_BYTES:
        raise ValueError(f"it is longer than {_MAX_FILE_BYTES} bytes")
    text = content.decode("utf-8-sig", "replace")  # DER is binary, and the text around a PEM block does not matter
    keys = _PEM_BLOCK.findall(text)
    if len(keys) > 1:
        raise ValueError(f"it has {len(keys)} private keys; keep one")
    if not keys and not content.startswith(b"\x30"):  # a DER key begins with the SEQUENCE tag
        causes = (cause for pattern, cause in _OTHER_CONTENT.items() if re.search(pattern, text))
        raise ValueError(next(causes, f"it has no complete block from {_PEM_BEGIN} to {_PEM_END}"))
    try:
        key = base64.b64decode("".join(keys[0].split()), validate=True) if keys else content
    except ValueError:
        raise ValueError("the text between BEGIN and END is not base64; restore the file from a copy") from None
    # RFC 5958 allows attributes and the public key behind the seed, which changes the length and the version.
    # The groups are the length of the SEQUENCE, its content, and the seed within that content.
    found = re.fullmatch(rb"\x30\x81?(.)(\x02\x01[\0\1]%b(.{32}).*)" % re.escape(_PKCS8_HEAD[5:]), key, re.DOTALL)
    if found and found[1][0] == len(found[2]):
        return found[3]
    for oid, algorithm in _OTHER_ALGORITHMS.items():
        if bytes.fromhex(oid) in key[:24]:
            raise ValueError(f"it is an {algorithm} key; {_MAKE_ONE}")
    raise ValueError(f"the key is damaged or of another kind; {_MAKE_ONE}")
