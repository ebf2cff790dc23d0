"""The connection pool's HTTP side does as v1.2 does: the same test on the baseline and on ours.

What differs on purpose is in connection_pool_differences.py and nowhere else.
"""

from __future__ import annotations

import asyncio
import json
import time
from typing import Any

import aiohttp
import pytest
from connection_pool_sides import PEER, Side

from tests.servers.asgi import AsgiServer
from tests.servers.misbehaviour import FLAWLESS, WHOLE
from tests.servers.scripted import ScriptedServer, answer, forever, hang, pause, request, respond, send

KEYS = [
    *("peer_id", "total_requests", "successful_requests", "failed_requests", "retry_count", "circuit_breaks"),
    *("avg_response_time_ms", "last_failure", "success_rate"),
]


async def counted(manager: Any) -> tuple[int, int, int, int, int]:
    """total, successful, failed, retried, refused"""
    found = await manager.get_metrics(PEER)
    return tuple(found[key] for key in KEYS[1:6])  # type: ignore[return-value]


# -- peers


def test_a_new_manager(connection_pool: Side) -> None:
    manager = connection_pool.manager()
    assert (manager.default_max_connections, manager.default_max_keepalive) == (10, 5)
    assert manager.default_keepalive_timeout == 30
    assert len(manager._sessions) == len(manager._pools) == len(manager._circuit_breakers) == len(manager._metrics) == 0
    assert manager


def test_registering(connection_pool: Side) -> None:
    manager = connection_pool.module.PooledConnectionManager(20, 7, default_keepalive_timeout=11)
    config = manager.register_peer("p", "http://127.0.0.1:9///", connect_timeout=1.5, failure_threshold=2)
    assert isinstance(config, connection_pool.module.PeerConnectionPool)
    assert (config.peer_id, config.base_url) == ("p", "http://127.0.0.1:9")
    assert (config.max_connections, config.max_keepalive, config.keepalive_timeout) == (20, 7, 11)
    assert (config.connect_timeout, config.total_timeout, config.failure_threshold) == (1.5, 30.0, 2)
    assert "p" in manager._pools
    assert manager._pools["p"].max_connections == 20
    assert manager._circuit_breakers["p"].failure_threshold == 2
    again = manager.register_peer(peer_id="p", base_url="http://127.0.0.1:8", max_connections=3)
    assert (manager._pools["p"], len(manager._pools)) == (again, 1)
    assert (again.base_url, again.max_connections, again.failure_threshold) == ("http://127.0.0.1:8", 3, 5)
    manager.unregister_peer("p")
    manager.unregister_peer("p")
    assert "p" not in manager._pools
    assert len(manager._circuit_breakers) == 0


async def test_unknown_peers(connection_pool: Side) -> None:
    manager = connection_pool.manager()
    for call in (manager.request("nobody", "GET", "/"), manager.get("nobody", "/"), manager.post("nobody", "/")):
        with pytest.raises(connection_pool.module.PeerNotRegisteredError, match=r"^Peer nobody not registered$"):
            await call
    assert await manager.get_metrics("nobody") == {}
    assert await manager.get_metrics() == await manager.get_circuit_states() == {}


# -- bodies


async def test_what_comes_back(connection_pool: Side, asgi_server: AsgiServer) -> None:
    manager = connection_pool.manager(asgi_server.url)
    get = manager.get
    assert await get(PEER, "/json") == {
        "text": "grüße",
        "number": 17,
        "float": 0.25,
        "yes": True,
        "nothing": None,
        "list": [1, [2, {}]],
    }
    assert await get(PEER, "/text?charset=utf-8") == await get(PEER, "/text?charset=iso-8859-15") == "grüße €"
    assert await get(PEER, "/status/204") == ""
    assert await get(PEER, "/empty-json") is None
    assert (await get(PEER, "/gzip"))["text"].startswith("peer peer")
    assert (await get(PEER, "/chunked/3")) == [0, 1, 2, -1]
    assert await manager.request(PEER, "DELETE", "/status/200") == {"status": 200}
    assert await manager.request(PEER, "HEAD", "/status/200") is None
    assert await counted(manager) == (9, 9, 0, 0, 0)


