"""The body of an open response as a stream, with the reading methods of aiohttp's `StreamReader`.

Code that was written for aiohttp reads ``response.content`` by size or by line, but the network delivers parts of any
size. `BodyReader` buffers them. `PooledResponse` supplies `next_part`, which returns ``b""`` at the end of the body.
"""

from __future__ import annotations

import asyncio
import io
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
        # Unlike a bytearray, a BytesIO takes and returns a whole bytes object without copying it.
        self._buffer = io.BytesIO()
        self._unread = 0  # the bytes after the buffer's position
        self._ended = False

    def at_eof(self) -> bool:
        """Return whether a read has reached the end of the body."""
        return self._ended and not self._unread

    async def readany(self) -> bytes:
        """Return what has arrived, waiting if nothing has; b"" at the end."""
        if self._unread:
            return self._take(self._unread)
        part = await self._next_part()
        self._ended = not part
        return part

    async def readchunk(self) -> tuple[bytes, bool]:
        """Return `readany` and False: the borders of HTTP chunks are not kept."""
        return await self.readany(), False

    async def read(self, n: int = -1) -> bytes:
        """Return at most `n` bytes as soon as there is one, or all the rest for a negative `n`; b"" at the end."""
        if n < 0:
            await self._fill(sys.maxsize)
            return self._take(self._unread)
        if n and not self._unread:
            await self._fill(1)
        return self._take(n)

    async def readexactly(self, n: int) -> bytes:
        """Return `n` bytes. Raises asyncio.IncompleteReadError when the body ends before."""
        if not await self._fill(n):
            raise asyncio.IncompleteReadError(self._take(n), n)
        return self._take(n)

    async def readuntil(self, separator: bytes = b"\n") -> bytes:
        """Return all up to and including `separator`, or the rest. Raises ValueError beyond 64 MiB."""
        at = self._buffer.getvalue().find(separator, self._buffer.tell())
        while at < 0:
            size = self._unread
            if size > MAX_LINE_BYTES:
                raise ValueError(f"no {separator!r} in {MAX_LINE_BYTES} bytes of the body: use iter_chunked()")
            if not await self._fill(size + 1):
                return self._take(size)
            # The separator may span two parts.
            at = self._find_in_tail(separator, searched=max(0, size - len(separator) + 1))
        return self._take(at + len(separator) - self._buffer.tell())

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

    def _take_buffered(self) -> bytes:
        """Remove and return what is buffered, without waiting."""
        return self._take(self._unread) if self._unread else b""

    def _find_in_tail(self, separator: bytes, searched: int) -> int:
        """Return the buffer position of `separator` after the first `searched` unread bytes, or -1.

        `getvalue` would free the buffer's spare capacity, and then each part of a long line could copy all of it.
        """
        position = self._buffer.tell()
        start = self._buffer.seek(position + searched)
        at = self._buffer.read().find(separator)
        self._buffer.seek(position)
        return start + at if at >= 0 else -1

    def _peek(self, arrived: bytes, limit: int | None) -> bytes:
        """Buffer the bytes that have `arrived`, and return up to `limit` unread bytes without consuming them."""
        self._append(arrived)
        position = self._buffer.tell()
        peeked = self._buffer.read(limit)
        self._buffer.seek(position)
        return peeked

    async def _fill(self, size: int) -> bool:
        """Buffer at least `size` unread bytes. Return False if the body ends first."""
        while self._unread < size and not self._ended:
            part = await self._next_part()
            if part:
                self._append(part)
            else:
                self._ended = True
        return self._unread >= size

    def _append(self, part: bytes) -> None:
        if self._unread:
            if self._buffer.tell():  # drop what has been read
                self._buffer = io.BytesIO(self._buffer.read())
            self._buffer.seek(0, io.SEEK_END)
            self._buffer.write(part)
            self._buffer.seek(0)
        else:
            self._buffer = io.BytesIO(part)
        self._unread += len(part)

    def _take(self, size: int) -> bytes:
        """Remove and return up to `size` buffered bytes."""
        if size < self._unread:
            taken = self._buffer.read(size)
        else:
            taken = self._buffer.getvalue()[self._buffer.tell() :]  # a slice from 0 is not a copy
            self._buffer = io.BytesIO()
        self._unread -= len(taken)
        return taken


async def _until_empty(read: Callable[[], Awaitable[bytes]]) -> AsyncIterator[bytes]:
    while part := await read():
        yield part
