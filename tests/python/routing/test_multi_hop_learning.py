"""Routes learnt from neighbours' advertisements."""

from __future__ import annotations

import asyncio
import json
import time
from typing import Any

import httpx
import pytest
import virtual_time
from hop_nodes import Nodes, collector
from node_pairs import identity, pair
from waiting import until

from peercore import Node, _core
from peercore.multi_hop.learning import ADVERTISEMENT
from peercore.services.multi_hop_router import MultiHopRouter

pytestmark = pytest.mark.usefixtures("hop_fast_path")


def advertisement(*routes: Any, sender: Any = "b") -> dict[str, Any]:
    return {"type": ADVERTISEMENT, "sender": sender, "payload": {"routes": [list(route) for route in routes]}}


def in_a_ring(scenario: Any, names: str = "abcdef") -> None:
    """Run `scenario(nodes)` with routers that know the two beside them, and learn the rest."""

    async def main(clock: Any) -> None:
        async with Nodes(clock) as nodes:
            for name in names:
                await nodes.add(name, learn_routes=10)
            for name, after in zip(names, names[1:] + names[0], strict=True):
                nodes.routers[name].add_route(after, after, 1, [after], True)
                nodes.routers[after].add_route(name, name, 1, [name], True)
            await asyncio.sleep(30)
            await scenario(nodes)

    virtual_time.run(main)


def test_every_node_learns_a_way_to_every_other() -> None:
    async def scenario(nodes: Nodes) -> None:
        for name, router in nodes.routers.items():
            assert set(router._routing_table) == set(nodes.routers) - {name}
            assert router.get_stats()["learning"] == {"neighbours": 2, "destinations": 5, "refused": 0}
        got = collector(nodes.routers["d"])
        sent = await nodes.routers["a"].send_message_ex("d", {"n": 1})
        assert await asyncio.wait_for(sent.confirmation, 5) is True
        assert got == [{"n": 1}]

    in_a_ring(scenario)


def test_a_message_goes_the_other_way_round_when_a_node_is_gone() -> None:
    async def scenario(nodes: Nodes) -> None:
        a, c = nodes.routers["a"], nodes.routers["c"]
        assert a.get_route("c").next_hop == "b"
        await nodes.routers.pop("b").stop()
        await asyncio.sleep(60)
        assert a.get_route("c").next_hop == "f"
        got = collector(c)
        sent = await a.send_message_ex("c", {"n": 2})
        assert await asyncio.wait_for(sent.confirmation, 5) is True
        assert got == [{"n": 2}]

    in_a_ring(scenario)


def test_a_message_without_a_route_is_refused_until_one_is_learnt() -> None:
    async def scenario(nodes: Nodes) -> None:
        late = await nodes.add("z", learn_routes=10)
        assert await late.send_message("d", {"n": 3}) is None
        late.add_route("a", "a", 1, ["a"], True)
        await asyncio.sleep(12)
        assert await late.send_message("d", {"n": 3}) is not None
        assert nodes.routers["d"].get_route("z") is not None

    in_a_ring(scenario)


def test_a_route_from_before_a_restart_can_be_taken_back() -> None:
    async def scenario(nodes: Nodes) -> None:
        a = await nodes.add("a", learn_routes=10)
        await a.handle_incoming_message("b", advertisement(["d", 1, 1.0]))
        await a.stop()
        await a.start()
        await a.handle_incoming_message("b", advertisement(["d", 1, None]))
        assert a.get_route("d") is None

    in_a_ring(scenario, "xyz")


def test_neighbours_that_cannot_be_told_for_once_are_asked_for_again() -> None:
    async def scenario(nodes: Nodes) -> None:
        failures = [OSError("not today")]

        def neighbours() -> list[str]:
            if failures:
                raise failures.pop()
            return ["x"]

        await nodes.add("a", learn_routes=10, neighbours=neighbours)
        await asyncio.sleep(15)
        assert nodes.routers["x"].get_route("a") is not None

    in_a_ring(scenario, "xyz")


def test_many_routes_at_once_hold_up_a_node_with_many_messages_only_briefly() -> None:
    forwarding = _core.HopForwarding("a", {"max_queue_size": 10**6}, None, 100)
    forwarding.add_route("d", "c", 1.0, [], False)
    for _ in range(20_000):
        forwarding.submit("d", "{}", 60, False)
    learner = _core.RouteLearner(forwarding, 35.0)
    began = time.process_time()
    for metric in (1.0, None):
        assert learner.receive("b", {"routes": [(f"d{number}", 1, metric) for number in range(1000)]})
    assert time.process_time() - began < 1


