"""Passes a request's `Body` to aiohttp.

Given the caller's own ``data=``, aiohttp would read a file without regard to other uploads and then close it, and would
reject an iterable that the native client accepts. This module imports aiohttp, so import it only when it is needed.
"""

from __future__ import annotations

from collections.abc import AsyncIterable
from typing import Any

from aiohttp import BytesPayload, Payload

from peercore.pool.body import EMPTY, Body


def payload_of(body: Body, given: Any) -> Any:
    """Return aiohttp's ``data=`` for a body that was made from the caller's ``data=given``, or from ``json=``."""
    if body is EMPTY or isinstance(given, AsyncIterable):
        return given
    if body.pieces is None:
        return BytesPayload(body.data, content_type=body.content_type)
    return _StreamedPayload(body, body.pieces)


class _StreamedPayload(Payload):
    """A streamed body. aiohttp writes it again after a redirect, unless it is `consumed`."""

    def __init__(self, body: Body, pieces: AsyncIterable[bytes]) -> None:
        super().__init__(pieces, headers=dict(body.headers), content_type=body.content_type)
        self._body = body
        self._pieces = pieces

    @property
    def size(self) -> int | None:
        return self._body.length

    @property
    def consumed(self) -> bool:
        return self._body.consumed

    async def write(self, writer: Any) -> None:
        length = self._body.length
        sent = 0
        async for piece in self._pieces:
            await writer.write(piece if length is None else piece[: length - sent])  # a file may have grown
            sent += len(piece)
            if length is not None and sent >= length:
                return
        if length is not None and sent < length:
            raise ValueError(f"the body has {sent} bytes, not the {length} that were announced")

    async def as_bytes(self, encoding: str = "utf-8", errors: str = "strict") -> bytes:
        """Return the whole body, for a middleware that signs it."""
        if self.consumed:
            raise TypeError("the request's body can be read only once")
        return b"".join([piece async for piece in self._pieces])

    def decode(self, encoding: str = "utf-8", errors: str = "strict") -> str:
        raise TypeError("a streamed body cannot be read synchronously: use as_bytes()")
