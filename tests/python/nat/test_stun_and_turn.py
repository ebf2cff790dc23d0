"""The addresses of servers, and a node with coturn on loopback."""

from __future__ import annotations

import asyncio
import json
import os
import socket
import ssl
import subprocess
import sys
import traceback
from contextlib import ExitStack, suppress
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from node_pairs import identity
from waiting import until

from benchmarks import servers
from peercore import Mesh, Node
from peercore.base.url import parse_url
from peercore.bench.certificates import Authority
from peercore.node.nat import stun, turn
from peercore.node.nat.relay_client import IpPort
from peercore.node.nat.servers import StunServer, TurnServer, read_stun, read_turn
from peercore.node.nat.udp_addresses import StunAddress, TurnAddress

pytestmark = [pytest.mark.integration, pytest.mark.linux_only("STUN or TURN")]

QUIC, PASSWORD = "quic://127.0.0.1:0", "hunter2"


def client_of(node: Node, kind: type) -> Any:
    return next(each for each in node._protocols.attached if isinstance(each, kind))


def allocations(node: Node) -> int:
    return node.get_stats()["turn_allocations"]


def test_addresses_of_servers_are_read() -> None:
    assert read_stun(" STUN:Example.org ") == StunServer("example.org", 3478)
    assert str(read_stun("stun:[::1]:19")) == "stun:[::1]:19"
    assert read_turn("turn:17%3Abob:a%40b/c+:d=@host:1") == TurnServer("host", 1, "udp", "17:bob", "a@b/c+:d=")
    assert read_turn("turn:u:p@[::1]?transport=tcp") == TurnServer("::1", 3478, "tcp", "u", "p")
    secure = read_turn(f"turns:u:{PASSWORD}@host?transport=tcp")
    assert str(secure) == "turns:host:5349"
    assert PASSWORD not in repr(secure)


@pytest.mark.parametrize(
    ("option", "address", "cause"),
    [
        ("stun", "stun://host:3478", "without //"),
        ("stun", "stun:host:0", "expected stun:HOST:PORT"),
        ("stun", "stun:a..b", "expected stun:HOST:PORT"),
        ("stun", "turn:u:{}@host", "expected stun:HOST:PORT"),
        ("turn", "turn:host:3478", "expected turn:USER:PASSWORD@HOST:PORT"),
        ("turn", "turn:u:{}", "expected turn:USER:PASSWORD@HOST:PORT"),
        ("turn", "turn://u:{}@host", "expected turn:USER:PASSWORD@HOST:PORT"),
        ("turn", "turn:u:a@{}@host", "Percent-encode @"),
        ("turn", "turn:u:{}%@host", "write % as %25"),
        ("turn", "turn:u:{}%ff@host", "UTF-8"),
        ("turn", "turn:u:{}@host:65536", "host or port is malformed"),
        ("turn", "turn:u:{}@host?transport=sctp", "transport=tcp"),
        ("turn", "turns:u:{}@host?transport=udp", "DTLS is not supported"),
    ],
)
def test_a_bad_address_is_refused_without_its_password(option: str, address: str, cause: str) -> None:
    with pytest.raises(ValueError, match=cause) as caught:
        Node(identity(1), QUIC, **{option: [address.format(PASSWORD)]})
    assert PASSWORD not in "".join(traceback.format_exception(caught.value))


@settings(max_examples=200)
@given(st.sampled_from(["stun:", "turn:", "turn:u:p@", "turns:u:"]), st.text("a1.:@%[]?/é\udc80\0", max_size=12))
def test_any_text_is_a_server_or_a_value_error(start: str, rest: str) -> None:
    with suppress(ValueError):
        server = (read_stun if start == "stun:" else read_turn)(start + rest)
        assert read_stun(f"stun:{str(server).partition(':')[2]}") == StunServer(server.host, server.port)


async def test_the_servers_need_a_quic_listener(caplog: pytest.LogCaptureFixture) -> None:
    with pytest.raises(ValueError, match="require a QUIC listener"):
        Node(identity(1), stun="stun:127.0.0.1")
    with pytest.raises(TypeError, match="must be a str, not bytes"):
        Node(identity(1), QUIC, turn=b"turn:u:p@127.0.0.1")
    async with Node(identity(1), None, turn="turn:u:p@127.0.0.1"):
        assert "turn:127.0.0.1:3478 is not used, because this node does not listen on QUIC" in caplog.text


