"""WebSocket links from a network that lets out only its web proxy."""

import base64
import traceback

import pytest
from node_pairs import identity
from web_proxies import behind_nginx, office_proxy  # noqa: F401

from peercore import Node, __version__
from peercore.base.url import parse_url
from peercore.transports import web_proxy
from peercore.wire import websocket_client
from peercore.wire.websocket_connection import WebSocketConnection

pytestmark = pytest.mark.usefixtures("proxy")
PASSWORD = "hun/ter#2@x"


@pytest.fixture
async def inside():
    async with Node(identity(1), None) as node:
        yield node


@pytest.fixture
async def outside():
    async with Node(identity(2), ["ws://127.0.0.1:0", "wss://127.0.0.1:0/mesh"]) as node:
        node.on("echo", lambda message: message.payload)
        yield node


def at(node, host="hub.test", scheme="wss"):
    return next(each for each in node.addresses if each.startswith(f"{scheme}:")).replace("127.0.0.1", host)


@pytest.mark.parametrize(("scheme", "host"), [("ws", "hub.test"), ("wss", "hub.test"), ("wss", "[2001:db8::1]")])
async def test_a_link_that_is_refused_goes_through_the_proxy(proxy, inside, outside, scheme, host):
    inside.add_peer(outside.peer_id, address := at(outside, host, scheme))
    assert await inside.request(outside.peer_id, "echo", bytes(1_000_000)) == bytes(1_000_000)
    target = f"{host}:{parse_url(address).port}"
    assert proxy.requests == [
        f"CONNECT {target} HTTP/1.1\r\nHost: {target}\r\nUser-Agent: peercore/{__version__}\r\n\r\n"
    ]


async def test_a_silent_firewall_is_waited_for_only_once(proxy, inside, outside, monkeypatch):
    proxy.drops = True
    monkeypatch.setattr(web_proxy, "DIRECT_HEAD_START_S", 0.01)
    assert await inside.dial(at(outside)) == outside.peer_id
    monkeypatch.setattr(web_proxy, "DIRECT_HEAD_START_S", 3600)
    async with Node(identity(3), None) as another:
        assert await another.dial(at(outside)) == outside.peer_id


async def test_a_direct_way_needs_no_proxy_even_after_the_proxy_has_worked(proxy, inside, outside, monkeypatch):
    await inside.dial(at(outside))
    monkeypatch.setattr(web_proxy.happy_eyeballs, "connect", lambda host, port: proxy.firewall("127.0.0.1", port))
    proxy.response = b"HTTP/1.1 403 Forbidden\r\n\r\n"
    for number in (3, 4):
        async with Node(identity(number), None) as another:
            assert await another.dial(at(outside)) == outside.peer_id
    assert len(proxy.requests) == 2


@pytest.mark.parametrize("status", [429, 502, 503])
async def test_a_busy_proxy_is_asked_again(proxy, inside, outside, monkeypatch, status):
    monkeypatch.setattr(web_proxy, "_FIRST_RETRY_S", 0.01)
    proxy.response = b"HTTP/1.1 %d Busy\r\n\r\n" % status
    with pytest.raises(OSError, match=f"it refuses with status {status}"):
        await inside.dial(at(outside))
    assert len(proxy.requests) == 3
    proxy.requests, proxy.refusals = [], 1
    assert await inside.dial(at(outside)) == outside.peer_id


@pytest.mark.parametrize("written", [PASSWORD, "hun%2Fter%232%40x"])
async def test_the_password_goes_to_the_proxy_and_nowhere_else(proxy, outside, monkeypatch, caplog, written):
    caplog.set_level("DEBUG")
    monkeypatch.setenv("HTTPS_PROXY", f"ann:{written}@127.0.0.1:{proxy.port}/")
    proxy.drops, proxy.response = True, b"HTTP/1.1 407 Proxy Authentication Required\r\n"
    monkeypatch.setattr(web_proxy, "DIRECT_HEAD_START_S", 0)
    async with Node(identity(1), None, connection_timeout=1) as inside:
        with pytest.raises(
            OSError, match=r"directly: no response; .* HTTPS_PROXY: it refuses with status 407"
        ) as caught:
            await inside.dial(at(outside))
    login = base64.b64encode(f"ann:{PASSWORD}".encode()).decode()
    assert f"\r\nProxy-Authorization: Basic {login}\r\n" in proxy.requests[0]
    shown = "".join(traceback.format_exception(caught.value)) + caplog.text
    assert login not in shown
    assert "hun" not in shown


