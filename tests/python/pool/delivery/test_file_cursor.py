"""One file object that is posted to several peers at once arrives intact at each."""

from __future__ import annotations

import asyncio
import io
import os
import socket
import tempfile
import threading
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from pool_managers import PEER, manager_for

from peercore.services.connection_pool import CircuitBreakerOpenError
from tests.servers.scripted import ScriptedServer, answer, forever, request, send, wait_for

CONTENT = b"".join(b"%d," % number for number in range(100_000))
ACCEPTING = [forever(request(), send(answer()))]
both_clients = pytest.mark.parametrize("options", [{}, {"max_line_size": 8190}], ids=["native", "aiohttp"])


@pytest.fixture(params=["binary", "text", "utf-16", "BytesIO", "StringIO", "temporary"])
def file(request: Any, tmp_path: Path) -> Iterator[Any]:
    path = tmp_path / "report"
    path.write_bytes(CONTENT.decode().encode("utf-16") if request.param == "utf-16" else CONTENT)
    with ExitStack() as stack:
        temporary = stack.enter_context(tempfile.NamedTemporaryFile())
        temporary.write(CONTENT)
        temporary.seek(0)
        yield {
            "binary": stack.enter_context(path.open("rb")),
            "text": stack.enter_context(path.open(encoding="utf-8")),
            "utf-16": stack.enter_context(path.open(encoding="utf-16")),
            "BytesIO": io.BytesIO(CONTENT),
            "StringIO": io.StringIO(CONTENT.decode()),
            "temporary": temporary,
        }[request.param]


async def post_together_and_later(make_body: Any, options: Any) -> list[bytes]:
    """Start three uploads at once, and a fourth when those have read the file. Return the bodies that arrive."""
    go = threading.Event()
    with ScriptedServer([request(), wait_for(go), send(answer())]) as server:
        async with manager_for(server.url) as manager:
            posts = [manager.submit(PEER, "POST", "/", data=make_body(), **options) for _ in range(3)]
            await asyncio.to_thread(server.wait_until, lambda: len(server.requests) == 3)
            posts.append(manager.submit(PEER, "POST", "/", data=make_body(), **options))
            go.set()
            await asyncio.gather(*posts)
    return [each.body for each in server.requests]


@both_clients
async def test_each_upload_has_the_whole_file(file: Any, options: Any) -> None:
    bodies = await post_together_and_later(lambda: file, options)
    assert [body == CONTENT for body in bodies] == [True] * 4
    assert not file.closed


@both_clients
@pytest.mark.parametrize("file", ["binary", "text", "BytesIO"], indirect=True)
@pytest.mark.parametrize("shares_the_form", [False, True])
async def test_each_form_has_the_whole_file(file: Any, shares_the_form: bool, options: Any) -> None:
    form = aiohttp.FormData({"report": file})()
    bodies = await post_together_and_later(lambda: form if shares_the_form else {"report": file}, options)
    assert [b"\r\n\r\n" + CONTENT + b"\r\n--" in body for body in bodies] == [True] * 4


@pytest.mark.parametrize("make_form", [dict, aiohttp.FormData])
async def test_each_form_has_the_whole_text_of_a_stringio(make_form: Any) -> None:
    fields = {"report": io.StringIO("first\r\nsecond\n")}
    bodies = await post_together_and_later(lambda: make_form(fields), {})
    assert [b"\r\n\r\nfirst\r\nsecond\n\r\n--" in body for body in bodies] == [True] * 4


async def test_a_request_that_fails_at_once_leaves_the_file_to_the_others(file: Any) -> None:
    with ScriptedServer(ACCEPTING) as server:
        async with manager_for(server.url) as manager:
            manager.register_peer("invalid", "ftp://127.0.0.1")
            manager.register_peer("down", server.url)
            for _ in range(5):
                await manager._circuit_breakers["down"].record_failure()
            posts = [manager.post(peer, "/", data=file) for peer in ("down", "invalid", PEER)]
            down, invalid, _ = await asyncio.gather(*posts, return_exceptions=True)
    assert isinstance(down, CircuitBreakerOpenError)
    assert isinstance(invalid, ValueError)
    assert [each.body == CONTENT for each in server.requests] == [True]


@both_clients
async def test_the_next_peer_gets_the_whole_file_after_a_failure_to_connect(file: Any, options: Any) -> None:
    with ScriptedServer(ACCEPTING) as server, socket.create_server(("127.0.0.1", 0)) as silent:
        async with manager_for(server.url) as manager:
            manager.register_peer("stalled", f"https://127.0.0.1:{silent.getsockname()[1]}", max_retries=1)
            with pytest.raises(asyncio.TimeoutError):
                await manager.post("stalled", "/", data=file, timeout=0.05, **options)
            await manager.post(PEER, "/", data=file, **options)
    assert [each.body == CONTENT for each in server.requests] == [True]


async def test_reads_of_different_uploads_do_not_interleave() -> None:
    another_read = threading.Barrier(2)

    class SlowFile(io.BytesIO):
        def read(self, size: Any = -1) -> bytes:
            try:
                another_read.wait(0.05)
            except threading.BrokenBarrierError:
                return super().read(size)
            raise AssertionError("two threads read at once")

    file = SlowFile(CONTENT)
    assert set(await post_together_and_later(lambda: file, {})) == {CONTENT}


@both_clients
async def test_a_later_upload_begins_at_the_files_position(options: Any) -> None:
    file = io.BytesIO(b"skipped,first")
    file.seek(8)
    with ScriptedServer(ACCEPTING) as server:
        async with manager_for(server.url) as manager:
            kept = await manager.post(PEER, "/", data=file, read_response=False, **options)
            file.write(b"second")
            file.seek(-6, io.SEEK_END)
            await manager.post(PEER, "/", data=file, **options)
            kept.release()
    assert [each.body for each in server.requests] == [b"first", b"second"]


async def test_a_pipe_cannot_be_shared() -> None:
    reading, writing = os.pipe()
    with ScriptedServer(ACCEPTING) as server, os.fdopen(reading, "rb") as pipe:
        async with manager_for(server.url) as manager:
            with os.fdopen(writing, "wb") as source:
                first = manager.submit(PEER, "POST", "/", data=pipe)
                with pytest.raises(ValueError, match="cannot seek"):
                    await manager.post(PEER, "/", data=pipe)
                source.write(b"all of it")
            await first
    assert [each.body for each in server.requests] == [b"all of it"]


@pytest.mark.skipif(not hasattr(aiohttp.Payload, "consumed"), reason="aiohttp 3.11 does not rewind")
@both_clients
async def test_a_form_can_be_sent_again(options: Any) -> None:
    form = aiohttp.FormData({"report": io.BytesIO(CONTENT)})
    moved = answer(status=307, headers={"Location": "/new"})
    with ScriptedServer([request(), send(moved), *ACCEPTING], ACCEPTING) as server:
        async with manager_for(server.url) as manager:
            for _ in range(2):
                await manager.post(PEER, "/", data=form, **options)
    assert [CONTENT in each.body for each in server.requests] == [True] * 3
