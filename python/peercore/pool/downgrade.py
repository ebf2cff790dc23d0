"""The rule for a redirect from https to http, which would send the body and the keys in clear."""

from __future__ import annotations

from peercore.base.url import parse_url
from peercore.pool.error_import import import_errors

_HTTP_PORT = 80


async def check_downgrade(secure_origin: str, plain_origin: str) -> None:
    """Raise InsecureRedirect unless both origins name the same server. The request then stays at `secure_origin`.

    A server behind a TLS proxy often names itself with ``http://``. Another port may be another service.
    """
    secure = parse_url(secure_origin)
    plain = parse_url(plain_origin)
    if plain.host != secure.host or plain.port not in (_HTTP_PORT, secure.port):
        text = f"refused a redirect from {secure_origin} to {plain_origin}; have the server redirect to https"
        raise (await import_errors()).InsecureRedirect(text, plain_origin)
