"""What becomes of a peer's connections when it is registered again."""

from __future__ import annotations

import asyncio
import shutil
import ssl
import threading
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from pool_managers import OK, PEER, Delays, make_manager, manager_for
from waiting import until

from peercore.bench.certificates import Authority
from peercore.services.connection_pool import PooledConnectionManager
from tests.servers.misbehaviour import FLAWLESS, WHOLE
from tests.servers.scripted import ScriptedServer, Step, answer, forever, request, send, start_tls, wait_for


def held_until(go: threading.Event) -> list[Step]:
    return [forever(request(), wait_for(go), send(WHOLE))]


def tls_script(authority: Authority, *, asks_for_certificate: bool = False) -> list[Step]:
    certificate, context = authority.issue("registering"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate.certificate_file, certificate.key_file)
    if asks_for_certificate:
        context.verify_mode = ssl.CERT_REQUIRED
        context.load_verify_locations(authority.ca_file)
    return [start_tls(context), *FLAWLESS]


def busy_and_waiting(pool: PooledConnectionManager) -> tuple[int, int]:
    counters = pool.snapshot()[PEER]["connections"]
    return counters["in_use"], counters["waiting"]


@pytest.mark.parametrize("compat", ["native", "v1.2"])
async def test_settings_that_no_connection_depends_on_keep_the_connections(compat: str) -> None:
    with ScriptedServer(FLAWLESS) as server:
        async with make_manager(compat=compat) as pool:
            for options in ({}, {}, {"max_connections": 10}, {"total_timeout": 9.0, "failure_threshold": 2}):
                assert pool.register_peer(PEER, server.url, **options) is pool._pools[PEER]
                assert await pool.get(PEER, "/") == OK
            assert len(server.connections) == 1
            assert pool._circuit_breakers[PEER].failure_threshold == 2
            assert (await pool.get_metrics(PEER))["total_requests"] == (1 if compat == "v1.2" else 4)


async def test_v1_2_gets_a_new_breaker_and_new_statistics_while_its_request_goes_on() -> None:
    go = threading.Event()
    with ScriptedServer(held_until(go)) as server:
        async with manager_for(server.url, {"compat": "v1.2"}) as pool:
            breaker, metrics = pool._circuit_breakers[PEER], pool._metrics[PEER]
            asking = pool.submit(PEER, "GET", "/")
            await asyncio.to_thread(server.wait_until, lambda: len(server.requests) == 1)
            pool.register_peer(PEER, server.url)
            go.set()
            assert await asking == OK
            assert pool._circuit_breakers[PEER] is not breaker
            assert (metrics.total_requests, pool._metrics[PEER].total_requests) == (1, 0)


async def test_what_a_caller_changed_in_place_is_not_taken_for_the_settings_in_use() -> None:
    with ScriptedServer(FLAWLESS) as first, ScriptedServer(FLAWLESS) as second:
        async with make_manager() as pool:
            config = pool.register_peer(PEER, first.url)
            await pool.get(PEER, "/")
            config.base_url, config.total_timeout = second.url, 1e-9
            pool._circuit_breakers[PEER].failure_threshold = 1
            config = pool.register_peer(PEER, first.url)
            await pool.get(PEER, "/")
            assert (len(first.connections), pool._circuit_breakers[PEER].failure_threshold) == (1, 5)
            config.base_url = second.url
            config = pool.register_peer(PEER, second.url)
            await pool.get(PEER, "/")
            config.keepalive_timeout = 7
            pool.register_peer(PEER, second.url, keepalive_timeout=7)
            await pool.get(PEER, "/")
            assert [each.headers["keep-alive"] for each in second.requests] == ["timeout=30", "timeout=7"]


async def test_a_repeated_call_undoes_changes_in_place_and_takes_new_defaults() -> None:
    with ScriptedServer(FLAWLESS) as server:
        async with manager_for(server.url) as pool:
            await pool.get(PEER, "/")
            pool.register_peer(PEER, server.url).max_retries = 9
            assert pool.register_peer(PEER, server.url).max_retries == 3
            pool._circuit_breakers[PEER].failure_threshold = 9
            pool.register_peer(PEER, server.url)
            assert pool._circuit_breakers[PEER].failure_threshold == 5
            pool.default_max_connections = 9
            assert pool.register_peer(PEER, server.url).max_connections == 9


