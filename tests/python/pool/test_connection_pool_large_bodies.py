"""Large bodies arrive intact, with few reads and copies, and the size limit names its option."""

from __future__ import annotations

import asyncio
import gzip
import io
import random
import threading
import tracemalloc
from typing import Any
from unittest.mock import patch

import pytest
from pool_managers import OK, PEER, manager_for
from resident_memory import resident_bytes

from peercore.pool.body import body_of
from peercore.pool.body_reader import BodyReader
from peercore.pool.errors import AnswerTooLarge, BodyTruncated, ClientConnectionError
from peercore.pool.upload import UPLOAD_BUFFER
from tests.servers.scripted import (
    ScriptedServer,
    answer,
    chunked,
    half_close,
    hang,
    json_answer,
    request,
    send,
    wait_for,
)

BODY = random.Random(0).randbytes(3_000_000)
LARGER_BODY = BODY * 2  # its buffer has huge pages
CHUNKED_HEAD = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"


class CountedFile(io.BytesIO):
    def __init__(self) -> None:
        super().__init__(BODY)
        self.read_sizes: list[int] = []

    def read(self, size: Any = -1) -> bytes:
        self.read_sizes.append(size)
        return super().read(size)


class CountedPipe(CountedFile):
    def tell(self) -> int:
        raise io.UnsupportedOperation


@pytest.mark.parametrize(("kind", "read_size"), [(CountedFile, 1 << 20), (CountedPipe, 1 << 16)])
async def test_only_a_pipe_is_uploaded_in_small_reads(kind: type[CountedFile], read_size: int) -> None:
    file = kind()
    with ScriptedServer([request(), send(json_answer())]) as server:
        async with manager_for(server.url) as manager:
            assert await manager.post(PEER, "/", data=file) == OK
    assert server.requests[0].body == BODY
    assert set(file.read_sizes[:5]) == {1 << 16}
    assert set(file.read_sizes[5:]) == {read_size}


async def test_each_attempt_reads_little_of_a_file_before_it_has_a_connection() -> None:
    pieces = body_of(io.BytesIO(BODY), None).pieces
    assert pieces is not None
    for _ in range(2):
        buffered = 0
        async for piece in pieces:
            buffered += len(piece)
            if buffered > UPLOAD_BUFFER:  # the upload pauses here
                break
        assert buffered == UPLOAD_BUFFER + (1 << 16)


@pytest.mark.parametrize("in_chunks", [False, True])
async def test_a_streamed_body_arrives_intact_and_its_connection_is_reused(in_chunks: bool) -> None:
    chunks = (BODY[:1_000_000], BODY[1_000_000:1_000_010], BODY[1_000_010:])
    sent = CHUNKED_HEAD + chunked(*chunks) if in_chunks else answer(BODY)
    with ScriptedServer([request(), send(sent), request(), send(json_answer())]) as server:
        async with manager_for(server.url) as manager:
            response = await manager.get(PEER, "/", read_response=False)
            assert b"".join([part async for part in response.iter_chunks()]) == BODY
            assert await manager.get(PEER, "/") == OK


async def test_a_truncated_stream_yields_exactly_what_arrived() -> None:
    with ScriptedServer([request(), send(answer(BODY)[:-1_000_000]), half_close()]) as server:
        async with manager_for(server.url) as manager:
            response = await manager.get(PEER, "/", read_response=False)
            with pytest.raises(BodyTruncated):
                await response.read()
            assert await response.content.readany() == BODY[:-1_000_000]


@pytest.mark.parametrize("already_read", [0, 10, 5_500_000])
@pytest.mark.parametrize("is_gzipped", [False, True])
async def test_read_returns_the_rest_of_a_large_body_whatever_its_declared_length(already_read, is_gzipped):
    body = LARGER_BODY + bytes(2_000_000)
    sent = answer(gzip.compress(body, 1), headers={"Content-Encoding": "gzip"}) if is_gzipped else answer(body)
    with ScriptedServer([request(), send(sent)]) as server:
        async with manager_for(server.url) as manager:
            response = await manager.get(PEER, "/", read_response=False)
            assert await response.content.readexactly(already_read) + await response.read() == body
            assert response.content.at_eof()


