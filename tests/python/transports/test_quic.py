"""``quic://`` on loopback: against aioquic, through a bad path, and among strangers."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import logging
import os
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import AsyncIterator
from typing import Any

import aioquic.asyncio
import pytest
import uvloop
from aioquic.quic.configuration import QuicConfiguration
from aioquic.quic.connection import QuicConnection
from hypothesis import given, settings
from hypothesis import strategies as st
from node_pairs import identity
from stream_proxy import Ledger
from waiting import until

from benchmarks.servers import reusable_address
from peercore import Node, _core
from peercore.pool.errors import PeerConnectError
from peercore.transports import Stream
from peercore.transports.quic import Address, Endpoint, admission, connection, endpoint, udp
from peercore.transports.quic.settings import configuration_for

pytestmark = pytest.mark.linux_only("QUIC")

ANY = "quic://127.0.0.1:0"


def endpoint_of(node: Node) -> Endpoint:
    return node.transport_host.quic_endpoints[0]


def udp_socket(ip: str = "127.0.0.1", port: int = 0) -> socket.socket:
    made = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    made.bind((ip, port))
    made.setblocking(False)
    return made


async def receive(at: socket.socket) -> bytes:
    return await asyncio.wait_for(asyncio.get_running_loop().sock_recv(at, 2000), 60)


@contextlib.asynccontextmanager
async def echoing(listen: str | list[str] = ANY) -> AsyncIterator[Node]:
    async with Node(identity(2), listen) as node:
        node.on("echo", lambda message: message.payload)
        yield node


@pytest.fixture
async def right() -> AsyncIterator[Node]:
    async with echoing() as node:
        yield node


@pytest.fixture
async def left() -> AsyncIterator[Node]:
    async with Node(identity(1), None) as node:
        yield node


async def echoes(left: Node, right: Node, size: int = 100_000) -> bool:
    payload = os.urandom(size)
    return bool(await left.request(right.peer_id, "echo", payload, timeout=60) == payload)


# -- addresses


@pytest.mark.parametrize("address", ["quic://host", "quic://:7", "quic://host:7/path", "quic://me:secret@host:7"])
def test_a_bad_address_is_refused(address: str) -> None:
    with pytest.raises(ValueError, match="expected quic://HOST:PORT") as raised:
        Node(identity(1)).add_peer(identity(2).peer_id, address)
    assert "secret" not in str(raised.value)


async def test_a_taken_port_and_a_missing_extra_are_named(right: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(OSError, match=f"cannot listen on {right.addresses[0]}: Address already in use"):
        await Node(identity(1), right.addresses).start()
    monkeypatch.setitem(sys.modules, "qh3", None)
    with pytest.raises(ModuleNotFoundError, match=r"quic:// needs the module qh3: pip install 'peercore\[quic\]'"):
        await Node(identity(1), ANY).start()


def test_listening_does_not_import_qh3() -> None:
    program = f"""
import asyncio, sys, peercore
async def main():
    async with peercore.Node(peercore.Identity.create(), {ANY!r}):
        assert "qh3" not in sys.modules
asyncio.run(main())
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)


