"""Dead letters on the command line, on a `SyncMesh`, and next to the last release."""

import asyncio
import json
import os
import sys
import time
from contextlib import asynccontextmanager, suppress
from datetime import timedelta

import anyio
import pytest
from mesh_commands import ending, error_of, output_of, own_folders  # noqa: F401
from small_disk import small_disk
from typer.testing import CliRunner
from waiting import SAFETY_S, until

from benchmarks import last_release
from peercore import Mesh, SyncMesh
from peercore.cli.mesh import app
from peercore.errors import MailboxError, NodeClosed, RetryLater
from peercore.mesh.mail import mail
from peercore.mesh.ticket import Ticket

RELEASED_HUB = """
import asyncio, os, sys, peercore

async def main(folder, ticket, *words):
    assert peercore.__file__.startswith(os.environ["PYTHONPATH"])
    async with peercore.Mesh(folder, join=ticket, hub=True, listen="tcp://127.0.0.1:0") as mesh:
        mesh.on("note", lambda message: print(message.payload))
        for word in words:
            await mesh.send("clerk", "note", word)
        print("sent", flush=True)
        await asyncio.to_thread(sys.stdin.read)
        while mesh.get_stats()["mail_waiting"]:
            await asyncio.sleep(0.01)

asyncio.run(main(*sys.argv[1:]))
"""


def postpone(message):
    raise RetryLater(600)


def dead_count(mesh):
    return mesh.get_stats()["mail_dead_letters"]


@pytest.mark.parametrize("kind", [Mesh, SyncMesh])
def test_invalid_options_are_named(kind):
    mesh = kind(None, create=True)
    for name, value in [("retries", -1), ("retries", 1.5), ("retry_delay", -1), ("retry_delay", float("nan"))]:
        with pytest.raises((TypeError, ValueError), match=name):
            mesh.on("note", **{name: value})
    with pytest.raises(ValueError, match="max_backlog"):
        kind(None, create=True, max_backlog=0)


async def test_the_error_of_a_task_group_names_the_errors_inside():
    mesh = Mesh(None, create=True, name="ann", listen=None)

    @mesh.on("note", retries=0)
    async def note(message):
        async with anyio.create_task_group():
            raise KeyError("k")

    async with mesh:
        await mesh.send("ann", "note")
        await until(lambda: dead_count(mesh))
        (letter,) = await mesh.dead_letters()
    assert letter.error.endswith("(1 sub-exception): KeyError: 'k'")


async def test_a_sync_mesh_retries_lists_replays_and_discards():
    mesh = SyncMesh(None, create=True, name="ann", listen=None)
    errors = [RetryLater(0), *(KeyError(number) for number in range(4))]

    @mesh.on("note", retries=1, retry_delay=0)
    def note(message):
        if errors:
            raise errors.pop(0)

    with mesh:
        mesh.send("ann", "note")
        mesh.send("ann", "note")
        first, second = mesh.dead_letters()
        assert (first.error, second.error) == ("KeyError: 1", "KeyError: 3")
        for wrong in (first.id, None, [first]):
            with pytest.raises(TypeError, match="message_id"):
                mesh.discard(wrong)
        assert mesh.discard([first.id]) == 1
        assert mesh.replay() == 1
        await until(lambda: not mesh.dead_letters())
    with pytest.raises(NodeClosed):
        mesh.dead_letters()


async def test_a_sync_mesh_sends_without_waiting_and_discards_a_retrying_message(tmp_path):
    with SyncMesh(tmp_path / "ann", create=True, name="ann", listen=None) as mesh:
        mesh.on("note", postpone)
        before = time.time()
        mesh.send("ann", "note", wait=False)
        await until(mesh.retrying)
        (letter,) = mesh.retrying()
        assert before <= letter.failed_at <= time.time()
        assert mesh.discard([letter.id]) == 1
        with pytest.raises(TypeError, match="wait"):
            mesh.send("ann", "note", wait="false")


def test_durations_can_be_timedeltas():
    with SyncMesh(None, create=True, listen="tcp://127.0.0.1:0") as mesh:
        before = time.time()
        expires = Ticket.read(mesh.invite(ttl=timedelta(days=2))).invitation.expires_ms / 1000
        assert before - 1 < expires - 2 * 86_400 <= time.time()
        with pytest.raises(ValueError, match="retry_delay"):
            mesh.on("note", retry_delay=timedelta(seconds=-1))


async def test_the_advice_for_a_damaged_message_file_keeps_the_dead_letters(meshes):
    server = await meshes.found()
    server.on("note", lambda message: 1 / 0)
    await server.send("server", "note")
    await server.stop()
    path = meshes.root / "server/mail/mail.db"
    path.write_bytes(b"damaged" * 100)
    with pytest.raises(MailboxError, match=r"move mail\.db\* elsewhere, and then restore.*Keep the other files"):
        await server.start()
    path.rename(meshes.root / "damaged.db")
    await server.start()
    assert len(await server.dead_letters()) == 1


async def test_a_backup_can_be_copied_over_damaged_dead_letters_while_the_member_runs(meshes, monkeypatch):
    monkeypatch.setattr(mail, "_MAINTAIN_S", 0.05)
    server = await meshes.found()
    server.on("note", lambda message: 1 / 0)
    for _ in range(5):
        await server.send("server", "note", bytes(3000))
    await server.stop()
    path = meshes.root / "server/mail/dead_letters.db"
    backup = path.read_bytes()
    path.write_bytes(backup[:-4096] + b"x" * 4096)  # the header stays the same, so SQLite sees no change later
    await server.start()
    assert server.get_stats()["mail_dead_letters_damaged"]

    with path.open("r+b") as file:
        file.write(backup)
    assert len(await server.dead_letters()) == 5
    await until(lambda: not server.get_stats()["mail_dead_letters_damaged"])