async def test_a_list_of_pins_that_was_changed_in_place_is_a_change(authority: Authority) -> None:
    with ScriptedServer(tls_script(authority)) as server:
        url, pins = f"https://localhost:{server.port}", list[bytes]()
        async with manager_for(url, ca_file=authority.ca_file, spki_pins=pins) as pool:
            assert await pool.get(PEER, "/") == OK
            pins.append(bytes(32))
            pool.register_peer(PEER, url, max_retries=1, ca_file=authority.ca_file, spki_pins=pins)
            with pytest.raises(aiohttp.ClientConnectorCertificateError):
                await pool.get(PEER, "/")


async def test_pins_stay_until_none_removes_them(authority: Authority) -> None:
    with ScriptedServer(tls_script(authority)) as server:
        url, settings = f"https://localhost:{server.port}", {"ca_file": authority.ca_file, "max_retries": 1}
        async with manager_for(url, spki_pins=[bytes(32)], **settings) as pool:
            for key in ("new", "newer"):
                pool.register_peer(PEER, url, headers={"X-Api-Key": key}, **settings)
                with pytest.raises(aiohttp.ClientConnectorCertificateError):
                    await pool.get(PEER, "/")
            assert server.requests == []
            pool.register_peer(PEER, url, spki_pins=None, **settings)
            pool.register_peer(PEER, url, **settings)
            assert await pool.get(PEER, "/") == OK


@pytest.mark.parametrize("whose", ["the peer's", "the call's"])
@pytest.mark.parametrize("way", [{}, {"max_line_size": 9000}], ids=["native", "through aiohttp"])
async def test_a_changed_ca_file_is_a_change(authority: Authority, tmp_path: Path, whose: str, way: Any) -> None:
    trusted = Path(shutil.copy(authority.ca_file, tmp_path / "trusted.pem"))
    of_peer: dict[str, Any] = {} if whose == "the call's" else {"ca_file": trusted}
    of_call = way if of_peer else {**way, "ssl": trusted}
    with ScriptedServer(tls_script(authority)) as server:
        async with make_manager() as pool:

            async def register_and_get() -> Any:
                pool.register_peer(PEER, f"https://localhost:{server.port}", max_retries=1, **of_peer)
                return await pool.get(PEER, "/", **of_call)

            assert [await register_and_get() for _ in range(3)] == [OK] * 3
            assert len(server.connections) == 1
            shutil.copy(Authority(tmp_path, "Another authority").ca_file, trusted)
            with pytest.raises(aiohttp.ClientConnectorCertificateError):
                await register_and_get()


@pytest.mark.parametrize("with_context", [False, True])
async def test_a_renewed_client_certificate_is_presented(authority: Authority, with_context: bool) -> None:
    context = ssl.create_default_context(cafile=authority.ca_file) if with_context else None
    with ScriptedServer(tls_script(authority, asks_for_certificate=True)) as server:
        async with make_manager() as pool:
            for host in ("old.test", "renewed.test"):
                own = authority.issue("renewed", (host,))
                files = {"ca_file": authority.ca_file, "client_cert": own.certificate_file, "client_key": own.key_file}
                pool.register_peer(PEER, f"https://localhost:{server.port}", max_retries=1, **files)
                assert await pool.get(PEER, "/", ssl=context) == OK
                assert server.connections[-1].socket.getpeercert()["subjectAltName"] == (("DNS", host),)


async def test_busy_connections_of_earlier_settings_count_toward_the_limit() -> None:
    go = threading.Event()
    with ScriptedServer(held_until(go)) as first, ScriptedServer(held_until(go)) as second:
        async with make_manager() as pool:
            asking = []
            for number, server in enumerate([first, second] * 3):
                pool.register_peer(PEER, server.url, max_connections=2)
                asking.append(pool.submit(PEER, "GET", f"/{number}"))
            assert busy_and_waiting(pool) == (2, 4)
            go.set()
            assert await asyncio.gather(*asking) == [OK] * 6
            # A request that waited still goes to the address that it was written for.
            assert sorted(each.target for each in first.requests) == ["/0", "/2", "/4"]
            assert sorted(each.target for each in second.requests) == ["/1", "/3", "/5"]


