"""The pool through Squid and tinyproxy. Both ask for a login, and open no tunnel to port 1."""

import asyncio
import socket
import ssl
from contextlib import asynccontextmanager

import aiohttp
import pytest
from aiohttp import web
from pool_managers import OK, PEER, manager_for

from benchmarks import servers
from tests.servers.scripted import ScriptedServer, chunked, forever, request, send

pytestmark = pytest.mark.integration

_SQUID = [
    "auth_param basic program /usr/lib/squid/basic_fake_auth",
    "acl shop proxy_auth shop",
    "acl port_1 port 1",
    "http_access deny !shop",
    "http_access deny port_1",
]


@pytest.fixture(scope="module", params=["squid", "tinyproxy"])
def proxy(request, tmp_path_factory):
    denied = tmp_path_factory.mktemp("proxy") / "denied"
    denied.write_text(":1$\n")
    tinyproxy = ["BasicAuth shop secret", f'Filter "{denied}"', "FilterURLs On"]
    with servers.squid(*_SQUID) if request.param == "squid" else servers.tinyproxy(*tinyproxy) as server:
        server.login_url = server.url.replace("//", "//shop:secret@")
        yield server


@asynccontextmanager
async def origin(authority, scheme, host="127.0.0.1"):
    """Yield a server's URL, and the list of its requests' headers."""
    received, transports = [], set()

    async def respond(request):
        await request.read()
        received.append(request.headers)
        transports.add(request.transport)
        return web.json_response(OK)

    certificate = authority.issue("behind-a-proxy", (host,))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate.certificate_file, certificate.key_file)
    runner = web.ServerRunner(web.Server(respond))
    await runner.setup()
    try:
        await web.TCPSite(runner, host, 0, ssl_context=context if scheme == "https" else None).start()
        yield f"{scheme}://{f'[{host}]' if ':' in host else host}:{runner.addresses[0][1]}", received
    finally:
        for transport in transports:
            transport.abort()  # closing TLS in order would outlast the test's loop
        await runner.cleanup()


@pytest.mark.parametrize("host", ["127.0.0.1", "::1"])
@pytest.mark.parametrize("scheme", ["http", "https"])
async def test_every_post_of_a_burst_arrives_once_without_the_login(proxy, authority, scheme, host):
    async def post_some():
        return [await pool.post(PEER, "/", json={}) for _ in range(20)]

    async with (
        origin(authority, scheme, host) as (url, received),
        manager_for(url, proxy=proxy.login_url, ca_file=authority.ca_file) as pool,
    ):
        assert await asyncio.gather(*(post_some() for _ in range(10))) == [[OK] * 20] * 10
    assert len(received) == 200
    assert not any("Proxy-Authorization" in headers for headers in received)


@pytest.mark.parametrize("options", [{}, {"read_until_eof": False}], ids=["native", "aiohttp"])
async def test_a_server_that_keeps_its_connection_does_not_get_the_login_with_the_next_request(proxy, options):
    response = b"HTTP/1.1 200 OK\r\nConnection: keep-alive\r\nTransfer-Encoding: chunked\r\n\r\n" + chunked(b"fine")
    with ScriptedServer([forever(request(), send(response))]) as server:
        async with manager_for(server.url, proxy=proxy.login_url) as pool:
            assert [await pool.get(PEER, "/", **options) for _ in range(3)] == ["fine"] * 3
    assert ["proxy-authorization" in each.headers for each in server.requests] == [False] * 3


async def test_a_missing_login(proxy, authority):
    async with origin(authority, "http") as (url, received):
        async with manager_for(url, proxy=proxy.url) as pool:
            assert (await pool.request_full(PEER, "GET", "/")).status == 407
        async with manager_for(url.replace("http", "https"), proxy=proxy.url) as pool:
            with pytest.raises(aiohttp.ClientHttpProxyError) as raised:
                await pool.request_full(PEER, "GET", "/")
    assert (raised.value.status, received) == (407, [])
    assert raised.value.headers["Proxy-Authenticate"].startswith("Basic")


async def test_a_forbidden_or_unreachable_server(proxy):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        for port, statuses in (1, {403}), (closed.getsockname()[1], {500, 502, 503}):
            async with manager_for(f"https://127.0.0.1:{port}", proxy=proxy.login_url) as pool:
                with pytest.raises(aiohttp.ClientHttpProxyError) as raised:
                    await pool.request_full(PEER, "GET", "/")
            assert raised.value.status in statuses


async def test_a_proxy_that_stalls_and_one_that_restarts(proxy, authority):
    async with (
        origin(authority, "https") as (url, received),
        manager_for(url, proxy=proxy.login_url, ca_file=authority.ca_file) as pool,
    ):
        proxy.freeze()
        try:
            with pytest.raises(asyncio.TimeoutError, match="no response to CONNECT"):
                await pool.post(PEER, "/", timeout=aiohttp.ClientTimeout(connect=0.2))
        finally:
            proxy.thaw()
        assert await pool.post(PEER, "/") == OK
        proxy.kill()
        with pytest.raises(aiohttp.ClientProxyConnectionError):
            await pool.post(PEER, "/")
        await asyncio.to_thread(proxy.start)
        assert await pool.post(PEER, "/") == OK
    assert len(received) == 2
