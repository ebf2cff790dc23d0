"""uvicorn and nginx as the suite starts them, as aiohttp sees them."""

from __future__ import annotations

import hashlib
import json
import os
import signal
import socket
import ssl
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from websockets.asyncio.client import connect

from benchmarks.connection_pool import epoll_server
from peercore.bench import nginx
from peercore.bench.certificates import Authority
from peercore.bench.child_environment import without_preload
from peercore.bench.http_bodies import BODIES, MEDIUM_JSON, POSTED_JSON, SMALL, SMALL_JSON
from peercore.bench.nginx import Nginx
from tests.servers import asgi
from tests.servers.asgi import AsgiServer

pytestmark = pytest.mark.integration


@pytest.fixture
def short_folder() -> Iterator[Path]:
    """The path of a Unix socket has at most 107 bytes."""
    with tempfile.TemporaryDirectory(prefix="nginx-") as folder:
        yield Path(folder)


async def get(url: str, **options: Any) -> tuple[int, bytes]:
    async with aiohttp.ClientSession() as session, session.get(url, **options) as response:
        return response.status, await response.read()


# -- uvicorn


async def test_asgi_echo(asgi_server: AsgiServer) -> None:
    url, options = f"{asgi_server.url}/echo?a=1&b=%20", {"json": {"n": 1}, "headers": {"X-Y": "z"}}
    async with aiohttp.ClientSession() as session, session.post(url, **options) as response:
        echoed = await response.json()
    assert (echoed["method"], echoed["query"], echoed["headers"]["x-y"]) == ("POST", "a=1&b=%20", "z")
    assert json.loads(echoed["body"]) == {"n": 1}


async def test_asgi_answers(asgi_server: AsgiServer) -> None:
    url = asgi_server.url
    for status in (200, 204, 304, 404, 500, 503):
        assert (await get(f"{url}/status/{status}"))[0] == status
    assert json.loads((await get(f"{url}/gzip"))[1])["text"].startswith("peer peer")
    assert len(json.loads((await get(f"{url}/chunked/50"))[1])) == 51
    assert (await get(f"{url}/bytes/700"))[1][-1] == 699 % 256
    assert (await get(f"{url}/text?charset=iso-8859-15"))[1].decode("iso-8859-15") == "grüße €"
    assert json.loads((await get(f"{url}/redirect/302?to=/json"))[1])["text"] == "grüße"
    assert (await get(f"{url}/redirect/307", allow_redirects=False))[0] == 307
    assert [(await get(f"{url}/flaky/self-test/1"))[0] for _ in range(2)] == [503, 200]
    assert (await get(f"{url}/empty-json")) == (200, b"")
    with pytest.raises(aiohttp.TooManyRedirects):
        await get(f"{url}/redirect-loop")


async def test_asgi_websockets(asgi_server: AsgiServer) -> None:
    async with aiohttp.ClientSession() as session:
        async with session.ws_connect(f"{asgi_server.ws_url}/ws") as websocket:
            await websocket.send_str("text")
            assert await websocket.receive_str() == "text"
            await websocket.send_bytes(b"\x00\xff")
            assert await websocket.receive_bytes() == b"\x00\xff"
        async with session.ws_connect(f"{asgi_server.ws_url}/ws/close/4001") as websocket:
            assert (await websocket.receive()).data == 4001
        with pytest.raises(aiohttp.WSServerHandshakeError, match="403"):
            await session.ws_connect(f"{asgi_server.ws_url}/ws/refuse")


def test_asgi_server_that_dies_is_reported() -> None:
    def visit() -> None:
        with asgi.running() as server:
            os.kill(server.pid, signal.SIGKILL)

    with pytest.raises(RuntimeError, match="the server failed"):
        visit()


# -- nginx


async def test_nginx_bodies(nginx_server: Nginx) -> None:
    for path, (content_type, body) in BODIES.items():
        async with aiohttp.ClientSession() as session, session.get(nginx_server.url + path) as response:
            assert (response.status, response.content_type, await response.read()) == (200, content_type, body)
    sink, data = f"{nginx_server.url}/sink", b"x" * 1_000_000
    async with aiohttp.ClientSession() as session, session.post(sink, data=data) as response:
        assert await response.read() == POSTED_JSON
    assert (await get(f"{nginx_server.url}/missing"))[0] == 404
    assert len(SMALL_JSON) <= 100
    assert 2250 <= len(MEDIUM_JSON) <= 2350


async def test_nginx_tls(nginx_server: Nginx, authority: Authority) -> None:
    context = ssl.create_default_context(cafile=str(authority.ca_file))
    assert json.loads((await get(f"{nginx_server.tls_url}/small", ssl=context))[1]) == SMALL
    with pytest.raises(aiohttp.ClientConnectorCertificateError):
        await get(f"{nginx_server.tls_url}/small")


async def test_nginx_unix_socket(nginx_server: Nginx) -> None:
    connector = aiohttp.UnixConnector(str(nginx_server.unix_path))
    async with aiohttp.ClientSession(connector=connector) as session, session.get("http://local/small") as response:
        assert await response.json() == SMALL


