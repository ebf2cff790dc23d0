"""A multi-hop message that no handler took fails at its last hop."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest
import virtual_time
from hop_nodes import Nodes, collector
from waiting import until

from peercore.services.persistent_offline_queue import PersistentOfflineQueue

pytestmark = pytest.mark.usefixtures("hop_fast_path")


def raising(payload: Any) -> None:
    raise ConnectionError("the database is restarting")


async def raising_soon(payload: Any) -> None:
    await asyncio.sleep(0.5)
    raising(payload)


async def cancelled(payload: Any) -> None:
    raise asyncio.CancelledError


@pytest.mark.parametrize("handler", [None, raising, raising_soon, cancelled])
def test_it_fails_once_and_holds_up_no_other(handler: Any, caplog: pytest.LogCaptureFixture) -> None:
    async def main(clock: Any) -> None:
        async with Nodes(clock) as nodes:
            a, b = await nodes.line("a", "b")
            got = collector(b)
            if handler is not None:
                b.register_handler("bad", handler)
            await a.send_message("b", {"type": "bad"})
            await a.send_message("b", {"n": 1})
            await asyncio.sleep(100)
            assert got == [{"n": 1}]
            assert len(nodes.wires["a"].sent) == 2
            assert (a.get_stats()["messages_failed"], a.get_stats()["messages_delivered"]) == (1, 1)

    virtual_time.run(main)
    assert "1 messages to b have failed, because its handler" in caplog.text


def test_one_that_asks_for_a_confirmation_is_resent() -> None:
    async def main(clock: Any) -> None:
        async with Nodes(clock) as nodes:
            a, b, c = await nodes.line("a", "b", "c")
            sent = await a.send_message_ex("c", {"n": 1})
            await asyncio.sleep(1)
            got = collector(c)
            assert await sent.confirmation
            assert got == [{"n": 1}]
            assert b.get_stats()["messages_failed"] == 0

    virtual_time.run(main)


@pytest.mark.parametrize("sender", ["a", "b"])
async def test_it_is_a_dead_letter_that_can_be_replayed(tmp_path: Path, sender: str) -> None:
    async with PersistentOfflineQueue(str(tmp_path / "hops.db")) as queue, Nodes() as nodes:
        a, b, c = await nodes.add("a"), await nodes.add("b", queue=queue), await nodes.add("c")
        a.add_route("c", "b", 2, [])
        b.add_route("c", "c", 1, [], True)
        c.register_handler("default", raising)
        message_id = await nodes.routers[sender].send_message("c", {"n": 1})
        await until(lambda: b.get_stats()["messages_failed"])
        await b.stop()
        assert (await queue.find(message_id)).status.value == "failed"

        got = collector(c)
        assert await queue.replay(message_ids=[message_id]) == 1
        await b.start()
        b._sender.transport = nodes.wires["b"]
        await until(lambda: got == [{"n": 1}])
