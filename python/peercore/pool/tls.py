"""Translates TLS options into the settings dict of the native client.

`client_tls` reads the options of `register_peer`, and `tls_settings` applies a request's ``ssl=`` on top. A connection
is reused only for equal settings, so the dict also has values that change when a certificate file or a context does.

The native client usually does TLS itself. If the caller passes a Python `SSLContext`, the client instead runs each
connection's bytes through a `ContextConnection`.
"""

from __future__ import annotations

import asyncio
import functools
import os
import ssl as ssl_module
import threading
import weakref
from collections.abc import Hashable
from contextlib import suppress
from typing import Any

from peercore import _core
from peercore.base.paths import user_path

_SHA256_BYTES = 32
_RECORD_BYTES = 1 << 14  # the most plaintext that one TLS record holds
_FILES = ("ca_file", "client_cert", "client_key")

_loaded: weakref.WeakKeyDictionary[ssl_module.SSLContext, tuple[str, Hashable]] = weakref.WeakKeyDictionary()
"""The contexts that a peer's `client_cert` was loaded into, with that file's path and version."""
_loading = threading.Lock()


def client_tls(given: dict[str, Any]) -> dict[str, Any]:
    """Return the TLS keywords of `register_peer` as the native client takes them. None stands for the default.

    The result shares nothing mutable with `given`, and differs from an earlier one if a file has changed since.
    """
    tls = {name: value for name, value in given.items() if value is not None}
    tls |= {name: user_path(name, tls[name]) for name in _FILES if name in tls}
    tls |= {f"{name}_version": file_version(tls[name]) for name in _FILES if name in tls}
    if "spki_pins" in tls:
        pins = tls["spki_pins"]
        pins = [pins] if pins and isinstance(pins, (str, bytes)) else pins
        tls["spki_pins"] = tuple(bytes.fromhex(pin) if isinstance(pin, str) else bytes(pin) for pin in pins)
    return tls


def file_version(path: str) -> Hashable:
    """Return a value that changes when the file is rewritten or replaced."""
    try:
        found = os.stat(path)
    except OSError, ValueError:  # the first request reports it
        return None
    return found.st_ino, found.st_size, found.st_mtime_ns, found.st_ctime_ns


def tls_settings(ssl: Any, defaults: dict[str, Any]) -> dict[str, Any]:
    """Return the native TLS settings for aiohttp's `ssl=`: False, a CA file, a Fingerprint or its bytes, an SSLContext.

    It replaces the peer's `verify` and `ca_file`. The peer's `spki_pins` and `client_cert` still apply.

    Raises
    ------
    TypeError
        For any other value.
    ValueError
        If the peer's `client_cert` cannot be loaded into the SSLContext, or another peer's was.
    """
    if ssl is True or ssl is None:
        return defaults
    if ssl is False:
        return {**defaults, "verify": False}
    if isinstance(ssl, (str, os.PathLike)):
        path = os.fsdecode(ssl)  # this runs for every call, so other paths are not examined
        return {**defaults, "verify": True, "ca_file": user_path("ssl", path) if path[:1] == "~" else path}
    if isinstance(ssl, ssl_module.SSLContext):
        _load_client_cert(ssl, defaults)
        pins = defaults.get("spki_pins", ())
        return {"context": ssl, "restrictions": _restrictions(ssl), "spki_pins": pins}
    fingerprint = ssl if isinstance(ssl, bytes) else getattr(ssl, "fingerprint", None)
    if isinstance(fingerprint, bytes) and len(fingerprint) == _SHA256_BYTES:
        return {**defaults, "verify": False, "fingerprint": fingerprint}  # replaces the CA check, as in aiohttp
    raise TypeError(f"ssl must be a bool, a CA file, an aiohttp Fingerprint or an SSLContext, not {type(ssl).__name__}")


