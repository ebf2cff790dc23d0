"""Waiting for something, with an end."""

from __future__ import annotations

import asyncio
import sys

import pytest

from peercore.base.waiting import wait_for


async def test_gives_the_result_or_the_error() -> None:
    assert await wait_for(asyncio.sleep(0, "done"), 5) == "done"
    assert await wait_for(asyncio.sleep(0, "done"), None) == "done"
    failed = asyncio.get_running_loop().create_future()
    failed.set_exception(KeyError("name"))
    with pytest.raises(KeyError):
        await wait_for(failed, 5)


async def test_ends_what_takes_too_long() -> None:
    ended = asyncio.Event()

    async def work() -> None:
        try:
            await asyncio.sleep(60)
        finally:
            await asyncio.sleep(0)
            ended.set()

    with pytest.raises(asyncio.TimeoutError):
        await wait_for(work(), 0.01)
    assert ended.is_set()


@pytest.mark.parametrize("comes_first", ["result", "cancellation"])
async def test_a_cancellation_is_never_forgotten(comes_first: str) -> None:
    """asyncio's own loses the one that comes in the same turn of the loop as the result, before CPython 3.12."""
    event = asyncio.Event()
    task = asyncio.ensure_future(wait_for(event.wait(), 60))
    await asyncio.sleep(0.01)
    if comes_first == "result":
        event.set()
        await asyncio.sleep(0)  # the inner task has ended, and nobody knows yet
    in_time = task.cancel()
    event.set()
    await asyncio.wait([task])
    assert task.cancelled() == in_time
    assert in_time or (comes_first == "result" and sys.version_info >= (3, 12))  # which has no inner task