async def test_a_stun_server_that_is_away_is_named_and_asked_again(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stun.stun, "RETRY_RTO", 0.02)
    monkeypatch.setattr("peercore.node.nat.udp_addresses.ASK_INTERVAL_S", 0.02)
    with servers.coturn() as server:
        async with Node(identity(1), "quic://0.0.0.0:0", stun=f"stun:localhost:{server.port}") as node:
            own = node.addresses[0]
            both = [own, own.replace("0.0.0.0", "127.0.0.1")]
            await until(lambda: node.addresses == both)
            server.kill()
            await until(lambda: node.addresses == [own])
            assert f"No address from stun:localhost:{server.port}; retrying: it does not" in caplog.text
            server.start()
            await until(lambda: node.addresses == both)


async def test_an_outside_address_that_is_the_listener_s_own_stays(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stun.stun, "RETRY_RTO", 0.02)
    monkeypatch.setattr("peercore.node.nat.udp_addresses.ASK_INTERVAL_S", 0.02)
    with servers.coturn() as server:
        async with Node(identity(1), QUIC, stun=f"stun:127.0.0.1:{server.port}") as node:
            client = client_of(node, StunAddress)
            await until(lambda: client.outside)
            addresses = [f"quic://{client.outside}"]
            server.kill()
            await until(lambda: not client.outside)
            assert node.addresses == addresses


