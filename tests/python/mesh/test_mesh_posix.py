"""A member of the POSIX build leaves QUIC out silently, and rejects what it lacks before it changes anything."""

import subprocess
import sys

import pytest
from task_steps import Step
from waiting import until

from peercore import Identity, Mesh, Node
from peercore.base import platform
from peercore.base.platform import NotPorted
from peercore.mesh.ticket import Ticket

QUIC = "quic://127.0.0.1:1"


@pytest.fixture(autouse=True)
def unported_features_raise(monkeypatch):
    """Run these tests on the Linux build too."""
    monkeypatch.setattr(platform, "POSIX", True)


def advertise(monkeypatch, mesh, addresses):
    """Let a member advertise what one of the Linux build would."""
    usual = Mesh.addresses.fget
    monkeypatch.setattr(Mesh, "addresses", property(lambda each: addresses if each is mesh else usual(each)))
    mesh._membership.announce()


async def test_the_default_addresses_are_those_of_tcp(caplog):
    async with Mesh(None, create=True) as mesh:
        assert {each.partition(":")[0] for each in mesh.addresses} == {"tcp"}
    assert not caplog.text


@pytest.mark.parametrize("listen", ["tcp://127.0.0.1:0", "ws://127.0.0.1:0"])
async def test_the_quic_addresses_of_other_members_are_skipped_silently(meshes, monkeypatch, caplog, listen):
    server = await meshes.found(listen=listen)
    advertise(monkeypatch, server, [QUIC, *server.addresses])
    ticket = await server.invite("laptop")
    assert QUIC in Ticket.read(ticket).contacts[server.node.peer_id]
    arrived = []
    server.on("hello", lambda message: arrived.append(message.payload))
    laptop = await meshes.start("laptop", join=ticket, listen=None)
    await laptop.stop()
    await laptop.start()  # from the saved addresses
    await laptop.send("server", "hello", 7)
    await until(lambda: arrived == [7])
    assert not caplog.text


async def test_a_ticket_with_only_quic_addresses_names_the_cause(meshes, monkeypatch):
    server = await meshes.found()
    advertise(monkeypatch, server, [QUIC])
    with pytest.raises(ConnectionError, match="QUIC is not available"):
        await meshes.join(server, "laptop")


@pytest.mark.parametrize(
    ("options", "feature"),
    [
        ({"listen": ["tcp://127.0.0.1:0", " QUIC://127.0.0.1:0"]}, "QUIC"),
        ({"advertise": QUIC}, "QUIC"),
        ({"stun": "stun:127.0.0.1"}, "STUN"),
        ({"turn": "turn:user:password@127.0.0.1"}, "TURN"),
    ],
)
def test_an_unported_option_leaves_no_state_directory(tmp_path, options, feature):
    with pytest.raises(NotPorted, match=f"^{feature} is not available"):
        Mesh(tmp_path / "new", create=True, **options)
    assert not (tmp_path / "new").exists()


async def test_a_node_rejects_an_explicit_quic_address():
    with pytest.raises(NotPorted, match="QUIC"):
        Node(Identity.create(), QUIC)
    async with Node(Identity.create(), None) as node:
        with pytest.raises(NotPorted, match="QUIC"):
            await node.dial(QUIC)
        with pytest.raises(NotPorted, match="QUIC"):
            node.add_peer(Identity.create().peer_id, QUIC)
        assert not node.peers


async def test_a_class_is_not_served_in_child_processes(meshes):
    server = await meshes.found()
    with pytest.raises(NotPorted, match="processes=True"):
        server.tasks.serve(Step, processes=True)
    assert not server.tasks._services


@pytest.mark.integration
@pytest.mark.parametrize(
    ("line", "feature"),
    [
        (f"mesh up --create --home new --listen {QUIC}", "QUIC"),
        ("mesh up --create --home new --stun stun:127.0.0.1", "STUN"),
        ("mesh worker work --home new --processes", "--processes"),
        ("node --identity new --turn turn:user:password@127.0.0.1", "TURN"),
        ("node check stun:127.0.0.1", "STUN"),
    ],
)
def test_a_command_names_the_feature_in_one_line(tmp_path, line, feature):
    program = "import runpy; from peercore.base import platform; platform.POSIX = True; runpy.run_module('peercore', "
    program += "run_name='__main__')"
    command = [sys.executable, "-c", program, *line.split()]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False)
    (error,) = done.stderr.splitlines()
    assert done.returncode != 0
    assert f"{feature} is not available" in error
    assert not list(tmp_path.iterdir())
