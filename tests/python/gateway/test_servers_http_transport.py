"""The connections to the official SDKs' servers: when they go to a proxy, and what ends them if a machine vanishes."""

import asyncio
import ctypes
import socket
import struct
from contextlib import asynccontextmanager
from types import SimpleNamespace
from urllib.parse import urlsplit

import httpx
import httpx2
import pytest
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.routes import create_agent_card_routes, create_jsonrpc_routes
from a2a.server.tasks import InMemoryTaskStore
from a2a.types import AgentCard
from mcp_example import make_server
from starlette.applications import Starlette
from test_http_a2a import Executor
from test_servers_http import ADD, listening, member_with
from test_servers_http_faults import Proxy
from waiting import SAFETY_S

from peercore.agents import RpcError
from peercore.mesh.servers import http_transport

pytestmark = [pytest.mark.integration, pytest.mark.parametrize("kind", ["http", "a2a"])]

MESSAGE = {"messageId": "1", "role": "ROLE_USER", "parts": [{"text": "hi"}]}
CALLS = {"http": ("tools/call", ADD), "a2a": ("SendMessage", {"message": MESSAGE})}
SO_ATTACH_FILTER, DROP_ALL = 26, ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0))


@pytest.fixture(autouse=True)
def all_names_are_local(monkeypatch):
    resolve = socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", lambda _, *more, **options: resolve("127.0.0.1", *more, **options))


@asynccontextmanager
async def office(meshes, monkeypatch, kind, host, no_proxy=""):
    """Yield a member, its server, and the ways by which requests came. The server is also the web proxy."""
    card = AgentCard(name="Writer")
    card.supported_interfaces.add(url="http://inner.invalid/rpc", protocol_binding="JSONRPC", protocol_version="1.0")
    handler = DefaultRequestHandler(executor := Executor(), InMemoryTaskStore(), card)
    executor.go_on.set()
    a2a = Starlette(routes=create_agent_card_routes(card) + create_jsonrpc_routes(handler, "/rpc"))
    server, ways = Proxy(a2a if kind == "a2a" else make_server([]).streamable_http_app(host=host)), set()

    async def app(scope, receive, send):
        if scope["type"] == "http":
            ways.add("proxy" if b"proxy-authorization" in dict(scope["headers"]) else "direct")
            scope["path"] = urlsplit(scope["path"]).path
        await server(scope, receive, send)

    async with listening(app) as port:
        monkeypatch.setenv("HTTP_PROXY", f"http://user:password@127.0.0.1:{port}")
        monkeypatch.setenv("NO_PROXY", no_proxy)
        url = f"http://{host}:{port}{'/mcp' if kind == 'http' else ''}"
        yield await member_with(meshes, port, "", type=kind, url=url), server, ways
    await handler.aclose()


@pytest.mark.parametrize(
    ("host", "no_proxy", "way"),
    [
        ("127.0.0.1", "", "direct"),
        ("localhost", "", "direct"),
        ("wiki.test", "other.test wiki.test", "direct"),  # httpx itself splits only at commas
        ("wiki.test", "other.test", "proxy"),
        ("wiki.test", "fd00::/8", "proxy"),
        ("wiki.test", "[::1]", "proxy"),
        ("wiki.test", "fd00:0:0:1:0:0:0:0/64", "proxy"),
    ],
)
async def test_the_proxy_is_skipped_where_links_skip_it(meshes, monkeypatch, kind, host, no_proxy, way):
    async with office(meshes, monkeypatch, kind, host, no_proxy) as (mesh, _, ways):
        assert await mesh.call("a", *CALLS[kind])
        assert ways == {way}


async def test_a_proxy_that_cannot_be_used_is_named_as_the_cause(meshes, monkeypatch, kind):
    monkeypatch.setenv("ALL_PROXY", "socks://127.0.0.1:1")
    async with office(meshes, monkeypatch, kind, "wiki.test") as (mesh, _, _):
        with pytest.raises(RpcError, match="cannot start: Unknown scheme for proxy"):
            await mesh.call("a", *CALLS[kind])


def drop_all(transport):
    connection = transport.get_extra_info("socket")
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)  # the request has arrived
    connection.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", 1, ctypes.addressof(DROP_ALL)))


def shorten_timeouts(monkeypatch):
    short = {option: 2000 if option == "user_timeout_ms" else 1 for option in http_transport._KEEP_ALIVE}
    monkeypatch.setattr(http_transport, "_KEEP_ALIVE", short)


async def test_a_request_on_a_kept_connection_fails_if_the_machine_has_vanished(monkeypatch, kind):
    async def respond(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 204 No Content\r\n\r\n")
        writers.append(writer)

    shorten_timeouts(monkeypatch)
    library, writers = httpx2 if kind == "http" else httpx, []
    async with await asyncio.start_server(respond, "127.0.0.1") as server:
        entry = SimpleNamespace(url=f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}", headers={})
        options = http_transport.client_options(library, entry)
        async with library.AsyncClient(**options) as client:
            await client.get(entry.url)
            drop_all(writers[0])
            with pytest.raises(library.TransportError):
                await asyncio.wait_for(client.get(entry.url), SAFETY_S)
        writers[0].close()


@pytest.mark.parametrize("host", ["127.0.0.1", "wiki.test"], ids=["server", "proxy"])
async def test_a_call_fails_when_the_machine_vanishes(meshes, monkeypatch, kind, host):
    async def vanish(scope, receive, send):
        drop_all(scope["transport"])
        has_vanished.set()
        while (await receive())["type"] != "http.disconnect":
            pass

    has_vanished = asyncio.Event()
    shorten_timeouts(monkeypatch)
    async with office(meshes, monkeypatch, kind, host) as (mesh, server, _):
        server.faults[CALLS[kind][0]] = [vanish]
        with pytest.raises(RpcError, match="has failed") as failure:
            await mesh.call("a", *CALLS[kind], timeout=SAFETY_S)
        assert has_vanished.is_set()
        assert failure.value.data == {"may_have_run": True}
        assert await mesh.call("a", *CALLS[kind])
