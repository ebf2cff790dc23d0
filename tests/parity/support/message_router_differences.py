"""Where the native message router differs from v1.2 on purpose.

In the form of registry_differences.py.
"""

from __future__ import annotations

import asyncio
from typing import Any

from difference import Difference
from message_router_sides import Peers, Side, fields_of

from peercore.errors import RetryLater


async def _retry(side: Side) -> Any:
    service = Peers("b", down=("b",))
    router = side.router(service)
    await router.route_message({"msg_id": "m"}, target="b")
    service.down = ()
    return (await router.route_message({"msg_id": "m"}, target="b")).success


async def _effective_id(side: Side) -> Any:
    return (await side.router(Peers("b")).route_message({"nonce": "n"}, target="b")).message_id


async def _failover(side: Side) -> Any:
    def send_message(peer: str, *_: Any) -> Any:
        if peer == "a":
            raise RetryLater(1)
        return asyncio.sleep(0, True)

    service: Any = Peers("a", "b")
    service.send_message = send_message
    router = side.router(service, "a", "b")
    try:
        result = await router.route_message({"msg_id": "m"}, side.strategy("anycast"), capability="cap")
    except RetryLater:
        return "raised"
    return fields_of(result)[2:]


async def _unreachable_target(side: Side) -> Any:
    router = side.router(Peers("b"), "b")
    return (await router.route_message({"msg_id": "m"}, side.strategy("anycast"), "x", "cap")).errors


async def _self(side: Side) -> Any:
    service: Any = Peers("me", "b")
    service.entity_id = "me"
    router = side.router(service, "me", "b")
    return (await router.route_message({"msg_id": "m"}, side.strategy("multicast"), capability="cap")).recipients


async def _only_registered(side: Side) -> Any:
    async def send_message(peer: str, message_type: str, payload: Any, registry_address: str | None = None) -> bool:
        return peer == "b" or registry_address is not None

    service: Any = Peers("b")
    service.send_message = send_message
    router = side.router(service, "b", "c")
    return (await router.route_message({"msg_id": "m"}, side.strategy("multicast"), capability="cap")).recipients


async def _partial_broadcast(side: Side) -> Any:
    return (await side.router(Peers("a", "b", down=("b",))).route_message({}, side.strategy("broadcast"))).errors


async def _exceptions(side: Side) -> Any:
    service: Any = Peers("b")
    service.send_message = lambda *_: 1 / 0
    try:
        return (await side.router(service).route_message({"msg_id": "m"}, target="b")).errors
    except ZeroDivisionError:
        return "raised"


async def _by_value(side: Side) -> Any:
    return (await side.router(Peers("b")).route_message({"msg_id": "m"}, "direct", "b")).success


_DIVIDED = ["Send failed", "ZeroDivisionError: division by zero"]

DIFFERENCES = [
    Difference("a failed message, again", "nobody has got it", _retry, False, True, False),
    Difference("id of a result", "the one it is known by", _effective_id, "unknown", "n", "unknown"),
    Difference(
        "anycast when the first does not take it",
        "another can do it as well",
        _failover,
        "raised",
        (["b"], ["a"], ["Failed to send to a: RetryLater: retry in 1 s"]),
        "raised",
    ),
    Difference(
        "anycast to somebody else than the target",
        "the caller has to know",
        _unreachable_target,
        [],
        ["Target not reachable: x"],
        [],
    ),
    Difference("multicast to this node", "it has the message", _self, ["me", "b"], ["b"], ["me", "b"]),
    Difference(
        "multicast to an agent, no peer",
        "its endpoint is known",
        _only_registered,
        ["b"],
        ["b", "c"],
        ["b"],
    ),
    Difference("errors of a broadcast", "one for each", _partial_broadcast, [], ["Failed to send to b"], []),
    Difference("exceptions of the service", "a result says it", _exceptions, "raised", _DIVIDED, "raised"),
    Difference("a strategy by its value", "it says as much", _by_value, False, True, True),
]