@pytest.mark.parametrize("words", ["purge", "list ID", "discard", "discard ID --all", "replay --json", "retrying ID"])
def test_the_command_rejects_unclear_requests(words):
    assert CliRunner().invoke(app, ["dead-letters", *words.split()]).exit_code == 2


@pytest.mark.integration
async def test_the_command_works_whether_or_not_the_member_runs(meshes, monkeypatch):
    def fail(message):
        raise ValueError("two\nlines")

    monkeypatch.setattr(mail, "_MAINTAIN_S", 0.05)
    monkeypatch.setenv("PEERCORE_HOME", "server")
    server = await meshes.found()
    server.on("note", fail)
    for number in range(3):
        await server.send("server", "note", number)
    await until(lambda: dead_count(server) == 3)
    listed = json.loads(await output_of("dead-letters --json"))
    assert listed == [vars(letter) for letter in await server.dead_letters()]

    handled = []
    server.on("note", lambda message: handled.append(message.payload))
    await output_of("dead-letters replay", listed[0]["id"])
    await until(lambda: dead_count(server) == 2)
    await server.stop()

    error = await error_of(f"dead-letters discard {listed[2]['id']} typo")
    assert "no dead letter 'typo'" in error
    assert "start the member" in error
    await output_of("dead-letters discard", listed[1]["id"])
    await output_of("dead-letters replay")
    _, row = (await output_of("dead-letters")).splitlines()
    assert row.split() == [listed[2]["id"], "server", "note", "pending", "ValueError:", r"two\nlines"]
    await server.start()
    await until(lambda: not dead_count(server))
    assert handled == [0, 2]


@pytest.mark.integration
async def test_the_command_lists_and_discards_a_retrying_message(meshes, monkeypatch):
    monkeypatch.setattr(mail, "_MAINTAIN_S", 0.05)
    monkeypatch.setenv("PEERCORE_HOME", "server")
    server = await meshes.found()
    server.on("note", postpone)
    await server.send("server", "note", {"n": 1}, wait=False)
    await until((meshes.root / "server/mail/retrying.db").exists)
    (letter,) = await server.retrying()
    assert "discarded: 0" in await output_of("dead-letters discard --all")
    assert "no dead letter" in await error_of(f"dead-letters replay {letter.id}")
    assert json.loads(await output_of("dead-letters retrying --json")) == [vars(letter)]
    assert letter.id in await output_of("dead-letters retrying")

    (meshes.root / "server/mail/dead_letters.db").write_bytes(b"damaged" * 100)
    await output_of("dead-letters discard", letter.id)
    await until(lambda: not server.get_stats()["mail_waiting"])


@pytest.mark.integration
async def test_dead_letters_leave_disk_space_for_sending_and_for_their_own_removal(meshes, tmp_path):
    with small_disk(tmp_path / "disk") as disk:
        server = await meshes.found()
        clerk = await meshes.start(disk.folder / "clerk", join=await server.invite("clerk"))
        clerk.on("note", lambda message: 1 / 0)
        for _ in range(50):
            await server.send("clerk", "note", bytes(100_000))
        await server.stop()
        await clerk.send("server", "note", bytes(100_000))
        ids = [letter.id for letter in await clerk.dead_letters()]
        assert await clerk.discard(ids) >= 10
        await clerk.stop()


@asynccontextmanager
async def released_hub(*arguments):
    pipe = asyncio.subprocess.PIPE
    environment = {**os.environ, "PYTHONPATH": str(last_release.FOLDER)}
    child = await asyncio.create_subprocess_exec(
        sys.executable, "-c", RELEASED_HUB, *arguments, env=environment, stdin=pipe, stdout=pipe, stderr=pipe
    )
    try:
        yield child
    finally:
        with suppress(ProcessLookupError):
            child.kill()
        await child.communicate()


@pytest.mark.released
async def test_a_released_sender_and_hub_wait_for_retries_and_a_rollback_keeps_dead_letters(meshes):
    attempts = []

    def note(message):
        attempts.append(message.payload)
        if message.payload == "bad" or attempts.count(message.payload) == 1:
            raise KeyError(message.payload)

    server = await meshes.found()
    ticket = await server.invite("clerk")
    clerk = await meshes.start("clerk", join=ticket)
    clerk.on("note", note, retries=1, retry_delay=0.05)
    async with released_hub("hub", await server.invite("hub"), "bad", "direct") as hub:
        assert await asyncio.wait_for(hub.stdout.readline(), SAFETY_S) == b"sent\n"
        await until(lambda: len(attempts) == 4)
        await clerk.stop()
        guest = await meshes.start(None, join=await server.invite())
        await until(guest.hubs.nearest)
        await guest.send("clerk", "note", "relayed")
        await guest.stop()
        await clerk.start()
        assert (await ending(hub))[0] == 0
    assert attempts == ["bad", "bad", "direct", "direct", "relayed", "relayed"]

    await clerk.stop()
    async with released_hub("clerk", ticket, "rolled back") as old_clerk:
        assert (await ending(old_clerk))[:2] == (0, "rolled back\nsent\n")
    await clerk.start()
    assert [(letter.sender, letter.payload) for letter in await clerk.dead_letters()] == [("hub", "bad")]