async def test_what_is_sent(connection_pool: Side, asgi_server: AsgiServer) -> None:
    manager = connection_pool.manager(asgi_server.url + "/", keepalive_timeout=17)
    echoed = await manager.post(PEER, "/echo", json={"a": [1, "ü"]}, headers={"X-One": "1"})
    assert (echoed["method"], echoed["path"], json.loads(echoed["body"])) == ("POST", "/echo", {"a": [1, "ü"]})
    sent = echoed["headers"]
    assert (sent["content-type"], sent["x-one"]) == ("application/json", "1")
    assert (sent["connection"], sent["keep-alive"]) == ("keep-alive", "timeout=17")
    assert sent["host"] == asgi_server.url.removeprefix("http://")
    echoed = await manager.get(PEER, "/echo?x=1", params={"a b": "ü&", "n": 2})
    assert echoed["query"] == "x=1&a+b=%C3%BC%26&n=2"
    echoed = await manager.post(PEER, "/echo", data={"a": "1 2", "b": "ü"})
    assert (echoed["body"], echoed["headers"]["content-type"]) == (
        "a=1+2&b=%C3%BC",
        "application/x-www-form-urlencoded",
    )
    echoed = await manager.request(PEER, method="PUT", path="/echo", data=b"\x00\xff")
    assert (echoed["body"], echoed["headers"]["content-type"]) == ("\x00\xff", "application/octet-stream")
    echoed = await manager.request(PEER, "PATCH", "/echo", data="grüße")
    assert (echoed["body"].encode("latin-1").decode(), echoed["headers"]["content-type"]) == (
        "grüße",
        "text/plain; charset=utf-8",
    )


async def test_parts_of_a_body(connection_pool: Side, asgi_server: AsgiServer) -> None:
    manager = connection_pool.manager(asgi_server.url)

    async def parts() -> Any:
        for part in (b"one", b"two"):
            yield part

    echoed = await manager.request(PEER, "PUT", "/echo", data=parts())
    assert (echoed["body"], echoed["headers"]["transfer-encoding"]) == ("onetwo", "chunked")
    form = aiohttp.FormData()
    form.add_field("file", b"x" * 1000, filename="f.bin")
    posted = await manager.post(PEER, "/form", data=form)
    assert posted["type"].startswith("multipart/form-data; boundary=")
    assert posted["size"] > 1000


@pytest.mark.parametrize("status", [301, 302, 303, 307, 308])
async def test_redirects_of_a_get(connection_pool: Side, asgi_server: AsgiServer, status: int) -> None:
    manager = connection_pool.manager(asgi_server.url)
    echoed = await manager.get(PEER, f"/redirect/{status}", params={"to": "/echo?a=1"})
    assert (echoed["method"], echoed["path"], echoed["query"]) == ("GET", "/echo", "a=1")
    assert await manager.get(PEER, f"/redirect/{status}", allow_redirects=False) == ""


# -- failures


async def test_server_errors(connection_pool: Side, asgi_server: AsgiServer) -> None:
    manager = connection_pool.manager(asgi_server.url)
    for status in (500, 503, 599):
        with pytest.raises(aiohttp.ClientError, match=f"^Server error: {status}$"):
            await manager.get(PEER, f"/status/{status}")
    assert await counted(manager) == (3, 0, 3, 0, 0)
    metrics = await manager.get_metrics(PEER)
    assert list(metrics) == KEYS
    assert (metrics["peer_id"], metrics["success_rate"], metrics["avg_response_time_ms"]) == (PEER, 0.0, 0.0)
    assert abs(metrics["last_failure"] - time.time()) < 10


