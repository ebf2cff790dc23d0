"""`register_peer(proxy=)` and `trust_env`, against a forward proxy on loopback."""

from __future__ import annotations

import asyncio
import base64
import io
import logging
import os
import re
import socket
import ssl
import traceback
from collections.abc import AsyncIterator, Iterator
from contextlib import closing, suppress
from typing import Any

import aiohttp
import pytest
from pool_managers import OK, PEER, Delays, make_manager, manager_for

from peercore.bench.certificates import Authority
from peercore.pool.errors import PoolSaturated
from peercore.pool.proxy import proxy_from_environment
from peercore.pool.refusals import ConnectionPoolError
from tests.servers.scripted import ScriptedServer, answer, forever, json_answer, request, send, start_tls

WORKING = [forever(request(), send(json_answer()))]
LOGIN = "shop:s3cret%2F"
TOKEN = base64.b64encode(b"shop:s3cret/").decode()


class Proxy:
    """Forwards requests and opens tunnels to ports of 127.0.0.1, for clients that send `LOGIN`.

    `requests` has the method and the target of each request. A `response` takes the place of forwarding.
    """

    def __init__(self) -> None:
        self.address = ""
        self.requests: list[str] = []
        self.response: bytes | None = None
        self.writers: list[asyncio.StreamWriter] = []

    @property
    def url(self) -> str:
        return f"http://{LOGIN}@{self.address}"

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.writers.append(writer)
        with suppress(OSError, EOFError), closing(writer):
            head = (await reader.readuntil(b"\r\n\r\n")).decode()
            method, target, rest = head.split(" ", 2)
            self.requests.append(f"{method} {target}")
            login = f"Proxy-Authorization: Basic {TOKEN}\r\n"
            if self.response or login not in head:
                writer.write(self.response or answer(status=407))
                return
            address = re.fullmatch(r"(?:http://)?[^:]+:(\d+)(.*)", target)
            assert address is not None
            far_reader, far_writer = await asyncio.open_connection("127.0.0.1", address[1])
            self.writers.append(far_writer)
            if method == "CONNECT":
                writer.write(b"HTTP/1.1 200 Connection established\r\n\r\n")
            else:  # one request for each connection, so that the rest can be copied as it is
                far_writer.write(f"{method} {address[2]} {rest.replace(login, '')}".encode())
                writer.write((await self._head_after_body(reader, far_reader, far_writer))[:-2])
                writer.write(b"Connection: close\r\n\r\n")
            await asyncio.gather(copy(reader, far_writer), copy(far_reader, writer))

    @staticmethod
    async def _head_after_body(
        reader: asyncio.StreamReader, far_reader: asyncio.StreamReader, far_writer: asyncio.StreamWriter
    ) -> bytes:
        async def upload() -> None:
            while data := await reader.read(1 << 16):
                far_writer.write(data)

        uploading = asyncio.create_task(upload())
        try:
            return await far_reader.readuntil(b"\r\n\r\n")
        finally:
            uploading.cancel()
            await asyncio.wait([uploading])


async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with suppress(OSError), closing(writer):
        while (data := await reader.read(1 << 16)) and not writer.is_closing():
            writer.write(data)


@pytest.fixture
async def proxy(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Proxy]:
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    made = Proxy()
    tasks: list[asyncio.Task[None]] = []
    server = await asyncio.start_server(lambda *ends: tasks.append(asyncio.create_task(made.serve(*ends))), "127.0.0.1")
    made.address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    yield made
    server.close()
    for writer in made.writers:
        writer.close()
    await asyncio.gather(*tasks)


@pytest.fixture
def plain() -> Iterator[ScriptedServer]:
    with ScriptedServer(WORKING) as server:
        yield server


@pytest.fixture
def secure(authority: Authority) -> Iterator[ScriptedServer]:
    certificate = authority.issue("proxied")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate.certificate_file, certificate.key_file)
    with ScriptedServer([start_tls(context), *WORKING]) as server:
        yield server


@pytest.mark.parametrize("of_manager", [{}, {"compat": "v1.2"}])
async def test_every_kind_of_request_goes_through_the_proxy(
    proxy: Proxy, plain: ScriptedServer, of_manager: Any
) -> None:
    async with manager_for(f"{plain.url}/api/", of_manager, proxy=proxy.url, headers={"X-Api-Key": "key"}) as manager:
        assert await manager.get(PEER, "", params={"n": 1}) == OK
        assert await manager.post(PEER, "/b", data=iter([b"1", b"2"])) == OK
        batch = [1]
        submitted = manager.submit(PEER, "PUT", "/c", json=batch)
        batch.clear()
        assert await submitted == OK
        assert (await manager.request_full(PEER, "POST", "/d", data=io.BytesIO(b"file"))).body == OK
        assert await manager._post_once(PEER, b"once") is None
        async with manager.acquire(PEER) as connection:
            assert await connection.get("/e") == OK
    targets = ["/api?n=1", "/api/b", "/api/c", "/api/d", "/api/", "/api/e"]
    assert [each.split()[1] for each in proxy.requests] == [plain.url + target for target in targets]
    assert [each.body for each in plain.requests] == [b"", b"12", b"[1]", b"file", b"once", b""]
    assert {each.headers["x-api-key"] for each in plain.requests} == {"key"}
    assert len(plain.connections) == len(targets)


