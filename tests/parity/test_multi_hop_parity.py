"""What the multi-hop routers have in common: the same calls on the baseline, on ours, and on ours as v1.2."""

from __future__ import annotations

import asyncio
import json
from dataclasses import asdict
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from hop_nodes import collector
from multi_hop_sides import BASELINE, Side, incoming, outcome, settled

pytestmark = pytest.mark.usefixtures("hop_fast_path")

V1_2_STATS = [
    "messages_forwarded",
    "messages_delivered",
    "messages_failed",
    "messages_expired",
    "routing_table_size",
    "queue_size",
    "forwarded_cache_size",
]


def stats(router: Any) -> dict[str, int]:
    told = router.get_stats()
    return {name: told[name] for name in V1_2_STATS}


def shown(value: Any) -> dict[str, Any]:
    """The fields of a dataclass but its times."""
    return {name: field for name, field in asdict(value).items() if not isinstance(field, datetime)}


def test_status_is_an_enum(multi_hop: Side) -> None:
    members = {status.name: status.value for status in multi_hop.module.MessageStatus}
    assert members == {name: name.lower() for name in ("PENDING", "FORWARDING", "DELIVERED", "FAILED", "EXPIRED")}


def test_a_new_router(multi_hop: Side) -> None:
    router = multi_hop.plain("a")
    assert (router.entity_id, router.storage_path, router.max_queue_size, router.default_ttl) == ("a", None, 1000, 3600)
    assert stats(router) == dict.fromkeys(V1_2_STATS, 0)
    assert router._message_queue == router._routing_table == router._forwarded_messages == {}
    assert router._message_handlers == {}


def test_routes(multi_hop: Side) -> None:
    router = multi_hop.plain()
    assert router.get_route("d") is None
    assert router.add_route("d", "c", 3, ["c", "x", "d"]) is None
    router.add_route("d", "e", 3, ["e"])
    assert shown(router.get_route("d")) == {
        "destination": "d",
        "next_hop": "c",
        "metric": 3,
        "hop_count": 3,
        "path": ["c", "x", "d"],
        "is_direct": False,
    }
    router.add_route("d", "d", 1, ["d"], is_direct=True)
    route = router.get_route("d")
    assert (route.next_hop, route.is_direct, type(route).__name__) == ("d", True, "RoutingEntry")
    assert abs((datetime.now(UTC) - route.last_updated).total_seconds()) < 60
    assert router.remove_route("d") is router.remove_route("d") is None
    assert router.get_route("d") is None
    assert stats(router)["routing_table_size"] == 0


async def test_a_message_is_queued(multi_hop: Side) -> None:
    router = multi_hop.plain("a")
    assert await router.send_message("d", {"n": 1}) is None
    router.add_route("d", "c", 2, ["c", "d"])
    message_id = await router.send_message("d", {"n": 1}, 60)
    assert len(message_id) == 16
    int(message_id, 16)
    message = router._message_queue[message_id]
    assert type(message).__name__ == "QueuedMessage"
    assert (message.expires_at - message.created_at).total_seconds() == 60
    assert {**shown(message), "status": message.status.value} == {
        "message_id": message_id,
        "original_sender": "a",
        "final_destination": "d",
        "payload": {"n": 1},
        "path": ["a"],
        "hop_count": 0,
        "max_hops": 10,
        "ttl": 60,
        "last_attempt": None,
        "status": "pending",
        "retry_count": 0,
        "max_retries": message.max_retries,  # a known difference
        "delivery_confirmed": False,
        "confirmation_received_at": None,
    }
    assert (message.is_expired(), message.should_retry()) == (False, True)


@pytest.mark.parametrize("payload", [{"x": object()}, {"x": {1, 2}}], ids=["object", "set"])
async def test_a_payload_that_is_no_json(multi_hop: Side, payload: Any) -> None:
    router = multi_hop.plain("a")
    assert await outcome(router.send_message("d", payload)) is None
    router.add_route("d", "c", 2, ["c"])
    assert await outcome(router.send_message("d", payload)) == "TypeError"
    assert router._message_queue == {}


async def test_a_full_queue(multi_hop: Side) -> None:
    router = multi_hop.plain("a", None, 2)
    router.add_route("d", "c", 2, ["c"])
    assert [await router.send_message("d", {}) is not None for _ in range(4)] == [True, True, False, False]
    router.max_queue_size = 3
    assert await router.send_message("d", {}) is not None


async def test_a_direct_message_goes_at_once(multi_hop: Side) -> None:
    router = multi_hop.router("a")
    router.add_route("d", "d", 1, ["d"], True)
    message_id = await router.send_message("d", {"n": 1}, 60)
    await settled()
    ((hop, message),) = multi_hop.sent
    assert hop == "d"
    message["forward"].pop("expires_at", None)
    assert message == {
        "message_id": message_id,
        "forward": {
            "original_sender": "a",
            "final_destination": "d",
            "path": ["a"],
            "hop_count": 0,
            "max_hops": 10,
            "ttl": 60,
        },
        "payload": {"n": 1},
    }
    assert stats(router)["messages_delivered"] == 1
    await router.stop()


