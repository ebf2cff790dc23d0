"""A member that listens on TCP also does on QUIC."""

import socket
import sys

import pytest
from waiting import until

from benchmarks.servers import reusable_address
from peercore import Mesh
from peercore.mesh.ticket import Ticket


@pytest.mark.linux_only("QUIC")
async def test_quic_has_the_port_of_tcp_and_comes_last(meshes):
    server = await meshes.found(listen=[reusable_address(), "ws://127.0.0.1:0"], advertise="tcp://127.0.0.1:1")
    outside, tcp, _, quic = addresses = server.addresses
    assert (outside, quic) == ("tcp://127.0.0.1:1", tcp.replace("tcp", "quic"))
    assert Ticket.read(await server.invite()).contacts == {server.node.peer_id: addresses}
    laptop = await meshes.join(server, "laptop")
    await until(lambda: list(laptop.node.transports.values()) == ["tcp"])
    await server.stop()
    await server.start()
    assert server.addresses[-1] == quic


@pytest.mark.parametrize("listen", [["quic://127.0.0.1:0"], ["tcp://127.0.0.1:0", "quic://127.0.0.1:0"], []])
@pytest.mark.linux_only("QUIC")
async def test_nothing_is_added_to_a_listed_quic_address_or_to_none(meshes, listen):
    server = await meshes.found(listen=listen or None)
    assert len(server.addresses) == len(listen)


@pytest.mark.linux_only("QUIC")
async def test_a_member_joins_and_calls_where_only_udp_gets_through(meshes, monkeypatch):
    server = await meshes.found()
    server.on("hello", lambda message: arrived.append(message.payload))
    arrived, blocked = [], ["tcp://127.0.0.1:1", server.addresses[1]]
    monkeypatch.setattr(Mesh, "addresses", property(lambda mesh: blocked if mesh is server else []))
    laptop = await meshes.join(server, "laptop", listen=None)
    await laptop.send("server", "hello", 7)
    await until(lambda: arrived == [7])
    assert laptop.node.transports == {server.node.peer_id: "quic"}


@pytest.mark.integration
@pytest.mark.linux_only("QUIC")
async def test_a_taken_port_causes_a_warning(meshes, caplog):
    server = await meshes.found(listen=reusable_address())
    tcp, quic = server.addresses
    await server.stop()
    with socket.socket(type=socket.SOCK_DGRAM) as other:
        other.bind(("127.0.0.1", int(tcp.rpartition(":")[2])))
        await server.start()
    assert server.addresses == [tcp]
    assert f"without QUIC there: cannot listen on {quic}: Address already in use" in caplog.text
    await meshes.join(server, "laptop")


async def test_a_member_without_the_extra_joins_without_a_word(meshes, monkeypatch, caplog):
    server = await meshes.found()
    monkeypatch.setitem(sys.modules, "qh3", None)
    laptop = await meshes.join(server, "laptop")
    assert [each[:4] for each in laptop.addresses] == ["tcp:"]
    assert not caplog.text


def test_an_advertised_quic_address_needs_a_port():
    with pytest.raises(ValueError, match="advertise needs an address that others can dial"):
        Mesh(None, create=True, advertise="quic://host")