@pytest.mark.parametrize("form", ["socks5://a:{}@127.0.0.1:1", "https://a:{}@127.0.0.1", "http://a:{}@", "a:{}@a..b"])
async def test_a_variable_that_cannot_be_used_is_named(inside, outside, monkeypatch, form):
    monkeypatch.setenv("HTTPS_PROXY", form.format(PASSWORD))
    with pytest.raises(OSError, match="HTTPS_PROXY: expected http://HOST:PORT") as caught:
        await inside.dial(at(outside))
    assert "hun" not in "".join(traceback.format_exception(caught.value))


@pytest.mark.parametrize("response", [b"", b"SSH-2.0\r\n", b"x" * 100_000])
async def test_what_is_no_proxy_is_named_and_the_peer_does_not_count_as_gone(proxy, inside, outside, response):
    proxy.response = response
    with pytest.raises(OSError, match=r"the firewall refuses; .*: its response is not HTTP$"):
        await inside.dial(at(outside))


@pytest.mark.parametrize("host", ["localhost", "a.localhost.", "127.0.0.2", "127.1", "[::1]", "[::ffff:127.0.0.1]"])
async def test_loopback_is_never_proxied(proxy, inside, outside, host):
    with pytest.raises(OSError, match="the firewall refuses"):
        await inside.dial(at(outside, host))
    assert not proxy.requests


@pytest.mark.parametrize(
    ("no_proxy", "excluded", "proxied"),
    [
        ("*", ["hub.test", "192.0.2.1"], []),
        ("a.test, Hub.Test", ["hub.test", "hub.test.", "eu.hub.test"], ["myhub.test", "hub.test.test"]),
        (".hub.test *.b.test", ["hub.test", "eu.hub.test", "a.b.test"], ["test"]),
        ('"hub.test:8443,[2001:db8::1]:1"', ["hub.test:8443", "[2001:db8::1]:1"], ["hub.test", "[2001:db8::1]"]),
        ("192.0.2.0/25,2001:db8::/32,192.0.2.200", ["192.0.2.9", "[2001:db8::1]", "192.0.2.200"], ["192.0.2.201"]),
        (",.,/,:", [], ["hub.test"]),
    ],
)
def test_no_proxy_excludes(monkeypatch, no_proxy, excluded, proxied):
    monkeypatch.setenv("NO_PROXY", no_proxy)
    assert [host for host in excluded + proxied if web_proxy._variable_for(parse_url(f"wss://{host}"))] == proxied


@pytest.mark.parametrize(
    ("variables", "for_ws", "for_wss"),
    [
        ({}, "HTTPS_PROXY", "HTTPS_PROXY"),
        ({"HTTP_PROXY": "p"}, "HTTP_PROXY", "HTTPS_PROXY"),
        ({"http_proxy": "p", "https_proxy": "p"}, "http_proxy", "https_proxy"),
        ({"https_proxy": ""}, "", ""),
        ({"no_proxy": "hub.test"}, "", ""),
    ],
)
def test_which_variable_counts(monkeypatch, variables, for_ws, for_wss):
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    assert [web_proxy._variable_for(parse_url(f"{each}://hub.test")) for each in ("ws", "wss")] == [for_ws, for_wss]


async def test_the_client_of_the_services_uses_no_proxy(proxy, outside):
    with pytest.raises(ConnectionRefusedError):
        await websocket_client.connect(WebSocketConnection(), at(outside, scheme="ws"))
    assert not proxy.requests


@pytest.mark.integration
async def test_a_link_passes_a_web_firewall_that_demands_a_user_agent(inside, outside):
    rules = 'proxy_http_version 1.1; if ($http_user_agent !~ "^peercore/[0-9]") {{ return 403; }}'
    with behind_nginx(at(outside, "127.0.0.1", "ws"), rules) as front:
        assert await inside.dial(f"ws://127.0.0.1:{front.port}/agents/") == outside.peer_id
