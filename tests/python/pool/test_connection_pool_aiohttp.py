"""Requests that only aiohttp can make: the peer's own settings hold for them as for all others."""

from __future__ import annotations

import asyncio
import gzip
import socket
import ssl
import threading
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING, Any

import aiohttp
import pytest
import pytest_asyncio
from pool_managers import Delays

from peercore.bench.certificates import Authority, Certificate
from peercore.bench.http_bodies import SMALL
from peercore.services.connection_pool import PeerNotRegisteredError, PooledConnectionManager
from tests.servers.scripted import (
    ScriptedServer,
    Step,
    answer,
    forever,
    hang,
    json_answer,
    request,
    send,
    start_tls,
    wait_for,
)

if TYPE_CHECKING:
    from peercore.bench.nginx import Nginx

PEER = "peer"
OK = {"ok": True}
COOKIES: dict[str, Any] = {"cookies": {"a": "b"}, "max_line_size": 8190}
"""Only aiohttp knows the second."""


@pytest_asyncio.fixture
async def pool() -> AsyncIterator[PooledConnectionManager]:
    made = PooledConnectionManager(max_answer_bytes=1 << 20)
    yield made
    await made.stop()


@pytest.fixture(scope="module")
def certificate(authority: Authority) -> Certificate:
    return authority.issue("foreign")


@pytest.fixture
def client_wanted(authority: Authority, certificate: Certificate) -> list[Step]:
    """The script of a server that takes only clients with a certificate."""
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=str(authority.ca_file))
    context.load_cert_chain(certificate.certificate_file, certificate.key_file)
    context.verify_mode = ssl.CERT_REQUIRED
    return [start_tls(context), forever(request(), send(json_answer()))]


def register(pool: PooledConnectionManager, url: str, **options: Any) -> None:
    pool.register_peer(PEER, url, **{"max_retries": 1, "total_timeout": 5.0, **options})


