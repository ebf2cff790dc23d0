"""Links over WebSockets: through nginx, inside uvicorn, and whom they refuse."""

import asyncio
import contextlib
import os
import socket
import ssl
import subprocess
import sys

import httpx
import pytest
from node_pairs import identity, serving
from starlette.applications import Starlette
from starlette.responses import PlainTextResponse
from starlette.routing import Mount, Route, WebSocketRoute
from stream_proxy import Ledger
from waiting import until
from web_proxies import behind_nginx
from websockets.asyncio.client import connect
from websockets.asyncio.server import serve
from websockets.exceptions import ConnectionClosed, InvalidStatus

from benchmarks.servers import free_port
from peercore import Node
from peercore.bench.certificates import Authority
from peercore.transports import websocket
from peercore.wire import websocket_client

pytestmark = pytest.mark.integration


@pytest.fixture
async def left():
    async with Node(identity(1), None) as node:
        yield node


@pytest.fixture
async def right():
    async with Node(identity(2), "ws://127.0.0.1:0") as node:
        node.on("echo", lambda message: message.payload)
        yield node


@contextlib.asynccontextmanager
async def in_uvicorn(app):
    async with serving(app) as url:
        yield url.replace("http", "ws", 1)


async def echoes(left, right, address):
    left.add_peer(right.peer_id, address)
    payload = os.urandom(20_000_000)  # more than uvicorn takes in one message, and than all buffers hold
    assert await left.request(right.peer_id, "echo", payload) == payload
    assert left.transports == {right.peer_id: address.partition(":")[0]}
    assert left.get_stats()["links_opened"] == 1


@pytest.mark.parametrize(("scheme", "more"), [("wss", "proxy_http_version 1.1;"), ("ws", "")])
async def test_through_nginx(left, right, scheme, more):
    with behind_nginx(right.addresses[0], more) as proxy:
        await echoes(
            left, right, f"{scheme}://127.0.0.1:{proxy.tls_port if scheme == 'wss' else proxy.port}/agents/a@é?x=1"
        )


async def test_a_password_is_sent_to_the_proxy_and_shown_nowhere(left, right):
    with behind_nginx(right.addresses[0], "auth_basic agents; auth_basic_user_file {folder}/users;") as proxy:
        with pytest.raises(OSError, match="status 401") as refused:
            await left.dial(f"ws://agent:wrong@127.0.0.1:{proxy.port}/agents/")
        assert await left.dial(f"ws://agent:p%40ss@127.0.0.1:{proxy.port}/agents/") == right.peer_id
    assert "wrong" not in str(refused.value)
    assert "%40" not in str(dict(left.peers))


@pytest.mark.slow
async def test_pings_keep_an_idle_link_beyond_the_read_timeout_of_nginx(left, right, monkeypatch):
    monkeypatch.setattr(websocket, "PING_INTERVAL_S", 0.1)
    with behind_nginx(right.addresses[0], "proxy_read_timeout 3s;") as proxy:
        await left.dial(f"ws://127.0.0.1:{proxy.port}/agents/")
        await asyncio.sleep(4)
        assert (left.get_stats()["links_lost"], list(left.links)) == (0, [right.peer_id])


async def test_in_uvicorn_behind_nginx(left, right):
    async with in_uvicorn(right.asgi_app()) as url:
        with behind_nginx(url) as proxy:
            await echoes(left, right, f"wss://127.0.0.1:{proxy.tls_port}/agents/link")
            await right.stop()
            await until(lambda: left.get_stats()["links_left"] == 1)


async def test_a_restart_of_uvicorn_loses_nothing(left, right):
    async with contextlib.AsyncExitStack() as first:
        url = await first.enter_async_context(serving(right.asgi_app(), free_port()))
        left.add_peer(right.peer_id, url.replace("http", "ws", 1) + "/link")
        async with contextlib.AsyncExitStack() as second, Ledger(left, right) as ledger:
            await first.aclose()
            await second.enter_async_context(serving(right.asgi_app(), int(url.rpartition(":")[2])))
            await ledger.advances()


async def test_the_application_keeps_its_own_websockets(left, right):
    async def own(connection):
        await connection.accept()
        await connection.send_text("the application's")
        await connection.close()

    app = right.asgi_app(Starlette(routes=[WebSocketRoute("/link", own), WebSocketRoute("/other", own)]))
    async with in_uvicorn(Starlette(routes=[Mount("/api", app)])) as url:
        for path, offer in (("link", None), ("link", ["chat"]), ("other", ["peercore"])):
            async with connect(f"{url}/api/{path}", subprotocols=offer, origin="http://page") as client:
                assert await client.recv() == "the application's"
        with pytest.raises(OSError, match="did not choose the subprotocol"):
            await left.dial(f"{url}/api/other")
        assert await left.dial(f"{url}/api/link") == right.peer_id


@pytest.fixture(params=["own listener", "uvicorn"])
async def url(request, right):
    if request.param == "own listener":
        yield right.addresses[0]
    else:
        async with in_uvicorn(right.asgi_app()) as served:
            yield served + "/link"


@pytest.mark.parametrize("options", [{"subprotocols": ["peercore"], "origin": "http://127.0.0.1"}, {}])
async def test_a_web_page_and_another_protocol_get_no_link(url, options):
    with pytest.raises(InvalidStatus, match="403"):
        await connect(url, **options)


@pytest.mark.parametrize("junk", ["text", b"\xff" * 1000])
async def test_junk_ends_only_its_own_connection(url, left, right, junk, caplog):
    await left.dial(url)
    async with connect(url, subprotocols=["peercore"]) as client:
        await client.send(junk)
        await client.wait_closed()
    assert await left.request(right.peer_id, "echo", 1) == 1
    assert left.get_stats()["links_opened"] == 1
    assert [each for each in caplog.records if each.levelname == "ERROR"] == []