async def test_a_message_of_others_goes_on(multi_hop: Side) -> None:
    router = multi_hop.router("b")
    router.add_route("d", "c", 2, ["c", "d"])
    assert await router.handle_incoming_message("a", incoming()) is True
    assert await router.handle_incoming_message("a", incoming()) is True
    await settled()
    ((hop, message),) = multi_hop.sent
    assert (hop, message["message_id"], message["payload"]) == ("c", "m1", {"n": 1})
    forward = {name: message["forward"][name] for name in incoming()["forward"]}
    assert forward == {**incoming()["forward"], "path": ["a", "b"], "hop_count": 1, "ttl": 3599}
    assert stats(router)["messages_forwarded"] == stats(router)["forwarded_cache_size"] == 1
    assert list(router._forwarded_messages) == ["m1"]
    await router.stop()


async def test_a_started_router_sends_by_itself(multi_hop: Side) -> None:
    router = multi_hop.router("a")
    router.add_route("d", "c", 2, ["c", "d"])
    message_id = await router.send_message("d", {"n": 1})
    assert await router.start() is None
    while not multi_hop.sent:
        await asyncio.sleep(0.01)
    assert await router.stop() is None
    assert [(hop, message["message_id"]) for hop, message in multi_hop.sent] == [("c", message_id)]


@pytest.mark.parametrize(
    "message",
    [
        incoming(path=["a", "b"]),
        incoming(ttl=0),
        incoming(ttl=-1),
        incoming(hop_count=10),
        incoming(max_hops=0),
        incoming(to="nowhere"),
        incoming(to="b"),
    ],
    ids=["loop", "ttl 0", "ttl -1", "hops", "no hops", "no route", "no handler"],
)
async def test_drops_are_true_and_nothing_is_sent(multi_hop: Side, message: Any) -> None:
    router = multi_hop.router("b")
    router.add_route("d", "c", 2, ["c", "d"])
    assert await router.handle_incoming_message("a", message) is True
    await settled()
    assert multi_hop.sent == []
    assert router._message_queue == {}


@pytest.mark.parametrize("message", [{}, {"message_id": "m"}, {"forward": {}}, {"forward": None}])
async def test_what_is_not_forwarded_is_false(multi_hop: Side, message: Any) -> None:
    assert await multi_hop.plain().handle_incoming_message("a", message) is False


@pytest.mark.parametrize(
    ("payload", "kind"), [({"type": "note", "n": 1}, "note"), ({"n": 1}, "default"), ({}, "default")]
)
async def test_handlers_are_found_by_type(multi_hop: Side, payload: Any, kind: str) -> None:
    router = multi_hop.plain("d")
    notes, others = collector(router, "note"), collector(router)
    assert await router.handle_incoming_message("a", incoming(payload=payload)) is True
    assert {"note": notes, "default": others} == {"note": [], "default": [], kind: [payload]}


async def test_a_failing_handler_is_nobodys_error(multi_hop: Side) -> None:
    async def fail(payload: Any) -> None:
        raise RuntimeError("no")

    router = multi_hop.plain("d")
    router.register_handler("default", fail)
    assert await router.handle_incoming_message("a", incoming()) is True


async def test_forward_message_is_one_attempt(multi_hop: Side) -> None:
    router = multi_hop.plain("a")  # never started: nothing can be sent
    assert await router._forward_message("unknown") is False
    router.add_route("d", "c", 2, ["c"])
    message_id = await router.send_message("d", {})
    assert await router._send_to_peer("c", {}) is False
    assert await router._forward_message(message_id) is False
    assert router._message_queue[message_id].retry_count == 1
    assert router._message_queue[message_id].last_attempt is not None


async def test_either_reads_what_the_other_stored(multi_hop: Side, tmp_path: Path) -> None:
    path = tmp_path / "queue.json"
    router = multi_hop.plain("a", str(path))
    router.add_route("d", "c", 2, ["c", "d"])
    message_id = await router.send_message("d", {"text": "grüße", "n": [1, None]}, 60)
    await router.stop()
    (stored,) = json.loads(path.read_text())["messages"]
    assert list(stored) == [
        *("message_id", "original_sender", "final_destination", "payload", "path", "hop_count", "max_hops", "ttl"),
        *("created_at", "expires_at", "status", "retry_count"),
    ]
    before = router._message_queue[message_id]
    for reader in (Side(BASELINE, _module(BASELINE)), Side("native", _module("native"))):
        after = reader.plain("a", str(path))._message_queue[message_id]
        expected = {**asdict(before), "status": before.status.value, "max_retries": after.max_retries}  # not stored
        assert {**asdict(after), "status": after.status.value} == expected


def _module(name: str) -> Any:
    from multi_hop_sides import side

    return side(name).module


def test_module_functions(multi_hop: Side, monkeypatch: pytest.MonkeyPatch) -> None:
    module = multi_hop.module
    first = module.init_multi_hop_router("a")
    assert (module.get_multi_hop_router(), first.entity_id) == (first, "a")
    assert module.init_multi_hop_router("b", None) is module.get_multi_hop_router() is not first
