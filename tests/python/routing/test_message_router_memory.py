"""A router's memory stays what it is, whatever becomes of the messages."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from types import SimpleNamespace
from typing import Any

import pytest
from resident_memory import slope
from router_peers import Peers, refuse, router_for

from peercore.services.message_router import MessageRouter, RoutingStrategy


async def wait(_: str) -> None:
    await asyncio.sleep(0)


async def drop(router: MessageRouter, message: Any) -> None:
    coroutine = router.route_message(message, target="b")
    coroutine.send(None)


Send = Callable[[MessageRouter, Any], Awaitable[Any]]
WAYS: dict[str, tuple[Any, Send]] = {
    "arrives": (None, lambda router, message: router.route_message(message, target="b")),
    "fails": (refuse, lambda router, message: router.route_message(message, target="b")),
    "waits": (wait, lambda router, message: router.route_message(message, target="b")),
    "is dropped": (wait, drop),
    "to all": (None, lambda router, message: router.route_message(message, RoutingStrategy.BROADCAST)),
    "to several": (
        wait,
        lambda router, message: router.route_message(message, RoutingStrategy.MULTICAST, capability="cap"),
    ),
}


@pytest.mark.sampled(2)
@pytest.mark.slow
@pytest.mark.rss
@pytest.mark.parametrize("way", WAYS)
def test_rss_is_flat(way: str) -> None:
    act, send = WAYS[way]
    service = Peers("b", "c", act=act)
    router = router_for(service, "b", "c", dedup_max_ids=1000)

    async def work(number: int) -> None:
        for each in range(5000):
            await send(router, {"msg_id": f"{number} {each}"})
            await send(router, {"msg_id": (number, each)})
            service.sent.clear()
            service.reached.clear()

    assert slope(lambda number: asyncio.run(work(number))) < 1 << 20


@pytest.mark.integration
@pytest.mark.rss
def test_failures_after_a_message_that_arrived_leave_nothing() -> None:
    router = router_for(SimpleNamespace(peers={}, send_message=lambda peer, *_: peer == "b"))

    async def work() -> None:
        assert (await router.route_message({}, target="b")).success
        for _ in range(100_000):
            await router.route_message({"msg_id": "again"}, target="away")

    assert slope(lambda _: asyncio.run(work())) < 1 << 20