@pytest.mark.parametrize("path", ["/bad-json", "/bad-text"])
async def test_bodies_that_do_not_decode(connection_pool: Side, asgi_server: AsgiServer, path: str) -> None:
    manager = connection_pool.manager(asgi_server.url, max_retries=3)
    error = json.JSONDecodeError if path == "/bad-json" else UnicodeDecodeError
    with pytest.raises(error):
        await manager.get(PEER, path)
    assert (await counted(manager))[2:4] == (1, 0)


async def test_refused_connections(connection_pool: Side) -> None:
    with ScriptedServer(FLAWLESS) as server:
        url = server.url
    manager = connection_pool.manager(url)
    with pytest.raises(aiohttp.ClientConnectorError):
        await manager.get(PEER, "/")
    assert await counted(manager) == (1, 0, 1, 0, 0)


async def test_dropped_connections(connection_pool: Side) -> None:
    with ScriptedServer([request()]) as server:
        manager = connection_pool.manager(server.url)
        with pytest.raises(aiohttp.ServerDisconnectedError):
            await manager.post(PEER, "/", json={})
        assert len(server.requests) == 1


async def test_total_timeout(connection_pool: Side) -> None:
    with ScriptedServer([request(), hang()]) as server:
        manager = connection_pool.manager(server.url, total_timeout=0.05)
        with pytest.raises(asyncio.TimeoutError) as raised:
            await manager.post(PEER, "/", json={})
        assert not isinstance(raised.value, aiohttp.ClientError)
        with pytest.raises(asyncio.TimeoutError):
            await manager.post(PEER, "/", timeout=aiohttp.ClientTimeout(total=0.02))
    assert await counted(manager) == (2, 0, 2, 0, 0)


async def test_waiting_for_a_connection_is_bounded(connection_pool: Side) -> None:
    with ScriptedServer([request(), hang()]) as server:
        manager = connection_pool.manager(server.url, max_connections=1, connect_timeout=0.05)
        first = asyncio.create_task(manager.get(PEER, "/"))
        await asyncio.to_thread(server.wait_for_connections, 1)
        with pytest.raises(aiohttp.ServerTimeoutError):
            await manager.get(PEER, "/")
        first.cancel()
        with pytest.raises(asyncio.CancelledError):
            await first


async def test_unknown_options_of_a_request(connection_pool: Side, asgi_server: AsgiServer) -> None:
    manager = connection_pool.manager(asgi_server.url)
    with pytest.raises(TypeError, match="no_such_option"):
        await manager.get(PEER, "/json", no_such_option=1)


# -- attempts


async def test_a_get_is_tried_again(connection_pool: Side, asgi_server: AsgiServer) -> None:
    manager = connection_pool.manager(asgi_server.url, max_retries=2)
    assert await manager.get(PEER, f"/flaky/{id(manager)}/1") == {"requests": 2}
    assert 0.8 <= sum(connection_pool.delays) <= 1.2
    found = await manager.get_metrics(PEER)
    assert (found["retry_count"], found["successful_requests"]) == (1, 1)


async def test_max_retries_is_the_number_of_attempts(connection_pool: Side) -> None:
    with ScriptedServer([forever(request(), send(answer(status=500)))]) as server:
        manager = connection_pool.manager(server.url, max_retries=2)
        with pytest.raises(aiohttp.ClientError):
            await manager.get(PEER, "/")
        assert len(server.requests) == 2
        assert (await counted(manager))[3] == 1


async def test_an_open_breaker_refuses(connection_pool: Side) -> None:
    with ScriptedServer([request()], [request()], FLAWLESS) as server:
        manager = connection_pool.manager(server.url, failure_threshold=2, recovery_timeout=0.05)
        for _ in range(2):
            with pytest.raises(aiohttp.ClientError):
                await manager.post(PEER, "/")
        text = f"^Circuit breaker is OPEN for peer {PEER}$"
        with pytest.raises(connection_pool.module.CircuitBreakerOpenError, match=text):
            await manager.post(PEER, "/")
        assert await manager.get_circuit_states() == {PEER: "open"}
        assert await counted(manager) == (2, 0, 2, 0, 1)
        await asyncio.sleep(0.1)
        for expected in ("half_open", "half_open", "closed"):
            assert await manager.post(PEER, "/") == {"ok": True}
            assert await manager.get_circuit_states() == {PEER: expected}