async def test_messages_fit_a_gateway_that_takes_32_kib(url, left, right):
    async def forward(source, target):
        with contextlib.suppress(ConnectionClosed):
            async for message in source:
                await target.send(message)
        await target.close()

    async def gateway(client):
        async with connect(url, subprotocols=["peercore"], max_size=32768, compression=None) as upstream:
            await asyncio.gather(forward(client, upstream), forward(upstream, client))

    async with serve(gateway, "127.0.0.1", 0, subprotocols=["peercore"], max_size=32768) as server:
        await echoes(left, right, f"ws://127.0.0.1:{server.sockets[0].getsockname()[1]}")


async def test_a_node_that_does_not_run_takes_no_link(left, caplog):
    async with in_uvicorn(Node(identity(2), None).asgi_app()) as url:
        with pytest.raises(OSError, match="status 403"):
            await left.dial(url + "/link")
    assert "start it in the lifespan" in caplog.text


async def test_the_certificate_of_the_node_is_presented(tmp_path):
    authority = Authority(tmp_path)
    made = authority.issue("node")
    (tmp_path / "both.pem").write_bytes(made.certificate_file.read_bytes() + made.key_file.read_bytes())
    trusting = ssl.create_default_context(cafile=authority.ca_file)
    async with (
        Node(identity(2), "wss://127.0.0.1:0/a", tls_certificate=str(tmp_path / "both.pem")) as node,
        connect(node.addresses[0], subprotocols=["peercore"], ssl=trusting) as client,
    ):
        assert client.subprotocol == "peercore"
    with pytest.raises(ValueError, match="tls_certificate"):
        await Node(identity(2), "wss://127.0.0.1:0", tls_certificate=str(made.key_file)).start()


@pytest.mark.parametrize("is_trusted", [False, True])
async def test_a_password_goes_only_to_a_server_with_a_trusted_certificate(left, tmp_path, monkeypatch, is_trusted):
    authority = Authority(tmp_path)
    made = authority.issue("node")
    (tmp_path / "both.pem").write_bytes(made.certificate_file.read_bytes() + made.key_file.read_bytes())
    if is_trusted:
        monkeypatch.setenv("SSL_CERT_FILE", str(authority.ca_file))
    monkeypatch.setattr(websocket_client, "_default_context", websocket_client._default_context.__wrapped__)
    async with Node(identity(2), "wss://127.0.0.1:0/a", tls_certificate=str(tmp_path / "both.pem")) as node:
        with_password = node.addresses[0].replace("//", "//ann:made-up@")
        if is_trusted:
            assert await left.dial(with_password) == node.peer_id
        else:
            with pytest.raises(OSError, match="certificate verify failed") as refused:
                await left.dial(with_password)
            assert "made-up" not in str(refused.value)


@pytest.mark.parametrize(
    "options", [{"allow": [identity(1).peer_id]}, {"network_key": bytes(32)}], ids=["allow", "key"]
)
async def test_a_private_node_in_a_web_server_takes_links_but_no_posts(options):
    own = Starlette(routes=[Route("/message", lambda _: PlainTextResponse("own"), methods=["POST"])])
    left = Node(identity(1), None, network_key=options.get("network_key"))
    async with left, Node(identity(2), None, **options) as right, httpx.AsyncClient(trust_env=False) as http:
        right.on("echo", lambda message: message.payload)
        async with serving(right.asgi_app()) as alone, serving(right.asgi_app(own)) as wrapping:
            message = {"type": "echo", "payload": 1}
            assert (await http.post(f"{alone}/message", json=message)).status_code == 404
            assert (await http.post(f"{wrapping}/message", json=message)).text == "own"
            await echoes(left, right, wrapping.replace("http", "ws", 1) + "/link")


@pytest.mark.parametrize(
    "address", ["ws://", "ws:///path", "wss://127.0.0.1:99999", "ws://a b", "ws://u:secret@127.0.0.1:0"]
)
async def test_a_bad_address_fails_the_start(address):
    with pytest.raises(ValueError, match=r"not a node address|with a password") as refused:
        await Node(identity(2), address).start()
    assert "secret" not in str(refused.value)


async def test_a_port_that_is_taken_fails_the_start():
    with socket.create_server(("127.0.0.1", 0)) as taken, pytest.raises(OSError, match="cannot listen on ws://"):
        await Node(identity(2), f"ws://127.0.0.1:{taken.getsockname()[1]}").start()


def test_sources_are_addresses_and_ipv6_networks():
    hosts = ["10.0.0.1", "::ffff:10.0.0.1", "10.0.0.2", "2001:db8::1", "2001:db8::2", "2001:db8:1::1", "a socket"]
    keys = [websocket.source_of((host, 1)) for host in hosts]
    assert [keys.index(key) for key in keys] == [0, 0, 2, 3, 3, 5, 6]
    assert keys[-1] == websocket.source_of(None) == ""


@pytest.mark.parametrize("loop_module", ["asyncio", "uvloop"])
def test_a_task_that_a_response_wakes_can_end_the_program(loop_module: str) -> None:
    program = f"""
import sys, {loop_module}
from peercore import Identity, Node

async def ask(node, address):
    await node.request(await node.dial(address), "echo")
    sys.exit(7)

async def main():
    import asyncio
    async with Node(Identity.create(), "ws://127.0.0.1:0") as right, Node(Identity.create(), None) as left:
        right.on("echo", lambda message: None)
        await asyncio.wait([asyncio.create_task(ask(left, right.addresses[0]))])

{loop_module}.run(main())
"""
    assert subprocess.run([sys.executable, "-c", program], capture_output=True, timeout=60, check=False).returncode == 7
