"""Reads one HTTP answer with a pool, and with the parsers that it is compared with: h11's and aiohttp's."""

import asyncio
import bisect
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple
from unittest import mock

import h11
from aiohttp import http_exceptions
from aiohttp.base_protocol import BaseProtocol
from aiohttp.client_exceptions import ClientError, ClientPayloadError

from peercore.pool import result
from peercore.services.connection_pool import PooledConnectionManager

NO_LIMIT = 2**20


class Answer(NamedTuple):
    """An answer that was read whole; names of headers in lower case."""

    status: int
    headers: list[tuple[bytes, bytes]]
    body: bytes
    keep_alive: bool


class RefusedError(Exception):
    """The bytes are no whole answer, or none at all; the text says why."""


Reader = Callable[[bytes, bool], Answer]


def read_ours(data: bytes, head: bool) -> tuple[Answer, int]:
    """Return the first answer that a pool reads from the bytes, and how many of them it takes."""
    # A Unix socket, since many thousand connections would use up the ports. The pool would raise for a status of 500.
    with (
        closing(asyncio.new_event_loop()) as loop,
        TemporaryDirectory() as folder,
        mock.patch.object(result, "SERVER_ERROR", 1000),
    ):

        def read(sent: bytes, closes: bool = True) -> Answer | None:
            return loop.run_until_complete(read_with_pool(f"{folder}/socket", sent, head, closes))

        if (answer := read(data)) is None:
            raise RefusedError("the pool has raised")
        size = len(data)
        if read(data + b"x") != answer:  # only the end of the connection ends it
            return answer, size
        if read(data[:-1]) == answer:
            size = bisect.bisect_left(range(size), True, key=lambda end: read(data[:end]) == answer)
        return read(data[:size], closes=False), size


async def read_with_pool(path: str, data: bytes, head: bool, closes: bool) -> Answer | None:
    """Return what a pool makes of a server that sends these bytes, or None if it raises."""
    ended = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(ConnectionError):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(data)
            if closes:
                writer.write_eof()
            await reader.read()
        ended.set()

    answer = None
    async with await asyncio.start_unix_server(serve, path):
        async with PooledConnectionManager() as pool:
            pool.register_peer("peer", "http://localhost", unix_socket=path, max_retries=1)
            with suppress(ClientError):
                method = "HEAD" if head else "GET"
                response = await pool.request_full("peer", method, "/", allow_redirects=False, auto_decompress=False)
                headers = [[text.encode(errors="surrogateescape") for text in field] for field in response.headers.raw]
                is_kept = not closes and pool.snapshot()["peer"]["connections"]["idle"] == 1
                answer = Answer(response.status, lower(headers), response.content, is_kept)
        await ended.wait()
    return answer


def read_with_h11(data: bytes, head: bool) -> Answer:
    """Read an answer to a GET or HEAD on a new connection, which is closed after the bytes."""
    connection = h11.Connection(h11.CLIENT, max_incomplete_event_size=NO_LIMIT)
    connection.send(h11.Request(method="HEAD" if head else "GET", target="/", headers=[("Host", "h")]))
    connection.send(h11.EndOfMessage())
    connection.receive_data(data)
    try:
        return answer_of_h11(connection)
    except h11.RemoteProtocolError as error:
        raise RefusedError(str(error)) from error


def answer_of_h11(connection: h11.Connection) -> Answer:
    head: Any = None
    body = b""
    while True:
        event = connection.next_event()
        if event is h11.NEED_DATA:
            connection.receive_data(b"")
        elif isinstance(event, h11.Response):
            head = event
        elif isinstance(event, h11.Data):
            body += event.data
        elif isinstance(event, h11.EndOfMessage):
            keep_alive = connection.our_state is h11.DONE
            return Answer(head.status_code, lower(head.headers), body, keep_alive)
        elif not isinstance(event, h11.InformationalResponse):
            raise RefusedError(repr(event))


@contextmanager
def aiohttp_reader(kind: type) -> Iterator[Reader]:
    """Read with one of aiohttp's parsers for answers; its loop never runs."""
    loop = asyncio.new_event_loop()
    try:
        yield lambda data, head: read_with_aiohttp(kind, loop, data, head)
    finally:
        loop.close()


def read_with_aiohttp(kind: Any, loop: asyncio.AbstractEventLoop, data: bytes, head: bool) -> Answer:
    protocol = BaseProtocol(loop)
    parser = kind(
        protocol,
        loop,
        NO_LIMIT,
        max_line_size=NO_LIMIT,
        max_field_size=NO_LIMIT,
        max_headers=200,
        payload_exception=ClientPayloadError,
        response_with_body=not head,
        read_until_eof=True,
        auto_decompress=False,
    )
    try:
        messages, _, _ = parser.feed_data(data)
        final = [message for message in messages if message[0].code // 100 != 1 or message[0].code == 101]
        if not final:
            raise RefusedError("no answer")
        parser.feed_eof()
        return answer_of_aiohttp(*final[0])
    except (http_exceptions.HttpProcessingError, ClientPayloadError) as error:
        raise RefusedError(str(error)) from error


def answer_of_aiohttp(message: Any, payload: Any) -> Answer:
    if payload.exception() is not None:
        raise payload.exception()
    if not payload.is_eof():
        raise RefusedError("not whole")
    return Answer(message.code, lower(message.raw_headers), payload.read_nowait(-1), not message.should_close)


def lower(headers: Any) -> list[tuple[bytes, bytes]]:
    """Return names in lower case, and the one value whose case h11 changes."""
    pairs = [(bytes(name).strip().lower(), bytes(value)) for name, value in headers]
    return [(name, value.lower() if name == b"transfer-encoding" else value) for name, value in pairs]