@pytest.mark.parametrize("run", [asyncio.run, uvloop.run])
def test_a_closed_port_refuses_the_dial_and_the_socket_still_works(run: Any, caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        async with echoing() as right, Node(identity(1), ANY) as left:
            with udp_socket() as closed:
                port = closed.getsockname()[1]
            with pytest.raises(PeerConnectError, match="Connection refused"):
                await left.dial(f"quic://127.0.0.1:{port}")
            await left.dial(right.addresses[0].replace("127.0.0.1", "localhost"))
            assert await echoes(left, right)
            assert [each.remote for each in endpoint_of(right).connections] == [endpoint_of(left).address]

    run(main())
    assert not [each for each in caplog.records if each.levelno >= logging.WARNING]


async def test_quic_comes_after_tcp_and_before_websockets(left: Node) -> None:
    async with echoing(["ws://127.0.0.1:0", ANY, "tcp://127.0.0.1:0"]) as right:
        for count, best in enumerate(("ws", "quic", "tcp"), 1):
            left.add_peer(right.peer_id, right.addresses[:count])
            assert await echoes(left, right)
            await until(lambda best=best: left.transports == {right.peer_id: best})


# -- another implementation


def as_aioquic(is_client: bool, protocol: str = "peercore") -> QuicConfiguration:
    return QuicConfiguration(is_client=is_client, alpn_protocols=[protocol], verify_mode=ssl.CERT_NONE)


class Carrier(aioquic.asyncio.QuicConnectionProtocol):
    """Carries a link in the first stream of aioquic's connection."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.stream = Stream()
        self.stream.connection_made(self)

    def quic_event_received(self, event: Any) -> None:
        if isinstance(event, aioquic.quic.events.StreamDataReceived) and event.stream_id == 0:
            self.stream.data_received(event.data)

    def write(self, data: bytes) -> None:
        self._quic.send_stream_data(0, data)
        self.transmit()

    def pause_reading(self) -> None:
        pass

    resume_reading = pause_reading


@contextlib.asynccontextmanager
async def aioquic_client(address: Address, protocol: str = "peercore") -> AsyncIterator[Carrier]:
    transport, carrier = await asyncio.get_running_loop().create_datagram_endpoint(
        lambda: Carrier(QuicConnection(configuration=as_aioquic(True, protocol))), ("127.0.0.1", 0)
    )
    with contextlib.closing(transport), contextlib.closing(carrier.stream):
        carrier.connect(address)
        await carrier.wait_connected()
        yield carrier


async def test_aioquic_dials_a_node(left: Node, right: Node) -> None:
    async with aioquic_client(endpoint_of(right).address) as carrier:
        await left.transport_host.connect(carrier.stream, "quic", right.peer_id)
        assert await echoes(left, right)
        assert right.transports == {left.peer_id: "quic"}
    await until(lambda: not endpoint_of(right).connections)


async def test_another_application_protocol_is_refused(right: Node) -> None:
    with pytest.raises(ConnectionError):
        async with aioquic_client(endpoint_of(right).address, "h3"):
            pass
    await until(lambda: not endpoint_of(right).connections)


@pytest.mark.parametrize("retry", [False, True])
async def test_a_node_dials_aioquic(left: Node, right: Node, retry: bool, tmp_path: Any) -> None:
    def accept(*arguments: Any, **options: Any) -> Carrier:
        right.transport_host.accept((carrier := Carrier(*arguments, **options)).stream, "quic")
        return carrier

    configuration = as_aioquic(False)
    (tmp_path / "pem").write_bytes(_core.ephemeral_certificate())
    configuration.load_cert_chain(tmp_path / "pem")
    server = await aioquic.asyncio.serve(
        "127.0.0.1", 0, configuration=configuration, create_protocol=accept, retry=retry
    )
    with contextlib.closing(server):
        address = "quic://{}:{}".format(*server._transport.get_extra_info("sockname"))
        await left.dial(address)
        assert await echoes(left, right)
        await left.stop()
        await left.start()
        configuration.alpn_protocols = ["h3"]
        with pytest.raises(PeerConnectError, match="QUIC has ended with code 0x178"):
            await left.dial(address)


# -- strangers


def initials(client: QuicConnection) -> list[bytes]:
    return [datagram for datagram, _ in client.datagrams_to_send(time.monotonic())]


def new_client(address: Address) -> QuicConnection:
    client = QuicConnection(configuration=as_aioquic(True))
    client.connect(address, time.monotonic())
    return client


async def test_stray_datagrams_are_counted_and_get_no_response(left: Node, right: Node) -> None:
    address = endpoint_of(right).address
    initial = initials(new_client(address))[0]
    strays = [b"", b"\0\1 STUN", b"GET / HTTP/1.1", b"\x40" * 1200, b"\xff" * 9000, initial[:1199]]
    strays.append(initial[:1] + b"\x1a\x2a\x3a\x4a" + initial[5:])
    with udp_socket() as stranger:
        for stray in strays:
            stranger.sendto(stray, address)
        await until(lambda: right.get_stats()["quic_stray_datagrams"] == len(strays))
        with pytest.raises(BlockingIOError):
            stranger.recv(1)
    await left.dial(right.addresses[0])
    assert await echoes(left, right)


async def test_garbage_with_a_connections_id_does_not_disturb_it(left: Node, right: Node) -> None:
    await left.dial(right.addresses[0])
    for number in range(12):
        with udp_socket() as stranger:
            for known in list(endpoint_of(right).by_id):
                head = (b"\x40", b"\xc0\0\0\0\1\x08", b"\xe0\0\0\0\1\x08", b"\x80\0\0\0\0\x08")[number % 4]
                stranger.sendto(head + known + bytes([number]) * (120 * number), endpoint_of(right).address)
        assert await echoes(left, right, 10)
    assert left.get_stats()["links_opened"] == 1


async def test_an_unproved_source_gets_a_short_retry_and_costs_no_memory(left: Node, right: Node) -> None:
    address = endpoint_of(right).address
    client = new_client(address)
    initial = initials(client)[0]
    with udp_socket() as stranger, udp_socket() as other:
        for _ in range(2 * endpoint.MAX_HANDSHAKES):
            stranger.sendto(initial[:6] + os.urandom(8) + initial[14:], address)
            assert len(await receive(stranger)) < 100
        stranger.sendto(initial, address)
        client.receive_datagram(await receive(stranger), address, time.monotonic())
        other.sendto(initials(client)[0], address)  # with the stranger's token
        assert len(await receive(other)) < 100
    assert not endpoint_of(right).connections
    assert not endpoint_of(right).by_id
    await left.dial(right.addresses[0])


async def test_unfinished_handshakes_displace_those_of_their_own_source(
    left: Node, right: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(endpoint, "MAX_HANDSHAKES", 4)
    address = endpoint_of(right).address
    for ip in ("127.0.0.2", *["127.0.0.3"] * 7):
        with udp_socket(ip) as stranger:
            client = new_client(address)
            stranger.sendto(initials(client)[0], address)
            client.receive_datagram(await receive(stranger), address, time.monotonic())
            stranger.sendto(initials(client)[0], address)
            await receive(stranger)
    assert sorted(each.remote[0] for each in endpoint_of(right).connections) == ["127.0.0.2", *["127.0.0.3"] * 3]
    assert right.get_stats()["quic_displaced_handshakes"] == 4
    await left.dial(right.addresses[0])


def test_a_token_expires() -> None:
    tokens, source = admission.Tokens(), ("192.0.2.1", 7)
    retry_id, token = tokens.issue(source, b"first id", 100)
    found = [tokens.first_id(source, admission.Initial(retry_id, b"", token), now) for now in (100, 130, 161)]
    assert found == [b"first id", b"first id", None]


@pytest.mark.integration
@settings(max_examples=300)
@given(st.integers(0, 255), st.binary(max_size=80), st.integers(0, 255))
def test_any_header_is_read_or_refused(id_bytes: int, rest: bytes, filler: int) -> None:
    datagram = (b"\xc0\0\0\0\1" + bytes([id_bytes]) + rest).ljust(1200, bytes([filler]))
    if initial := admission.read_initial(datagram):
        assert len(initial.destination_id) == id_bytes <= 20
        assert admission.Tokens().first_id(("192.0.2.1", 7), initial, 0) is None


@given(st.lists(st.tuples(st.integers(1, 3), st.integers(1, 70)), max_size=6))
def test_the_kernel_can_cut_each_run_into_the_same_datagrams(repeats: list[tuple[int, int]]) -> None:
    datagrams, cut = [bytes(size) for size, count in repeats for _ in range(count)], []
    for run in udp.runs(datagrams):
        assert len(run) * admission.DATAGRAM_BYTES < 65_000
        joined, size = b"".join(run), len(run[0])
        cut += [joined[start : start + size] for start in range(0, len(joined), size)]
    assert cut == datagrams


async def test_other_protocols_share_the_socket(right: Node) -> None:
    def respond(datagram: bytes, source: Address) -> bool:
        endpoint_of(right).send(datagram + b"!", source)
        return datagram == b"\0mine"

    endpoint_of(right).add_handler(respond)
    with udp_socket() as client:
        for datagram in (b"\0mine", b"\1other"):
            client.sendto(datagram, endpoint_of(right).address)
            assert await receive(client) == datagram + b"!"
    assert right.get_stats()["quic_stray_datagrams"] == 1


# -- a reader that pauses


@contextlib.asynccontextmanager
async def unread_stream(right: Node) -> AsyncIterator[tuple[Stream, connection.Connection]]:
    """Give a dialled stream that no link reads, and the listener's connection, on which the test writes."""
    endpoint_of(right)._accept = lambda *_: None
    async with Node(identity(1), ANY) as left:
        stream = await endpoint_of(left).dial(endpoint_of(right).address)
        stream._transport.write(b"opens the stream")
        await until(lambda: any(each.stream._transport for each in endpoint_of(right).connections))
        (writer,) = endpoint_of(right).connections
        await asyncio.sleep(0.01)
        yield stream, writer
        writer.abort()
        stream.close()


async def test_the_peer_pauses_for_a_reader_that_does(right: Node) -> None:
    async with unread_stream(right) as (stream, writer):
        reader, written = stream._transport, 0
        while not writer._is_held:
            if not writer.stream._is_paused:
                writer.write(bytes(1 << 16))
                written += 1 << 16
            assert written < connection.MAX_UNREAD_BYTES
            await asyncio.sleep(0)
        await until(lambda: not writer._quic.get_send_buffer_size())
        assert writer.stream._is_paused
        reader.resume_reading()
        await until(lambda: not writer.stream._is_paused)


async def test_a_peer_that_does_not_pause_is_cut_off(right: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection, "MAX_UNREAD_BYTES", 1 << 20)
    async with unread_stream(right) as (stream, writer):
        counts = stream._transport._endpoint.counts
        writer.write(bytes(8 << 20))
        await until(lambda: stream._is_closed)
        assert counts["quic_overruns"] == 1


@pytest.mark.integration
async def test_slow_handlers_get_everything_over_one_connection(left: Node) -> None:
    gate, arrived = asyncio.Event(), []

    async def slow(message: Any) -> None:
        arrived.append(message.payload[0])  # handlers begin in order, but may end in any
        await gate.wait()

    async with Node(identity(2), ANY, max_handlers=1) as right:
        right.on("slow", slow)
        await left.dial(right.addresses[0])
        noise = os.urandom(50_000)
        sending = asyncio.gather(*(left.send(right.peer_id, "slow", [number, noise]) for number in range(500)))
        await asyncio.sleep(0.5)
        gate.set()
        await sending
        await until(lambda: len(arrived) == 500)
        assert arrived == list(range(500))
        assert (left.get_stats()["links_opened"], right.get_stats()["quic_overruns"]) == (1, 0)


# -- a bad path


class Nat:
    """Forwards one client's datagrams from a port that can change, and loses every `loses`th."""

    def __init__(self, target: Address, loses: int = 0) -> None:
        self._loop, self._target = asyncio.get_running_loop(), target
        self._fates = itertools.cycle([True] * (loses - 1) + [not loses])
        self._inside, self._outside, self._client = udp_socket(), udp_socket("127.0.0.4"), ("", 0)
        self.address = "quic://{}:{}".format(*self._inside.getsockname())
        self.largest = 0
        for each in (self._inside, self._outside):
            self._loop.add_reader(each, self._forward, each)

    @property
    def outside(self) -> Address:
        return self._outside.getsockname()

    def rebind(self, port: int = 0) -> None:
        old, self._outside = self._outside, udp_socket("127.0.0.4", port)
        self._loop.add_reader(self._outside, self._forward, self._outside)
        self._loop.remove_reader(old)
        old.close()

    def close(self) -> None:
        for each in (self._inside, self._outside):
            self._loop.remove_reader(each)
            each.close()

    def _forward(self, at: socket.socket) -> None:
        with contextlib.suppress(BlockingIOError):
            while True:
                datagram, source = at.recvfrom(65535)
                self.largest = max(self.largest, len(datagram))
                if at is self._inside:
                    self._client = source
                if next(self._fates):
                    way = (self._outside, self._target) if at is self._inside else (self._inside, self._client)
                    way[0].sendto(datagram, way[1])


async def test_a_lossy_path_delivers_all_in_datagrams_of_1200_bytes(left: Node, right: Node) -> None:
    with contextlib.closing(Nat(endpoint_of(right).address, loses=19)) as nat:
        await left.dial(nat.address)
        assert await echoes(left, right, 500_000)
        assert nat.largest == 1200
        await left.stop()


async def test_nothing_is_lost_while_a_nat_changes_the_port_more_often_than_qh3_follows(
    left: Node, right: Node
) -> None:
    with contextlib.closing(Nat(endpoint_of(right).address)) as nat:
        left.add_peer(right.peer_id, nat.address)
        async with Ledger(left, right) as ledger:
            for _ in range(6):
                nat.rebind()
                await ledger.advances()
        assert 2 <= left.get_stats()["links_opened"] < 6
        await left.stop()


async def test_a_move_that_is_not_confirmed_ends_the_connection(
    left: Node, right: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "MOVE_TIMEOUT_S", 0.1)
    monkeypatch.setattr(connection, "SILENCE_S", 1000)
    with contextlib.closing(Nat(endpoint_of(right).address)) as nat:
        await left.dial(nat.address)
        (accepted,) = endpoint_of(right).connections
        accepted._quic.receive_many_datagrams = lambda *_: None  # as if qh3's path challenge were stuck
        nat.rebind()
        assert await echoes(left, right)
        assert left.get_stats()["links_opened"] >= 2
        await left.stop()


async def test_a_return_to_an_earlier_port_keeps_the_link(left: Node, right: Node) -> None:
    with contextlib.closing(Nat(endpoint_of(right).address)) as nat:
        left.add_peer(right.peer_id, nat.address)
        async with Ledger(left, right) as ledger:
            for port in (0, nat.outside[1]):
                nat.rebind(port)
                await ledger.advances()
        assert left.get_stats()["links_opened"] >= 2
        await left.stop()


async def test_an_idle_dialer_pings_and_is_followed(left: Node, right: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection, "KEEP_ALIVE_S", 0.2)
    with contextlib.closing(Nat(endpoint_of(right).address)) as nat:
        stream = await left._connector.transports.dial(left._connector.transports.check(nat.address), "")
        await until(lambda: any(each.is_open for each in endpoint_of(right).connections))
        (accepted,) = endpoint_of(right).connections
        await asyncio.sleep(0.1)
        nat.rebind()
        await until(lambda: accepted.remote == nat.outside)
        stream._transport.abort()


async def test_a_listener_that_has_forgotten_the_connection_is_dialled_again(
    left: Node, right: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "SILENCE_S", 0.3)
    left.add_peer(right.peer_id, right.addresses)
    async with Ledger(left, right) as ledger:
        endpoint_of(right).by_id.clear()
        await ledger.advances()
        (forgotten, *_) = sorted(endpoint_of(right).connections, key=lambda each: each._heard_at)
        forgotten.abort()
    assert left.get_stats()["links_opened"] >= 2


def test_qh3_reads_ephemeral_certificates_of_every_length() -> None:
    assert all(configuration_for.__wrapped__(False).private_key for _ in range(50))


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
async def test_a_forked_child_does_not_keep_the_port() -> None:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        async with echoing(reusable_address("quic")) as node:
            address = node.addresses[0]
            if (child := os.fork()) == 0:
                ours.close()
                theirs.send(b"1")
                theirs.recv(1)
                os._exit(0)
            ours.recv(1)
        async with echoing(address) as node:
            assert node.addresses == [address]
    await asyncio.to_thread(os.waitpid, child, 0)
