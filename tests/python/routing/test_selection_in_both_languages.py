"""MULTICAST and ANYCAST choose the same recipients in the core and in Python."""

from __future__ import annotations

from typing import Any

import pytest
from router_peers import Peers, python_deliveries, router_for

from peercore.services.message_router import RoutingStrategy

LISTED = [(), ("a",), ("a", "b"), ("b", "a", "b"), ("stranger", "a"), ("down", "a", "b"), ("down", "stranger")]


async def outcomes(strategy: RoutingStrategy, listed: tuple[str, ...], in_python: bool, **options: Any) -> list[Any]:
    peers = Peers("a", "b", "down", down=("down",))
    router = router_for(peers, *listed, **options)
    if in_python:
        router.register_agent("unrelated", len)  # the core leaves routers with local agents to Python
    found: list[Any] = []
    for number in range(4):  # later choices depend on earlier outcomes
        result = await router.route_message({"msg_id": str(number)}, strategy, capability="cap")
        found.append((result.success, result.recipients, result.failed_recipients, result.errors))
    return [*found, peers.targets]


@pytest.mark.parametrize("options", [{}, {"compat": "v1.2"}], ids=str)
@pytest.mark.parametrize("strategy", [RoutingStrategy.MULTICAST, RoutingStrategy.ANYCAST])
async def test_both_choose_the_same_recipients(strategy: RoutingStrategy, options: dict[str, Any]) -> None:
    for in_python in (False, True):
        with python_deliveries() as called:
            await outcomes(strategy, ("a", "b"), in_python, **options)
        # After a millisecond, the core leaves the remaining sends of its own choice to Python.
        assert bool(set(called) - {"_continue_multicast"}) == in_python
    for listed in LISTED:
        assert await outcomes(strategy, listed, False, **options) == await outcomes(strategy, listed, True, **options)
