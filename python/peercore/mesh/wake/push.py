"""Sends one Web Push notification, for `waker.py`.

pywebpush encrypts the body (RFC 8291), and a VAPID token authorizes the request (RFC 8292). aiohttp posts it, because
pywebpush's own client follows redirects, which could lead a hub to an origin that its operator has not allowed.
"""

from __future__ import annotations

import ssl

from peercore.base import clock
from peercore.base.extras import needs_extra
from peercore.mesh.wake.subscription import Subscription, base64url

with needs_extra("push", "Web Push"):
    import aiohttp
    from cryptography.hazmat.primitives.asymmetric import ec
    from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
    from py_vapid.jwt import sign
    from pywebpush import WebPusher
    from yarl import URL

_CONTENT = b'{"peercore":"wake"}'
_HEADERS = {
    "TTL": str(7 * 86_400),
    "Urgency": "high",  # or a phone that saves power holds it back
    "Topic": "peercore",  # the pushes that wait for a device, also those of other hubs, become one
    "Content-Encoding": "aes128gcm",
    "Content-Type": "application/octet-stream",
}
# Apple refuses a token without a contact, or with one at localhost, .local or .invalid. It takes example.com.
_CONTACT = "mailto:peercore@example.com"
_TOKEN_LIFE_S = 12 * 3600  # half of what RFC 8292 allows, so that either clock may be wrong
_TIMEOUT_S = 30.0


def public_key_of(signing_key: bytes) -> str:
    """Return the text that a browser takes as `applicationServerKey`."""
    return base64url(_load(signing_key).public_key().public_bytes(Encoding.X962, PublicFormat.UncompressedPoint))


def checked(subscription: Subscription) -> Subscription:
    """Return a subscription for which a push can be encrypted. Raises ValueError."""
    try:
        ec.EllipticCurvePublicKey.from_encoded_point(ec.SECP256R1(), subscription.p256dh)
    except ValueError:
        raise ValueError("a subscription's p256dh must be a point of the curve P-256") from None
    return subscription


async def post(subscription: Subscription, tls: ssl.SSLContext) -> tuple[int, str | None]:
    """Return the service's status and its Retry-After. Raises ConnectionError, which has no secret in it."""
    url = URL(subscription.origin + subscription.path, encoded=True)
    keys = {"p256dh": base64url(subscription.p256dh), "auth": base64url(subscription.auth)}
    body = WebPusher({"endpoint": str(url), "keys": keys}).encode(_CONTENT)["body"]

    claims = {"aud": subscription.origin, "exp": int(clock.wall()) + _TOKEN_LIFE_S, "sub": _CONTACT}
    token = sign(claims, _load(subscription.signing_key))
    headers = _HEADERS | {"Authorization": f"vapid t={token}, k={public_key_of(subscription.signing_key)}"}
    try:
        async with (
            aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(_TIMEOUT_S)) as session,
            session.post(url, data=body, headers=headers, allow_redirects=False, ssl=tls) as response,
        ):
            return response.status, response.headers.get("Retry-After")
    except TimeoutError:
        reason = f"no response within {_TIMEOUT_S:g} s"
    except (aiohttp.ClientError, OSError, ValueError) as error:  # most of them quote the URL
        reason = str(error) if isinstance(error, aiohttp.ClientConnectorError) else type(error).__name__
    # This is raised outside the handlers, so that the original error is not attached as its context.
    raise ConnectionError(reason)


def _load(signing_key: bytes) -> ec.EllipticCurvePrivateKey:
    return ec.derive_private_key(int.from_bytes(signing_key, "big"), ec.SECP256R1())
