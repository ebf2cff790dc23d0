"""Our HTTP parser beside aiohttp's and h11's.

What aiohttp's default parser reads, ours reads alike, but for `DIFFERENCES`. And where ours keeps the connection, the
others find the same response in exactly the bytes that ours took: whoever sees the end elsewhere finds too few.
"""

import re
from collections.abc import Iterator

import pytest
from aiohttp.http_parser import HttpResponseParser
from http_corpus import HOSTILE, LENIENT, PIECES, VALID, VALID_HEAD, ok
from http_readers import Answer, Reader, RefusedError, aiohttp_reader, read_ours, read_with_h11
from hypothesis import given, settings
from hypothesis import strategies as st

from peercore.services.connection_pool import PooledConnectionManager
from tests.servers.scripted import ScriptedServer, answer, json_answer, request, send

pytestmark = pytest.mark.integration

DIFFERENCES = {
    "another protocol than HTTP": rb"(RTSP|ICE)/",
    "aiohttp hands out the chunks undecoded": rb"(?i)chunked[ \r\n]*[\t,]|transfer-encoding[^\n]*\n[ \t]",
    "an unknown interim response with a body": rb"(?is) 1(0[4-9]|[1-9]\d)\b.*(content-length|transfer-encoding)",
    "a status below 100, whose body aiohttp drops": rb"HTTP/\d\.\d 0",
    "a bare CR, which aiohttp takes for a line end before a value only": rb":[ \t\r\n]*\r(?!\n)",
    "white space on the line after the status": rb"HTTP/[^\n]*\n[ \t]",
    "a space within a header's name, which aiohttp accepts if the name begins with one of these": (
        rb"(?i)\n((proxy-)?connection|content-length|transfer-encoding|upgrade) +[^ :]"
    ),
    "two LFs after a chunk's size, which aiohttp takes for one line end": (
        rb"(?is)chunked.*\n0*[1-9a-f][0-9a-f]*[ \t]*(;[^\r\n]*)?\n\n"
    ),
    "a Transfer-Encoding with control characters, or as a trailer": (
        rb"(?i)transfer-encoding[^\n]*[\x00-\x08\x0b\x0c\x0e-\x1f\x7f]|\n0(?s:.*)transfer-encoding"
    ),
}


@pytest.fixture(scope="module")
def readers() -> Iterator[dict[str, Reader]]:
    """The other parsers by name."""
    with aiohttp_reader(HttpResponseParser) as reader:
        yield {"aiohttp": reader, "h11": read_with_h11}


def outcome(reader: Reader, data: bytes, head: bool) -> Answer | None:
    """Return what a parser makes of the bytes, whether or not it keeps the connection."""
    try:
        return reader(data, head)._replace(keep_alive=False)
    except RefusedError:
        return None


def disagreements(readers: dict[str, Reader], data: bytes, head: bool) -> list[str]:
    """Return what the others make of the bytes where that is not what ours does."""
    try:
        ours, size = read_ours(data, head)
    except RefusedError:
        ours, size = None, len(data)
    expected = ours and ours._replace(keep_alive=False)
    found = {}
    if any(re.search(pattern, data) for pattern in DIFFERENCES.values()):
        readers = {"h11": readers["h11"]}
    else:
        found["aiohttp"] = outcome(readers["aiohttp"], data, head) or expected
    if ours is not None and ours.keep_alive:
        for name, reader in readers.items():
            found[f"{name}, kept"] = outcome(reader, data[:size], head) or outcome(reader, data, head) or expected
    return [f"{name}: {theirs}\nours: {ours}\nof {data!r}" for name, theirs in found.items() if theirs != expected]


@pytest.mark.parametrize("data", LENIENT, ids=lambda data: repr(data[:70]))
def test_irregular_responses_are_read_as_by_aiohttp(readers: dict[str, Reader], data: bytes) -> None:
    assert outcome(lambda *given: read_ours(*given)[0], data, False) == readers["aiohttp"](data, False)._replace(
        keep_alive=False
    )


