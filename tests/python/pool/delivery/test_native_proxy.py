"""The native client's side of a proxy, against a scripted one. No name of a peer here can be resolved."""

import asyncio
import pickle
import socket
import ssl
import subprocess
import sys

import aiohttp
import pytest
from pool_managers import OK, PEER, make_manager, manager_for
from waiting import until

from peercore import __version__
from peercore.pool.refusals import ConnectionPoolError
from tests.servers.scripted import (
    ScriptedServer,
    answer,
    forever,
    hang,
    json_answer,
    request,
    reset,
    send,
    start_tls,
)

KEPT = json_answer(headers={"Connection": "keep-alive"})
OPENED = [request(), send(b"HTTP/1.1 200 Connection established\r\n\r\n")]


def with_login(proxy, login="shop:secret"):
    return proxy.url.replace("//", f"//{login}@")


def tunnel_to(certificate, client_ca=None):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate.certificate_file, certificate.key_file)
    if client_ca:
        context.verify_mode = ssl.CERT_REQUIRED
        context.load_verify_locations(client_ca)
    return [*OPENED, start_tls(context), forever(request(), send(json_answer()))]


@pytest.mark.usefixtures("both_paths")
@pytest.mark.parametrize("origin", ["http://peer.invalid", "http://peer.invalid:81", "http://[2001:db8::1]:81"])
async def test_http_has_an_absolute_target_and_the_proxys_own_login(origin):
    with ScriptedServer([forever(request(), send(KEPT))]) as proxy:
        url = origin.replace("//", "//bob:pw@")
        async with manager_for(f"{url}/api", proxy=with_login(proxy)) as pool:
            assert await pool.get(PEER, "/a", params={"n": 1}) == OK
            assert await pool.post(PEER, "/b", json=1, headers={"proxy-authorization": "another"}) == OK
    assert [each.target for each in proxy.requests] == [f"{origin}/api/a?n=1", f"{origin}/api/b"]
    assert len(proxy.connections) == 1
    for sent in proxy.requests:
        assert sent.headers["host"] == origin.removeprefix("http://")
        assert sent.headers["authorization"] == "Basic Ym9iOnB3"
        assert (sent.headers["proxy-authorization"], b"another" in sent.head) == ("Basic c2hvcDpzZWNyZXQ=", False)


@pytest.mark.parametrize("options", [{}, {"read_until_eof": False}], ids=["native", "aiohttp"])
@pytest.mark.parametrize(("field", "requests"), [(b"", [1, 1]), (b"Connection: Keep-Alive\r\n", [2])])
async def test_a_connection_is_not_reused_unless_the_proxy_says_that_it_keeps_it(options, field, requests):
    response = b"HTTP/1.1 200 OK\r\n" + field + b"Content-Length: 4\r\n\r\nfine"
    with ScriptedServer([forever(request(), send(response))]) as proxy:
        async with manager_for("http://peer.invalid", proxy=proxy.url) as pool:
            assert [await pool.get(PEER, "/", **options) for _ in range(2)] == ["fine"] * 2
    assert [len(each.requests) for each in proxy.connections] == requests


@pytest.mark.usefixtures("both_paths")
@pytest.mark.parametrize(("host", "certified"), [("peer.invalid", "peer.invalid"), ("[2001:db8::1]", "2001:db8::1")])
async def test_the_checks_of_tls_apply_inside_the_tunnel(authority, host, certified):
    certificate, client = authority.issue("tunnelled", (certified,)), authority.issue("tunnel-client")
    with ScriptedServer(tunnel_to(certificate, authority.ca_file)) as proxy:
        options = {"proxy": with_login(proxy), "ca_file": authority.ca_file, "spki_pins": certificate.spki_sha256}
        options |= {"client_cert": client.certificate_file, "client_key": client.key_file}
        async with manager_for(f"https://{host}", **options) as pool:
            assert await pool.get(PEER, "/a") == OK
        connect, inside = proxy.requests
        assert (connect.method, connect.target, connect.headers["host"]) == ("CONNECT", f"{host}:443", f"{host}:443")
        assert connect.headers["user-agent"] == f"peercore/{__version__}"
        assert (inside.target, "proxy-authorization" in inside.headers) == ("/a", False)
        for url, wrong in [(host, {"spki_pins": bytes(32)}), (host, {"ca_file": None}), ("other.invalid", {})]:
            async with manager_for(f"https://{url}", **options | wrong) as pool:
                with pytest.raises(aiohttp.ClientConnectorCertificateError):
                    await pool.get(PEER, "/a")