async def test_https_uses_one_tunnel_that_carries_no_proxy_credentials(
    proxy: Proxy, secure: ScriptedServer, authority: Authority
) -> None:
    url = f"https://localhost:{secure.port}"
    async with manager_for(url, proxy=proxy.url, ca_file=authority.ca_file) as manager:
        assert [await manager.get(PEER, "/") for _ in range(2)] == [OK, OK]
        assert proxy.requests == [f"CONNECT localhost:{secure.port}"]
        manager.register_peer(PEER, url, proxy=proxy.url, max_retries=1)
        with pytest.raises(aiohttp.ClientConnectorCertificateError):
            await manager.get(PEER, "/")
    assert ["proxy-authorization" in each.headers for each in secure.requests] == [False, False]


async def test_a_redirect_to_https_does_not_take_the_credentials_into_the_tunnel(
    proxy: Proxy, secure: ScriptedServer, authority: Authority
) -> None:
    moved = answer(status=302, headers={"Location": f"https://localhost:{secure.port}/"})
    with ScriptedServer([request(), send(moved)]) as server:
        async with manager_for(server.url, proxy=proxy.url, ca_file=authority.ca_file) as manager:
            assert await manager.get(PEER, "/") == OK
    assert proxy.requests == [f"GET {server.url}/", f"CONNECT localhost:{secure.port}"]
    assert "proxy-authorization" not in secure.requests[0].headers


async def test_registering_again_adds_and_removes_the_proxy(proxy: Proxy, plain: ScriptedServer) -> None:
    async with make_manager() as manager:
        for number, options in enumerate([{}, {"proxy": proxy.url}, {"proxy": None}]):
            manager.register_peer(PEER, plain.url, **options)
            assert await manager.get(PEER, f"/{number}") == OK
    assert proxy.requests == [f"GET {plain.url}/1"]


async def test_only_an_identical_registration_is_skipped(proxy: Proxy, plain: ScriptedServer) -> None:
    options: dict[str, Any] = {"proxy": proxy.url, "read_timeout": 5, "total_timeout": 15}
    async with make_manager() as manager:
        manager.register_peer(PEER, plain.url, **options)
        config = manager.register_peer(PEER, plain.url, **options)
        assert manager.register_peer(PEER, plain.url, **options) is config
        assert await manager.get(PEER, "/1") == OK
        assert manager.register_peer(PEER, plain.url, **options | {"read_timeout": 6}) is not config
        manager.register_peer(PEER, plain.url, **options | {"read_timeout": 6, "proxy": None})
        assert await manager.get(PEER, "/2") == OK
    assert proxy.requests == [f"GET {plain.url}/1"]


async def test_a_request_in_flight_is_not_repeated_through_a_new_proxy(proxy: Proxy) -> None:
    with ScriptedServer([request(), send(answer(status=503))]) as server:
        async with manager_for(server.url) as manager:
            posting = manager.submit(PEER, "POST", "/", json={})
            manager.register_peer(PEER, server.url, proxy=proxy.url, max_retries=1)
            with pytest.raises(aiohttp.ClientError, match="503"):
                await posting
    assert (len(server.requests), proxy.requests) == (1, [])


@pytest.mark.parametrize("adds_proxy", [True, False])
async def test_a_retry_follows_the_proxy_of_the_new_registration(
    proxy: Proxy, plain: ScriptedServer, delays: Delays, adds_proxy: bool
) -> None:
    before, after = (None, proxy.url) if adds_proxy else (proxy.url, None)
    with ScriptedServer([request(), send(answer(status=503))]) as old:
        async with manager_for(old.url, proxy=before) as manager:
            putting = manager.submit(PEER, "PUT", "/", json=[1], headers={"X-Own": "1"}, params={"n": 1})
            manager.register_peer(PEER, plain.url, proxy=after)
            assert await putting == OK
    assert proxy.requests == [f"PUT {plain.url if adds_proxy else old.url}/?n=1"]
    sent = [(each.body, each.headers["content-type"], each.headers["x-own"]) for each in plain.requests]
    assert sent == [(b"[1]", "application/json", "1")]


