"""The hand-written outbox with the usual libraries, and with the fastest ones that a Python program can use."""

from __future__ import annotations

import json
import ssl
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

lazy import aiohttp
lazy import orjson
lazy from opentelemetry import propagate, trace
lazy from pyreqwest.client import ClientBuilder

from benchmarks.webhooks.handwritten import HandwrittenOutbox

Sign = Callable[[bytes], dict[str, str]]


class AiohttpOutbox(HandwrittenOutbox):
    """Uses `json` and aiohttp."""

    def __init__(self, path: Path, urls: Mapping[str, str], tls: ssl.SSLContext | None) -> None:
        self._session = aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0, ssl=tls or True))
        super().__init__(path, urls)

    def _encode(self, payload: Any) -> bytes:
        return json.dumps(payload).encode()

    async def _post(self, recipient: str, url: str, body: bytes, headers: dict[str, str]) -> None:
        async with self._session.post(url, data=body, headers=headers, raise_for_status=True) as response:
            await response.read()

    async def _close_client(self) -> None:
        await self._session.close()


class FunctionOutbox(HandwrittenOutbox):
    """Uses `json`, and sends nothing. It only parses each payload, as a worker does for its `send` function."""

    def _encode(self, payload: Any) -> bytes:
        return json.dumps(payload).encode()

    async def _post(self, recipient: str, url: str, body: bytes, headers: dict[str, str]) -> None:
        json.loads(body)

    async def _close_client(self) -> None:
        """Do nothing, since there is no client."""


class FastestOutbox(HandwrittenOutbox):
    """Uses orjson and pyreqwest. `sign` returns further headers for a body."""

    def __init__(self, path: Path, urls: Mapping[str, str], sign: Sign | None) -> None:
        self._sign = sign
        self._client = ClientBuilder().no_proxy().error_for_status(True).build()
        super().__init__(path, urls)

    def _encode(self, payload: Any) -> bytes:
        body: bytes = orjson.dumps(payload)
        return body

    async def _post(self, recipient: str, url: str, body: bytes, headers: dict[str, str]) -> None:
        await self._request(url, body, headers)

    def _request(self, url: str, body: bytes, headers: dict[str, str]) -> Awaitable[Any]:
        if self._sign is not None:
            headers |= self._sign(body)
        sending: Awaitable[Any] = self._client.post(url).headers(headers).body_bytes(body).build().send()
        return sending  # reads the whole response

    async def _close_client(self) -> None:
        await self._client.close()


class TracedFastestOutbox(FastestOutbox):
    """Also makes the span that peercore makes, with attributes that are computed once for each recipient."""

    def __init__(self, path: Path, urls: Mapping[str, str], sign: Sign | None) -> None:
        self._tracer = trace.get_tracer(__name__)
        self._attributes = {recipient: _span_attributes(recipient, url) for recipient, url in urls.items()}
        super().__init__(path, urls, sign)

    async def _post(self, recipient: str, url: str, body: bytes, headers: dict[str, str]) -> None:
        span = self._tracer.start_span("POST", kind=trace.SpanKind.CLIENT, attributes=self._attributes[recipient])
        try:
            propagate.inject(headers, trace.set_span_in_context(span))
            response = await self._request(url, body, headers)
            span.set_attribute("http.response.status_code", response.status)
        finally:
            span.end()


def _span_attributes(recipient: str, url: str) -> dict[str, str | int]:
    parts = urlsplit(url)
    return {
        "http.request.method": "POST",
        "peer.service": recipient,
        "server.address": str(parts.hostname),
        "server.port": parts.port or 80,
        "url.full": f"{parts.scheme}://{parts.netloc}/",
    }