async def test_nothing_is_believed_unless_it_was_asked_for() -> None:
    router = MultiHopRouter("a")
    await router.start()
    assert await router.handle_incoming_message("b", advertisement(["d", 1, 5.0])) is False
    assert router.get_route("d") is None
    await router.stop()


@pytest.mark.parametrize(
    "payload",
    [None, [], "routes", {"routes": 5}, {"routes": [5]}, {"routes": [["d", 1]]}, {"routes": [["d", -1, 1.0]]},
     {"routes": [["d", "1", 1.0]]}, {"routes": [[None, 1, 1.0]]}, {"routes": [["d", 2**80, 1.0]]},
     {"wanted": {"d": 1}}, {"wanted": [["\ud800", 1]]}],
    ids=repr,
)  # fmt: skip
async def test_malformed_advertisements(payload: Any) -> None:
    router = MultiHopRouter("a", learn_routes=10)
    await router.start()
    message = {"type": ADVERTISEMENT, "sender": "b", "payload": payload}
    assert await router.handle_incoming_message("b", message) is False
    assert await router.handle_incoming_message("b", advertisement(["d", 1, 5.0], sender=7)) is False
    assert await router.handle_incoming_message("b", advertisement(["d", 1, 5.0], sender="a")) is False
    assert router._routing_table == {}
    await router.stop()


async def test_over_http_an_advertisement_is_answered_and_not_the_applications() -> None:
    router = MultiHopRouter("a", learn_routes=10)
    await router.start()
    others: list[Any] = []
    async with httpx.AsyncClient(
        transport=httpx.ASGITransport(app=router.asgi_app(on_message=others.append)), base_url="http://a"
    ) as client:
        answer = await client.post("/message", json=advertisement(["b", 1, 0.0], ["d", 1, 5.0], ["e", 1, None]))
        assert (answer.status_code, answer.json()["results"]) == (200, ["learnt"])
        assert (await client.post("/message", json=advertisement("xyz"))).status_code == 400
        await client.post("/message", json={"type": "chat"})
    assert others == [{"type": "chat"}]
    assert {to: route.next_hop for to, route in router._routing_table.items()} == {"b": "b", "d": "b"}
    await router.stop()


async def test_over_links_nobody_speaks_for_another() -> None:
    async with pair() as (left, right):
        router = MultiHopRouter(right.peer_id, transport=right, learn_routes=10)
        await router.start()
        claims = [json.dumps(advertisement([name, 1, 0.0], sender="b")).encode() for name in "cd"]
        for told in (claims[:1], claims):
            assert await left.request(right.peer_id, "multi_hop", told) == ["learnt"] * len(told)
        assert {to: route.next_hop for to, route in router._routing_table.items()} == dict.fromkeys("cd", left.peer_id)
        await router.stop()


async def test_the_peers_of_its_node_are_a_routers_neighbours() -> None:
    async with pair() as (left, middle), Node(identity(3)) as right:
        middle.add_peer(right.peer_id, right.addresses[0])
        routers = [MultiHopRouter(node.peer_id, transport=node, learn_routes=0.1) for node in (left, middle, right)]
        for router in routers:
            await router.start()
        await until(lambda: routers[0].get_route(right.peer_id))
        assert await routers[0].send_message(right.peer_id, {"n": 1}) is not None
        for router in routers:
            await router.stop()


async def test_a_peer_without_a_router_is_logged_once(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("peercore.node.handlers._GRACE_PERIOD_S", 0)
    async with pair() as (left, right):
        router = MultiHopRouter(left.peer_id, transport=left, learn_routes=0.05)
        await router.start()
        await until(lambda: right.get_stats()["messages_unhandled"] > 3)
        await router.stop()
    (line,) = [record for record in caplog.records if record.name == "services.multi_hop_router"]
    assert line.getMessage().startswith(f"Next hop {right.peer_id} did not take 1 messages: the peer has no handler")


async def test_what_the_application_added_stays() -> None:
    router = MultiHopRouter("a", learn_routes=10)
    router.add_route("d", "b", 1, ["b", "d"])
    await router.start()
    await router.handle_incoming_message("b", advertisement(["d", 1, 5.0]))
    await router.handle_incoming_message("b", advertisement(["d", 1, None]))
    assert router.get_route("d").metric == 1  # type: ignore[union-attr]
    await router.stop()


@pytest.mark.parametrize("interval", [0, -1, float("nan")])
def test_an_interval_is_positive(interval: float) -> None:
    with pytest.raises(ValueError, match="learn_routes must be positive"):
        MultiHopRouter("a", learn_routes=interval)
