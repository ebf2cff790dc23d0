"""An upload is retried only if repeating it is safe, and if all of it can be sent again."""

from __future__ import annotations

import asyncio
import gzip
import io
import tempfile
import threading
from collections.abc import AsyncIterator
from typing import Any

import aiohttp
import pytest
from pool_managers import OK, PEER, Delays, busy, manager_for, outcome

from tests.servers.scripted import (
    SAFETY_S,
    ScriptedServer,
    answer,
    json_answer,
    request,
    request_head,
    reset,
    send,
    wait_for,
)

CONTENT = b"".join(b"%d," % number for number in range(60_000))
FAILING = [request(), send(answer(status=503, headers={"Connection": "close"}))]
WORKING = [request(), send(json_answer())]
REWINDS_FORMS = pytest.mark.skipif(not hasattr(aiohttp.Payload, "consumed"), reason="aiohttp 3.11 closes the files")


class ForwardOnly(io.RawIOBase):
    """A download that knows its position, but cannot go back."""

    def __init__(self) -> None:
        self.source = io.BytesIO(CONTENT)

    def read(self, size: int = -1) -> bytes:
        return self.source.read(size)

    def tell(self) -> int:
        return self.source.tell()


def partly_read_file() -> io.BytesIO:
    file = io.BytesIO(b"skipped" + CONTENT)
    file.seek(7)
    return file


def form(value: Any) -> aiohttp.FormData:
    data = aiohttp.FormData()
    data.add_field("report", value, filename="report.csv")
    return data


def compressed_text_download() -> Any:
    """Return a text file after its first line. It claims to be seekable, but any seek breaks it."""
    download = ForwardOnly()
    download.source = io.BytesIO(gzip.compress(b"skipped\n" + CONTENT))
    file = io.TextIOWrapper(gzip.GzipFile(fileobj=download), "utf-8")
    file.readline()
    return file


async def generate() -> AsyncIterator[bytes]:
    yield CONTENT


@pytest.mark.parametrize("failure", [FAILING, [request_head(), reset()]], ids=["503", "reset"])
@pytest.mark.parametrize(
    "make_body",
    [
        partly_read_file,
        pytest.param(lambda: io.TextIOWrapper(io.BytesIO(CONTENT.decode().encode("utf-16")), "utf-16"), id="text"),
        pytest.param(lambda: form(CONTENT), id="form with bytes"),
        pytest.param(lambda: {"report": partly_read_file()}, id="form with a file", marks=REWINDS_FORMS),
    ],
)
async def test_a_retry_sends_the_whole_body(delays: Delays, make_body: Any, failure: Any) -> None:
    with ScriptedServer(failure, WORKING) as server:
        async with manager_for(server.url, max_retries=2) as manager:
            assert await manager.request(PEER, "PUT", "/", data=make_body()) == OK
    assert CONTENT in server.requests[-1].body
    assert b"skipped" not in server.requests[-1].body


@pytest.mark.parametrize("make_file", [tempfile.NamedTemporaryFile, tempfile.SpooledTemporaryFile])
async def test_a_temporary_file_is_retried(delays: Delays, make_file: Any) -> None:
    with ScriptedServer(FAILING, WORKING) as server, make_file() as file:
        file.write(CONTENT)
        file.seek(0)
        async with manager_for(server.url, max_retries=2) as manager:
            assert await manager.request(PEER, "PUT", "/", data=file) == OK
    assert server.requests[-1].body == CONTENT


async def test_the_first_attempt_does_not_seek_in_a_text_file() -> None:
    with ScriptedServer(WORKING) as server, compressed_text_download() as file:
        async with manager_for(server.url) as manager:
            assert await manager.request(PEER, "PUT", "/", data=file) == OK
    assert CONTENT in server.requests[0].body


async def test_a_text_file_that_fails_to_rewind_is_not_sent_truncated(delays: Delays) -> None:
    with ScriptedServer(FAILING, WORKING) as server, compressed_text_download() as file:
        async with manager_for(server.url, max_retries=2) as manager:
            assert await outcome(manager.request(PEER, "PUT", "/", data=file)) == "BodyIsGone"
    assert [each.body for each in server.requests] == [CONTENT]


@pytest.mark.parametrize("of_manager", [{}, {"compat": "v1.2"}])
@pytest.mark.parametrize(
    ("options", "attempts"),
    [
        ({}, 1),
        ({"retry": True}, 2),
        ({"headers": {"Idempotency-Key": "1"}}, 2),
        ({"retry": True, "chunked": True}, 1),
    ],
)
async def test_a_post_needs_consent_and_the_native_client(
    delays: Delays, of_manager: Any, options: Any, attempts: int
) -> None:
    with ScriptedServer(busy()) as server:
        async with manager_for(server.url, of_manager, max_retries=2) as manager:
            assert await outcome(manager.post(PEER, "/", data=io.BytesIO(b"x"), **options)) == "ServerError"
    assert len(server.requests) == attempts


@pytest.mark.parametrize(("options", "attempts"), [({}, 1), ({"retry": True}, 2)])
@pytest.mark.parametrize("make_part", [bytes, pytest.param(io.BytesIO, marks=REWINDS_FORMS)])
async def test_a_small_form_in_memory_is_still_an_upload(delays: Delays, make_part: Any, options: Any, attempts: int):
    with ScriptedServer(busy()) as server:
        async with manager_for(server.url, {"compat": "v1.2"}, max_retries=2) as manager:
            assert await outcome(manager.post(PEER, "/", data=form(make_part(b"a,b")), **options)) == "ServerError"
    assert [b"\r\n\r\na,b\r\n--" in each.body for each in server.requests] == [True] * attempts


@pytest.mark.parametrize("in_form", [False, True])
@pytest.mark.parametrize("make_source", [generate, ForwardOnly])
async def test_a_body_that_cannot_be_rewound_is_sent_once(delays: Delays, make_source: Any, in_form: bool) -> None:
    body = form(make_source()) if in_form else make_source()
    with ScriptedServer(FAILING, WORKING) as server:
        async with manager_for(server.url, max_retries=2) as manager:
            assert await outcome(manager.request(PEER, "PUT", "/", data=body)) == "ServerError"


@REWINDS_FORMS
async def test_a_file_that_only_seems_seekable_is_not_sent_truncated(delays: Delays) -> None:
    download = ForwardOnly()
    download.source = io.BytesIO(gzip.compress(CONTENT))
    with ScriptedServer(FAILING, WORKING) as server, gzip.open(download) as file:
        async with manager_for(server.url, max_retries=2) as manager:
            assert await outcome(manager.request(PEER, "PUT", "/", data=form(file))) == "BodyIsGone"
    assert len(server.requests) == 1


@REWINDS_FORMS
async def test_a_slow_read_of_the_failed_attempt_takes_nothing_from_the_retry(delays: Delays) -> None:
    blocked = threading.Event()
    resume = threading.Event()
    finished = threading.Event()

    class SlowFile(ForwardOnly):
        def seek(self, *position: int) -> int:
            return self.source.seek(*position)

        def read(self, size: int = -1) -> bytes:
            if blocked.is_set():
                finished.wait(SAFETY_S)
            else:
                blocked.set()
                resume.wait(SAFETY_S)
            data = super().read(size)
            finished.set()
            return data

    delays.meanwhile = lambda: asyncio.get_running_loop().call_later(0.1, resume.set)
    with ScriptedServer([wait_for(blocked), reset()], WORKING) as server:
        async with manager_for(server.url, max_retries=2) as manager:
            assert await manager.request(PEER, "PUT", "/", data=form(SlowFile())) == OK
    assert CONTENT in server.requests[-1].body
