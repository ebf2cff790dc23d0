"""The TLS settings of a peer and of a call, in the form that the native client takes."""

from __future__ import annotations

import functools
import os
import ssl as ssl_module
from typing import Any

_SHA256_BYTES = 32


def client_tls(given: dict[str, Any]) -> dict[str, Any]:
    """Return the TLS keywords of `register_peer` as the native client takes them: digests as bytes."""
    pins = given.get("spki_pins")
    if pins is None:
        return given
    return {**given, "spki_pins": [bytes.fromhex(pin) if isinstance(pin, str) else bytes(pin) for pin in pins]}


@functools.lru_cache(maxsize=16)
def _authorities(context: ssl_module.SSLContext, _stats: tuple[int, ...]) -> tuple[bytes, ...]:
    """Return the certificates that a context trusts. They come out of it slowly, and `_stats` tell of new ones."""
    return tuple(context.get_ca_certs(binary_form=True))


def tls_settings(ssl: Any, defaults: dict[str, Any]) -> dict[str, Any]:
    """Return the native TLS settings for aiohttp's `ssl=`: False, a CA file, a Fingerprint or its bytes, an SSLContext.

    Of an SSLContext its authorities, `verify_mode` and `check_hostname` are taken over; Python does not show the client
    certificate in one: give that as `client_cert=` to `register_peer`. Raises TypeError for anything else.
    """
    if ssl is True or ssl is None:
        return defaults
    if ssl is False:
        return {**defaults, "verify": False}
    if isinstance(ssl, (str, os.PathLike)):
        return {**defaults, "ca_file": os.fsdecode(ssl)}
    if isinstance(ssl, ssl_module.SSLContext):
        return {
            **defaults,
            "verify": ssl.verify_mode is not ssl_module.CERT_NONE,
            "check_hostname": ssl.check_hostname,
            "authorities": _authorities(ssl, tuple(ssl.cert_store_stats().values())),
        }
    fingerprint = ssl if isinstance(ssl, bytes) else getattr(ssl, "fingerprint", None)
    if isinstance(fingerprint, bytes) and len(fingerprint) == _SHA256_BYTES:
        return {**defaults, "verify": False, "fingerprint": fingerprint}  # as in aiohttp: it stands for the chain
    raise TypeError(f"ssl must be a bool, a CA file, an aiohttp Fingerprint or an SSLContext, not {type(ssl).__name__}")