@pytest.mark.parametrize("size", [65_536, 65_537, 262_143, 262_144, 262_145, 330_000, 3_000_000, (65 << 20) + 1])
async def test_read_returns_a_body_around_each_buffer_size_and_keeps_its_connection(size):
    body = (BODY * (size // len(BODY) + 1))[:size]
    with ScriptedServer([request(), send(answer(body)), request(), send(json_answer())]) as server:
        async with manager_for(server.url) as manager:
            response = await manager.get(PEER, "/", read_response=False)
            assert await response.read() == body
            assert await manager.get(PEER, "/") == OK


@pytest.mark.parametrize("goes_on_in_parts", [False, True])
async def test_a_cancelled_read_of_a_large_body_loses_nothing(goes_on_in_parts):
    sent, go_on = answer(LARGER_BODY), threading.Event()
    with ScriptedServer([request(), send(sent[:1_000_000]), wait_for(go_on), send(sent[1_000_000:])]) as server:
        async with manager_for(server.url) as manager:
            response = await manager.get(PEER, "/", read_response=False)
            for _ in range(2):
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(response.read(), 0.05)
            go_on.set()
            if goes_on_in_parts:
                await asyncio.sleep(0.1)  # nobody reads, so little more is received
                parts = [part async for part in response.iter_chunks()]
                assert b"".join(parts) == LARGER_BODY
                assert max(map(len, parts)) <= 1_000_000
            else:
                assert await response.read() == LARGER_BODY


async def test_a_read_of_a_large_body_ends_when_its_peer_is_silent_or_the_response_is_released():
    script = [request(), send(answer(BODY)[:1_000_000]), hang()]
    with ScriptedServer(script, script) as server:
        async with manager_for(server.url, read_timeout=0.5) as manager:
            response = await manager.get(PEER, "/", read_response=False)
            with pytest.raises(TimeoutError):
                await response.read()

            response = await manager.get(PEER, "/", read_response=False)
            reading = asyncio.create_task(response.read())
            await asyncio.sleep(0.05)
            response.release()
            with pytest.raises(ClientConnectionError, match="released"):
                await reading
            assert BODY.startswith(await response.content.readany())


@pytest.mark.rss
@pytest.mark.parametrize("declared", [1 << 20, (4 << 20) - 1, 4 << 20, 1 << 60])
async def test_a_declared_length_takes_no_memory_before_the_body_arrives(declared):
    script = [request(), send(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % declared), hang()]
    with ScriptedServer(*[script] * 50) as server:
        async with manager_for(server.url, max_connections=50) as manager:
            responses = [await manager.get(PEER, "/", read_response=False) for _ in range(50)]
            before = resident_bytes()
            reads = [asyncio.create_task(response.read()) for response in responses]
            await asyncio.sleep(0)
            grown = resident_bytes() - before
            for read in reads:
                read.cancel()
            await asyncio.wait(reads)
    assert grown < 25 << 20


def reader_of(body: bytes, part_size: int) -> BodyReader:
    source = io.BytesIO(body)

    async def next_part() -> bytes:
        return source.read(part_size)

    return BodyReader(next_part)


@pytest.mark.rss
@pytest.mark.parametrize(("in_chunks", "already_read"), [(False, 0), (False, 4), (True, 0)])
async def test_reading_a_whole_body_does_not_copy_it(in_chunks, already_read):
    rest = LARGER_BODY[already_read:]
    sent = CHUNKED_HEAD + chunked(LARGER_BODY) if in_chunks else answer(LARGER_BODY)
    with ScriptedServer([request(), send(sent)]) as server:
        async with manager_for(server.url) as manager:
            response = await manager.get(PEER, "/", read_response=False)
            await response.content.readexactly(already_read)
            tracemalloc.start()
            try:
                assert await response.read() == rest
                _, peak = tracemalloc.get_traced_memory()
            finally:
                tracemalloc.stop()
    assert peak < 1.5 * len(LARGER_BODY)


async def test_the_buffer_of_a_long_line_is_not_trimmed_after_each_part() -> None:
    """`getvalue` frees the spare capacity, so that the next write may have to copy the whole buffer."""
    trimmed_sizes = []

    class Buffer(io.BytesIO):
        def getvalue(self) -> bytes:
            value = super().getvalue()
            trimmed_sizes.append(len(value))
            return value

    line = bytes(100_000) + b"\n"
    with patch("peercore.pool.body_reader.io", BytesIO=Buffer, SEEK_END=io.SEEK_END):
        assert await reader_of(line, 1000).readline() == line
    assert sum(trimmed_sizes) <= 2 * len(line)


@pytest.mark.parametrize("part_size", [1, 7, 1000])
async def test_mixed_reads_return_what_a_stream_reader_returns(part_size: int) -> None:
    choices = random.Random(part_size)
    body = bytes(choices.choices(b"ab\r\n", k=5000))
    reader = reader_of(body, part_size)
    model = asyncio.StreamReader()
    model.feed_data(body)
    model.feed_eof()
    for _ in range(50):
        size = choices.randrange(20)
        assert await reader.readexactly(size) == await model.readexactly(size)
        assert await reader.readuntil(b"\r\n") == await model.readuntil(b"\r\n")
        part = await reader.read(size)
        assert part == await model.readexactly(min(len(part), size))
    assert await reader.read() == await model.read()
    assert reader.at_eof()


@pytest.mark.parametrize(
    ("sent", "options"),
    [
        pytest.param(answer(bytes(101)), {}, id="declared"),
        pytest.param(CHUNKED_HEAD + chunked(bytes(101)), {}, id="chunked"),
        pytest.param(b"HTTP/1.1 200 OK\r\n\r\n" + bytes(101), {}, id="until close"),
        pytest.param(answer(gzip.compress(bytes(101)), headers={"Content-Encoding": "gzip"}), {}, id="gzip"),
        pytest.param(answer(bytes(101)), {"max_line_size": 8190}, id="through aiohttp"),
    ],
)
async def test_the_error_for_too_large_a_body_names_the_option(sent: bytes, options: Any) -> None:
    with ScriptedServer([request(), send(sent)]) as server:
        async with manager_for(server.url, {"max_answer_bytes": 100}) as manager:
            with pytest.raises(AnswerTooLarge, match="more than 100 bytes: raise the pool's max_answer_bytes"):
                await manager.get(PEER, "/", **options)
