"""Spaces with killed and frozen processes, full disks, damaged files and bad input."""

import asyncio
import random
import signal
import sys
from contextlib import asynccontextmanager, suppress

import pytest
from small_disk import small_disk
from waiting import until

from peercore.mesh.spaces.channel import WINDOW_BYTES

MEMBER = """
import asyncio, sys
from peercore import Mesh

async def main(folder, ticket, role):
    async with Mesh(folder, join=ticket, listen="tcp://127.0.0.1:0") as mesh:
        space = await mesh.space("plan")
        while role == "writer":
            event = await space.append("step")
            space.set("steps").add(str(event.seq))
            await space.flush()
            print(event.seq, flush=True)
        print(flush=True)
        while "last" not in space.map("large"):
            await asyncio.sleep(0.01)

asyncio.run(main(*sys.argv[1:]))
"""


@asynccontextmanager
async def member_process(*words):
    child = await asyncio.create_subprocess_exec(sys.executable, "-c", MEMBER, *words, stdout=asyncio.subprocess.PIPE)
    try:
        yield child
    finally:
        with suppress(ProcessLookupError):
            child.kill()
        await child.communicate()


@pytest.mark.slow
async def test_a_kill_loses_nothing_that_was_confirmed(meshes):
    ann = await meshes.found("ann")
    ticket, confirmed = await ann.invite("ben"), set()
    await ann.space("plan")
    for _ in range(4):
        async with member_process(meshes.root / "ben", ticket, "writer") as child:
            first = await child.stdout.readline()
            await asyncio.sleep(random.random() / 10)
            child.kill()
            confirmed.update((first + await child.stdout.read()).decode().split())
    await ann.stop()
    space = await (await meshes.start("ben")).space("plan")
    numbers = [each.seq for each in space.history()]
    assert numbers == list(range(1, len(numbers) + 1))
    assert {"1"} <= confirmed <= set(space.set("steps")) <= set(map(str, numbers))
    await ann.start()
    await (copy := await ann.space("plan")).sync()
    assert (len(copy.history()), set(copy.set("steps")), copy.forks()) == (len(numbers), set(space.set("steps")), [])


@pytest.mark.slow
async def test_a_frozen_member_delays_nobody_and_catches_up(meshes):
    ann = await meshes.found("ann")
    space, copy = await ann.space("plan"), await (await meshes.join(ann, "cat")).space("plan")
    async with member_process(meshes.root / "ben", await ann.invite("ben"), "reader") as child:
        await child.stdout.readline()
        child.send_signal(signal.SIGSTOP)
        for key in ["earlier"] * 30 + ["last"]:
            space.map("large")[key] = random.randbytes(1_000_000)
            await space.flush()
        await until(lambda: "last" in copy.map("large"))
        assert ann.node.get_stats()["waiting_bytes"] < 2 * WINDOW_BYTES
        await space.sync()
        child.send_signal(signal.SIGCONT)
        await until(lambda: child.returncode is not None)
        assert child.returncode == 0


@pytest.mark.integration
async def test_a_member_catches_up_once_its_disk_has_room(meshes):
    ann = await meshes.found("ann")
    with small_disk(meshes.root / "ben") as disk:
        ben = await meshes.join(ann, "ben")
        space, copy = await ann.space("plan"), await ben.space("plan")
        disk.fill()
        await space.append("large", random.randbytes(900_000))
        with pytest.raises(OSError, match="full"):
            await space.sync()
        disk.free()
        await until(copy.history)
        await ben.stop()
        disk.fill()
        await ben.start()
        disk.free()
        assert [each.author for each in (await ben.space("plan")).history()] == ["ann"]
        await ben.stop()


async def test_a_damaged_file_is_named_and_the_member_runs(meshes, caplog):
    ann = await meshes.found("ann")
    await ann.stop()
    (meshes.root / "ann/spaces/spaces.db").write_bytes(b"rubbish" * 1000)
    await ann.start()
    with pytest.raises(OSError, match=r"spaces\.db"):
        await ann.space("plan")
    assert "not available" in caplog.text


async def test_malformed_messages_are_counted_and_dropped(meshes, caplog):
    ann = await meshes.found("ann")
    ben, rng = await meshes.join(ann, "ben"), random.Random(1)
    space, copy = await ben.space("plan"), await ann.space("plan")
    tag, channel = space._replica.tag, space._replica.channel
    values = [None, True, -1, 0, 1, 2**70, 0.5, "", "x", b"", bytes(32), [], [[]], [b"x"], ["x"], {}, {"a": 1}]
    notices = [[tag, "news", 0, b"x", []], [tag, "news", 1, b"x", []], [tag, "digests", [b"", b""], True]]
    requests = [["hello", "x", ["ann"]], [tag, "summary", 0], [tag, "pull", 0, []], [tag, "pull", 1, []]]
    requests += [[tag, "authors", [bytes(32)]], [tag, "sync", bytes(8), []]]
    for _ in range(1000):
        message = list(sound := rng.choice([*notices, *requests, ["response", 1, "result", None]]))
        place = rng.randrange(len(message))
        message[place : place + 1] = rng.choices(values, k=rng.choice([0, 1, 1, 1, 2]))
        channel.tell(ann.node.peer_id, *(["request", -1, message] if sound in requests else message))
    space.map("notes")["k"] = 1
    await space.sync()
    assert (dict(copy.map("notes")), ann.get_stats()["spaces_invalid"] > 500) == ({"k": 1}, True)
    assert [each.levelname for each in caplog.records] == ["WARNING"] * 3
