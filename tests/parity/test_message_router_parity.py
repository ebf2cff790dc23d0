"""The native message router does as v1.2 does: the same test on the baseline and on ours.

What differs on purpose is in message_router_differences.py and nowhere else.
"""

from __future__ import annotations

import dataclasses
import itertools
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from message_router_sides import SIDES, Peers, Side, fields_of, side

MESSAGE = {"msg_id": "m", "msg_type": "note", "n": 1}


def test_names_and_values(message_router: Side) -> None:
    module = message_router.module
    assert {each.name: each.value for each in module.RoutingStrategy} == {
        "DIRECT": "direct",
        "BROADCAST": "broadcast",
        "MULTICAST": "multicast",
        "ANYCAST": "anycast",
    }
    assert {field.name: str(field.type) for field in dataclasses.fields(module.RoutingResult)} == {
        "success": "bool",
        "message_id": "str",
        "recipients": "List[str]",
        "failed_recipients": "List[str]",
        "timestamp": "datetime",
        "errors": "List[str]",
    }
    assert all(field.default is dataclasses.MISSING for field in dataclasses.fields(module.RoutingResult))


def test_global_router(message_router: Side, monkeypatch: pytest.MonkeyPatch) -> None:
    module, service = message_router.module, Peers("b")
    monkeypatch.setattr(module, "_router", None)
    assert module.get_router() is None
    first = module.init_router(service)
    assert module.get_router() is first
    assert first.peer_service is service
    assert module.init_router() is module.get_router() is not first


@pytest.mark.parametrize("target", ["b", "down", "unknown", None, ""])
async def test_direct(message_router: Side, target: Any) -> None:
    service = Peers("b", "down", down=("down",))
    result = await message_router.router(service).route_message(MESSAGE, target=target)
    expected = {
        "b": (True, "m", ["b"], [], []),
        "down": (False, "m", [], ["down"], ["Send failed"]),
        "unknown": (False, "m", [], ["unknown"], ["Send failed"]),
    }
    assert fields_of(result) == expected.get(target, (False, "m", [], [], ["Target required for direct routing"]))
    assert service.sent == ([(target, "note", MESSAGE)] if target else [])
    assert all(payload is MESSAGE for _, _, payload in service.sent)


async def test_time_of_a_result(message_router: Side) -> None:
    router = message_router.router(Peers("b"))
    before = datetime.now(UTC)
    result = await router.route_message(MESSAGE, target="b")
    # A datetime has whole microseconds.
    assert before - timedelta(microseconds=1) <= result.timestamp <= datetime.now(UTC)
    assert result.timestamp.tzinfo is UTC
    assert result.timestamp is result.timestamp


async def test_broadcast(message_router: Side) -> None:
    strategy = message_router.strategy("broadcast")
    whole = await message_router.router(Peers("c", "a", "b")).route_message(MESSAGE, strategy)
    assert fields_of(whole) == (True, "m", ["c", "a", "b"], [], [])
    none = await message_router.router(Peers("a", "b", down=("a", "b"))).route_message(MESSAGE, strategy)
    assert fields_of(none)[:4] == (False, "m", [], ["a", "b"])
    assert none.errors[0] == "All sends failed"
    alone = await message_router.router(Peers()).route_message(MESSAGE, strategy)
    assert fields_of(alone) == (False, "m", [], [], ["All sends failed"])


async def test_multicast(message_router: Side) -> None:
    strategy = message_router.strategy("multicast")
    service = Peers("a", "b", "c", down=("b",))
    router = message_router.router(service, "c", "b", "a")
    result = await router.route_message(MESSAGE, strategy, capability="cap")
    assert fields_of(result) == (True, "m", ["c", "a"], ["b"], ["Failed to send to b"])
    assert service.sent == [(peer, "note", MESSAGE) for peer in "cba"]
    missing = await router.route_message({"msg_id": "n"}, strategy)
    assert fields_of(missing) == (False, "n", [], [], ["Capability required for multicast routing"])
    nobody = await router.route_message({"msg_id": "o"}, strategy, capability="x")
    assert fields_of(nobody) == (False, "o", [], [], ["No agents found with capability: x"])


