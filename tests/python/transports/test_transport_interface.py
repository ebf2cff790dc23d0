"""Schemes from entry points, passwords, and streams that are handed to a node."""

import asyncio
import logging
import os
import socket
import sys
import traceback
from collections.abc import Iterator
from pathlib import Path

import pytest
from node_pairs import identity
from stream_proxy import Ledger
from waiting import until

from peercore import Mesh, Node, Relay
from peercore.node import Protocol
from peercore.node.errors import HandshakeError, LinkLost, UnknownPeer
from peercore.transports import Host, Stream
from peercore.transports.addresses import public_form, without_password

PASSWORD = "hunter" + "2%21"
PLUG_IN = """
import asyncio
from peercore.base.url import parse_url
from peercore.transports import Stream, Transport

class Plain(Transport):
    server, dials = None, 0

    def log_in(self, address):
        if parse_url(address).userinfo != "me:hunter" + "2%21":
            raise PermissionError(f"wrong password in {address}") from OSError(address)

    async def listen(self, address):
        self.log_in(address)
        self.server = await asyncio.get_running_loop().create_server(self.accept, "127.0.0.1", 0)
        return address.replace(":0", f":{self.server.sockets[0].getsockname()[1]}")

    def accept(self):
        self.host.accept(stream := Stream(), "plain")
        return stream

    async def dial(self, address, peer_id):
        self.dials += 1
        self.log_in(address)
        return (await asyncio.get_running_loop().create_connection(Stream, "127.0.0.1", parse_url(address).port))[1]

    def stats(self):
        return {"plain_dials": self.dials}

    async def close(self):
        if self.server:
            self.server.close()

class Stuck(Transport):
    async def dial(self, address, peer_id):
        await asyncio.Event().wait()
"""
LISTEN = f"plain://me:{PASSWORD}@127.0.0.1:0"


