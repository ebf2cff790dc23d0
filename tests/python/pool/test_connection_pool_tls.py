"""The pool over TLS: what `verify`, `ca_file`, `spki_pins` and a call's `ssl=` mean, and what is said when it fails."""

from __future__ import annotations

import asyncio
import ssl
import threading
from collections.abc import AsyncIterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

import aiohttp
import pytest
import pytest_asyncio

from peercore.bench.certificates import Authority, Certificate
from peercore.bench.http_bodies import SMALL
from peercore.services.connection_pool import PooledConnectionManager
from tests.servers.scripted import (
    ScriptedServer,
    Step,
    answer,
    chunked,
    forever,
    json_answer,
    request,
    send,
    start_tls,
    tell,
)

if TYPE_CHECKING:
    from peercore.bench.nginx import Nginx

PEER = "peer"
LARGE, SHORT = 1 << 20, 1 << 10
OK = {"ok": True}


@pytest_asyncio.fixture
async def pool() -> AsyncIterator[PooledConnectionManager]:
    made = PooledConnectionManager()
    yield made
    await made.stop()


@pytest.fixture(scope="module")
def certificate(authority: Authority) -> Certificate:
    return authority.issue("pool")


def tls_script(certificate: Certificate) -> list[Step]:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate.certificate_file, certificate.key_file)
    return [start_tls(context), forever(request(), send(json_answer()))]


def register(pool: PooledConnectionManager, server: ScriptedServer, host: str = "localhost", **options: Any) -> None:
    pool.register_peer(PEER, f"https://{host}:{server.port}", **{"max_retries": 1, "total_timeout": 5.0, **options})


async def test_nginx(pool: PooledConnectionManager, nginx_server: Nginx, authority: Authority) -> None:
    pool.register_peer(PEER, nginx_server.tls_url, ca_file=str(authority.ca_file))
    for _ in range(3):
        assert await pool.get(PEER, "/small") == SMALL
    assert pool.snapshot()[PEER]["connections"]["in_use"] == 0


async def test_what_a_call_may_say(
    pool: PooledConnectionManager, authority: Authority, certificate: Certificate
) -> None:
    with ScriptedServer(tls_script(certificate)) as server:
        register(pool, server)
        with pytest.raises(aiohttp.ClientConnectorCertificateError):
            await pool.get(PEER, "/")
        context = ssl.create_default_context(cafile=str(authority.ca_file))
        unchecked = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        unchecked.check_hostname, unchecked.verify_mode = False, ssl.CERT_NONE
        for choice in (False, str(authority.ca_file), Path(authority.ca_file), context, unchecked):
            assert await pool.get(PEER, "/", ssl=choice) == OK
        assert await pool.get(PEER, "/", ssl=aiohttp.Fingerprint(certificate.sha256)) == OK
        assert pool.snapshot()[PEER]["connections"]["through_aiohttp"] == 0
        with pytest.raises(aiohttp.ClientConnectorCertificateError):
            await pool.get(PEER, "/", ssl=aiohttp.Fingerprint(bytes(32)))
        with pytest.raises(aiohttp.ClientConnectorCertificateError):
            await pool.get(PEER, "/")  # what one call allowed, others do not get
        with pytest.raises(TypeError):
            await pool.get(PEER, "/", ssl=1.5)


async def test_what_a_call_says_holds_where_it_is_redirected_to(
    pool: PooledConnectionManager, authority: Authority, certificate: Certificate
) -> None:
    with ScriptedServer(tls_script(certificate)) as server:
        moved = answer(status=302, headers={"Location": f"https://localhost:{server.port}/"})
        with ScriptedServer([forever(request(), send(moved))]) as plain:
            pool.register_peer(PEER, plain.url, max_retries=1)
            with pytest.raises(aiohttp.ClientConnectorCertificateError):
                await pool.get(PEER, "/")
            assert await pool.get(PEER, "/", ssl=str(authority.ca_file)) == OK


async def test_any_path_like_object_names_an_authority(
    pool: PooledConnectionManager, authority: Authority, certificate: Certificate
) -> None:
    class Location:
        def __fspath__(self) -> bytes:
            return bytes(authority.ca_file)

    with ScriptedServer(tls_script(certificate)) as server:
        pool.register_peer(PEER, f"https://localhost:{server.port}", max_retries=1)
        assert await pool.get(PEER, "/", ssl=Location()) == OK


async def test_names_unchecked(pool: PooledConnectionManager, authority: Authority) -> None:
    with ScriptedServer(tls_script(authority.issue("elsewhere", ("elsewhere.example",)))) as server:
        register(pool, server)
        context = ssl.create_default_context(cafile=str(authority.ca_file))
        with pytest.raises(aiohttp.ClientConnectorCertificateError):
            await pool.get(PEER, "/", ssl=context)
        context.check_hostname = False
        assert await pool.get(PEER, "/", ssl=context) == OK