async def test_anycast(message_router: Side) -> None:
    strategy = message_router.strategy("anycast")
    service = Peers("a", "b")
    router = message_router.router(service, "b", "a")
    by_target = await router.route_message({"msg_id": 1}, strategy, "a", "cap")
    by_capability = await router.route_message({"msg_id": 2}, strategy, capability="cap")
    nobody = await router.route_message({"msg_id": 3}, strategy, capability="x")
    neither = await router.route_message({"msg_id": 4}, strategy)
    assert fields_of(by_target) == (True, 1, ["a"], [], [])
    assert fields_of(by_capability) == (True, 2, ["b"], [], [])
    assert fields_of(nobody) == (False, 3, [], [], ["No suitable peer found for anycast"])
    assert fields_of(neither) == (False, 4, [], [], ["No suitable peer found for anycast"])


async def test_without_a_peer_service(message_router: Side) -> None:
    router = message_router.router(None, "a", "b")
    expected = {
        "direct": ([], ["b"], ["PeerService not available"]),
        "broadcast": ([], [], ["PeerService not available"]),
        "multicast": ([], ["a", "b"], []),
        "anycast": ([], ["a"], ["PeerService not available"]),
    }
    for value, fields in expected.items():
        target = "b" if value == "direct" else None
        result = await router.route_message({"msg_id": value}, message_router.strategy(value), target, "cap")
        assert fields_of(result) == (False, value, *fields)


async def test_duplicates(message_router: Side) -> None:
    router = message_router.router(Peers("b"))
    for message in ({"msg_id": "m"}, {"nonce": "n"}, {"msg_id": "", "nonce": 7}, {"msg_id": (1, 2)}):
        assert (await router.route_message(message, target="b")).success
        again = await router.route_message({**message, "other": 1}, message_router.strategy("broadcast"))
        used = message.get("msg_id") or message.get("nonce")
        assert fields_of(again) == (False, used, [], [], ["Duplicate message"])
    assert router.get_stats() == {"routing_table_size": 0, "sent_messages": 4, "peers": 1}
    assert list(router._sent_messages) == ["m", "n", 7, (1, 2)]
    assert all(abs(datetime.now(UTC) - when) < timedelta(seconds=5) for when in router._sent_messages.values())


async def test_ids_that_are_no_keys(message_router: Side) -> None:
    router = message_router.router(Peers("b"))
    with pytest.raises(TypeError, match="unhashable"):
        await router.route_message({"msg_id": ["m"]}, target="b")
    assert (await router.route_message({"msg_id": []}, target="b")).success


async def test_unknown_strategy(message_router: Side) -> None:
    result = await message_router.router(Peers("b")).route_message({"nonce": "n"}, 7, "b")
    assert fields_of(result) == (False, "n", [], [], ["Unknown routing strategy: 7"])


def test_routing_table(message_router: Side) -> None:
    router = message_router.router(Peers("b"))
    router.add_route("far", "b", 2)
    router.add_route("far", "c")
    table = router.get_routing_table()
    assert list(table["far"]) == ["next_hop", "metric", "updated_at"]
    assert (table["far"]["next_hop"], table["far"]["metric"]) == ("c", 1)
    assert datetime.fromisoformat(table["far"]["updated_at"]).tzinfo is not None
    table.clear()
    assert router.get_routing_table()["far"] is router.get_routing_table()["far"]
    assert router.get_stats() == {"routing_table_size": 1, "sent_messages": 0, "peers": 1}


async def test_decision_error_texts_and_all_else_are_the_same_for_every_combination() -> None:
    """Field by field, over the strategies, targets and capabilities there can be, where no fault is in the way."""
    cases = itertools.product(["direct", "broadcast", "multicast", "anycast"], ["a", "b", None], ["cap", "x", None])
    for number, (strategy, target, capability) in enumerate(cases):
        outcomes = []
        for name in SIDES:
            made = side(name)
            service = Peers("a", "b")
            router = made.router(service, "b", "a")
            message = {"msg_id": number + 1, "msg_type": "t"}
            result = await router.route_message(message, made.strategy(strategy), target, capability)
            outcomes.append((fields_of(result), service.sent, router.get_stats()["peers"]))
        assert outcomes[0] == outcomes[1] == outcomes[2], (strategy, target, capability)
