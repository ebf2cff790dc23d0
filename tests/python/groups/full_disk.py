"""A member whose directory is on a small disk: `full_disk.py MOUNT_POINT`. It prints "done" if all is as promised."""

import asyncio
import contextlib
import sys
import tempfile
from pathlib import Path

import pytest
from node_pairs import identity
from waiting import until

from benchmarks.servers import reusable_address
from peercore.groups import GroupError
from tests.python.groups.members import Member, delivered


def fill(path):
    with contextlib.suppress(OSError), path.open("ab", buffering=0) as file:
        while True:
            file.write(bytes(4096))


async def main(disk, other_disk):
    address = reusable_address()
    ann, ben, cat = [await each.start() for each in (Member(1, disk, address), Member(2), Member(3, other_disk))]
    team = await ann.create(ben, cat)
    await team.add(ben.id, "admin")
    await cat.stop()
    await team.send("stored")
    await ann.stop()

    fill(disk / "filler")
    ann = await Member(1, disk, address).start()
    team, members = ann.team, ann.team.members
    for refused in (team.add(cat.id, "admin"), team.remove(ben.id), team.send("lost"), ann.groups.create("more")):
        with pytest.raises(GroupError, match=r"full|No space"):
            await refused
    assert (team.members, len(ann.groups.all()), ann.groups.get_stats()["sent"]) == (members, 1, 0)
    cat = await Member(3, other_disk).start()
    await until(lambda: cat.got == ["stored"])
    await ben.team.add(cat.id, "viewer")
    assert await delivered(await ben.team.send("from ben")) == {ann.id, cat.id}
    assert team.members == ben.team.members == members | {cat.id: "viewer"}

    (disk / "filler").unlink()
    await team.add(cat.id, "member")
    assert await delivered(await team.send("again")) == {ben.id, cat.id}
    assert cat.got == ["stored", "from ben", "again"]

    await cat.stop()  # now its own backlog fills the disk, and there is room again when that is delivered
    count = 0
    with contextlib.suppress(GroupError):
        while await team.send(bytes(100_000)):
            count += 1
    cat = await Member(3, other_disk).start()
    await until(lambda: len(cat.got) == count and not ann.groups.get_stats()["pending"])
    for _ in range(2 * count):
        assert await delivered(await team.send(bytes(100_000))) == {ben.id, cat.id}
    await ann.stop()
    ann = await Member(1, disk).start()
    assert (ann.got, ann.team.members[identity(3).peer_id]) == ([], "member")
    await asyncio.gather(ann.stop(), ben.stop(), cat.stop())
    print("done")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        asyncio.run(main(Path(sys.argv[1]), folder))
