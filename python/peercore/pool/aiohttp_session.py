"""What only aiohttp can do (proxies, cookies, auth helpers, trace contexts) goes through an aiohttp session.

As everything did in v1.2, with this pool's breaker, retries and statistics around it (contract section 4), and with
the peer's own settings. The session lives as long as the attempt: these options are rare, and a kept one would belong
to one event loop.
"""

from __future__ import annotations

import asyncio
import ssl
import time
from typing import TYPE_CHECKING, Any

from peercore.pool.call import OWN
from peercore.pool.error_import import import_errors
from peercore.url import parse_url

if TYPE_CHECKING:
    from peercore.pool.call import Call
    from peercore.pool.peer import Peer


class AiohttpExchange:
    """A finished attempt through aiohttp, in the shape of `_core.HttpExchange`. Its whole body is there."""

    complete = True

    def __init__(self) -> None:
        self.status = 0
        self.reason = ""
        self.headers: list[tuple[str, str]] = []
        self.content_type = ""
        self.elapsed = 0.0
        self.sent = True
        self._body = b""
        self._error: Exception | None = None

    @property
    def failed(self) -> bool:
        """Whether `raise_for_failure` would raise."""
        return self._error is not None

    def raise_for_failure(self) -> None:
        """Raise what the attempt failed with."""
        if self._error is not None:
            raise self._error

    def take(self) -> bytes:
        """Return the body, the first time."""
        body, self._body = self._body, b""
        return body

    def cancel(self) -> None:
        """Nothing: the connection is closed already."""

    async def send(self, peer: Peer, call: Call, total: float | None) -> None:
        """Make the attempt, within `total` seconds. Its failure is kept, as any.

        Raises TypeError without aiohttp; ValueError for a peer whose keys are pinned, which aiohttp cannot check, and
        for certificates that cannot be read."""
        aiohttp = await _aiohttp(call)
        tls = peer.tls_for(call)
        if tls.get("spki_pins"):
            names = ", ".join(sorted(call.foreign))
            raise ValueError(f"request() option {names} needs aiohttp, which cannot check the peer's spki_pins")
        options: dict[str, Any] = {name: value for name, value in call.given.items() if name not in OWN}
        options["timeout"] = aiohttp.ClientTimeout(total=total, connect=call.timeouts.connect)
        options["allow_redirects"] = call.follow
        if isinstance(call.ssl, ssl.SSLContext):
            options["ssl"] = call.ssl
        elif tls:
            options["ssl"] = await asyncio.to_thread(_ssl_context, tls)  # which reads files
        url, socket_path = _address(peer.config.base_url, call.path)
        if socket_path:
            connector = aiohttp.UnixConnector(socket_path)
        else:
            fingerprint = tls.get("fingerprint")
            connector = aiohttp.TCPConnector(ssl=aiohttp.Fingerprint(fingerprint) if fingerprint else True)
        began = time.monotonic()
        try:
            async with (
                aiohttp.ClientSession(connector=connector) as session,
                session.request(call.method, url, **options) as answer,
            ):
                self.status, self.reason = answer.status, answer.reason or ""
                self.headers = [(str(name), value) for name, value in answer.headers.items()]
                self.content_type = answer.headers.get("Content-Type", "")
                self._body = await _read(answer, peer.options.max_answer_bytes)
        except (aiohttp.ClientError, asyncio.TimeoutError, OSError) as error:
            self._error, errors = error, await import_errors()
            connecting = isinstance(error, (aiohttp.ClientConnectorError, errors.ConnectionTimeoutError))
            self.sent = call.follow or not connecting  # it may have been led to whom it could not connect to
        self.elapsed = time.monotonic() - began


async def _aiohttp(call: Call) -> Any:
    await import_errors()
    try:
        import aiohttp
    except ImportError:
        names = ", ".join(sorted(call.foreign))
        raise TypeError(f"request() option {names} needs aiohttp, which is not installed") from None
    return aiohttp


async def _read(answer: Any, most: int) -> bytes:
    """Return the body, decoded. Raises AnswerTooLarge once it has more than `most` bytes."""
    body = bytearray()
    async for part in answer.content.iter_any():
        body += part
        if len(body) > most:
            raise (await import_errors()).AnswerTooLarge(f"the answer has more than {most} bytes")
    return bytes(body)


def _address(base_url: str, path: str) -> tuple[str, str]:
    """Return the URL as aiohttp takes it, and the path of the Unix socket, "" for a peer that is not on one."""
    url = base_url + (path if path.startswith("/") else f"/{path}")
    parts = parse_url(url)
    if not parts.unix_path:
        return url, ""
    return f"http://{parts.userinfo}{'@' if parts.userinfo else ''}localhost{parts.rest}", parts.unix_path


def _ssl_context(tls: dict[str, Any]) -> ssl.SSLContext:
    """Return a context with a peer's TLS settings, as the native client has them."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    try:
        if not tls.get("verify", True):
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        elif tls.get("ca_file"):
            context.load_verify_locations(tls["ca_file"])
        else:
            context.load_default_certs()
        if tls.get("client_cert"):  # without a pass phrase, Python would ask for one on the terminal
            context.load_cert_chain(tls["client_cert"], tls.get("client_key"), password="")
    except OSError as error:
        files = ", ".join(str(tls[name]) for name in ("ca_file", "client_cert", "client_key") if tls.get(name))
        raise ValueError(f"certificates of the peer ({files}): {error}") from error
    return context
