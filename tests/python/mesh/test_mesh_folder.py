"""A member's folder and options."""

import asyncio
import re
import shutil
import socket
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from waiting import until

from peercore import Mesh
from peercore.errors import InvalidTicket, NodeClosed
from peercore.mesh.delegated import DelegatedMesh
from peercore.mesh.ticket import Ticket

SAMPLES = Path(__file__).parents[2] / "data/mesh"


async def test_the_folder_is_private_and_for_one_mesh_at_a_time(meshes):
    (folder := meshes.root / "server").mkdir(0o755)
    with pytest.raises(ValueError, match=re.escape(str(folder))):
        Mesh(folder)
    assert not list(folder.iterdir())
    server = await meshes.found()
    with pytest.raises(OSError, match="in use"):
        await meshes.start("server")
    await (await meshes.join(server, "laptop")).stop()
    await server.send("laptop", "note", 1)
    for path in (folder, *folder.rglob("*")):
        assert path.stat().st_mode & 0o777 == (0o700 if path.is_dir() else 0o600), path


async def test_a_member_keeps_its_port_and_is_found_when_it_cannot(meshes):
    server = await meshes.found()
    laptop, addresses = await meshes.join(server, "laptop"), server.addresses
    await server.stop()
    with pytest.raises(NodeClosed):
        await server.invite()
    async with server:
        assert server.addresses == addresses
    with socket.create_server(("127.0.0.1", int(addresses[0].rpartition(":")[2]))):
        assert (await meshes.start("server")).members["laptop"].status == "alive"
        await until(lambda: laptop.members["server"].status == "alive")


async def test_what_a_command_does_without_a_running_member_holds(meshes):
    server = await meshes.found()
    await (await meshes.join(server, "laptop")).stop()
    await server.stop()
    async with DelegatedMesh(meshes.root / "server") as command:
        ticket = await command.invite("new")
        await command.remove("laptop")
    await meshes.start("server")
    assert list((await meshes.start("new", join=ticket)).members) == ["new", "server"]
    with pytest.raises(InvalidTicket, match="new folder"):
        await meshes.start("laptop", join=ticket)
    assert (await meshes.start("laptop")).is_removed


async def test_a_stop_ends_a_start(meshes):
    mesh = Mesh(None, join=await (await meshes.found()).invite(work=32), listen="tcp://127.0.0.1:0")
    starting = asyncio.create_task(mesh.start())
    await until(lambda: mesh.addresses)
    await mesh.stop()
    with pytest.raises(NodeClosed, match="while it started"):
        await starting
    assert not mesh.addresses


async def test_an_inviter_that_cannot_write_uses_up_nothing(meshes):
    server = await meshes.found()
    ticket = await server.invite("laptop")
    await server._folder._read("PRAGMA query_only = 1")
    with pytest.raises(ConnectionError, match="cannot write"):
        await meshes.start("first", join=ticket)
    await server._folder._read("PRAGMA query_only = 0")
    assert (await meshes.start("second", join=ticket)).name == "laptop"


@pytest.mark.parametrize(
    ("damage", "cause"),
    [
        ("PRAGMA user_version = 2", "version 2"),
        ("DELETE FROM settings", "emptied"),
        ("UPDATE statements SET record = x'5200'", "damaged"),
        ("UPDATE settings SET value = x'80' WHERE name = 'proof'", "damaged"),
    ],
)
async def test_a_damaged_folder_is_named_and_not_founded_anew(meshes, damage, cause):
    await (await meshes.found()).stop()
    with closing(sqlite3.connect(meshes.root / "server/mesh.db", isolation_level=None)) as db:
        db.execute(damage)
    with pytest.raises(OSError, match=f"mesh.db.*{cause}"):
        await meshes.found()


async def test_a_kept_folder_and_its_tickets_open(meshes):
    shutil.copytree(SAMPLES / "folder_1", meshes.root / "server")
    server = await meshes.start("server", listen="memory://kept")
    assert {name: each.is_admin for name, each in server.members.items()} == {"laptop": False, "server": True}
    assert server.members["laptop"].labels == {"gpu": 2}
    used, revoked, unused = (SAMPLES / "tickets_1.lines").read_text().split()
    for ticket, cause in ((used, "used up"), (revoked, "revoked")):
        with pytest.raises(InvalidTicket, match=cause):
            await meshes.start(None, join=ticket)
    assert (await meshes.start(None, join=unused)).name == "new"


async def test_a_ticket_names_the_advertised_address_first(meshes):
    server = await meshes.found(advertise="tcp://example.org:7400")
    assert Ticket.read(await server.invite()).contacts[server.node.peer_id][0] == "tcp://example.org:7400"


@pytest.mark.parametrize(
    "options",
    [
        {"name": "a:b"},
        {"advertise": "example.org"},
        {"advertise": "tcp://0.0.0.0:7400"},
        {"labels": ["gpu"]},
        {"labels": {"a": "x" * 5000}},
        {"region": 1},
        {"hub": True, "listen": None},
        {"allow": []},
    ],
)
def test_a_bad_option_is_named(options):
    with pytest.raises((TypeError, ValueError), match=next(iter(options))):
        Mesh(None, create=True, **options)
