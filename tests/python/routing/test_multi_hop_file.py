"""The multi-hop router's file: where it is, who may read it, and what happens when the disk is full."""

from __future__ import annotations

import asyncio
import errno
import os
import stat
from pathlib import Path
from typing import Any

import pytest
from hop_nodes import Nodes, collector, forwarded
from waiting import until

from peercore.services.multi_hop_router import MultiHopRouter

pytestmark = pytest.mark.usefixtures("hop_fast_path")


def no_room(descriptor: int) -> None:
    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def routed(path: Any) -> MultiHopRouter:
    router = MultiHopRouter("a", path)
    router.add_route("d", "d", 1, [], True)
    return router


async def test_on_a_full_disk_it_refuses_new_messages_and_delivers_those_it_has(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async with Nodes() as nodes:
        router = await nodes.add("b", storage_path=tmp_path / "hops.json", save_delay=0.001, max_retries=99)
        router.add_route("d", "d", 1, [], True)
        with monkeypatch.context() as disk:
            disk.setattr(os, "fsync", no_room)
            assert await router.send_message("d", {"n": 1})
            await until(lambda: "No space left" in caplog.text)
            assert await router.send_message("d", {"n": 2}) is None
            assert await router._receive_one("a", forwarded()) == "queue_full"
            assert router.max_queue_size == 1000
            received = collector(await nodes.add("d"))
            await until(lambda: received)
            assert caplog.text.count("cannot be written") == 1
        await until(lambda: not router._disk_full)
        assert await router.send_message("d", {"n": 3})
        await until(lambda: len(received) == 2)
        assert received == [{"n": 1}, {"n": 3}]


@pytest.mark.parametrize(("before", "after"), [(None, 0o600), (0o644, 0o600), (0o640, 0o640)])
def test_it_is_not_open_to_all(tmp_path: Path, before: int | None, after: int) -> None:
    path = tmp_path / "hops.json"
    if before is not None:
        path.write_text('{"messages": []}')
        path.chmod(before)
    asyncio.run(routed(path).stop())
    assert {stat.S_IMODE(each.stat().st_mode) for each in tmp_path.glob("hops.json*")} == {after}


async def test_a_tilde_is_the_home_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    await routed("~/hops.json").stop()
    assert (tmp_path / "hops.json").exists()
    with pytest.raises(ValueError, match="storage_path must be a path"):
        routed("redis://localhost")