async def test_nginx_keep_alive_limits(short_folder: Path) -> None:
    with nginx.running(short_folder, keepalive_requests=2) as server:
        async with aiohttp.ClientSession() as session:
            said = []
            for _ in range(4):
                async with session.get(f"{server.url}/small") as response:
                    said.append(response.headers["Connection"])
    assert said == ["keep-alive", "close"] * 2


@pytest.mark.parametrize("trusted", [True, False])
async def test_nginx_client_certificates(short_folder: Path, authority: Authority, trusted: bool) -> None:
    other = Authority(short_folder, "Other CA")
    server_side, client = authority.issue("server"), (authority if trusted else other).issue("client")
    tls = nginx.Tls(server_side.certificate_file, server_side.key_file, authority.ca_file)
    context = ssl.create_default_context(cafile=str(authority.ca_file))
    context.load_cert_chain(client.certificate_file, client.key_file)
    (short_folder / "n").mkdir()
    with nginx.running(short_folder / "n", tls) as server:
        assert (await get(f"{server.tls_url}/small", ssl=context))[0] == (200 if trusted else 400)


def test_nginx_that_cannot_start_says_why(short_folder: Path) -> None:
    def visit() -> None:
        with nginx.running(short_folder, locations="no_such_directive;"):
            pass

    with pytest.raises(nginx.NginxFailed, match="no_such_directive"):
        visit()


# -- the benchmarks' own server


@pytest.fixture(scope="session")
def epoll_program(tmp_path_factory: pytest.TempPathFactory) -> Path:
    source = Path(__file__).parents[2] / "benchmarks" / "cpp" / "epoll_server.cpp"
    program = tmp_path_factory.mktemp("bench") / epoll_server.PROGRAM
    command = ["c++", "-std=c++20", "-O1", str(source), "-lcrypto", "-o", str(program)]
    subprocess.run(command, check=True, timeout=120, env=without_preload())
    return program


async def test_epoll_server_bodies(epoll_program: Path) -> None:
    with epoll_server.running(epoll_program) as url:
        async with aiohttp.ClientSession() as session:
            for path, (content_type, body) in BODIES.items():
                async with session.get(url + path) as response:
                    assert (response.status, response.content_type, await response.read()) == (200, content_type, body)
            for size in (0, 5, 1_000_000):
                async with session.post(f"{url}/sink", data=b"x" * size) as response:
                    assert (response.status, await response.read()) == (200, POSTED_JSON)
            assert (await get(f"{url}/missing"))[0] == 404


def test_epoll_server_takes_requests_in_any_pieces(epoll_program: Path) -> None:
    requests = b"GET /small HTTP/1.1\r\nHost: x\r\n\r\nPOST /sink HTTP/1.1\r\ncontent-length:  3\r\n\r\nabc" * 2
    with epoll_server.running(epoll_program) as url:
        address = ("127.0.0.1", int(url.rpartition(":")[2]))
        for step in (1, 7, len(requests)):
            with socket.create_connection(address) as client:
                client.settimeout(30)
                client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                for start in range(0, len(requests), step):
                    client.sendall(requests[start : start + step])
                client.shutdown(socket.SHUT_WR)
                answers = b"".join(iter(lambda: client.recv(65536), b""))
            assert answers.count(SMALL_JSON) == answers.count(POSTED_JSON) == 2
            assert answers.count(b"HTTP/1.1 200 OK") == 4


async def test_epoll_server_gives_back_websocket_frames(epoll_program: Path) -> None:
    with epoll_server.running(epoll_program) as url:
        async with connect(url.replace("http", "ws"), compression=None, max_size=None) as websocket:
            messages = [b"", b"a", bytes(125), bytes(126), bytes(range(256)) * 256, "text", b"x" * 1_000_000]
            for message in messages:
                await websocket.send(message)
            assert [await websocket.recv() for _ in messages] == messages


# -- certificates


async def test_certificates_that_are_wrong(short_folder: Path, authority: Authority) -> None:
    context = ssl.create_default_context(cafile=str(authority.ca_file))
    expired, elsewhere = authority.issue("expired", expired=True), authority.issue("elsewhere", ("example.org",))
    for number, (certificate, reason) in enumerate([(expired, "expired"), (elsewhere, "mismatch")]):
        folder = short_folder / str(number)
        folder.mkdir()
        tls = nginx.Tls(certificate.certificate_file, certificate.key_file)
        refused = pytest.raises(aiohttp.ClientConnectorCertificateError, match=reason)
        with nginx.running(folder, tls) as server, refused:
            await get(f"{server.tls_url}/small", ssl=context)


async def test_fingerprints(nginx_server: Nginx, authority: Authority, short_folder: Path) -> None:
    certificate = authority.issue("pinned")
    der = ssl.PEM_cert_to_DER_cert(certificate.certificate_file.read_text())
    assert hashlib.sha256(der).digest() == certificate.sha256
    with nginx.running(short_folder, nginx.Tls(certificate.certificate_file, certificate.key_file)) as server:
        assert (await get(f"{server.tls_url}/small", ssl=aiohttp.Fingerprint(certificate.sha256)))[0] == 200
