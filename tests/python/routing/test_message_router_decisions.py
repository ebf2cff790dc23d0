"""Both sides of every decision about the message router."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from router_peers import DecliningPeers, Peers, refuse, router_for

from peercore.services.message_router import MessageRouter, RoutingStrategy

ANYCAST, BROADCAST, MULTICAST = RoutingStrategy.ANYCAST, RoutingStrategy.BROADCAST, RoutingStrategy.MULTICAST
V1_2 = {"compat": "v1.2"}
MESSAGE = {"msg_id": "m"}


@pytest.mark.parametrize(("options", "again"), [({}, True), ({"dedup_failed": True}, False), (V1_2, False)])
async def test_decision_duplicate_window_for_failed_messages(options: dict[str, Any], again: bool) -> None:
    service = Peers("b", down=("b",))
    router = router_for(service, **options)
    assert not (await router.route_message(MESSAGE, target="b")).success
    service.down.clear()
    assert (await router.route_message(MESSAGE, target="b")).success is again


async def test_decision_duplicate_window_without_an_end() -> None:
    for options in ({"dedup_ttl": None, "dedup_max_ids": 1}, V1_2):
        router = router_for(Peers("b"), **options)  # type: ignore[arg-type]
        for number in range(50):
            await router.route_message({"msg_id": number + 1}, target="b")
        assert router.get_stats()["sent_messages"] == 50
    short = router_for(Peers("b"), dedup_ttl=0)
    assert [(await short.route_message(MESSAGE, target="b")).success for _ in range(2)] == [True, True]


async def test_decision_message_id() -> None:
    assert (await router_for(Peers("b")).route_message({"nonce": "n"}, target="b")).message_id == "n"
    assert (await router_for(Peers("b"), **V1_2).route_message({"nonce": "n"}, target="b")).message_id == "unknown"


@pytest.mark.parametrize("options", [{"raise_transport_errors": True}, V1_2])
@pytest.mark.parametrize("strategy", list(RoutingStrategy))
async def test_decision_exceptions_of_the_peer_service(options: dict[str, Any], strategy: RoutingStrategy) -> None:
    assert not (await router_for(Peers("b", act=refuse), "b").route_message({}, strategy, "b", "cap")).success
    with pytest.raises(ConnectionError, match="no way to b"):
        await router_for(Peers("b", act=refuse), "b", **options).route_message({}, strategy, "b", "cap")


async def test_decision_anycast_choice() -> None:
    service = Peers("a", "b", "failing", down=("failing",))
    router = router_for(service, "unknown", "failing", "a", "b")
    for _ in range(18):
        await router.route_message({}, ANYCAST, capability="cap")
    assert service.targets == ["failing", "a", "b"] * 5 + ["a", "b", "a"]
    for options in ({"anycast": "first"}, V1_2):
        first = router_for(service, "failing", "a", **options)  # type: ignore[arg-type]
        result = await first.route_message({}, ANYCAST, capability="cap")
        assert (result.success, result.failed_recipients, result.errors) == (False, ["failing"], ["Send failed"])


async def test_decision_anycast_choice_tries_three() -> None:
    service = DecliningPeers(*"abcd", down=tuple("abcd"))
    router = router_for(service, *"abcd")
    result = await router.route_message({}, ANYCAST, capability="cap")
    assert (result.success, result.failed_recipients, result.errors[0]) == (False, service.targets, "Send failed")
    [untried] = service.down - set(service.targets)
    service.down.clear()
    assert (await router.route_message({}, ANYCAST, capability="cap")).recipients == [untried]


async def test_decision_anycast_target() -> None:
    service = Peers("b")
    fallback = await router_for(service, "b").route_message({}, ANYCAST, "x", "cap")
    assert (fallback.recipients, fallback.errors) == (["b"], ["Target not reachable: x"])
    strict = await router_for(service, "b", anycast_strict_target=True).route_message({}, ANYCAST, "x", "cap")
    assert (strict.success, strict.errors[0]) == (False, "No suitable peer found for anycast")
    v1_2 = await router_for(service, "b", **V1_2).route_message({}, ANYCAST, "x", "cap")
    assert (v1_2.recipients, v1_2.errors) == (["b"], [])


async def test_decision_multicast_to_self() -> None:
    service: Any = Peers("me", "b")
    service.entity_id = "me"
    for options, recipients in (({}, ["b"]), ({"multicast_self": True}, ["me", "b"]), (V1_2, ["me", "b"])):
        router = router_for(service, "me", "b", **options)  # type: ignore[arg-type]
        assert (await router.route_message({}, MULTICAST, capability="cap")).recipients == recipients


@pytest.mark.parametrize(("options", "most"), [({}, 10), ({"multicast_concurrency": 3}, 3), (V1_2, 1)])
async def test_decision_multicast_order(options: dict[str, Any], most: int) -> None:
    running, seen = set(), []

    async def act(peer: str) -> None:
        running.add(peer)
        seen.append(len(running))
        await asyncio.sleep(0.001 * (ord(peer) % 3))
        running.remove(peer)

    peers = list("abcdefghij")
    result = await router_for(Peers(*peers, act=act), *peers, **options).route_message({}, MULTICAST, capability="cap")
    assert result.recipients == peers
    assert max(seen) == most


async def test_decision_broadcast_errors() -> None:
    service = Peers("a", "b", down=("b",))
    for options, errors in (({}, ["Failed to send to b"]), (V1_2, [])):
        result = await router_for(service, **options).route_message({}, BROADCAST)  # type: ignore[arg-type]
        assert (result.success, result.failed_recipients, result.errors) == (True, ["b"], errors)


async def test_decision_routing_table() -> None:
    for options, target in (({}, "far"), ({"use_routing_table": True}, "b"), (V1_2, "far")):
        service = Peers("b")
        router = router_for(service, **options)  # type: ignore[arg-type]
        router.add_route("far", "b")
        assert (await router.route_message({}, target="far")).success is (target == "b")
        assert service.targets == [target]


@pytest.mark.parametrize(
    "option",
    [
        {"compat": "v1.1"},
        {"anycast": "best"},
        {"dedup_ttl": -1},
        {"dedup_max_ids": 0},
        {"multicast_concurrency": 0},
    ],
)
def test_decision_options_out_of_range(option: dict[str, Any]) -> None:
    with pytest.raises(ValueError, match=next(iter(option))):
        MessageRouter(None, **option)


def test_a_subclass_that_overrides_a_strategy_method_is_warned_of_once(caplog: pytest.LogCaptureFixture) -> None:
    class Nearest:
        async def _route_anycast(self, message: Any, target: Any, capability: Any) -> None: ...

    class Custom(Nearest, MessageRouter):
        async def _route_direct(self, message: Any, target: Any) -> None: ...

    class Harmless(MessageRouter):
        async def _route_by_region(self, message: Any) -> None: ...

    for router_class in (MessageRouter, Harmless, Custom, Custom):
        router_class(Peers(), compat="v1.2")
    (warning,) = caplog.messages
    assert "Custom overrides _route_direct, _route_anycast" in warning