async def test_a_tilde_in_the_path_of_a_certificate_is_the_home_folder(
    pool: PooledConnectionManager,
    authority: Authority,
    certificate: Certificate,
    client_wanted: list[Step],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("HOME", str(authority.ca_file.parent))
    own = {"client_cert": f"~/{certificate.certificate_file.name}", "client_key": f"~/{certificate.key_file.name}"}
    with ScriptedServer(client_wanted) as server:
        register(pool, f"https://localhost:{server.port}", ca_file=f"~/{authority.ca_file.name}", **own)
        assert await pool.get(PEER, "/") == OK
        assert await pool.get(PEER, "/", ssl=f"~/{authority.ca_file.name}") == OK


async def test_certificates_of_the_peer(
    pool: PooledConnectionManager, authority: Authority, certificate: Certificate, client_wanted: list[Step]
) -> None:
    own = {"client_cert": str(certificate.certificate_file), "client_key": str(certificate.key_file)}
    with ScriptedServer(client_wanted) as server:
        url = f"https://localhost:{server.port}"
        register(pool, url, ca_file=str(authority.ca_file), **own)
        assert await pool.get(PEER, "/", **COOKIES) == OK
        register(pool, url, **own)
        with pytest.raises(aiohttp.ClientConnectorCertificateError):
            await pool.get(PEER, "/", **COOKIES)
        for choice in (str(authority.ca_file), False, aiohttp.Fingerprint(certificate.sha256)):
            assert await pool.get(PEER, "/", ssl=choice, **COOKIES) == OK
        with pytest.raises(aiohttp.ClientError):
            await pool.get(PEER, "/", ssl=aiohttp.Fingerprint(bytes(32)), **COOKIES)
        with pytest.raises(ValueError, match="No such file"):
            await pool.get(PEER, "/", ssl="/nowhere.pem", **COOKIES)
        assert {each.headers["cookie"] for each in server.requests} == {"a=b"}
        assert len(server.requests) == 4


async def test_older_names_of_ssl_need_no_aiohttp(
    pool: PooledConnectionManager, authority: Authority, certificate: Certificate, client_wanted: list[Step]
) -> None:
    own = {"client_cert": str(certificate.certificate_file), "client_key": str(certificate.key_file)}
    with ScriptedServer(client_wanted) as server:
        register(pool, f"https://localhost:{server.port}", **own)
        context = ssl.create_default_context(cafile=str(authority.ca_file))
        ways: list[dict[str, Any]] = [
            {"verify_ssl": False},
            {"ssl_context": context},
            {"fingerprint": certificate.sha256},
        ]
        for way in ways:
            assert await pool.get(PEER, "/", **way) == OK
        with pytest.raises(ValueError, match="mutually exclusive"):
            await pool.get(PEER, "/", ssl=context, verify_ssl=False)
        assert pool.snapshot()[PEER]["connections"]["through_aiohttp"] == 0


async def test_a_peer_with_pinned_keys_is_not_asked_through_aiohttp(
    pool: PooledConnectionManager, authority: Authority, certificate: Certificate, client_wanted: list[Step]
) -> None:
    with ScriptedServer(client_wanted) as server:
        url = f"https://localhost:{server.port}"
        register(pool, url, ca_file=str(authority.ca_file), spki_pins=[certificate.spki_sha256])
        for choice in (True, False, ssl.create_default_context()):
            with pytest.raises(
                ValueError, match="max_line_size needs aiohttp, which cannot check the peer's spki_pins"
            ):
                await pool.get(PEER, "/", ssl=choice, **COOKIES)
        assert server.connections == []


async def test_a_peer_on_a_unix_socket(pool: PooledConnectionManager, nginx_server: Nginx) -> None:
    register(pool, "http://localhost", unix_socket=nginx_server.unix_path)
    assert await pool.get(PEER, "/small", **COOKIES) == SMALL


@pytest.mark.parametrize("packed", [False, True])
async def test_the_bound_on_an_answer(pool: PooledConnectionManager, packed: bool) -> None:
    def sized(size: int) -> bytes:
        text = b"0" * size
        headers = {"Content-Type": "text/plain", **({"Content-Encoding": "gzip"} if packed else {})}
        return answer(gzip.compress(text) if packed else text, headers=headers)

    with ScriptedServer([request(), send(sized(1 << 20))], [request(), send(sized((1 << 20) + 1))]) as server:
        register(pool, server.url)
        assert len(await pool.get(PEER, "/", **COOKIES)) == 1 << 20
        with pytest.raises(aiohttp.ClientPayloadError, match="more than 1048576 bytes"):
            await pool.get(PEER, "/", **COOKIES)


async def test_the_connection_limit_is_shared_with_native_requests(pool: PooledConnectionManager) -> None:
    go = threading.Event()
    with ScriptedServer(*[[forever(request(), wait_for(go), send(json_answer()))]] * 2) as server:
        register(pool, server.url, max_connections=1)
        calls = asyncio.gather(*(pool.get(PEER, "/", **COOKIES) for _ in range(5)))
        await asyncio.to_thread(server.wait_until, lambda: len(server.requests) == 1)
        for options in ({}, COOKIES):
            with pytest.raises(aiohttp.ConnectionTimeoutError, match="busy"):
                await pool.get(PEER, "/", timeout=aiohttp.ClientTimeout(connect=0.02), **options)
        go.set()
        assert await calls == [OK] * 5
        assert (len(server.connections), len(server.requests)) == (1, 5)
        counters = pool.snapshot()[PEER]["connections"]
        assert (counters["in_use"], counters["evicted"]["failed"]) == (0, 0)


async def test_an_open_response_is_streamed_and_has_no_bound(pool: PooledConnectionManager) -> None:
    go = threading.Event()
    head = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\nfirst\n" % (6 + (2 << 20))
    with ScriptedServer([request(), send(head), wait_for(go), send(bytes(2 << 20))]) as server:
        register(pool, server.url)
        async with await pool.get(PEER, "/", read_response=False, **COOKIES) as response:
            assert await response.content.readline() == b"first\n"
            go.set()
            assert len(await response.read()) == 2 << 20


async def test_a_post_that_could_not_connect_is_retried_and_opens_the_breaker(
    pool: PooledConnectionManager, monkeypatch: pytest.MonkeyPatch
) -> None:
    delays = Delays()
    monkeypatch.setattr("peercore.pool.attempts.asyncio", delays)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        register(pool, f"http://127.0.0.1:{closed.getsockname()[1]}", max_retries=2, failure_threshold=1)
        with pytest.raises(aiohttp.ClientConnectorError):
            await pool.post(PEER, "/", json={}, **COOKIES)
    assert (len(delays.waited), await pool.get_circuit_states()) == (1, {PEER: "open"})


async def test_unregistering_ends_a_request(pool: PooledConnectionManager) -> None:
    with ScriptedServer([request(), hang()]) as server:
        register(pool, server.url, total_timeout=None)
        call = asyncio.ensure_future(pool.get(PEER, "/", **COOKIES))
        await asyncio.to_thread(server.wait_until, lambda: len(server.requests) == 1)
        pool.unregister_peer(PEER)
        with pytest.raises(PeerNotRegisteredError):
            await asyncio.wait_for(call, 10)


def test_each_loop_has_its_session_and_ends_it(nginx_server: Nginx, caplog: pytest.LogCaptureFixture) -> None:
    pool = PooledConnectionManager()
    register(pool, nginx_server.url)
    for _ in range(2):
        assert asyncio.run(pool.get(PEER, "/small", **COOKIES)) == SMALL
    assert "Unclosed" not in caplog.text