@pytest.mark.parametrize("option", ["", "?transport=tcp"])
async def test_an_allocation_is_unpublished_renewed_and_replaced_when_forgotten(
    option: str, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(turn, "RENEW_INTERVAL_S", 0.02)
    caplog.set_level("DEBUG")
    with servers.coturn(user="b@b", password=f"{PASSWORD}/%@é") as server:
        async with Node(identity(1), QUIC, turn=server.url + option) as node:
            client = client_of(node, TurnAddress)
            await until(lambda: caplog.text.count("Method.REFRESH, message_class=Class.RESPONSE") >= 3)
            first = client.allocation
            assert (allocations(node), len(node.addresses)) == (1, 1)
            server.kill()
            server.start()
            await until(lambda: client.allocation not in (None, first))
            assert PASSWORD not in repr(node) + repr(node.get_stats())
    assert f"No address from turn:127.0.0.1:{server.port}{option}; retrying" in caplog.text
    assert PASSWORD not in caplog.text


async def test_the_allocation_is_released_at_the_stop() -> None:
    with servers.coturn("--user-quota=1") as server:
        node = Node(identity(1), QUIC, turn=server.url)
        for _ in range(2):
            async with node:
                await until(lambda: allocations(node))


async def test_a_wrong_password_is_reported_as_that_and_appears_nowhere(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("DEBUG")
    with servers.coturn() as server:
        async with Node(identity(1), QUIC, turn=server.url.replace("secret", PASSWORD)) as node:
            await until(lambda: "the user or the password is wrong" in caplog.text)
            assert allocations(node) == 0
    assert PASSWORD not in caplog.text


async def test_a_refusal_has_the_server_s_reason(caplog: pytest.LogCaptureFixture) -> None:
    with servers.coturn("--user-quota=1") as server:
        async with Node(identity(1), QUIC, turn=server.url), Node(identity(2), QUIC, turn=server.url):
            await until(lambda: "it refuses with error 486" in caplog.text)


@pytest.mark.parametrize(("is_trusted", "host"), [(False, "127.0.0.1"), (True, "192.0.2.1")])
async def test_the_certificate_and_its_name_are_verified(
    is_trusted: bool, host: str, authority: Authority, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    if is_trusted:
        monkeypatch.setenv("SSL_CERT_FILE", str(authority.ca_file))
    files = authority.issue("turn", (host,))
    with servers.coturn(f"--cert={files.certificate_file}", f"--pkey={files.key_file}") as server:
        async with Node(identity(1), QUIC, turn=server.url.replace("turn:", "turns:")) as node:
            await until(lambda: "certificate verify failed" in caplog.text)
            assert allocations(node) == 0


async def test_a_mesh_takes_the_servers() -> None:
    with servers.coturn() as server:
        options = {"listen": "tcp://127.0.0.1:0", "stun": f"stun:127.0.0.1:{server.port}", "turn": server.url}
        async with Mesh(None, create=True, **options) as mesh:
            await until(lambda: allocations(mesh.node) and client_of(mesh.node, StunAddress).outside)


@pytest.mark.parametrize("is_hub", [True, False])
async def test_only_a_hub_responds_to_stun_and_only_to_requests(is_hub: bool) -> None:
    request = stun.stun.Message(stun.stun.Method.BINDING, stun.stun.Class.REQUEST)
    header = bytes(request)
    others = [header[:19], header + b"\0", header[:4] + bytes(16), b"\1" + header[1:]]
    others.append(header[:2] + b"\0\x08" + header[4:] + bytes.fromhex("0020 0004 00010000"))  # a short address
    async with Mesh(None, create=True, hub=is_hub, listen="tcp://127.0.0.1:0") as mesh:
        with socket.socket(type=socket.SOCK_DGRAM) as client:
            client.setblocking(False)
            client.connect(("127.0.0.1", parse_url(mesh.addresses[0]).port))
            for datagram in (*others, header):
                client.send(datagram)
            if is_hub:
                response = stun.stun.parse_message(await asyncio.get_running_loop().sock_recv(client, 1500))
                assert response.transaction_id == request.transaction_id
                assert IpPort.of(response.attributes["XOR-MAPPED-ADDRESS"]) == IpPort.of(client.getsockname())
            await until(lambda: mesh.node.get_stats()["quic_stray_datagrams"] == len(others) + (not is_hub))


def test_a_command_takes_both_servers_and_the_password_from_the_environment() -> None:
    with servers.coturn(password=PASSWORD) as server:
        command = [sys.executable, "-m", "peercore", "node", "--listen", "quic://0.0.0.0:0"]
        command += ["--stun", f"stun:127.0.0.1:{server.port}"]
        environment = {**os.environ, "PEERCORE_TURN": server.url.replace(PASSWORD, "wrong")}
        with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as node:
            try:
                assert b"the user or the password is wrong" in node.stderr.readline()
                assert json.loads(node.stdout.readline())["addresses"][0].startswith("quic://")
            finally:
                node.terminate()


def resolve_to(monkeypatch: pytest.MonkeyPatch, *places: tuple[str, int]) -> None:
    async def addresses_of(*_: object) -> list[IpPort]:
        return [IpPort.of(each) for each in places]

    monkeypatch.setattr(turn, "addresses_of", addresses_of)
    monkeypatch.setattr(stun, "addresses_of", addresses_of)
    monkeypatch.setattr(turn, "_HEAD_START_S", 0.05)


@pytest.mark.parametrize("option", ["", "?transport=tcp"])
async def test_each_address_of_a_name_is_tried(option: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with servers.coturn() as server, socket.create_server(("127.0.0.2", 0)) as silent:
        resolve_to(monkeypatch, silent.getsockname(), ("127.0.0.3", server.port), ("127.0.0.1", server.port))
        async with Node(identity(1), QUIC, turn=server.url + option) as node:
            await until(lambda: allocations(node))


async def test_the_next_address_of_a_stun_server_is_tried(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stun.stun, "RETRY_RTO", 0.02)
    with servers.coturn() as server:
        resolve_to(monkeypatch, ("127.0.0.2", server.port), ("127.0.0.1", server.port))
        async with Node(identity(1), QUIC, stun="stun:stun.test") as node:
            await until(lambda: client_of(node, StunAddress).outside)


async def test_a_refusal_is_reported_rather_than_a_silent_address(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    with servers.coturn() as server:
        resolve_to(monkeypatch, ("127.0.0.2", server.port), ("127.0.0.1", server.port))
        async with Node(identity(1), QUIC, turn=server.url.replace("secret", PASSWORD) + "?transport=tcp"):
            await until(lambda: "the user or the password is wrong" in caplog.text)


@pytest.mark.parametrize(("kind", "option"), [(socket.SOCK_DGRAM, ""), (socket.SOCK_STREAM, "?transport=tcp")])
async def test_a_silent_server_is_warned_of(
    kind: int, option: str, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(turn, "RESPONSE_TIMEOUT_S", 0.05)
    with socket.socket(type=kind) as silent:
        silent.bind(("127.0.0.1", 0))
        if option:
            silent.listen()
        where = f"127.0.0.1:{silent.getsockname()[1]}{option}"
        async with Node(identity(1), QUIC, turn=f"turn:u:p@{where}"):
            await until(lambda: f"turn:{where}; retrying: it does not respond" in caplog.text)


@pytest.mark.parametrize("option", ["", "?transport=tcp"])
async def test_a_redirect_is_followed(option: str) -> None:
    with servers.coturn() as other, servers.coturn(f"--alternate-server=127.0.0.1:{other.port}") as first:
        async with Node(identity(1), QUIC, turn=first.url + option) as node:
            await until(lambda: allocations(node))
            assert client_of(node, TurnAddress).allocation._client.server == ("127.0.0.1", other.port)


def redirect(request: bytes, attributes: dict[str, Any]) -> bytes:
    attributes = {"ERROR-CODE": (300, "Try Alternate"), **attributes}
    return bytes(stun.stun.Message(stun.stun.Method.ALLOCATE, stun.stun.Class.ERROR, request[8:20], attributes))


@pytest.mark.parametrize(
    ("next_of", "cause"),
    [([1, 0], "lead back to"), ([1, 2, 3, 4, 0], "redirects more than 3 times"), ([None], "refuses with error 300")],
)
async def test_redirects_end(next_of: list[int | None], cause: str, caplog: pytest.LogCaptureFixture) -> None:
    def respond(server: socket.socket, to: int | None) -> None:
        request, source = server.recvfrom(1500)
        server.sendto(redirect(request, {} if to is None else {"ALTERNATE-SERVER": ring[to].getsockname()}), source)

    loop = asyncio.get_running_loop()
    with ExitStack() as stack:
        ring = [stack.enter_context(socket.socket(type=socket.SOCK_DGRAM)) for _ in next_of]
        for server, to in zip(ring, next_of, strict=True):
            server.bind(("127.0.0.1", 0))
            loop.add_reader(server, respond, server, to)
            stack.callback(loop.remove_reader, server)
        async with Node(identity(1), QUIC, turn=f"turn:u:p@127.0.0.1:{ring[0].getsockname()[1]}"):
            await until(lambda: cause in caplog.text)


def test_a_server_on_another_host_cannot_redirect_to_this_one() -> None:
    far = IpPort.parse("192.0.2.1:3478")
    refused = [("127.0.0.1", 1), ("::1", 1), ("0.0.0.0", 1), ("169.254.0.1", 1), ("224.0.0.1", 1), ("192.0.2.2", 0)]
    assert not any(turn._may_redirect(far, IpPort.of(each), "turn.test") for each in refused)
    assert [turn._may_redirect(far, far, name) for name in ("turn.test", "a..b", "a\0")] == [True, False, False]


@pytest.mark.parametrize(("domain", "is_valid"), [({}, False), ({"ALTERNATE-DOMAIN": "other.test"}, True)])
async def test_after_a_redirect_the_certificate_is_for_the_first_name_or_the_one_that_was_given(
    domain: dict[str, str],
    is_valid: bool,
    authority: Authority,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(redirect(await reader.read(1500), {"ALTERNATE-SERVER": ("127.0.0.1", other.port), **domain}))
        writer.close()

    monkeypatch.setenv("SSL_CERT_FILE", str(authority.ca_file))
    own, its = authority.issue("first", ("127.0.0.1",)), authority.issue("other", ("other.test",))
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(own.certificate_file, own.key_file)
    with servers.coturn(f"--cert={its.certificate_file}", f"--pkey={its.key_file}") as other:
        async with await asyncio.start_server(respond, "127.0.0.1", ssl=tls) as first:
            address = f"turns:user:secret@127.0.0.1:{first.sockets[0].getsockname()[1]}"
            async with Node(identity(1), QUIC, turn=address) as node:
                await until(lambda: allocations(node) or "certificate verify failed" in caplog.text)
                assert allocations(node) == is_valid