@pytest.fixture(autouse=True)
def plug_ins(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    (tmp_path / "plain_way.py").write_text(PLUG_IN)
    (tmp_path / "broken_way.py").write_text("raise RuntimeError('half installed')")
    (info := tmp_path / "ways-1.dist-info").mkdir()
    (info / "METADATA").write_text("Metadata-Version: 2.1\nName: ways\nVersion: 1\n")
    (info / "entry_points.txt").write_text(
        "[peercore.transports]\nplain = plain_way:Plain\nstuck = plain_way:Stuck\nbroken = broken_way:Way\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    yield
    sys.modules.pop("plain_way", None)


def with_password(address: str, password: str = PASSWORD) -> str:
    return address.replace("://", f"://me:{password}@")


async def test_a_plug_in_carries_links_and_its_password_shows_nowhere(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG, "peercore")
    async with Node(identity(1), None) as left, Node(identity(2), ["memory://a", LISTEN]) as right:
        right.on("echo", lambda message: message.payload)
        left.add_peer(right.peer_id, with_password(right.addresses[1]))
        payload = os.urandom(5_000_000)
        assert await left.request(right.peer_id, "echo", payload) == payload
        assert left.transports == {right.peer_id: "plain"}
        assert left.get_stats()["plain_dials"] == 1
        shown = [right.addresses, Protocol(right).advertised_addresses(), left.peers, right, caplog.text]
        assert "hunter" not in repr(shown)


async def test_errors_name_the_cause_but_no_password() -> None:
    wrong = with_password("plain://127.0.0.1:0", "hunter" + "3")
    async with Node(identity(1), None, give_up_after=0.1) as node:
        node.add_peer(identity(2).peer_id, wrong)
        for attempt, kind, cause in [
            (Node(identity(3), wrong).start(), PermissionError, "wrong password in plain://127.0.0.1:0"),
            (node.dial(wrong), OSError, "wrong password"),
            (node.send(identity(2).peer_id, "note"), LinkLost, "wrong password"),
            (node.dial(wrong.replace("plain", "tcp")), ValueError, "without a user"),
            (node.dial(wrong.replace("plain://", "")), ValueError, "expected the scheme tcp://, .* quic://"),
            (Node(identity(3), wrong.replace("plain://", "")).start(), ValueError, "expected the scheme .* quic://"),
            (Node(identity(3), wrong.replace("plain", "smoke")).start(), ValueError, "adds smoke://"),
        ]:
            with pytest.raises(kind, match=cause) as failure:
                await attempt
            assert "hunter" not in "".join(traceback.format_exception(failure.value))


@pytest.mark.parametrize(
    ("address", "public"),
    [
        ("REDIS://:se/cret@host/a", "redis://host/a"),
        ("nats://secret@host/a", "nats://host/a"),
        ("amqp://me:s%65cret@host/a", "amqp://host/a"),
        ("redis://host/a?password=secret", "redis://host/a?password=***"),
        ("ws://me:secret@host/a", "ws://host/a"),
    ],
)
def test_every_form_of_password_is_removed(address: str, public: str) -> None:
    assert public_form(address) == public
    assert public_form("ws://host/@agent") == "ws://host/@agent"
    clean = without_password(UnicodeDecodeError("ascii", b"", 0, 1, f"{address} {'secret'}"), address)
    assert isinstance(clean, ValueError)
    assert "cret" not in str(clean)


def test_peers_shows_no_password_of_an_http_peer() -> None:
    node = Node(identity(1), None)
    node.add_peer("guarded", "https://agent:s3cret@host/api")
    node.add_peer("open", "http://host/@agent")
    assert node.peers == {"guarded": "https://host/api", "open": "http://host/@agent"}
    assert "s3cret" not in repr(node.peers)


async def test_a_broken_plug_in_fails_alone(caplog: pytest.LogCaptureFixture) -> None:
    with pytest.raises(RuntimeError, match="half installed"):
        await Node(identity(1), ["memory://a", "broken://a"]).start()
    async with Node(identity(1), None, connection_timeout=0.5) as left, Node(identity(2), "memory://a") as right:
        with pytest.raises(RuntimeError, match="half installed"):
            left.add_peer(right.peer_id, "broken://a")
        left.add_peer(right.peer_id, ["broken://a", "memory://a"])
        assert "half installed" in caplog.text
        assert await left.send(right.peer_id, "note")
        with pytest.raises(OSError, match="no response at stuck://a"):
            await left.dial("stuck://a")


async def test_a_learned_address_loads_no_plug_in_and_gets_no_password() -> None:
    stranger = identity(2).peer_id
    async with Node(identity(1), None) as node:
        Protocol(node).learn_addresses(stranger, ["plain://127.0.0.1:9", "broken://a"])
        assert "plain_way" not in sys.modules
        node.add_peer(identity(3).peer_id, LISTEN)
        Protocol(node).learn_addresses(stranger, ["plain://127.0.0.1:9", LISTEN])
        with pytest.raises(UnknownPeer):
            await node.send(stranger, "note")


async def test_a_member_keeps_its_port_and_a_joiner_is_told_that_it_needs_the_plug_in(tmp_path: Path) -> None:
    async with Mesh(tmp_path / "ann", create=True, listen=LISTEN) as ann:
        ticket, addresses = await ann.invite(), ann.addresses
    async with Mesh(tmp_path / "ann", listen=LISTEN) as ann:
        assert ann.addresses == addresses
        with pytest.raises(ConnectionError, match="needs a plug-in on whose scheme this node does not listen"):
            await Mesh(None, join=ticket, listen=None).start()


async def test_a_transport_changes_the_addresses_at_run_time() -> None:
    async with Node(identity(1), "memory://a") as node:
        node.transport_host.add_address(LISTEN)
        assert node.addresses == ["memory://a", "plain://127.0.0.1:0"]
        node.transport_host.remove_address("memory://a")
        assert node.addresses == ["plain://127.0.0.1:0"]
    node.transport_host.add_address(LISTEN)
    assert node.addresses == []


async def test_a_link_moves_to_a_handed_socket_and_back_when_that_breaks() -> None:
    async with Node(identity(1), None) as left, Node(identity(2)) as right:
        with Relay(peers={right.peer_id: right.addresses[0]}) as relay:
            left.add_peer(right.peer_id, relay.addresses[0])
            async with Ledger(left, right) as ledger:
                ours, theirs = socket.socketpair()
                theirs.close()
                with pytest.raises(HandshakeError):
                    await left.transport_host.connect(ours, "tcp", right.peer_id)
                ours, theirs = socket.socketpair()
                with ours.dup() as wire:
                    right.transport_host.accept(theirs, "tcp")
                    await left.transport_host.connect(ours, "tcp", right.peer_id)
                    await ledger.advances()
                    assert left.transports == {right.peer_id: "tcp"}
                    wire.shutdown(socket.SHUT_RDWR)
                await until(lambda: left.transports == {right.peer_id: "relay"})


class Wire:
    """What one stream writes, the other receives."""

    def __init__(self, to: Stream) -> None:
        self.bytes, self._to = 0, to

    def write(self, data: bytes) -> None:
        self.bytes += len(data)
        self._to.data_received(data)

    def close(self) -> None:
        self._to.connection_lost(None)

    def pause_reading(self) -> None: ...

    def resume_reading(self) -> None: ...


async def test_a_paused_stream_holds_the_link_back() -> None:
    async with Node(identity(1), None) as left, Node(identity(2), None) as right:
        ours, theirs = Stream(), Stream()
        ours.connection_made(wire := Wire(theirs))
        theirs.connection_made(Wire(ours))
        right.transport_host.accept(theirs, "wire")
        await left.transport_host.connect(ours, "wire", right.peer_id)
        ours.pause_writing()
        sending = asyncio.ensure_future(left.send(right.peer_id, "large", os.urandom(1_000_000)))
        for _ in range(100):
            await asyncio.sleep(0)
        assert wire.bytes < 1000
        ours.resume_writing()
        assert await sending


def test_a_host_has_its_nodes_key() -> None:
    assert Node(identity(1), None).transport_host.identity == identity(1)
    with pytest.raises(RuntimeError, match="belongs to no node"):
        Host("", 0, "").identity  # noqa: B018
