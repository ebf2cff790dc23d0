"""Whatever is sent and received: a multi-hop router does the same with and without the native fast path."""

from __future__ import annotations

import asyncio
import json
from dataclasses import replace
from typing import Any

import pytest
from hop_nodes import collector, forwarded, python_calls, without_fast_path
from hypothesis import given, settings
from hypothesis import strategies as st

from peercore.services.multi_hop_router import MultiHopRouter

PEERS = st.sampled_from(["b", "d"]) | st.sampled_from(["c", "nowhere", "", None, 7, "\ud800"])
TYPES = st.sampled_from(["default", "plain", "fails", "unknown", "multi_hop_confirmation", None, 7, []])
ODD_PAYLOADS = st.sampled_from([None, [], {"text": "ü" * 200}, {"set": {1}}, {1: 2}])
PAYLOADS = st.just({}) | st.fixed_dictionaries({"type": TYPES}) | ODD_PAYLOADS
FIELDS = [{"ttl": 0}, {"ttl": "1"}, {"hop_count": 10}, {"path": ["a", "b"]}, {"path": ["a", "c"]}, {"path": None}]
MESSAGES = st.builds(
    lambda message_id, to, fields, payload: {**forwarded(message_id, to, **fields), "payload": payload},
    st.sampled_from(["m1", "m2", "m3", "é", "f" * 16 + "~0", "e" * 16 + "~1", "", None, 7]),
    PEERS,
    st.just({}) | st.sampled_from(FIELDS),
    PAYLOADS,
)
SENDS = st.tuples(st.just("send_message"), PEERS, PAYLOADS)
ARRIVALS = st.tuples(st.just("handle_incoming_message"), st.sampled_from(["a", "c", "", None]), MESSAGES)
# An id comes again only with its whole message. test_multi_hop_paths.py shows what happens otherwise.
CALLS = st.lists(
    SENDS | ARRIVALS,
    min_size=4,
    max_size=10,
    unique_by=lambda call: repr(call) if call[0] == "send_message" else call[2]["message_id"],
).flatmap(lambda calls: st.permutations(calls * 2))
OPTIONS = st.sampled_from([{}, {"max_queue_size": 2}, {"default_ttl": 0}, {"compat": "v1.2"}])


async def outcomes(options: dict[str, Any], calls: list[Any], *, is_native: bool) -> list[Any]:
    router = MultiHopRouter("b", max_payload_bytes=100, clock=lambda: 1.8e9, **options)
    router.add_route("a", "a", 1, ["a"], True)
    router.add_route("d", "c", 2, ["c", "d"])
    found = collector(router)
    router.register_handler("plain", found.append)
    router.register_handler("fails", lambda payload: 1 / 0)
    with python_calls() as called:
        await router.send_message("d", {})
    assert ("send_message" not in called) is is_native
    for method, *arguments in calls:
        try:
            result = await getattr(router, method)(*arguments)
        except Exception as error:
            result = type(error), str(error)
        found.append((len(result) if isinstance(result, str) else result, router.get_stats()))  # new ids are random
    queued = router._message_queue.values()
    return found + sorted(repr(replace(each, message_id="") if each.path == ["b"] else each) for each in queued)


@settings(max_examples=100)
@given(OPTIONS, CALLS)
def test_both_paths_give_the_same_results(options: dict[str, Any], calls: list[Any]) -> None:
    natively = asyncio.run(outcomes(options, calls, is_native=True))
    with without_fast_path():
        assert asyncio.run(outcomes(options, calls, is_native=False)) == natively


def as_nodes_write_it(message_id: str, to: str = "d", payload: Any = None, **forward: Any) -> dict[str, Any]:
    message = forwarded(message_id, to, **{"expires_at": "2999-01-01T00:00:00+00:00", **forward})
    return message if payload is None else {**message, "payload": payload}


ODD = [
    as_nodes_write_it("é"),
    as_nodes_write_it("first"),
    as_nodes_write_it("mine", "b"),
    as_nodes_write_it("loop", path=["a", "b", "c"]),
    as_nodes_write_it("back", path=["a", "c"]),
    as_nodes_write_it("far", hop_count=10),
    as_nodes_write_it("old", expires_at="2001-01-01T00:00:00+00:00"),
    as_nodes_write_it("negative", hop_count=-1),
    as_nodes_write_it("endless", ttl=10**30),
    as_nodes_write_it("lost", "nowhere"),
    as_nodes_write_it("returning", "nowhere", via=["b", "x"], signature="c2ln"),
    as_nodes_write_it("list", payload=[1]),
    as_nodes_write_it("large", payload={"text": "x" * 2000}),
    {"type": "something else"},
]


@pytest.mark.parametrize("over_link", [False, True], ids=["http", "link"])
@pytest.mark.parametrize("odd", ODD, ids=lambda message: ascii(message.get("message_id")))
async def test_what_is_passed_on_natively_fares_as_if_python_had_seen_it(odd: Any, over_link: bool) -> None:
    async def fate(**options: Any) -> Any:
        router = MultiHopRouter("b", max_payload_bytes=1000, clock=lambda: 1.8e9, **options)
        router.add_route("d", "c", 1, ["c", "d"])
        receiver = router._receiver(over_link=over_link)
        messages = [as_nodes_write_it("first"), odd, as_nodes_write_it("last")]
        if over_link:
            results = await receiver.receive([json.dumps(message).encode() for message in messages], receiver.decode)
        else:
            results = await receiver.receive(messages)
        return results, router.get_stats(), list(map(router._forwarding.stored_message, router._message_queue))

    natively = await fate()
    assert natively == await fate(trace=10)
    assert natively[0][::2] == ["queued", "queued"]


async def test_a_relay_builds_no_objects_for_what_native_nodes_send() -> None:
    first, relay = MultiHopRouter("a"), MultiHopRouter("b")
    first.add_route("d", "b", 2, ["b", "d"])
    relay.add_route("d", "d", 1, ["d"], True)
    await first.send_message("d", {"text": "ü"})
    await first.send_message_ex("d", {})
    _, texts = first._forwarding.take("b", 64, 10**6)
    assert await relay._receiver(over_link=True).receive(texts, pytest.fail) == ["queued", "queued"]
