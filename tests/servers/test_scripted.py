"""The scripted server does what its scripts say, as aiohttp and plain sockets see it."""

from __future__ import annotations

import contextlib
import socket
import threading

import aiohttp
import pytest

from tests.servers.misbehaviour import (
    BODY,
    CLOSES_BETWEEN_REQUESTS,
    FLAWLESS,
    MISBEHAVIOURS,
    NO_BODY_STATUSES,
    WHOLE,
    Misbehaviour,
    closes_after,
)
from tests.servers.scripted import (
    Request,
    ScriptedServer,
    answer,
    chunked,
    forever,
    hang,
    json_answer,
    request,
    reset,
    respond,
    send,
    tell,
    wait_for,
)


async def fetch(session: aiohttp.ClientSession, url: str) -> bytes:
    async with session.get(url, timeout=aiohttp.ClientTimeout(total=1.0)) as response:
        return await response.read()


@pytest.mark.parametrize("misbehaviour", MISBEHAVIOURS.values(), ids=list(MISBEHAVIOURS))
@pytest.mark.slow
async def test_aiohttp_and_misbehaviours(misbehaviour: Misbehaviour) -> None:
    with ScriptedServer(misbehaviour.script) as server:
        async with aiohttp.ClientSession() as session:
            try:
                found: bytes | None = await fetch(session, server.url)
            except TimeoutError, aiohttp.ClientError:
                found = None
    if misbehaviour.answered is not None:
        assert found == (BODY if misbehaviour.answered else None)


@pytest.mark.parametrize("status", NO_BODY_STATUSES)
async def test_statuses_without_a_body(status: int) -> None:
    with ScriptedServer(NO_BODY_STATUSES[status]) as server:
        async with aiohttp.ClientSession() as session:
            assert await fetch(session, server.url) == b""
            assert await fetch(session, server.url) == BODY
        assert len(server.connections) == 1


async def test_what_was_received_is_kept() -> None:
    with ScriptedServer(FLAWLESS) as server:
        async with aiohttp.ClientSession() as session:
            async with session.post(f"{server.url}/a?b=1", data=b"x" * 100_000) as response:
                assert response.status == 200

            async def parts():
                for part in (b"one", b"two"):
                    yield part

            async with session.put(f"{server.url}/c", data=parts()) as response:
                assert await response.read() == BODY
        first, second = server.requests
        assert (first.method, first.target, len(first.body)) == ("POST", "/a?b=1", 100_000)
        assert (second.method, second.body, second.headers["transfer-encoding"]) == ("PUT", b"onetwo", "chunked")
        assert [len(each.requests) for each in server.connections] == [2]


async def test_each_connection_has_its_script_and_the_last_one_stays() -> None:
    def numbered(number: int) -> list:
        return [respond(lambda _: answer(b"%d" % number, headers={"Connection": "close"}))]

    with ScriptedServer(numbered(1), numbered(2)) as server:
        async with aiohttp.ClientSession() as session:
            assert [await fetch(session, server.url) for _ in range(4)] == [b"1", b"2", b"2", b"2"]
        server.wait_for_connections(4)


async def test_answers_made_from_the_request() -> None:
    def echo(got: Request) -> bytes:
        return json_answer(got.target.encode())

    with ScriptedServer([forever(respond(echo))]) as server:
        async with aiohttp.ClientSession() as session:
            assert [await fetch(session, f"{server.url}/{n}") for n in range(3)] == [b"/0", b"/1", b"/2"]


@pytest.mark.parametrize("kept", [1, 3])
async def test_connections_that_end_between_requests(kept: int) -> None:
    with ScriptedServer(closes_after(kept), CLOSES_BETWEEN_REQUESTS) as server:
        async with aiohttp.ClientSession() as session:
            for _ in range(kept + 1):  # aiohttp tries a GET again when a kept connection ends
                assert await fetch(session, server.url) == BODY
        assert [len(each.requests) for each in server.connections] == [kept + 1, 1]


def test_events_hold_a_script() -> None:
    arrived, go = threading.Event(), threading.Event()
    with (
        ScriptedServer([request(), tell(arrived), wait_for(go), send(WHOLE)]) as server,
        socket.create_connection(("127.0.0.1", server.port)) as client,
    ):
        client.sendall(b"GET / HTTP/1.1\r\n\r\n")
        assert arrived.wait(10)
        client.settimeout(0.02)
        with pytest.raises(TimeoutError):
            client.recv(1)
        client.settimeout(10)
        go.set()
        assert client.recv(1000) == WHOLE
        assert client.recv(1) == b""
        assert server.connections[0].done.wait(10)
        assert not server.connections[0].client_gone


def test_a_reset_is_one() -> None:
    with (
        ScriptedServer([request(), reset()]) as server,
        socket.create_connection(("127.0.0.1", server.port)) as client,
    ):
        client.sendall(b"GET / HTTP/1.1\r\n\r\n")
        with pytest.raises(ConnectionResetError):
            client.recv(1)


def test_unix_socket(tmp_path) -> None:
    path = str(tmp_path / "s")
    with ScriptedServer(FLAWLESS, unix_path=path), socket.socket(socket.AF_UNIX) as client:
        client.connect(path)
        client.sendall(b"GET / HTTP/1.1\r\n\r\n")
        assert client.recv(1000) == WHOLE


def test_the_end_does_not_wait_for_clients() -> None:
    with contextlib.ExitStack() as clients:
        with ScriptedServer([hang()]) as server:
            for _ in range(3):
                clients.enter_context(socket.create_connection(("127.0.0.1", server.port)))
            server.wait_for_connections(3)
        assert all(connection.done.is_set() for connection in server.connections)


def test_a_script_that_is_wrong_fails_the_test() -> None:
    def broken(_: object) -> None:
        raise ZeroDivisionError

    def visit() -> None:
        with ScriptedServer([broken]) as server:
            socket.create_connection(("127.0.0.1", server.port)).close()
            server.wait_for_connections(1)

    with pytest.raises(ZeroDivisionError):
        visit()


def test_pieces_of_answers() -> None:
    assert chunked(b"ab", b"c" * 17) == b"2\r\nab\r\n11\r\n" + b"c" * 17 + b"\r\n0\r\n\r\n"
    assert answer(b"x", 404, {"A": "b"}, reason="No") == b"HTTP/1.1 404 No\r\nContent-Length: 1\r\nA: b\r\n\r\nx"
    assert b"Content-Length" not in answer(b"x", content_length=None)
    assert b"Content-Length: 9" in answer(b"x", content_length=9)