async def test_a_keyword_that_needs_aiohttp_still_uses_the_peers_proxy(proxy: Proxy, plain: ScriptedServer) -> None:
    async with manager_for(plain.url, proxy=proxy.url) as manager:
        assert await manager.post(PEER, "/", data=b"1", chunked=True, params={"n": 1}, headers={"X-Own": "1"}) == OK
        assert manager.snapshot()[PEER]["connections"]["through_aiohttp"] == 1
    assert proxy.requests == [f"POST {plain.url}/?n=1"]
    assert plain.requests[0].headers["x-own"] == "1"


async def test_a_proxy_behind_tls_is_used_by_aiohttp(secure: ScriptedServer, plain: ScriptedServer) -> None:
    over_tls = f"https://localhost:{secure.port}"
    async with manager_for(plain.url, proxy=over_tls, verify=False, max_connections=1) as manager:
        async with manager.acquire(PEER) as connection:
            assert await connection.get("/a") == OK
            with pytest.raises(PoolSaturated):
                await manager.get(PEER, "/", timeout=aiohttp.ClientTimeout(connect=0.02))
        assert await manager._post_once(PEER, b"{}", path="/b") is None
    assert [each.target for each in secure.requests] == [f"{plain.url}/a", f"{plain.url}/b"]
    assert plain.connections == []


async def test_a_requests_own_proxy_wins(proxy: Proxy, plain: ScriptedServer) -> None:
    async with manager_for(plain.url, proxy=f"http://wrong:login@{proxy.address}") as manager:
        assert (await manager.request_full(PEER, "GET", "/")).status == 407
        assert await manager.get(PEER, "/", proxy=proxy.url) == OK


async def test_acquire_holds_one_of_max_connections(proxy: Proxy, secure: ScriptedServer) -> None:
    url = f"https://localhost:{secure.port}"
    async with manager_for(url, proxy=proxy.url, verify=False, max_connections=1) as manager:
        async with manager.acquire(PEER) as connection:
            assert await connection.get("/") == OK
            with pytest.raises(PoolSaturated):
                await manager.get(PEER, "/", timeout=aiohttp.ClientTimeout(connect=0.02))
        assert await manager.get(PEER, "/") == OK


@pytest.mark.parametrize(
    ("trust_env", "environment", "is_proxied"),
    [
        (False, {"HTTP_PROXY": "{url}"}, False),
        (True, {}, False),
        (True, {"HTTP_PROXY": "{url}"}, True),
        (True, {"http_proxy": LOGIN + "@{address}"}, True),
        (True, {"HTTPS_PROXY": "{url}"}, False),
        (True, {"HTTP_PROXY": "{url}", "NO_PROXY": "example.org, 127.0.0.1"}, False),
        (True, {"HTTP_PROXY": "{url}", "no_proxy": "127.0.0.1:{port}"}, False),
        (True, {"HTTP_PROXY": "{url}", "NO_PROXY": "127.0.0.1:1"}, True),
        (True, {"HTTP_PROXY": "{url}", "NO_PROXY": "localhost 127.0.0.1"}, False),
    ],
)
async def test_the_environment(
    proxy: Proxy,
    plain: ScriptedServer,
    monkeypatch: pytest.MonkeyPatch,
    trust_env: bool,
    environment: dict[str, str],
    is_proxied: bool,
) -> None:
    for name, value in environment.items():
        monkeypatch.setenv(name, value.format(url=proxy.url, address=proxy.address, port=plain.port))
    async with manager_for(plain.url, {"trust_env": trust_env}) as manager:
        assert await manager.get(PEER, "/") == OK
        assert manager.snapshot()[PEER]["connections"]["through_aiohttp"] == 0
    assert len(proxy.requests) == int(is_proxied)


@pytest.mark.parametrize(
    ("no_proxy", "excluded", "proxied"),
    [
        ("a.test b.test", "b.test", "ab.test"),
        ('"a.test,b.test"', "a.test", "c.test"),
        ("'a.test, B.test'", "x.b.test", "localhost"),
        ("*.corp.test", "api.corp.test", "corp.test.evil.test"),
        (".corp.test", "CORP.test", "127.0.0.1"),
        ("a.test.", "a.test.", "b.test."),
        ("10.0.0.0/8", "10.1.2.3", "11.1.2.3"),
        ("::1", "[::1]:8000", "[::2]"),
        ("a.test:80", "a.test", "a.test:81"),
    ],
)
async def test_the_entries_of_no_proxy(
    proxy: Proxy, monkeypatch: pytest.MonkeyPatch, no_proxy: str, excluded: str, proxied: str
) -> None:
    monkeypatch.setenv("HTTP_PROXY", proxy.url)
    monkeypatch.setenv("NO_PROXY", no_proxy)
    assert proxy_from_environment(f"http://{excluded}") is None
    assert proxy_from_environment(f"http://{proxied}").url == proxy.url


