"""Passes a request's `Body` to aiohttp.

Given the caller's own ``data=``, aiohttp would read a file without regard to other uploads and then close it, and would
reject an iterable that the native client accepts. This module imports aiohttp, so import it only when it is needed.
"""

from __future__ import annotations

from collections.abc import AsyncIterable
from typing import Any

from aiohttp import BytesPayload, Payload

from peercore.pool.body import Body


def payload_of(body: Body, given: Any) -> Any:
    """Return aiohttp's ``data=`` for a body that was made from the caller's ``data=given``, or from ``json=``."""
    is_empty = body.length == 0 and not given  # aiohttp then ignores ``compress=``
    if is_empty or isinstance(given, AsyncIterable):
        return given
    if body.aiohttp_payload is not None:
        return body.aiohttp_payload
    if body.pieces is None:
        return BytesPayload(body.data, content_type=body.content_type)
    return _StreamedPayload(body, body.pieces)


class _StreamedPayload(Payload):
    """A file or an iterable. aiohttp writes it again after a redirect, unless it is `consumed`.

    A middleware may read the whole body, for example to sign it. Those same bytes are then sent.
    """

    def __init__(self, body: Body, pieces: AsyncIterable[bytes]) -> None:
        super().__init__(pieces, content_type=body.content_type)
        self._body = body
        self._pieces = pieces
        self._whole: bytes | None = None

    @property
    def size(self) -> int | None:
        return self._body.length

    @property
    def consumed(self) -> bool:
        return self._whole is None and self._body.consumed

    async def write(self, writer: Any) -> None:
        await self.write_with_length(writer, None)

    async def write_with_length(self, writer: Any, content_length: int | None) -> None:
        """Write the body up to its announced length. The caller may announce only a part, and a file may have grown."""
        length = self._body.length if content_length is None else content_length
        if self._whole is not None:
            await writer.write(self._whole[:length])
            return
        sent = 0
        async for piece in self._pieces:
            await writer.write(piece if length is None else piece[: length - sent])
            sent += len(piece)
            if length is not None and sent >= length:
                return
        if length is not None and sent < length:
            raise ValueError(f"the body has {sent} bytes, not the {length} that were announced")

    async def as_bytes(self, encoding: str = "utf-8", errors: str = "strict") -> bytes:
        if self._whole is None:
            self._whole = b"".join([piece async for piece in self._pieces])
        return self._whole

    def decode(self, encoding: str = "utf-8", errors: str = "strict") -> str:
        if self._whole is None:
            if not self._body.files:
                raise TypeError("an iterable body cannot be read synchronously: call as_bytes() first")
            (file,) = self._body.files
            data, _ = file.read_at(file.tell(), -1)
            self._whole = data.encode() if isinstance(data, str) else data
        return self._whole.decode(encoding, errors)
