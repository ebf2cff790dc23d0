"""The faults of v1.2's message router that are gone."""

from __future__ import annotations

import asyncio
import sys
from types import ModuleType
from typing import Any

import pytest
from node_pairs import identity
from router_peers import DecliningPeers, DiscoveringPeers, Peers, hang, refuse, router_for

from peercore import Node
from peercore.services import registry as own_registry
from peercore.services.distributed_registry import DistributedRegistry
from peercore.services.message_router import MessageRouter, RoutingStrategy

ANYCAST, BROADCAST, MULTICAST = RoutingStrategy.ANYCAST, RoutingStrategy.BROADCAST, RoutingStrategy.MULTICAST
MESSAGE = {"msg_id": "m"}


@pytest.mark.parametrize("failure", ["refused", "raised", "no target", "cancelled", "dropped"])
async def test_a_message_that_nobody_got_can_be_sent_again(failure: str) -> None:
    service = Peers("b", down=("b",) if failure == "refused" else ())
    router = router_for(service)
    if failure == "raised":
        service.act = refuse
    elif failure in ("cancelled", "dropped"):
        service.act = hang
    first = router.route_message(MESSAGE, target=None if failure == "no target" else "b")
    if failure == "cancelled":
        with pytest.raises(asyncio.TimeoutError):
            await asyncio.wait_for(first, 0.01)
    elif failure == "dropped":
        first.send(None)
        assert (await router.route_message(MESSAGE, target="b")).errors == ["Duplicate message"]
        del first
    else:
        assert not (await first).success
    service.down.clear()
    service.act = None
    assert (await router.route_message(MESSAGE, target="b")).success
    assert (await router.route_message(MESSAGE, target="b")).errors == ["Duplicate message"]


async def test_known_ids_are_bounded_in_time_and_number() -> None:
    router = router_for(Peers("b"), dedup_max_ids=10, dedup_ttl=0.1)
    for number in range(100):
        assert (await router.route_message({"msg_id": f"m{number}"}, target="b")).success
    assert router.get_stats()["sent_messages"] == 10
    assert not (await router.route_message({"msg_id": "m99"}, target="b")).success
    await asyncio.sleep(0.15)
    assert (await router.route_message({"msg_id": "m99"}, target="b")).success


@pytest.mark.parametrize("strategy", list(RoutingStrategy))
async def test_the_result_has_the_id_that_was_used(strategy: RoutingStrategy) -> None:
    router = router_for(Peers("b"), "b")
    by_nonce = await router.route_message({"nonce": "n"}, strategy, "b", "cap")
    without = await router.route_message({}, strategy, "b", "cap")
    assert (by_nonce.success, by_nonce.message_id) == (True, "n")
    assert without.success
    assert without.message_id.startswith("msg_")
    assert set(router._sent_messages) == {"n", without.message_id}


async def test_messages_without_an_id_are_never_duplicates() -> None:
    router = router_for(Peers("b"))
    results = [await router.route_message({}, target="b") for _ in range(2000)]
    assert all(result.success for result in results)
    assert len({result.message_id for result in results}) == 2000


async def test_anycast_tries_the_likeliest_and_then_the_next() -> None:
    service = DecliningPeers("b", "c", down=("b",))
    router = router_for(service, "unknown", "b", "c")
    result = await router.route_message({}, ANYCAST, capability="cap")
    assert (result.success, result.recipients) == (True, ["c"])
    assert service.reached == ["c"]
    assert service.targets == ["b", "c"]
    service.sent.clear()
    assert (await router.route_message({}, ANYCAST, capability="cap")).recipients == ["c"]
    assert service.targets == ["c"]  # which has failed less


async def test_an_unreachable_target_of_anycast_is_told() -> None:
    router = router_for(Peers("b"), "b")
    alone = await router.route_message({}, ANYCAST, "x")
    assert (alone.success, alone.errors) == (False, ["No suitable peer found for anycast", "Target not reachable: x"])
    other = await router.route_message({}, ANYCAST, "x", "cap")
    assert (other.recipients, other.errors) == (["b"], ["Target not reachable: x"])


async def test_multicast_leaves_this_node_out_and_reaches_agents_that_are_no_peers() -> None:
    service: Any = DiscoveringPeers("b")
    service.entity_id = "me"
    router = router_for(service, "me", "b", "c")
    result = await router.route_message({}, MULTICAST, capability="cap")
    assert result.recipients == ["b", "c"]
    assert service.targets == ["b", "c"]
    assert service.peers == {"b": "http://b"}


@pytest.mark.parametrize(("strategy", "options"), [(MULTICAST, {}), (ANYCAST, {}), (ANYCAST, {"anycast": "first"})])
async def test_a_node_reaches_agents_that_only_the_registry_knows(strategy: Any, options: dict[str, Any]) -> None:
    async with Node(identity(1)) as node, Node(identity(2)) as agent:
        got: list[Any] = []
        agent.on("message", lambda message: got.append(message.payload))
        router = router_for(node, agent.peer_id, **options)
        router.registry.agents[0].endpoint = agent.addresses[0]
        assert (await router.route_message({"n": 1}, strategy, capability="cap")).recipients == [agent.peer_id]
        assert got == [{"n": 1}]


