"""Parses and validates Web Push subscriptions, and the origins to which a hub may post.

A subscription makes a hub send a request to a URL that another member has chosen. To prevent request forgery, the hub
compares the URL's origin with its `push_origins`, so both are parsed strictly and normalized here. `sleeper.py` and
`waker.py` share this module, which needs no optional dependency.
"""

from __future__ import annotations

import base64
import hmac
import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field

from peercore.base.url import parse_url, without_credentials
from peercore.identity import Identity

REQUEST_TYPE = "peercore.mesh.wake.1"
SECTION = "wake"
"""The section of a hub's record that lists its allowed origins."""
MAX_ORIGINS = 32
_MAX_URL_LENGTH = 4096
_MAX_ORIGIN_LENGTH = 200
_PORTS = {"https": 443, "http": 80}
# Narrower than RFC 3986, so that no two parsers can disagree about the host: no user, backslash or fragment.
_URL = re.compile(r"(?ai)https?://(?:[a-z0-9_.-]+|\[[0-9a-f:.]+\])(?::[1-9]\d*)?(?:/[!\"$-\[\]-~]*)?")
_CURVE_ORDER = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551  # the order of P-256


@dataclass(frozen=True)
class Subscription:
    """All that a push needs. Only `origin` is no secret.

    Attributes
    ----------
    origin, path
        The endpoint: scheme, host and port in their normal form (RFC 6454), and the rest as it was given.
    p256dh, auth
        The keys that a push is encrypted for (RFC 8291).
    signing_key
        The private key to which the subscription is bound (RFC 8292).
    """

    origin: str
    path: str = field(repr=False)
    p256dh: bytes = field(repr=False)
    auth: bytes = field(repr=False)
    signing_key: bytes = field(repr=False)

    @classmethod
    def from_browser(cls, given: object, identity: Identity) -> Subscription:
        """Read what `PushSubscription.toJSON()` makes. Raises TypeError and ValueError, which quote none of it."""
        expected = 'wake must be a Web Push subscription dict: {"endpoint": URL, "keys": {"p256dh": …, "auth": …}}'
        match given:
            case {"endpoint": str(endpoint), "keys": {"p256dh": str(p256dh), "auth": str(auth)}}:
                return cls.read([endpoint, _decode("p256dh", p256dh), _decode("auth", auth), signing_key_of(identity)])
        if isinstance(given, Mapping):
            raise ValueError(expected)
        raise TypeError(f"{expected}, not {type(given).__name__}")

    @classmethod
    def read(cls, fields: object) -> Subscription:
        """Parse the untrusted list that the method `fields` produces. Raises ValueError."""
        match fields:
            case [str(endpoint), bytes(p256dh), bytes(auth), bytes(key), *_]:
                if (parts := _split(endpoint)) is None:
                    raise ValueError(
                        "a subscription's endpoint must be https://HOST[:PORT]/PATH or http://…, of at most "
                        f"{_MAX_URL_LENGTH} ASCII characters, without a user, a space, a backslash or a fragment"
                    )
                for name, value, size in (("p256dh", p256dh, 65), ("auth", auth, 16), ("signing key", key, 32)):
                    if len(value) != size:
                        raise ValueError(f"a subscription's {name} must have {size} bytes, not {len(value)}")
                if not 0 < int.from_bytes(key, "big") < _CURVE_ORDER:
                    raise ValueError("a subscription's signing key must be a private key of the curve P-256")
                return cls(*parts, p256dh, auth, key)
        raise ValueError("a subscription must be an endpoint and three keys")

    def fields(self) -> list[object]:
        """Return the form in which it is sent and stored."""
        return [self.origin + self.path, self.p256dh, self.auth, self.signing_key]


def signing_key_of(identity: Identity) -> bytes:
    """Return a member's private P-256 key. It follows from the member's own key, which it does not reveal."""
    number = int.from_bytes(hmac.digest(identity.export_seed(), b"peercore push key 1", "sha512"), "big")
    return (number % (_CURVE_ORDER - 1) + 1).to_bytes(32, "big")


def read_origins(given: str | Iterable[str] | None) -> list[str]:
    """Return the normal forms of `push_origins`. Raises TypeError and ValueError."""
    if given is not None and not isinstance(given, Iterable):
        raise TypeError(f"push_origins must be a list of strings, not {type(given).__name__}")
    if isinstance(given, str):
        given = [given]
    origins = list(dict.fromkeys(map(read_origin, given or ())))
    if len(origins) > MAX_ORIGINS:
        raise ValueError(f"push_origins has {len(origins)} origins, and the limit is {MAX_ORIGINS}")
    return origins


def read_origin(text: object) -> str:
    """Return the normal form of an origin. Raises TypeError and ValueError."""
    if not isinstance(text, str):
        raise TypeError(f"an origin in push_origins must be a str, not {type(text).__name__}")
    if (parts := _split(text)) is None or parts[1] not in ("", "/"):
        # Hide all that follows the host, since the user may have passed a whole secret endpoint.
        shown = re.sub(r"(?s)(?<=[^/:])([/?#]).+", r"\1…", without_credentials(text))
        raise ValueError(
            f'expected an origin such as "https://ntfy.example:8443", without a user, path or "*", not {shown!r:.100}'
        )
    return parts[0]


def base64url(data: bytes) -> str:
    """Return the text in which Web Push writes keys."""
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def _decode(name: str, text: str) -> bytes:
    unpadded = text.rstrip("=")
    padding = "=" * (-len(unpadded) % 4)
    try:
        return base64.b64decode(unpadded + padding, b"-_", validate=True)
    except ValueError:
        raise ValueError(f"a subscription's {name} must be in base64url") from None


def _split(text: str) -> tuple[str, str] | None:
    """Return a URL's origin and the rest; None if it is malformed."""
    with suppress(ValueError):
        if len(text) <= _MAX_URL_LENGTH and _URL.fullmatch(text):
            url = parse_url(text)
            host = f"[{url.host}]" if ":" in url.host else url.host
            port = "" if url.port == _PORTS[url.scheme] else f":{url.port}"
            origin = f"{url.scheme}://{host}{port}"
            return (origin, url.rest) if len(origin) <= _MAX_ORIGIN_LENGTH else None
    return None