# -- connections


async def test_connections_are_kept(connection_pool: Side) -> None:
    with ScriptedServer(FLAWLESS) as server:
        manager = connection_pool.manager(server.url)
        for _ in range(5):
            assert await manager.get(PEER, "/") == {"ok": True}
        assert len(server.connections) == 1
        await manager.stop()
        assert await asyncio.to_thread(server.connections[0].done.wait, 10)
        assert len(manager._sessions) == len(manager._pools) == len(manager._circuit_breakers) == 0


async def test_connections_are_bounded(connection_pool: Side) -> None:
    with ScriptedServer([forever(request(), pause(0.01), send(WHOLE))]) as server:
        manager = connection_pool.manager(server.url, max_connections=3)
        assert await asyncio.gather(*(manager.get(PEER, "/") for _ in range(12))) == [{"ok": True}] * 12
        assert len(server.connections) == 3
        assert len(server.requests) == 12


async def test_everybody_gets_their_own_answer(connection_pool: Side, asgi_server: AsgiServer) -> None:
    manager = connection_pool.manager(asgi_server.url, max_connections=8)
    found = await asyncio.gather(*(manager.get(PEER, f"/token/t{number}") for number in range(60)))
    assert [each["token"] for each in found] == [f"t{number}" for number in range(60)]


async def test_cancelled_requests_leave_nothing_behind(connection_pool: Side) -> None:
    with ScriptedServer([request(), hang()], FLAWLESS) as server:
        manager = connection_pool.manager(server.url, max_connections=1)
        task = asyncio.create_task(manager.get(PEER, "/"))
        await asyncio.to_thread(server.wait_until, lambda: len(server.requests) == 1)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        assert await manager.get(PEER, "/") == {"ok": True}
        assert await manager.get_circuit_states() == {PEER: "closed"}


async def test_unregistering_closes_the_connection(connection_pool: Side) -> None:
    with ScriptedServer(FLAWLESS) as server:
        manager = connection_pool.manager(server.url)
        await manager.get(PEER, "/")
        manager.unregister_peer(PEER)
        assert await manager.get_metrics(PEER) == {}
        assert await asyncio.to_thread(server.connections[0].done.wait, 10)
        with pytest.raises(connection_pool.module.PeerNotRegisteredError):
            await manager.get(PEER, "/")


async def test_peers_are_apart(connection_pool: Side) -> None:
    with ScriptedServer([respond(lambda _: WHOLE)]) as good, ScriptedServer([request()]) as bad:
        manager = connection_pool.manager(good.url)
        manager.register_peer("bad", bad.url, max_retries=1, failure_threshold=1)
        with pytest.raises(aiohttp.ClientError):
            await manager.post("bad", "/")
        assert await manager.get(PEER, "/") == {"ok": True}
        assert await manager.get_circuit_states() == {PEER: "closed", "bad": "open"}
        metrics = await manager.get_metrics()
        assert list(metrics) == [PEER, "bad"]
        assert (metrics[PEER]["success_rate"], metrics["bad"]["success_rate"]) == (100.0, 0.0)
        assert metrics[PEER]["avg_response_time_ms"] > 0


# -- the functions of the module


async def test_the_manager_of_the_process(connection_pool: Side) -> None:
    module = connection_pool.module
    first = module.get_connection_pool()
    try:
        assert module.get_connection_pool() is first is module._pool_manager
        assert await module.init_connection_pool() is first
    finally:
        await module.shutdown_connection_pool()
    assert module._pool_manager is None
    await module.shutdown_connection_pool()
    assert module.get_connection_pool() is not first
    await module.shutdown_connection_pool()