@pytest.mark.parametrize("distributed", [False, True])
async def test_a_node_follows_an_agent_that_has_moved(tmp_path: Any, distributed: bool) -> None:
    async with Node(identity(1)) as node:
        router = MessageRouter(node)
        local = own_registry.ServiceRegistry(str(tmp_path), auto_save=False)
        router.registry = DistributedRegistry("here") if distributed else local
        register = router.registry.register_local if distributed else local.register_async
        got: list[Any] = []
        for strategy in (MULTICAST, RoutingStrategy.DIRECT, BROADCAST):
            async with Node(identity(2)) as agent:
                agent.on("message", lambda message: got.append(message.payload))
                await register(agent.peer_id, "Agent", agent.addresses[0], ["cap"])
                sending = router.route_message({"n": len(got)}, strategy, agent.peer_id, "cap")
                assert (await asyncio.wait_for(sending, 10)).recipients == [agent.peer_id]
            while agent.peer_id in node.links:  # a lost link has no event
                await asyncio.sleep(0.005)
        assert got == [{"n": 0}, {"n": 1}, {"n": 2}]


async def test_a_slow_peer_of_a_multicast_delays_nobody() -> None:
    at_once = [f"p{number}" for number in range(20)]
    gate = asyncio.Event()

    async def act(peer: str) -> None:
        if peer == "slow":
            await gate.wait()

    service = Peers("slow", *at_once, act=act)
    task = asyncio.create_task(router_for(service, "slow", *at_once).route_message({}, MULTICAST, capability="cap"))
    for _ in range(5):
        await asyncio.sleep(0)
    assert service.reached == at_once
    assert not task.done()
    gate.set()
    assert (await task).recipients == ["slow", *at_once]


async def test_a_broadcast_names_those_it_did_not_reach() -> None:
    router = router_for(Peers("a", "b", "c", "d", down=("b", "d")))
    result = await router.route_message({}, BROADCAST)
    assert (result.success, result.recipients, result.failed_recipients) == (True, ["a", "c"], ["b", "d"])
    assert result.errors == ["Failed to send to b", "Failed to send to d"]


async def test_the_routing_table_is_used_on_request() -> None:
    service = Peers("gateway", "b")
    router = router_for(service, use_routing_table=True)
    router.add_route("far", "gateway")
    router.add_route("b", "gateway")
    result = await router.route_message({"msg_type": "t"}, target="far")
    assert (result.success, result.recipients) == (True, ["far"])
    assert (await router.route_message({}, target="b")).success
    assert service.targets == ["gateway", "b"]  # a peer needs no route


async def test_a_peer_service_that_comes_later_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    module: Any = ModuleType("peer_service")
    module.get_service = lambda: None
    monkeypatch.setitem(sys.modules, "peer_service", module)
    router = MessageRouter()
    assert router.peer_service is None
    assert (await router.route_message(MESSAGE, target="b")).errors == ["PeerService not available"]
    service = Peers("b")
    module.get_service = lambda: service
    assert (await router.route_message(MESSAGE, target="b")).success
    assert router.peer_service is service


@pytest.mark.parametrize("strategy", list(RoutingStrategy))
async def test_an_exception_of_the_peer_service_is_a_failed_result(strategy: RoutingStrategy) -> None:
    router = router_for(Peers("b", act=refuse), "b")
    result = await router.route_message({}, strategy, "b", "cap")
    assert (result.success, result.recipients) == (False, [])
    assert "ConnectionError: no way to b" in " ".join(result.errors)


async def test_decision_strategy_by_its_value() -> None:
    service = Peers("b", "c")
    router = router_for(service, "c")
    for strategy, recipients in {
        "direct": ["b"],
        "broadcast": ["b", "c"],
        "multicast": ["c"],
        "anycast": ["b"],
    }.items():
        result = await router.route_message({}, strategy, "b", "cap")  # type: ignore[arg-type]
        assert (result.success, result.recipients) == (True, recipients)
    wrong = await router.route_message({"msg_id": "m"}, "carrier pigeon", "b")  # type: ignore[arg-type]
    assert (wrong.message_id, wrong.errors) == ("m", ["Unknown routing strategy: carrier pigeon"])


async def test_one_registry(tmp_path: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    for spelling in ("registry", "services.registry"):
        monkeypatch.delitem(sys.modules, spelling, raising=False)
    monkeypatch.setattr(own_registry, "_global_registry", None)
    router = MessageRouter(Peers("b"))
    assert router.registry is own_registry.get_registry()
    router.registry.register("b", "B", "http://b", ["cap"])
    monkeypatch.setitem(sys.modules, "registry", own_registry)  # as install() leaves it
    assert MessageRouter(Peers("b")).registry is router.registry
    assert (await router.route_message({}, MULTICAST, capability="cap")).recipients == ["b"]


async def test_a_peer_service_that_cannot_send_is_reported() -> None:
    class Broken(Peers):
        async def send_message(self, *arguments: Any) -> bool:
            return self._post(*arguments, retries=3)  # type: ignore[attr-defined,no-any-return]

        def _post(self, *_: Any) -> bool:
            return True

    result = await router_for(Broken("b")).route_message({}, target="b")
    assert (result.success, result.failed_recipients, result.errors[0]) == (False, ["b"], "Send failed")
    assert "unexpected keyword argument 'retries'" in result.errors[1]
