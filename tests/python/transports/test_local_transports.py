"""memory:// and pipe://."""

import asyncio
import errno
import socket
import stat
from pathlib import Path

import pytest
from node_pairs import identity

from peercore import Node
from peercore.base.platform import POSIX, paths


@pytest.fixture(autouse=True)
def base(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> Path:
    folder = tmp_path_factory.mktemp("pipe") / ("base" if POSIX else "longer than a socket address" * 4)
    monkeypatch.setenv("PEERCORE_PIPE_BASE", str(folder))
    return folder


@pytest.mark.parametrize("address", ["memory://taken", "pipe://team/taken"])
async def test_a_name_is_taken_until_its_node_stops(address: str) -> None:
    second = Node(identity(2), ["memory://other", address])
    async with Node(identity(1), address) as first, Node(identity(3), None) as caller:
        with pytest.raises(OSError, match=address) as refusal:
            await second.start()
        assert (refusal.value.errno, second.addresses) == (errno.EADDRINUSE, [])
        assert await caller.dial(address) == first.peer_id
        await first.stop()
        with pytest.raises(OSError, match=f"cannot connect to {address}"):
            await caller.dial(address)
        async with second:
            assert await caller.dial(address) == second.peer_id


async def test_memory_reaches_a_node_on_another_loop() -> None:
    async def call(peer_id: str) -> list[int]:
        async with Node(identity(2), None) as caller:
            caller.add_peer(peer_id, "memory://main")
            return [await caller.request(peer_id, "double", number) for number in range(100)]

    async with Node(identity(1), "memory://main") as node:
        node.on("double", lambda message: 2 * message.payload)
        assert await asyncio.to_thread(asyncio.run, call(node.peer_id)) == list(range(0, 200, 2))


def test_a_memory_name_is_free_once_its_loop_is_closed() -> None:
    nodes = [Node(identity(number), "memory://left behind") for number in (1, 2)]
    for node in nodes:
        asyncio.run(node.start())
    for node in nodes:
        asyncio.run(node.stop())


async def test_a_pipe_is_private_replaces_a_stale_one_and_is_removed(
    base: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = base / "team" / "a"
    async with Node(identity(1), "pipe://team/a"):
        assert [stat.S_IMODE(each.stat().st_mode) for each in (path, path.parent, base)] == [0o600, 0o700, 0o700]
    assert list(path.parent.iterdir()) == []
    monkeypatch.chdir(path.parent)
    with socket.socket(socket.AF_UNIX) as killed:
        killed.bind("a")
    async with Node(identity(1), "pipe://team/a") as node, Node(identity(2), None) as caller:
        assert await caller.dial("pipe://team/a") == node.peer_id


async def test_a_pipe_replaces_no_file_and_uses_no_folder_of_others(base: Path) -> None:
    (base / "team").mkdir(0o700, parents=True)
    (base / "team" / "notes").write_text("kept")
    with pytest.raises(OSError, match="in use"):
        await Node(identity(1), "pipe://team/notes").start()
    assert (base / "team" / "notes").read_text() == "kept"
    (base / "team").chmod(0o777)
    with pytest.raises(PermissionError, match="others may write"):
        await Node(identity(1), "pipe://team/a").start()
    (base / "link").symlink_to(base.parent)
    with pytest.raises(OSError, match="pipe://link/a"):
        await Node(identity(1), "pipe://link/a").start()


async def test_the_posix_build_needs_a_short_path_whose_parents_others_cannot_rename(
    base: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(paths, "POSIX", True)
    monkeypatch.setenv("PEERCORE_PIPE_BASE", str(base.parent))
    with pytest.raises(OSError, match="a socket's path may have 103: set PEERCORE_PIPE_BASE"):
        await Node(identity(1), f"pipe://team/{'a' * 80}").start()
    async with Node(identity(1), "pipe://team/a") as node, Node(identity(2), None) as caller:
        base.parent.chmod(0o777)
        with pytest.raises(PermissionError, match="others may write to it: set PEERCORE_PIPE_BASE"):
            await Node(identity(3), "pipe://team/b").start()
        with pytest.raises(OSError, match="others may write"):
            await caller.dial("pipe://team/a")
        base.parent.chmod(0o1777)  # as /tmp is
        assert await caller.dial("pipe://team/a") == node.peer_id


@pytest.mark.parametrize(
    "rest", ["../a", "a/..", "a/../../b", "/etc/a", "./a", "a", "a/", "a/b/c", "a/%2e%2e", "a/b\0", "a/" + "é" * 41]
)
async def test_a_pipe_name_stays_in_its_folder(rest: str) -> None:
    with pytest.raises(ValueError, match="pipe://NAMESPACE/NAME"):
        await Node(identity(1), f"pipe://{rest}").start()
    with pytest.raises(ValueError, match="pipe://NAMESPACE/NAME"):
        Node(identity(1)).add_peer(identity(2).peer_id, f"pipe://{rest}")
