"""Sends a request whose body is a stream, while its response may already be arriving.

A server may respond or fail before it has read the whole body, so a separate task feeds the body while `attempts` waits
for the response. Both use the same *exchange*, the native client's object for one request. Awaiting the exchange waits
for the response. Its `drained` future resolves when the send buffer has drained or the exchange is complete.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from types import AsyncGeneratorType

from peercore import _core
from peercore.base.waiting import end_task

UPLOAD_BUFFER = 1 << 18
"""Unsent bytes of a body at which reading from its source pauses."""


async def send_with_upload(
    exchange: _core.HttpExchange, pieces: AsyncIterator[bytes], length: int | None
) -> asyncio.Task[None]:
    """Send a request with a streamed body. Wait for the response, or for its headers if it is streamed too.

    Return the task that sends the body. That task may still be running, because an echo server stops reading until its
    response is read. An error that `_feed` raises before this function returns is raised here.
    """
    exchange.start()
    uploading = asyncio.create_task(_upload(exchange, pieces, length))
    try:
        await exchange
    except BaseException:  # cancelled
        await end_task(uploading)
        raise
    if exchange.complete:
        await uploading
    return uploading


async def _upload(exchange: _core.HttpExchange, pieces: AsyncIterator[bytes], length: int | None) -> None:
    """Run `_feed`, and cancel it when the exchange ends, because it may be blocked on the body's source."""
    feeding = asyncio.ensure_future(_feed(exchange, pieces, length))
    try:
        try:
            while not (feeding.done() or exchange.complete):
                await asyncio.wait((feeding, exchange.drained()), return_when=asyncio.FIRST_COMPLETED)
            if feeding.done():
                await feeding
        finally:
            feeding.cancel()
            await asyncio.gather(feeding, return_exceptions=True)
    except BaseException:
        exchange.cancel()
        raise


async def _feed(exchange: _core.HttpExchange, pieces: AsyncIterator[bytes], length: int | None) -> None:
    """Send the body piece by piece, with backpressure. A generator is closed, so that it can clean up.

    Raises ValueError if the body does not have the declared length.
    """
    sent = 0
    try:
        async for piece in pieces:
            sent += len(piece)
            if length is not None and sent > length:
                raise ValueError(f"the body has more than the {length} bytes that were announced")
            exchange.feed(piece)
            if sent == length:
                break  # the response may arrive before the source notices its end
            while exchange.buffered > UPLOAD_BUFFER and not exchange.complete:
                await exchange.drained()
            if exchange.complete:
                return
        if length is not None and sent < length:
            raise ValueError(f"the body has {sent} bytes, not the {length} that were announced")
        exchange.end_upload()
    finally:
        if isinstance(pieces, AsyncGeneratorType):
            await pieces.aclose()
