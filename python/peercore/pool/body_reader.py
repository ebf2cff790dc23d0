"""The body of an open response as a stream, with the reading methods of aiohttp's `StreamReader`."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncIterator, Awaitable, Callable

MAX_LINE_BYTES = 64 << 20
"""A line is held in memory, and the peer decides where it ends."""


class BodyReader:
    """Reads a body by size, by line or as it arrives. A read that is cancelled loses nothing.

    Every method raises what the request fails with meanwhile. Iterating over it yields lines.
    """

    def __init__(self, next_part: Callable[[], Awaitable[bytes]]) -> None:
        self._next_part = next_part
        self._buffer = bytearray()
        self._ended = False

    def at_eof(self) -> bool:
        """Return whether a read has reached the end of the body."""
        return self._ended and not self._buffer

    async def readany(self) -> bytes:
        """Return what has arrived, waiting if nothing has; b"" at the end."""
        if self._buffer:
            return self._take(len(self._buffer))
        part = await self._next_part()
        self._ended = not part
        return part

    async def readchunk(self) -> tuple[bytes, bool]:
        """Return `readany` and False: the borders of HTTP chunks are not kept."""
        return await self.readany(), False

    async def read(self, n: int = -1) -> bytes:
        """Return at most `n` bytes as soon as there is one, or all the rest for a negative `n`; b"" at the end."""
        await self._fill(sys.maxsize if n < 0 else min(n, 1))
        return self._take(len(self._buffer) if n < 0 else n)

    async def readexactly(self, n: int) -> bytes:
        """Return `n` bytes. Raises asyncio.IncompleteReadError when the body ends before."""
        if not await self._fill(n):
            raise asyncio.IncompleteReadError(self._take(n), n)
        return self._take(n)

    async def readuntil(self, separator: bytes = b"\n") -> bytes:
        """Return all up to and including `separator`, or the rest. Raises ValueError beyond 64 MiB."""
        searched = 0
        while (at := self._buffer.find(separator, searched)) < 0:
            size = len(self._buffer)
            if size > MAX_LINE_BYTES:
                raise ValueError(f"no {separator!r} in {MAX_LINE_BYTES} bytes of the body: use iter_chunked()")
            if not await self._fill(size + 1):
                return self._take(size)
            searched = max(0, size - len(separator) + 1)
        return self._take(at + len(separator))

    async def readline(self) -> bytes:
        """Return the next line with its line break."""
        return await self.readuntil()

    def __aiter__(self) -> AsyncIterator[bytes]:
        return _until_empty(self.readline)

    def iter_any(self) -> AsyncIterator[bytes]:
        """Yield the parts as they arrive."""
        return _until_empty(self.readany)

    def iter_chunked(self, n: int) -> AsyncIterator[bytes]:
        """Yield parts of at most `n` bytes."""
        return _until_empty(lambda: self.read(n))

    async def iter_chunks(self) -> AsyncIterator[tuple[bytes, bool]]:
        """Yield what `readchunk` returns."""
        async for part in self.iter_any():
            yield part, False

    def _peek(self, arrived: bytes, limit: int | None) -> bytes:
        """Buffer the bytes that have `arrived`, and return up to `limit` unread bytes without consuming them."""
        self._buffer += arrived
        return bytes(memoryview(self._buffer)[:limit])

    async def _fill(self, size: int) -> bool:
        while len(self._buffer) < size and not self._ended:
            part = await self._next_part()
            self._buffer += part
            self._ended = not part
        return len(self._buffer) >= size

    def _take(self, size: int) -> bytes:
        taken = bytes(memoryview(self._buffer)[:size])
        del self._buffer[:size]
        return taken


async def _until_empty(read: Callable[[], Awaitable[bytes]]) -> AsyncIterator[bytes]:
    while part := await read():
        yield part
