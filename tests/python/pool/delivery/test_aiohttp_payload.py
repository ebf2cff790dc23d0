"""A body that goes through aiohttp behaves as aiohttp's own payloads do."""

from __future__ import annotations

import io
import os
from collections.abc import AsyncIterator
from typing import Any

import aiohttp
import pytest
from pool_managers import PEER, manager_for

from tests.servers.scripted import ScriptedServer, answer, request, send

AIOHTTP = {"max_line_size": 8190}
needs_aiohttp_3_12 = pytest.mark.skipif(not hasattr(aiohttp.Payload, "as_bytes"), reason="needs aiohttp 3.12")


async def received(**options: Any) -> Any:
    """Return the request that a server gets for a POST."""
    with ScriptedServer([request(), send(answer())]) as server:
        async with manager_for(server.url) as manager:
            await manager.post(PEER, "/", **options)
    return server.requests[0]


@pytest.fixture(params=["file", "pipe", "form", "generator"])
def data(request: Any) -> Any:
    async def generate() -> AsyncIterator[bytes]:
        yield b"report"

    reading, writing = os.pipe()
    os.write(writing, b"report")
    os.close(writing)
    with os.fdopen(reading, "rb") as pipe:
        yield {
            "file": io.BytesIO(b"report"),
            "pipe": pipe,
            "form": {"file": io.BufferedReader(io.BytesIO(b"report"))},
            "generator": aiohttp.get_payload(generate()),
        }[request.param]


@needs_aiohttp_3_12
async def test_the_body_that_a_middleware_has_read_is_sent(data: Any) -> None:
    signed = []

    async def sign(outgoing: Any, handler: Any) -> Any:
        signed.append(await outgoing.body.as_bytes())
        return await handler(outgoing)

    assert [(await received(data=data, middlewares=[sign])).body] == signed
    assert b"report" in signed[0]


@needs_aiohttp_3_12
@pytest.mark.parametrize("data", ["file", "pipe", "form"], indirect=True)
async def test_a_middleware_can_decode_the_body(data: Any) -> None:
    async def log(outgoing: Any, handler: Any) -> Any:
        assert "report" in outgoing.body.decode()
        return await handler(outgoing)

    assert b"report" in (await received(data=data, middlewares=[log])).body


@needs_aiohttp_3_12
async def test_content_length_selects_a_part_of_a_file() -> None:
    with ScriptedServer([request(), send(answer()), request(), send(answer())]) as server:
        async with manager_for(server.url) as manager:
            await manager.post(PEER, "/1", data=io.BytesIO(b"part, rest"), headers={"Content-Length": "4"}, **AIOHTTP)
            await manager.get(PEER, "/next", **AIOHTTP)
    assert [(each.method, each.body) for each in server.requests] == [("POST", b"part"), ("GET", b"")]


@pytest.mark.parametrize("empty", [b"", "", {}])
async def test_an_empty_body_is_not_compressed(empty: Any) -> None:
    assert (await received(data=empty, compress=True)).body == b""


@pytest.mark.parametrize("options", [{}, AIOHTTP], ids=["native", "aiohttp"])
@pytest.mark.filterwarnings("ignore:In v4, passing bytes")
async def test_a_memoryview_makes_a_form_multipart(options: Any) -> None:
    assert b"\r\n\r\nreport\r\n--" in (await received(data={"file": memoryview(b"report")}, **options)).body
