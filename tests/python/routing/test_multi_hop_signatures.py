"""Signed messages and advertisements of routes: what somebody else sends again, or passes off as a neighbour's."""

from __future__ import annotations

import asyncio
from typing import Any
from unittest.mock import Mock

import pytest
import virtual_time
from hop_nodes import Nodes, collector, forwarded

from peercore import _core
from peercore.identity import Identity
from peercore.multi_hop.signatures import Signatures
from peercore.services.multi_hop_router import MultiHopRouter

KEYS = {name: Identity.from_seed(name.encode() * 32) for name in "abc"}
BASE = "0123456789abcdef"
SUFFIXES = [
    "~",
    "~x0",
    "~0",
    "~0000",
    "~00000",
    "~9999",
    "~10000",
    "~-1",
    "~+1",
    "~1 ",
    "~1\n",
    "~\u0661",
    "~1~2",
    "0~1",
]


def verify(sender: str, text: bytes, signature: bytes) -> bool:
    return sender in KEYS and Identity.verify(KEYS[sender].public_key, text, signature)


def test_a_signed_message_is_handled_once_under_whatever_id() -> None:
    async def main(clock: Any) -> None:
        async with Nodes(clock) as nodes:
            a, c = await nodes.add("a", signer=KEYS["a"]), await nodes.add("c", verifier=verify)
            a.add_route("c", "c", 1, [], True)
            got = collector(c)
            await a.send_message("c", {"pay": 100})
            await asyncio.sleep(0.1)
            (_, signed) = nodes.wires["a"].sent[-1]
            for suffix in SUFFIXES:
                await c.handle_incoming_message("x", {**signed, "message_id": signed["message_id"] + suffix})
            assert got == [{"pay": 100}]

    virtual_time.run(main)


@pytest.mark.parametrize("message_id", [BASE + suffix for suffix in SUFFIXES] + [BASE.upper() + "~1", "m1~1"], ids=repr)
async def test_signatures_cut_ids_as_the_decider_does(message_id: str) -> None:
    router = MultiHopRouter("d")
    collector(router)
    first = message_id.rpartition("~")[0]
    assert await router._receive_one("a", forwarded(first)) == "local"
    again = await router._receive_one("a", forwarded(message_id))
    assert again == ("duplicate" if _core.base_message_id(message_id) == first else "local")


def telling_of_routes(scenario: Any) -> None:
    """Run `scenario(nodes, told)`: "a" has told "b" of a way to "far", as `told` has it, signed."""

    async def main(clock: Any) -> None:
        async with Nodes(clock) as nodes:
            a, b = [await nodes.add(each, signer=KEYS[each], verifier=verify, learn_routes=10) for each in "ab"]
            a.add_route("b", "b", 1, ["b"], True)
            await asyncio.sleep(1)
            assert b.get_route("a").next_hop == "a"
            await scenario(nodes, nodes.wires["a"].sent[-1][1])

    virtual_time.run(main)


@pytest.mark.parametrize(
    "change",
    [{}, {"sender": "b"}, {"sender": "x"}, {"sender": ["a"]}, {"signature": None}, {"signature": "AAAA"},
     {"payload": {"routes": [["victim", 1, 0.0]]}}, {"timestamp": "2027-01-15T08:00:30+00:00"}, {"to": "a"}],
    ids=repr,
)  # fmt: skip
def test_with_a_verifier_only_what_a_neighbour_signed_just_now_is_believed(change: dict[str, Any]) -> None:
    async def scenario(nodes: Nodes, told: dict[str, Any]) -> None:
        b = nodes.routers["b"]
        before = b._routing_table
        assert await b.handle_incoming_message("a", {**told, **change}) is True
        assert b.get_stats()["dropped_unauthenticated"] == 1
        assert b._routing_table == before

    telling_of_routes(scenario)


def test_an_advertisement_is_for_one_node_and_for_a_minute() -> None:
    async def scenario(nodes: Nodes, told: dict[str, Any]) -> None:
        other = await nodes.add("c", verifier=verify, learn_routes=10)
        assert await other._receive_one("a", told) == "unauthenticated"
        nodes.wires["a"].away.add("b")
        await nodes.routers["b"].stop()
        for wait, result in ((0, "learnt"), (61, "unauthenticated")):
            await asyncio.sleep(wait)
            again = await nodes.add("b", verifier=verify, learn_routes=10)  # it knows of nothing that was said before
            assert await again._receive_one("a", told) == result
            await again.stop()

    telling_of_routes(scenario)


async def test_a_verifier_that_fails_is_logged_unless_it_does_not_know_the_sender(caplog: Any) -> None:
    message = {"type": "route_advertisement", "sender": "a", "signature": "", "payload": {"routes": []}}
    for error, lines in ((KeyError("a"), 0), (ValueError("no key"), 1)):
        signatures = Signatures(None, Mock(side_effect=error))
        assert not await signatures.valid(message, "b")
        assert not await signatures.valid({**message, "sender": ["a"]}, "b"), "nothing that a verifier is asked"
        assert [record.message for record in caplog.records] == lines * ["The verifier failed"]


async def test_advertisements_without_a_signature_are_refused_over_http_too() -> None:
    import httpx

    router = MultiHopRouter("b", verifier=verify, learn_routes=10)
    await router.start()
    transport = httpx.ASGITransport(app=router.asgi_app())
    message = {"type": "route_advertisement", "sender": "a", "payload": {"routes": [["a", 1, 0.0]]}}
    async with httpx.AsyncClient(transport=transport, base_url="http://b") as client:
        answer = await client.post("/message", json=message)
    assert (answer.status_code, answer.json()["results"]) == (403, ["unauthenticated"])
    assert router.get_route("a") is None
    await router.stop()


def test_keys_that_were_numbers_are_signed_as_they_travel() -> None:
    async def main(clock: Any) -> None:
        async with Nodes(clock) as nodes:
            a, c = await nodes.add("a", signer=KEYS["a"]), await nodes.add("c", verifier=verify)
            a.add_route("c", "c", 1, [], True)
            got = collector(c)
            await a.send_message("c", {9: 1, 10: 2})
            await asyncio.sleep(0.1)
            assert got == [{"9": 1, "10": 2}]

    virtual_time.run(main)


def test_confirmations_are_signed_too() -> None:
    async def main(clock: Any) -> None:
        async with Nodes(clock) as nodes:
            a, b, c = [await nodes.add(name, signer=KEYS[name], verifier=verify) for name in "abc"]
            a.add_route("c", "b", 2, [])
            b.add_route("c", "c", 1, [], True)
            collector(c)
            outcome = await a.send_message_ex("c", {"n": 1})
            assert await outcome.confirmation
            unsigned = forwarded(to="a", original_sender="c")
            unsigned["payload"] = {"type": "multi_hop_confirmation", "message_id": outcome.message_id}
            await a.handle_incoming_message("b", unsigned)
            assert a.get_stats()["dropped_unauthenticated"] == 1

    virtual_time.run(main)