@pytest.mark.parametrize(
    ("steps", "kind", "text"),
    [
        ([send(answer(b"no", 407))], aiohttp.ClientHttpProxyError, "status 407"),
        ([send(answer(status=302, headers={"Location": "/login"}))], aiohttp.ClientHttpProxyError, "status 302"),
        ([send(answer(status=429, headers={"Retry-After": "9"}))], aiohttp.ClientHttpProxyError, "status 429"),
        ([], aiohttp.ServerDisconnectedError, "closed the connection"),
        ([reset()], aiohttp.ServerDisconnectedError, "reset"),
        ([send(b"not HTTP\r\n\r\n")], aiohttp.ClientResponseError, "opened no tunnel"),
        ([hang()], aiohttp.ServerTimeoutError, "no response to CONNECT"),
    ],
)
async def test_a_failed_connect_has_sent_nothing(delays, steps, kind, text):
    timeout = 0.1 if kind is aiohttp.ServerTimeoutError else None
    with ScriptedServer([request(), *steps]) as proxy:
        async with manager_for("https://peer.invalid", proxy=proxy.url, max_retries=2, connect_timeout=timeout) as pool:
            with pytest.raises(kind, match=text) as raised:
                await pool.request_full(PEER, "POST", "/", json={}, raise_for_status=False)
            assert len(delays.waited) == 1  # even a POST is tried again
            assert f"proxy at 127.0.0.1:{proxy.port}" in str(raised.value)
            with pytest.raises(ConnectionPoolError, match=text):
                await pool._post_once(PEER, b"{}")


async def test_a_refusal_has_the_proxys_status_and_headers():
    with ScriptedServer([request(), send(answer(status=407, headers={"Proxy-Authenticate": "Basic"}))]) as proxy:
        async with manager_for("https://peer.invalid", proxy=proxy.url) as pool:
            with pytest.raises(aiohttp.ClientHttpProxyError) as raised:
                await pool.get(PEER, "/")
    for error in raised.value, pickle.loads(pickle.dumps(raised.value)):
        assert (error.status, error.headers["Proxy-Authenticate"]) == (407, "Basic")
        assert str(error).endswith("opened no tunnel to peer.invalid:443 (it responded with status 407)")


@pytest.mark.parametrize("scheme", ["http", "https"])
async def test_a_proxy_that_is_down_is_named_and_not_bypassed(scheme):
    with ScriptedServer([hang()]) as server, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        port = closed.getsockname()[1]
        async with manager_for(f"{scheme}://127.0.0.1:{server.port}", proxy=f"127.0.0.1:{port}") as pool:
            with pytest.raises(aiohttp.ClientProxyConnectionError, match=f"the proxy at 127.0.0.1:{port}") as raised:
                await pool.get(PEER, "/")
    assert (raised.value.port, type(raised.value.os_error)) == (port, ConnectionRefusedError)
    assert server.connections == []


async def test_only_another_proxy_or_login_retires_connections_also_those_of_redirects():
    moved = answer(status=307, headers={"Location": "http://other.invalid/", "Connection": "keep-alive"})
    scripts = [[forever(request(), send(response))] for response in (moved, KEPT)] * 2
    with ScriptedServer(*scripts) as proxy:
        async with make_manager() as pool:
            for login in "shop:old", "shop:old", "shop:new":
                pool.register_peer(PEER, "http://peer.invalid", proxy=with_login(proxy, login))
                assert await pool.get(PEER, "/") == OK
            await until(lambda: [each.client_gone for each in proxy.connections] == [True, True, False, False])
    logins = [[sent.headers["proxy-authorization"] for sent in each.requests] for each in proxy.connections]
    assert logins == [["Basic c2hvcDpvbGQ="] * 2] * 2 + [["Basic c2hvcDpuZXc="]] * 2


async def test_cancelling_during_connect_frees_the_slot():
    with ScriptedServer([request(), hang()]) as proxy:
        async with manager_for("https://peer.invalid", proxy=proxy.url, connect_timeout=None) as pool:
            getting = asyncio.ensure_future(pool.get(PEER, "/"))
            await until(lambda: proxy.requests)
            getting.cancel()
            await asyncio.wait([getting])
            assert pool.snapshot()[PEER]["connections"]["in_use"] == 0


_WITHOUT_AIOHTTP = """
import asyncio, sys
sys.modules["aiohttp"] = None
from peercore.pool.errors import ClientError
from peercore.services.connection_pool import PooledConnectionManager

async def main():
    async with PooledConnectionManager() as pool:
        for scheme in "http", "https":
            pool.register_peer("bob", f"{scheme}://peer.invalid", proxy=sys.argv[1], max_retries=1)
            try:
                print(await pool.get("bob", "/"))
            except ClientError as error:
                print(error.status)

asyncio.run(main())
"""


def test_a_proxy_needs_no_aiohttp():
    with ScriptedServer([request(), send(KEPT)], [request(), send(answer(status=403))]) as proxy:
        printed = subprocess.check_output([sys.executable, "-c", _WITHOUT_AIOHTTP, proxy.url], text=True)
    assert printed.splitlines() == [str(OK), "403"]