def _load_client_cert(context: ssl_module.SSLContext, tls: dict[str, Any]) -> None:
    """Load a peer's certificate into the context, as urllib3 does: Python can neither copy a context nor unload it."""
    certificate = tls.get("client_cert", "")
    key = tls.get("client_key")
    version = tls.get("client_cert_version")
    with _loading:
        loaded, loaded_version = _loaded.get(context, ("", None))
        if loaded == certificate and version in (loaded_version, None):
            return
        if loaded and loaded != certificate:
            raise ValueError(f"this SSLContext holds another peer's client_cert {loaded!r}: use one context per peer")
        try:
            context.load_cert_chain(certificate, key or None, password="")  # avoids a prompt on the terminal
        except OSError as error:
            raise ValueError(f"client_cert {certificate!r} cannot be loaded: {error}") from error
        _loaded[context] = certificate, version


def _restrictions(context: ssl_module.SSLContext) -> Hashable:
    """Return a context's verification settings. If they change, earlier connections are not reused."""
    flags = context.verify_flags
    revocation_lists = 0
    if int(flags) & int(ssl_module.VERIFY_CRL_CHECK_LEAF):  # the enum's own operator is slow
        with suppress(NotImplementedError):  # the contexts of the truststore package lack this method
            revocation_lists = context.cert_store_stats()["crl"]
    versions = (context.minimum_version, context.maximum_version, context.options)
    return context.verify_mode, context.check_hostname, flags, revocation_lists, versions


def raise_soon(interrupt: BaseException) -> None:
    """Re-raise on the event loop an exception, such as KeyboardInterrupt, that interrupted a `ContextConnection`."""

    def throw() -> None:
        raise interrupt

    asyncio.get_running_loop().call_soon(throw)


class ContextConnection:
    """One connection's TLS, done by the SSLContext in `settings`. The native client moves the bytes."""

    def __init__(self, settings: dict[str, Any], server_name: str) -> None:
        self._pins = settings["spki_pins"]
        self._incoming = ssl_module.MemoryBIO()
        self._outgoing = ssl_module.MemoryBIO()
        context: ssl_module.SSLContext = settings["context"]
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname=server_name)
        self._state = "handshake"

    def __call__(self, received: bytes, to_send: bytes) -> tuple[bytes, bytes, str, str]:
        """Take ciphertext that was received, or plaintext to send.

        Returns
        -------
        tuple
            Plaintext received; ciphertext to send; the state (handshake, open, closed, untrusted or failed); and the
            reason for the last two.
        """
        plaintext: list[bytes] = []
        reason = ""
        try:
            self._incoming.write(received)
            if to_send:
                self._tls.write(to_send)
            else:
                with suppress(ssl_module.SSLWantReadError):
                    self._read(plaintext)
        except ssl_module.SSLCertVerificationError as error:
            why = getattr(error, "verify_message", None) or error.args[-1]
            self._state = "untrusted"
            reason = f"the certificate is not trusted: {why}"
        except ssl_module.SSLError as error:
            self._state = "failed"
            reason = str(error)
        return b"".join(plaintext), self._outgoing.read(), self._state, reason

    def _read(self, plaintext: list[bytes]) -> None:
        """Continue the handshake, and append decrypted data to `plaintext`.

        This normally ends with SSLWantReadError when the input runs out. It returns only if the peer has closed TLS.
        """
        if self._state == "handshake":
            self._tls.do_handshake()
            if self._pins and not any(_core.public_key_digest(each) in self._pins for each in self._proven_chain()):
                raise ssl_module.SSLCertVerificationError("its public key is not one of spki_pins")
            self._state = "open"
        plaintext.extend(iter(functools.partial(self._tls.read, _RECORD_BYTES), b""))
        self._state = "closed"

    def _proven_chain(self) -> list[bytes]:
        """Return the verified chain in DER. Without verification only the server's own certificate proves anything."""
        if self._tls.context.verify_mode == ssl_module.CERT_NONE:
            return [self._tls.getpeercert(binary_form=True) or b""]
        return self._tls.get_verified_chain()