@pytest.mark.parametrize("verify", ["false", "ca.pem", Path("ca.pem")], ids=repr)
async def test_verify_takes_no_text(pool: PooledConnectionManager, verify: Any) -> None:
    pool.register_peer(PEER, "https://127.0.0.1:1", verify=verify)
    with pytest.raises(TypeError, match=r"verify must be True or False, got .*ca_file="):
        await pool.get(PEER, "/")


async def test_pins(pool: PooledConnectionManager, authority: Authority, certificate: Certificate) -> None:
    with ScriptedServer(tls_script(certificate)) as server:
        trusted = {"ca_file": str(authority.ca_file)}
        register(pool, server, spki_pins=[bytes(32), certificate.spki_sha256], **trusted)
        assert await pool.get(PEER, "/") == OK
        register(pool, server, spki_pins=certificate.spki_sha256.hex(), **trusted)
        assert await pool.get(PEER, "/") == OK
        register(pool, server, spki_pins=[bytes(32)], **trusted)
        with pytest.raises(aiohttp.ClientConnectorCertificateError, match=r"(?i)pin|public key"):
            await pool.get(PEER, "/")
        assert len(server.requests) == 2


@pytest.mark.parametrize(
    ("case", "says"),
    [("unknown authority", "unknown authority"), ("expired", "expired"), ("other host", "for elsewhere.example")],
)
async def test_errors_say_what_is_wrong(
    pool: PooledConnectionManager, authority: Authority, tmp_path: Path, case: str, says: str
) -> None:
    issuer = Authority(tmp_path, "Unknown CA") if case == "unknown authority" else authority
    hosts = ("elsewhere.example",) if case == "other host" else ("localhost", "127.0.0.1")
    certificate = issuer.issue(case.replace(" ", "_"), hosts, expired=case == "expired")
    with ScriptedServer(tls_script(certificate)) as server:
        register(pool, server, ca_file=str(authority.ca_file))
        with pytest.raises(aiohttp.ClientConnectorCertificateError, match=says) as caught:
            await pool.post(PEER, "/", json={})
        assert "localhost" in str(caught.value)
        assert server.requests == []


async def test_a_large_answer_that_is_there_before_it_is_read(
    pool: PooledConnectionManager, authority: Authority, certificate: Certificate
) -> None:
    sent = threading.Event()
    whole = answer(headers={"Transfer-Encoding": "chunked"}, content_length=None) + chunked(bytes(LARGE + 50 * SHORT))
    records = [whole[:LARGE], *(whole[at : at + SHORT] for at in range(LARGE, len(whole), SHORT))]
    start, _ = tls_script(certificate)
    with ScriptedServer([start, forever(request(), *map(send, records), tell(sent))]) as server:
        register(pool, server, ca_file=str(authority.ca_file))
        for _ in range(8):  # the system's buffers grow until they hold all of it
            sent.clear()
            getting = asyncio.ensure_future(pool.get(PEER, "/"))
            for _ in range(2):
                await asyncio.sleep(0)
            sent.wait(0.2)  # holds the loop, with the request under way
            assert len(await getting) == LARGE + 50 * SHORT


async def test_a_calls_authority_is_checked_though_the_peer_checks_none(
    pool: PooledConnectionManager, certificate: Certificate, tmp_path: Path
) -> None:
    with ScriptedServer(tls_script(certificate)) as server:
        register(pool, server, verify=False)
        with pytest.raises(aiohttp.ClientConnectorCertificateError):
            await pool.get(PEER, "/", ssl=Authority(tmp_path, "Other CA").ca_file)


@pytest.mark.parametrize(("scheme", "options"), [("HTTPS", {}), ("https", {"verify": None})])
async def test_certificates_are_checked_however_that_is_spelled(
    pool: PooledConnectionManager, certificate: Certificate, scheme: str, options: dict[str, Any]
) -> None:
    with ScriptedServer(tls_script(certificate)) as server:
        pool.register_peer(PEER, f"{scheme}://localhost:{server.port}", max_retries=1, **options)
        with pytest.raises(aiohttp.ClientConnectorCertificateError):
            await pool.get(PEER, "/")


async def test_a_server_without_tls(pool: PooledConnectionManager, authority: Authority) -> None:
    with ScriptedServer([lambda connection: connection.send(json_answer() * 2)]) as server:
        register(pool, server, ca_file=str(authority.ca_file))
        with pytest.raises(aiohttp.ClientConnectorError):
            await pool.get(PEER, "/")


async def test_an_address_instead_of_a_name(
    pool: PooledConnectionManager, authority: Authority, certificate: Certificate
) -> None:
    with ScriptedServer(tls_script(certificate)) as server:
        register(pool, server, "127.0.0.1", ca_file=str(authority.ca_file))
        assert await pool.get(PEER, "/") == OK
