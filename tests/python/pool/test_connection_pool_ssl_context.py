"""A call's SSLContext does the TLS itself, so everything that is set in it holds."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
import threading
from collections.abc import AsyncIterator, Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import aiohttp
import pytest
import pytest_asyncio
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from peercore.bench.certificates import Authority, Certificate
from peercore.services.connection_pool import PooledConnectionManager
from tests.servers.scripted import (
    Connection,
    ScriptedServer,
    answer,
    forever,
    json_answer,
    request,
    respond,
    send,
    start_tls,
)

PEER = "peer"
OK = {"ok": True}


@pytest_asyncio.fixture
async def pool() -> AsyncIterator[PooledConnectionManager]:
    made = PooledConnectionManager()
    yield made
    await made.stop()


@pytest.fixture(scope="module")
def certificate(authority: Authority) -> Certificate:
    return authority.issue("context")


@pytest.fixture
def server_tls(certificate: Certificate) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate.certificate_file, certificate.key_file)
    return context


@pytest.fixture
def context(authority: Authority) -> ssl.SSLContext:
    return ssl.create_default_context(cafile=authority.ca_file)


def serving(server_tls: ssl.SSLContext) -> ScriptedServer:
    return ScriptedServer([start_tls(server_tls), forever(request(), send(json_answer()))])


def register(pool: PooledConnectionManager, server: ScriptedServer, host: str = "localhost", **options: Any) -> None:
    pool.register_peer(PEER, f"https://{host}:{server.port}", max_retries=1, total_timeout=10, **options)


def before_reads(context: ssl.SSLContext, action: Callable[[], object]) -> None:
    class Observed(ssl.SSLObject):
        def read(self, *arguments: Any) -> bytes:
            action()
            return super().read(*arguments)

    context.sslobject_class = Observed


async def test_it_trusts_only_its_own_authorities(
    pool: PooledConnectionManager, authority: Authority, server_tls: ssl.SSLContext
) -> None:
    with serving(server_tls) as server:
        register(pool, server, ca_file=authority.ca_file, verify=False)
        with pytest.raises(aiohttp.ClientConnectorCertificateError, match=r"localhost.*issuer"):
            await pool.get(PEER, "/", ssl=ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
        assert server.requests == []


async def test_a_revocation_holds_from_the_next_call(
    pool: PooledConnectionManager,
    authority: Authority,
    certificate: Certificate,
    server_tls: ssl.SSLContext,
    context: ssl.SSLContext,
    tmp_path: Path,
) -> None:
    leaf = x509.load_pem_x509_certificate(certificate.certificate_file.read_bytes())
    yesterday = datetime.now(UTC) - timedelta(days=1)
    revoked = x509.RevokedCertificateBuilder(leaf.serial_number, yesterday).build()
    builder = x509.CertificateRevocationListBuilder(leaf.issuer, yesterday, yesterday + timedelta(days=2))
    revocations = builder.add_revoked_certificate(revoked).sign(authority._key, hashes.SHA256())
    (tmp_path / "crl.pem").write_bytes(revocations.public_bytes(serialization.Encoding.PEM))
    with serving(server_tls) as server:
        register(pool, server)
        assert await pool.get(PEER, "/", ssl=context) == OK
        context.load_verify_locations(tmp_path / "crl.pem")
        context.verify_flags |= ssl.VERIFY_CRL_CHECK_LEAF
        with pytest.raises(aiohttp.ClientConnectorCertificateError, match="revoked"):
            await pool.get(PEER, "/", ssl=context)


@pytest.mark.parametrize("restriction", ["version", "cipher"])
async def test_its_versions_and_ciphers_hold(
    pool: PooledConnectionManager, server_tls: ssl.SSLContext, context: ssl.SSLContext, restriction: str
) -> None:
    server_tls.maximum_version = ssl.TLSVersion.TLSv1_2
    server_tls.set_ciphers("ECDHE+AES128")
    if restriction == "version":
        context.minimum_version = ssl.TLSVersion.TLSv1_3
    else:
        context.set_ciphers("ECDHE+AES256")
    with serving(server_tls) as server:
        register(pool, server)
        with pytest.raises(aiohttp.ClientConnectorSSLError):
            await pool.get(PEER, "/", ssl=context)


async def test_a_subclass_may_refuse_a_certificate(
    pool: PooledConnectionManager, server_tls: ssl.SSLContext, context: ssl.SSLContext
) -> None:
    class Checking(ssl.SSLObject):  # as truststore does it
        def do_handshake(self) -> None:
            super().do_handshake()
            raise ssl.SSLCertVerificationError("not on our list")

    context.sslobject_class = Checking
    with serving(server_tls) as server:
        register(pool, server)
        with pytest.raises(aiohttp.ClientConnectorCertificateError, match="not on our list"):
            await pool.get(PEER, "/", ssl=context)


@pytest.mark.parametrize("given_to", ["context", "peer"])
async def test_a_client_certificate_is_shown(
    pool: PooledConnectionManager,
    authority: Authority,
    certificate: Certificate,
    server_tls: ssl.SSLContext,
    context: ssl.SSLContext,
    given_to: str,
) -> None:
    server_tls.verify_mode = ssl.CERT_REQUIRED
    server_tls.load_verify_locations(authority.ca_file)
    files = {"client_cert": certificate.certificate_file, "client_key": certificate.key_file}
    if given_to == "context":
        context.load_cert_chain(*files.values())
    with serving(server_tls) as server:
        register(pool, server, **(files if given_to == "peer" else {}))
        assert await pool.get(PEER, "/", ssl=context) == OK
        if given_to == "peer":
            register(pool, server)
            with pytest.raises(ValueError, match="another peer's client_cert"):
                await pool.get(PEER, "/", ssl=context)


async def test_the_peers_pins_hold_too(
    pool: PooledConnectionManager,
    authority: Authority,
    certificate: Certificate,
    server_tls: ssl.SSLContext,
    context: ssl.SSLContext,
) -> None:
    key = x509.load_pem_x509_certificate(authority.ca_file.read_bytes()).public_key()
    digest = hashes.Hash(hashes.SHA256())
    digest.update(key.public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo))
    pins = {"own": certificate.spki_sha256, "issuer": digest.finalize(), "other": bytes(32)}

    async def accepted() -> list[str]:
        names = []
        for name, pin in pins.items():
            register(pool, server, spki_pins=[pin])
            with contextlib.suppress(aiohttp.ClientConnectorCertificateError):
                await pool.get(PEER, "/", ssl=context)
                names.append(name)
        return names

    with serving(server_tls) as server:
        assert await accepted() == ["own", "issuer"]
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        assert await accepted() == ["own"]


async def test_connections_are_pooled_and_bodies_streamed(
    pool: PooledConnectionManager, server_tls: ssl.SSLContext, context: ssl.SSLContext
) -> None:
    body = bytes(range(256)) * 4096
    with ScriptedServer([start_tls(server_tls), forever(respond(lambda got: answer(got.body)))]) as server:
        register(pool, server, max_connections=2)

        async def echo() -> bytes:
            async with await pool.post(PEER, "/", data=body, ssl=context, read_response=False) as response:
                return await response.read()

        assert await asyncio.gather(*(echo() for _ in range(6))) == [body] * 6
        assert len(server.connections) == 2
        assert pool.snapshot()[PEER]["connections"]["through_aiohttp"] == 0


@pytest.mark.parametrize("own_context", [True, False])
@pytest.mark.parametrize("close_notify", [True, False])
async def test_a_body_ends_with_the_connection(
    pool: PooledConnectionManager,
    authority: Authority,
    server_tls: ssl.SSLContext,
    context: ssl.SSLContext,
    own_context: bool,
    close_notify: bool,
) -> None:
    def end(connection: Connection) -> None:
        if close_notify and isinstance(connection.socket, ssl.SSLSocket):
            with contextlib.suppress(OSError):
                connection.socket.unwrap()  # waits for the client

    with ScriptedServer([start_tls(server_tls), request(), send(b"HTTP/1.0 200 OK\r\n\r\nall"), end]) as server:
        register(pool, server, ca_file=authority.ca_file)
        assert await pool.get(PEER, "/", ssl=context if own_context else None) == "all"


@pytest.mark.parametrize(
    ("host", "sent"), [("LocalHost", "localhost"), ("\uff4cocalhost", "localhost"), ("127.0.0.1", None)]
)
async def test_the_server_name_that_is_sent(
    pool: PooledConnectionManager,
    authority: Authority,
    server_tls: ssl.SSLContext,
    context: ssl.SSLContext,
    host: str,
    sent: str | None,
) -> None:
    names: list[str | None] = []
    server_tls.sni_callback = lambda _socket, name, _context: names.append(name)
    with serving(server_tls) as server:
        register(pool, server, host, ca_file=authority.ca_file)
        assert [await pool.get(PEER, "/", ssl=each) for each in (context, None)] == [OK, OK]
    assert names == [sent, sent]


@pytest.mark.parametrize("options", [{}, {"skip_auto_headers": ["X"]}], ids=["native", "aiohttp"])
async def test_max_connections_holds_across_contexts(
    pool: PooledConnectionManager, authority: Authority, server_tls: ssl.SSLContext, options: dict[str, Any]
) -> None:
    def fresh() -> ssl.SSLContext:
        return ssl.create_default_context(cafile=authority.ca_file)

    with ScriptedServer([start_tls(server_tls), forever(request(), send(answer(content_length=5)))]) as server:
        register(pool, server, ca_file=authority.ca_file, max_connections=2)
        held = [await pool.get(PEER, "/", ssl=each, read_response=False, **options) for each in (fresh(), None)]
        waiting = asyncio.ensure_future(pool.get(PEER, "/", ssl=fresh(), read_response=False, **options))
        with pytest.raises(aiohttp.ConnectionTimeoutError, match="all 2 connections"):
            await pool.get(PEER, "/", ssl=fresh(), timeout=aiohttp.ClientTimeout(connect=0.05), **options)
        counted = pool.snapshot()[PEER]["connections"]
        assert (counted["in_use"], counted["waiting"]) == (2, 1)
        held[0].release()
        (await waiting).release()
        held[1].release()


async def test_calls_with_and_without_a_context_keep_their_connections(
    pool: PooledConnectionManager, authority: Authority, server_tls: ssl.SSLContext, context: ssl.SSLContext
) -> None:
    with serving(server_tls) as server:
        register(pool, server, ca_file=authority.ca_file)
        assert [await pool.get(PEER, "/", ssl=each) for each in (context, None) * 3] == [OK] * 6
        assert len(server.connections) == 2


@pytest.mark.parametrize("options", [{}, {"skip_auto_headers": ["X"]}], ids=["native", "aiohttp"])
async def test_it_holds_after_a_redirect_to_another_origin(
    pool: PooledConnectionManager, server_tls: ssl.SSLContext, context: ssl.SSLContext, options: dict[str, Any]
) -> None:
    with serving(server_tls) as target:
        moved = answer(status=302, headers={"Location": f"https://localhost:{target.port}/"})
        with ScriptedServer([forever(request(), send(moved))]) as server:
            pool.register_peer(PEER, server.url, max_retries=1)
            assert await pool.get(PEER, "/", ssl=context, **options) == OK
            with pytest.raises(aiohttp.ClientConnectorCertificateError):
                await pool.get(PEER, "/", ssl=ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), **options)


@pytest.mark.parametrize("own_context", [False, True])
async def test_pins_hold_after_a_redirect_to_another_origin(
    pool: PooledConnectionManager,
    authority: Authority,
    server_tls: ssl.SSLContext,
    context: ssl.SSLContext,
    own_context: bool,
) -> None:
    with serving(server_tls) as target:
        moved = answer(status=302, headers={"Location": f"https://localhost:{target.port}/"})
        with ScriptedServer([forever(request(), send(moved))]) as server:
            pool.register_peer(PEER, server.url, max_retries=1, ca_file=authority.ca_file, spki_pins=[bytes(32)])
            with pytest.raises(aiohttp.ClientConnectorCertificateError):
                await pool.get(PEER, "/", ssl=context if own_context else None)
        assert target.requests == []


@pytest.mark.parametrize("own_context", [False, True])
async def test_a_pinned_peer_is_not_followed_to_plain_http_even_with_compat(
    authority: Authority,
    certificate: Certificate,
    server_tls: ssl.SSLContext,
    context: ssl.SSLContext,
    own_context: bool,
) -> None:
    with ScriptedServer([forever(request(), send(json_answer()))]) as target:
        moved = answer(status=307, headers={"Location": target.url})
        with ScriptedServer([start_tls(server_tls), forever(request(), send(moved))]) as server:
            async with PooledConnectionManager(compat="v1.2") as pool:
                options = {"json": "secret", "ssl": context if own_context else None}
                register(pool, server, ca_file=authority.ca_file, spki_pins=[certificate.spki_sha256])
                with pytest.raises(aiohttp.ClientError, match="spki_pins cannot be checked"):
                    await pool.post(PEER, "/", **options)
                assert target.requests == []
                register(pool, server, ca_file=authority.ca_file, spki_pins=None)
                assert await pool.post(PEER, "/", **options) == OK


async def test_another_thread_unregisters_the_peer_in_the_middle_of_a_read(
    pool: PooledConnectionManager, server_tls: ssl.SSLContext, context: ssl.SSLContext
) -> None:
    def unregister() -> None:
        thread = threading.Thread(target=pool.unregister_peer, args=(PEER,))
        thread.start()
        thread.join()

    before_reads(context, unregister)
    with ScriptedServer([start_tls(server_tls), forever(request())]) as server:
        register(pool, server)
        with pytest.raises(Exception, match="not registered"):
            await pool.get(PEER, "/", ssl=context)


def test_an_interrupt_in_the_middle_of_a_read_is_not_lost(server_tls: ssl.SSLContext, context: ssl.SSLContext) -> None:
    def interrupt() -> None:
        raise KeyboardInterrupt

    before_reads(context, interrupt)
    pool = PooledConnectionManager()
    with serving(server_tls) as server:
        register(pool, server)
        with pytest.raises(KeyboardInterrupt):
            asyncio.run(pool.get(PEER, "/", ssl=context))
        pool.unregister_peer(PEER)