async def test_https_proxy_in_the_environment(
    proxy: Proxy, secure: ScriptedServer, authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HTTPS_PROXY", proxy.url)
    url = f"https://localhost:{secure.port}"
    async with manager_for(url, {"trust_env": True}, ca_file=authority.ca_file) as manager:
        assert await manager._post_once(PEER, b"{}") is None
    assert proxy.requests == [f"CONNECT localhost:{secure.port}"]


@pytest.mark.parametrize("url", ["socks5://shop:s3cret@proxy:1", "http://shop:1/s3cret@proxy:1", "http://", ""])
async def test_an_invalid_proxy_is_rejected_without_quoting_it(
    proxy: Proxy, url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with make_manager(trust_env=True) as manager:
        with pytest.raises(ValueError, match=r"^proxy must have the form") as raised:
            manager.register_peer(PEER, "http://127.0.0.1:1", proxy=url)
        assert "s3cret" not in str(raised.value)
        monkeypatch.setenv("HTTP_PROXY", url or "http://a b")
        with pytest.raises(ValueError, match=r"^HTTP_PROXY must have the form"):
            manager.register_peer(PEER, "http://127.0.0.1:1")


async def test_what_cannot_have_a_proxy_is_not_contacted_directly(proxy: Proxy, secure: ScriptedServer) -> None:
    over_tls = f"https://{proxy.address}"
    async with manager_for(f"https://localhost:{secure.port}", proxy=over_tls, spki_pins=bytes(32)) as manager:
        with pytest.raises(ValueError, match="spki_pins"):
            await manager.get(PEER, "/")
        with pytest.raises(ValueError, match="Unix socket"):
            manager.register_peer(PEER, "http://localhost", unix_socket="/nowhere.sock", proxy=proxy.url)
    assert secure.connections == []


@pytest.mark.parametrize("scheme", ["http", "https"])
@pytest.mark.parametrize("failure", [None, answer(status=407), answer(status=502), b"not HTTP\r\n\r\n"])
async def test_failures_do_not_show_the_credentials(
    proxy: Proxy, delays: Delays, caplog: pytest.LogCaptureFixture, scheme: str, failure: bytes | None
) -> None:
    caplog.set_level(logging.DEBUG)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        nobody = f"127.0.0.1:{closed.getsockname()[1]}"
        proxy.response = failure
        url = proxy.url if failure else f"http://{LOGIN}@{nobody}"
        async with manager_for(f"{scheme}://{nobody}", proxy=url, max_retries=2) as manager:
            with pytest.raises(aiohttp.ClientError) as raised:
                await manager.get(PEER, "/", raise_for_status=True)
            error = raised.value
            shown = [caplog.text, error, error.args, manager.snapshot(), manager._pools, vars(manager._peers[PEER])]
            shown += [*traceback.format_exception(error), getattr(getattr(error, "request_info", ""), "headers", "")]
            if scheme == "https" or failure is None:
                with pytest.raises(ConnectionPoolError) as not_connected:
                    await manager._post_once(PEER, b"{}")
                shown.append(not_connected.value)
    assert not re.search(f"s3cret|{TOKEN}", repr(shown))


async def test_a_peers_own_proxy_stays_until_none_removes_it(proxy: Proxy) -> None:
    with ScriptedServer(WORKING) as server:
        async with manager_for(server.url, proxy=proxy.url) as pool:
            for _ in range(2):
                config = pool.register_peer(PEER, server.url, headers={"X-Api-Key": "new"})
                assert await pool.get(PEER, "/through") == OK
            peer = pool._peer(PEER)
            assert "s3cret" not in repr((config, pool, pool.snapshot(), peer, peer.defaults, peer.registration))
            pool.register_peer(PEER, server.url, proxy=None)
            pool.register_peer(PEER, server.url)
            assert await pool.get(PEER, "/direct") == OK
        assert proxy.requests == [f"GET {server.url}/through"] * 2


async def test_the_environments_proxy_is_chosen_anew(proxy: Proxy, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("http_proxy", proxy.url)
    with ScriptedServer(WORKING) as server:
        async with manager_for(server.url, {"trust_env": True}) as pool:
            assert await pool.get(PEER, "/through") == OK
            monkeypatch.delenv("http_proxy")
            pool.register_peer(PEER, server.url)
            assert await pool.get(PEER, "/direct") == OK
        assert proxy.requests == [f"GET {server.url}/through"]