@pytest.mark.parametrize("in_thread", [False, True])
async def test_a_new_limit_applies_to_the_requests_that_wait(in_thread: bool) -> None:
    go = threading.Event()
    with ScriptedServer(held_until(go)) as server:
        async with manager_for(server.url, max_connections=1) as pool:
            asking = [pool.submit(PEER, "GET", "/") for _ in range(4)]
            if in_thread:
                await asyncio.to_thread(pool.register_peer, PEER, server.url, max_connections=3)
            else:
                pool.register_peer(PEER, server.url, max_connections=3)
            await asyncio.to_thread(server.wait_until, lambda: len(server.requests) == 3)
            assert busy_and_waiting(pool) == (3, 1)
            go.set()
            assert await asyncio.gather(*asking) == [OK] * 4


async def test_a_reserved_connection_follows_the_peer_within_the_limit() -> None:
    with ScriptedServer(FLAWLESS) as first, ScriptedServer(FLAWLESS) as second:
        async with manager_for(first.url, max_connections=1) as pool, pool.acquire(PEER) as connection:
            await connection.get("/")
            pool.register_peer(PEER, second.url, max_connections=1)
            assert [await connection.get("/"), await connection.get("/")] == [OK, OK]
            assert (len(first.requests), len(second.requests), len(second.connections)) == (1, 2, 1)


def targets_and_keys(server: ScriptedServer) -> list[tuple[str, str]]:
    return [(each.target, each.headers["x-api-key"]) for each in server.requests]


@pytest.mark.parametrize("way", [{}, {"max_line_size": 9000}], ids=["native", "through aiohttp"])
async def test_a_waiting_request_keeps_its_address_and_headers(way: Any) -> None:
    with ScriptedServer(FLAWLESS) as old, ScriptedServer(FLAWLESS) as new:
        async with manager_for(f"{old.url}/old", max_connections=1, headers={"X-Api-Key": "old"}) as pool:
            async with pool.acquire(PEER):
                waiting = pool.submit(PEER, "GET", "/", **way)
                await until(lambda: busy_and_waiting(pool) == (1, 1))
                pool.register_peer(PEER, f"{new.url}/new", max_connections=1, headers={"X-Api-Key": "new"})
            assert await waiting == OK
    assert (targets_and_keys(old), new.requests) == ([("/old/", "old")], [])


async def test_a_single_post_takes_no_token_to_the_new_host() -> None:
    with ScriptedServer(FLAWLESS) as old, ScriptedServer(FLAWLESS) as new:
        # With a read_timeout, the attempt runs in a task of its own, and so starts later than the call.
        async with manager_for(f"{old.url}/?token=old", read_timeout=30, headers={"X-Api-Key": "old"}) as pool:
            asyncio.get_running_loop().call_soon(lambda: pool.register_peer(PEER, new.url))
            assert await pool._post_once(PEER, b"{}") is None
    assert (targets_and_keys(old), new.requests) == ([("/?token=old", "old")], [])


async def test_a_relative_redirect_stays_with_the_host_that_sent_it() -> None:
    moved = answer(status=307, headers={"Location": "/next?token=old"})
    with ScriptedServer([request(), send(moved), *FLAWLESS]) as old, ScriptedServer(FLAWLESS) as new:
        async with manager_for(old.url, headers={"X-Api-Key": "old"}) as pool:
            asking = pool.submit(PEER, "GET", "/")
            pool.register_peer(PEER, new.url, headers={"X-Api-Key": "new"})
            assert await asking == OK
    assert (set(targets_and_keys(old)), new.requests) == ({("/", "old"), ("/next?token=old", "old")}, [])


@pytest.mark.parametrize("way", [{}, {"max_line_size": 9000}], ids=["native", "through aiohttp"])
async def test_a_retry_takes_everything_from_the_new_registration(delays: Delays, way: Any) -> None:
    with ScriptedServer([request(), send(answer(status=503))]) as old, ScriptedServer(FLAWLESS) as new:
        async with manager_for(f"{old.url}/old", headers={"X-Api-Key": "old"}) as pool:
            asking = pool.submit(PEER, "GET", "/", **way)
            pool.register_peer(PEER, f"{new.url}/new", headers={"X-Api-Key": "new"})
            assert await asking == OK
    assert (targets_and_keys(old), targets_and_keys(new)) == ([("/old/", "old")], [("/new/", "new")])


async def test_a_request_to_an_invalid_url_does_not_go_to_the_corrected_one() -> None:
    with ScriptedServer(FLAWLESS) as new:
        async with manager_for("htp://old.test/?token=old", read_timeout=30) as pool:
            asyncio.get_running_loop().call_soon(lambda: pool.register_peer(PEER, new.url))
            with pytest.raises(ValueError, match="htp"):
                await pool._post_once(PEER, b"{}")
    assert new.requests == []