@pytest.mark.parametrize("name", VALID)
def test_valid_answers_are_read_alike(readers: dict[str, Reader], name: str) -> None:
    read_ours(VALID[name], head=False)
    assert disagreements(readers, VALID[name], head=False) == []


@pytest.mark.parametrize("name", VALID_HEAD)
def test_answers_to_head_are_read_alike(readers: dict[str, Reader], name: str) -> None:
    assert read_ours(VALID_HEAD[name], head=True)[0].body == b""
    assert disagreements(readers, VALID_HEAD[name], head=True) == []


@pytest.mark.parametrize("head", [False, True], ids=["GET", "HEAD"])
@pytest.mark.parametrize("data", [*HOSTILE, *VALID.values()], ids=repr)
def test_hostile_answers_are_not_read_otherwise(readers: dict[str, Reader], data: bytes, head: bool) -> None:
    assert disagreements(readers, data, head) == []


@st.composite
def mutated(draw: st.DrawFn) -> bytes:
    """An answer of the corpus with a few changes."""
    data = draw(st.sampled_from([*VALID.values(), *HOSTILE, *LENIENT[:-3]]))
    for _ in range(draw(st.integers(1, 4))):
        at = draw(st.integers(0, len(data)))
        end = draw(st.integers(at, min(at + 4, len(data))))
        data = data[:at] + draw(st.sampled_from(PIECES) | st.binary(max_size=2)) + data[end:]
    return data


@settings(max_examples=200)
@given(data=mutated(), head=st.booleans())
def test_mutated_answers_are_not_read_otherwise(readers: dict[str, Reader], data: bytes, head: bool) -> None:
    assert disagreements(readers, data, head) == []


@pytest.mark.soak
@settings(max_examples=20_000)
@given(data=mutated(), head=st.booleans())
def test_many_mutated_answers_are_not_read_otherwise(readers: dict[str, Reader], data: bytes, head: bool) -> None:
    assert disagreements(readers, data, head) == []


def test_the_pool_shows_where_an_answer_ends_and_whether_it_keeps_the_connection() -> None:
    for name, is_kept in [("chunks", True), ("closing", False)]:
        ours, size = read_ours(VALID[name] + b"more", head=False)
        assert (size, ours.keep_alive) == (len(VALID[name]), is_kept)


def test_the_comparison_notices_differences(readers: dict[str, Reader]) -> None:
    ours = Answer(200, [(b"content-length", b"3")], b"abc", keep_alive=True)
    data = ok(b"Content-Length: 3\r\n", b"abc")
    for other in (ours._replace(body=b"ab"), ours._replace(status=201)):
        assert disagreements({**readers, "h11": lambda _data, _head, other=other: other}, data, head=False)
    assert disagreements({"aiohttp": lambda _data, _head: ours}, b"no response", head=False)


async def test_the_pool_hands_out_irregular_fields_as_regular_ones() -> None:
    irregular = b"HTTP/1.1 200\nA: b\r\n c\nContent-Type:\n application/json\nContent-Length : 2\n\n{}"
    pool = PooledConnectionManager()
    with ScriptedServer([request(), send(irregular)]) as server:
        pool.register_peer("peer", server.url)
        response = await pool.request_full("peer", "GET", "/")
        assert (response.headers["a"], response.headers["content-length"]) == ("b c", "2")
        assert await pool.get("peer", "/") == {}
        await pool.stop()


async def test_the_body_of_a_redirect_does_not_matter() -> None:
    moved = answer(b"no gzip", status=302, headers={"Location": "/next", "Content-Encoding": "gzip"})
    pool = PooledConnectionManager()
    with ScriptedServer([request(), send(moved)], [request(), send(json_answer())]) as server:
        pool.register_peer("peer", server.url, max_retries=1)
        assert await pool.get("peer", "/") == {"ok": True}
        await pool.stop()
