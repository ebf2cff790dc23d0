"""A member's folder and options."""

import asyncio
import os
import re
import shutil
import socket
import sqlite3
import subprocess
from contextlib import closing
from pathlib import Path

import pytest
from privileges import run_privileged
from waiting import until

from benchmarks.servers import reusable_address
from peercore import Mesh
from peercore.errors import InvalidTicket, NodeClosed
from peercore.identity import Identity
from peercore.mesh.delegated import DelegatedMesh
from peercore.mesh.gateway.guard import find_token
from peercore.mesh.ticket import Ticket
from peercore.tasks import Task

SAMPLES = Path(__file__).parents[2] / "data/mesh"
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="it needs the rights of root")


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
    server = await meshes.found(listen=reusable_address())
    laptop, addresses = await meshes.join(server, "laptop"), server.addresses
    await server.stop()
    with pytest.raises(NodeClosed):
        await server.invite()
    server = await meshes.start("server")
    assert server.addresses == addresses
    await server.stop()
    with socket.create_server(("127.0.0.1", int(addresses[0].rpartition(":")[2]))):
        server = await meshes.start("server")
        assert server.members["laptop"].status == "alive"
        await until(lambda: laptop.members["server"].status == "alive")
    assert f"tcp://127.0.0.1:{(await server._folder.settings())['port']}" == server.addresses[0] != addresses[0]


async def test_what_a_command_does_without_a_running_member_holds(meshes):
    server = await meshes.found()
    await (await meshes.join(server, "laptop")).stop()
    await server.stop()
    async with DelegatedMesh(meshes.root / "server") as command:
        ticket = await command.invite("new")
        await command.remove("laptop")
    await meshes.start("server")
    assert list((await meshes.start("new", join=ticket)).members) == ["new", "server"]
    with pytest.raises(InvalidTicket, match="new state directory"):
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


class Note(Task):
    text: str

    async def process(self):
        return self.text


async def use_every_part(meshes, mesh):
    await (await mesh.space("log")).append("frame", bytes(300_000))
    await mesh.tasks.submit(Note("waits"))
    await mesh.groups.create("team")
    mesh.on("note", lambda message: None)
    await (guest := await meshes.start(None, join=await mesh.invite())).send(mesh.name, "note")
    await mesh.send(guest.name, "unhandled")
    await guest.stop()


@pytest.mark.integration
@needs_root
async def test_what_root_makes_in_a_users_folder_belongs_to_that_user(meshes):
    (home := meshes.root / "home").mkdir()
    os.chown(home, 61001, 61002)
    mesh = await meshes.start("home/state/member", create=True)
    await use_every_part(meshes, mesh)
    find_token(None, home / "state/member")
    owners = {path.name: (path.stat().st_uid, path.stat().st_gid) for path in home.rglob("*")}
    assert {"identity.pem", "jobs.db-shm", "reserve", "handled.ring", "positions", "http_token"} <= owners.keys()
    assert owners == dict.fromkeys(owners, (61001, 61002))


@pytest.mark.integration
@pytest.mark.parametrize("mode", [0o400, 0o444])
@pytest.mark.parametrize("is_linked", [False, True])
async def test_a_new_folder_takes_a_key_that_is_mounted_read_only(meshes, mode, is_linked, caplog):
    (secrets := meshes.root / "secrets").mkdir(0o755)
    (identity := Identity.create()).save(secret := secrets / "key")
    secret.chmod(mode)
    (key := meshes.root / "server/identity.pem").parent.mkdir()
    key.symlink_to(secret) if is_linked else key.touch()
    mounted = secrets if is_linked else key
    await asyncio.to_thread(run_privileged, "mount", "-o", "bind,ro", secrets if is_linked else secret, mounted)
    try:
        assert (await meshes.found()).node.peer_id == identity.peer_id
    finally:
        await asyncio.to_thread(subprocess.check_call, ["umount", mounted])
    assert ("Other users can read the key" in caplog.text) == (is_linked and mode == 0o444)


@pytest.mark.integration
async def test_a_backup_over_a_crash_is_refused_with_all_that_is_to_be_deleted(meshes):
    await use_every_part(meshes, server := await meshes.found())
    await server.stop()
    backup = shutil.copytree(meshes.root / "server", meshes.root / "backup")
    await use_every_part(meshes, server := await meshes.start("server"))
    for name in ("crashed", "restored"):
        shutil.copytree(meshes.root / "server", meshes.root / name)
    await server.stop()
    assert len((await (await meshes.start("crashed")).space("log")).history()) == 2
    shutil.copytree(backup, meshes.root / "restored", dirs_exist_ok=True)
    (meshes.root / "restored/mesh.db-journal").touch()
    shutil.copy(meshes.root / "restored/jobs.db-wal-mark", meshes.root / "restored/spaces/spaces.db-wal-mark")
    with pytest.raises(OSError, match="another copy") as refusal:
        await meshes.start("restored")
    assert "Only if you restored spaces.db without this file" in str(refusal.value)
    logs = [Path(each) for each in re.findall(r"delete (\S+)\*", str(refusal.value))]
    assert [each.name for each in logs] == [
        "groups.db-wal",
        "jobs.db-wal",
        "mail.db-wal",
        "mesh.db-journal",
        "spaces.db-wal",
    ]
    for each in logs:
        each.unlink()
    assert len((await (await meshes.start("restored")).space("log")).history()) == 1
