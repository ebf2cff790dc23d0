"""`MessageRouter.call` with local agents and with peer services other than `HttpPeerService`."""

import asyncio
import pickle
from types import SimpleNamespace

import pytest
from node_pairs import identity
from router_peers import Agents, DecliningPeers, DiscoveringPeers, Peers, refuse, router_for
from waiting import until

from peercore import Node
from peercore.base import clock
from peercore.base.failures import unsent
from peercore.errors import NoAgentAvailable, RetryLater
from peercore.services.persistent_offline_queue import DeliveryWorker, PersistentOfflineQueue

ANY_OPTIONS = pytest.mark.parametrize(
    "options", [{}, {"compat": "v1.2"}, {"anycast": "round_robin"}, {"anycast": "first"}], ids=str
)


@pytest.fixture(autouse=True)
def time_out(monkeypatch):
    """Stop the router's clock, and return a send's `act` that takes five seconds on it."""
    clock_time = SimpleNamespace(now=0.0)
    monkeypatch.setattr(clock, "monotonic", lambda: clock_time.now)

    async def act(_):
        clock_time.now += 5

    return act


@pytest.mark.parametrize("reply", [{"sum": 3}, None, False])
@pytest.mark.parametrize("is_async", [False, True])
async def test_a_local_handler_may_reply_with_anything(reply, is_async):
    router = router_for(None, "remote", "local")
    router.register_agent("local", lambda _: asyncio.sleep(0, reply) if is_async else reply)
    for _ in range(2):
        assert await router.call({}, capability="cap") is reply


@ANY_OPTIONS
async def test_the_reply_is_the_result_of_send_message_and_duplicates_get_one_too(options):
    service = SimpleNamespace(peers={}, send_message=lambda *given, registry_address: (*given, registry_address))
    router = router_for(service, "a", **options)
    message = {"msg_id": "same", "msg_type": "job"}
    for _ in range(2):
        assert await router.call(message, capability="cap") == ("a", "job", message, "http://a")
    assert router.get_stats()["sent_messages"] == 0


@ANY_OPTIONS
async def test_it_tries_every_agent_once(options):
    service = DiscoveringPeers("a", down=tuple("abcde"))
    router = router_for(service, *"abcde", **options)
    with pytest.raises(NoAgentAvailable, match=r"'cap' took the message.*retry in 1 s") as raised:
        await router.call({}, capability="cap")
    assert sorted(service.targets) == [*"abcde"]
    assert type(raised.value.__cause__) is RetryLater
    service.down.remove("e")
    assert await router.call({}, capability="cap") is True


@ANY_OPTIONS
async def test_it_gives_up_after_32_agents_of_a_large_fleet(options):
    service = DiscoveringPeers(down=(ids := [f"agent-{number}" for number in range(300)]))
    with pytest.raises(NoAgentAvailable):
        await router_for(service, *ids, **options).call({}, capability="cap")
    assert len(service.targets) == len(set(service.targets)) == 32


@pytest.mark.parametrize("size", [30, 400])
async def test_a_call_does_not_wait_for_each_agent_of_a_silent_host_in_turn(time_out, size):
    ids = [f"agent-{number}" for number in range(size)]
    service = DiscoveringPeers(down=ids[: size // 2], act=time_out)
    for _ in range(100):
        await router_for(service, *ids).call({}, capability="cap")
    assert len(service.sent) < 400  # at worst the first attempt fails, and then every other one


@ANY_OPTIONS
async def test_a_slow_failover_skips_the_agents_that_have_left_and_finds_new_ones(options, time_out):
    async def act(peer):
        await time_out(peer)
        router.registry.agents = Agents("dead", "new").agents

    service = DiscoveringPeers(down=("dead",), act=act)
    router = router_for(service, "dead", "left", **options)
    await router.call({}, capability="cap")
    assert service.targets == ["dead", "new"]


async def test_no_agent_of_a_large_fleet_gets_a_second_job_while_another_is_idle():
    ids = [f"agent-{number}" for number in range(300)]

    async def send_message(peer, *_, registry_address):
        await asyncio.sleep(0)
        return peer

    router = router_for(SimpleNamespace(peers={}, send_message=send_message), *ids)
    for _ in range(3):
        replies = await asyncio.gather(*(router.call({}, capability="cap") for _ in ids))
        assert sorted(replies) == sorted(ids)


@ANY_OPTIONS
@pytest.mark.parametrize(("act", "text"), [(refuse, "no way to a"), (None, "'a' failed: send_message returned False")])
async def test_any_other_failure_ends_it(options, act, text):
    service = Peers("a", "b", down=("a",), act=act)
    with pytest.raises(ConnectionError, match=text):
        await router_for(service, "a", "b", **options).call({}, capability="cap")
    assert service.targets == ["a"]


async def test_a_local_handler_whose_own_request_was_not_sent_may_have_done_its_work():
    def handle(_):
        raise unsent.mark(OSError("its own request"), unsent.Unsent.UNREACHABLE)

    router = router_for(Peers("b"), "a", "b")
    router.register_agent("a", handle)
    with pytest.raises(OSError, match="its own request"):
        await router.call({}, capability="cap")


async def test_a_local_handler_whose_own_call_finds_no_agent_may_have_done_its_work():
    router = router_for(service := Peers("b"), "a", "b", anycast="round_robin")
    router.register_agent("a", lambda message: router.call(message, capability="other"))
    with pytest.raises(ConnectionError, match=r"'a' took the message.*'other'"):
        await router.call({}, capability="cap")
    assert service.targets == []
    router.register_agent("b", lambda message: router.call(message, capability="other"))
    assert len((await router.route_message({}, "anycast", capability="cap")).failed_recipients) == 1


async def test_a_node_moves_on_from_an_agent_that_it_cannot_reach():
    async with Node(identity(1), give_up_after=0.05) as node:
        router = router_for(node, identity(2).peer_id, "no peer id")
        for agent in router.registry.agents:
            agent.endpoint = "tcp://127.0.0.1:1"
        with pytest.raises(NoAgentAvailable, match="no peer id"):
            await router.call({}, capability="cap")


@pytest.mark.parametrize(("message", "capability"), [([], "cap"), (None, "cap"), ({}, None), ({}, ["cap"])])
async def test_a_wrong_argument_is_not_taken_for_an_outage(message, capability):
    with pytest.raises(TypeError, match="must be"):
        await router_for(Peers("a"), "a").call(message, capability=capability)


async def test_an_unknown_capability_is_a_retry_later_of_five_seconds():
    with pytest.raises(NoAgentAvailable) as raised:
        await router_for(Peers("a"), "a").call({}, capability="other")
    for error in (raised.value, pickle.loads(pickle.dumps(raised.value))):
        assert isinstance(error, RetryLater)
        assert (error.seconds, str(error)) == (5.0, "no agent has the capability 'other'")


async def test_a_worker_postpones_a_job_without_using_its_only_attempt(tmp_path, monkeypatch):
    monkeypatch.setattr("peercore.routing.errors._RETRY_AFTER_S", 0.0)
    service = DecliningPeers("a", down=("a",))
    router = router_for(service, "a")

    async def send(message):
        return await router.call(message.payload, capability=message.recipient_id)

    async with PersistentOfflineQueue(tmp_path / "queue.db") as queue, DeliveryWorker(queue, send, order="none"):
        await queue.enqueue("tenant", "cap", "job", {}, max_retries=1)
        await until(lambda: service.sent)
        service.down.clear()
        await until(lambda: service.reached)
