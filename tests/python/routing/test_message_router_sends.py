"""How a message gets to the peer service and back: no task, no turn of the loop, unless it has to wait."""

from __future__ import annotations

import asyncio
import gc
import sys
import weakref
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
from router_peers import Agents, DecliningPeers, Peers, PlainPeers, hang, python_deliveries, refuse, router_for

from peercore.services.message_router import MessageRouter, RoutingStrategy
from peercore.services.registry import ServiceRegistry

MULTICAST, BROADCAST = RoutingStrategy.MULTICAST, RoutingStrategy.BROADCAST


class NoTasks:
    """A task factory that lets no task be made, and counts who tries."""

    def __init__(self) -> None:
        self.made = 0

    def __call__(self, loop: Any, coroutine: Any, **options: Any) -> Any:
        self.made += 1
        return asyncio.Task(coroutine, loop=loop, **options)


@pytest.mark.parametrize("strategy", list(RoutingStrategy))
async def test_a_service_that_never_waits_needs_no_task_and_no_turn(strategy: RoutingStrategy) -> None:
    peers = [f"p{number}" for number in range(20)]
    router = router_for(Peers(*peers), *peers)
    loop, factory, turned = asyncio.get_running_loop(), NoTasks(), []
    loop.call_soon(turned.append, True)
    loop.set_task_factory(factory)
    try:
        assert (await router.route_message({}, strategy, "p3", "cap")).success
    finally:
        loop.set_task_factory(None)
    assert (factory.made, turned) == (0, [])


@pytest.mark.parametrize("strategy", list(RoutingStrategy))
async def test_plain_services_work_as_well(strategy: RoutingStrategy) -> None:
    router = router_for(PlainPeers("a", "b", down=("a",)), "b")
    result = await router.route_message({}, strategy, "b", "cap")
    assert (result.success, result.recipients) == (True, ["b"])
    assert not (await router.route_message({}, target="a")).success


async def test_awaitables_of_every_kind() -> None:
    loop = asyncio.get_running_loop()
    future = loop.create_future()
    loop.call_soon(future.set_result, True)
    for answer in (future, asyncio.sleep(0, True), loop.create_task(asyncio.sleep(0, 1)), 1, "yes"):
        service: Any = SimpleNamespace(peers={"b": ""}, send_message=lambda *_, answer=answer: answer)
        assert (await MessageRouter(service).route_message({}, target="b")).success


class Plain:
    """An awaitable that never ends, and whose iterator has neither `throw` nor `close`."""

    def __await__(self) -> Any:
        return self

    def __next__(self) -> None:
        return None


@pytest.mark.parametrize("strategy", [*RoutingStrategy, None])
async def test_an_awaitable_that_can_only_go_on_is_cancelled_and_closed(strategy: RoutingStrategy | None) -> None:
    def call() -> Any:
        return router.request("a", {}) if strategy is None else router.route_message({}, strategy, "b", "cap")

    service: Any = SimpleNamespace(
        peers={"b": ""}, send_message=lambda *_: Plain(), broadcast_message=lambda *_: Plain()
    )
    router = router_for(service, "b")
    router.register_agent("a", lambda _: Plain())
    task = asyncio.create_task(call())
    await asyncio.sleep(0)
    task.cancel()
    await asyncio.wait([task], timeout=5)
    assert task.cancelled()
    closed = call()
    closed.send(None)
    closed.close()


@pytest.mark.parametrize("strategy", list(RoutingStrategy))
async def test_an_exception_without_a_text_is_told_by_its_name(strategy: RoutingStrategy) -> None:
    class Mute(Exception):
        def __str__(self) -> str:
            raise ValueError("no text")

    async def act(peer: str) -> None:
        raise Mute

    result = await router_for(Peers("b", act=act), "b").route_message({}, strategy, "b", "cap")
    assert result.errors[-1].endswith("Mute")


async def test_a_service_without_broadcast_sends_to_each_peer() -> None:
    whole = Peers("a", "b", "c", down=("b",))
    service: Any = SimpleNamespace(peers=whole.peers, send_message=whole.send_message)
    result = await MessageRouter(service).route_message({}, BROADCAST)
    assert (result.recipients, result.errors) == (["a", "c"], ["Failed to send to b"])


class Strange:
    """A mapping that is none."""

    def items(self) -> list[Any]:
        return [1, ("a",), "ab"]


@pytest.mark.parametrize("answer", [None, 7, [("a", True)], Strange()])
async def test_an_answer_that_is_none_is_a_failed_broadcast(answer: Any) -> None:
    service: Any = SimpleNamespace(peers={}, broadcast_message=lambda *_: answer)
    result = await MessageRouter(service).route_message({"msg_id": "m"}, BROADCAST)
    assert (result.success, result.recipients, result.errors[0]) == (False, [], "All sends failed")


async def test_cancelling_a_multicast_cancels_every_send_and_leaves_nothing() -> None:
    ended = []

    async def act(peer: str) -> None:
        try:
            await hang(peer)
        finally:
            ended.append(peer)

    peers = list("abcdef")
    router = router_for(Peers(*peers, act=act), *peers)
    before = asyncio.all_tasks()
    task = asyncio.create_task(router.route_message({"msg_id": "m"}, MULTICAST, capability="cap"))
    await asyncio.sleep(0.01)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert sorted(ended) == peers
    assert asyncio.all_tasks() == before
    assert router.get_stats()["sent_messages"] == 0


def hang_but(failing: str, ended: list[str]) -> Callable[[str], Awaitable[None]]:
    """A send that waits for ever, but for the one to `failing`, which raises when the others have begun."""

    async def act(peer: str) -> None:
        try:
            await asyncio.sleep(0.01)
            await (refuse(peer) if peer == failing else hang(peer))
        finally:
            ended.append(peer)

    return act


@pytest.mark.parametrize("failing", ["a", "d"])
async def test_an_exception_that_is_the_callers_ends_a_multicast(failing: str) -> None:
    peers, ended = list("abcdef"), list[str]()
    act = hang_but(failing, ended)
    service = Peers(*peers, act=lambda peer: asyncio.sleep(0) if peer == "a" != failing else act(peer))
    router = router_for(service, *peers, raise_transport_errors=True, multicast_concurrency=5)
    before = asyncio.all_tasks()
    with pytest.raises(ConnectionError, match=f"no way to {failing}"):
        await router.route_message({"msg_id": "m"}, MULTICAST, capability="cap")
    assert sorted(ended) == (list("abcde") if failing == "a" else list("bcdef"))
    assert asyncio.all_tasks() == before
    assert "m" not in router._sent_messages


async def test_a_multicast_that_is_closed_ends_its_sends() -> None:
    peers, ended = list("abcd"), list[str]()
    router = router_for(Peers(*peers, act=hang_but("", ended)), *peers)
    before = asyncio.all_tasks()
    call = router.route_message({"msg_id": "m"}, MULTICAST, capability="cap")
    call.send(None)
    await asyncio.sleep(0.02)
    call.close()
    await asyncio.sleep(0.01)
    assert sorted(ended) == peers
    assert asyncio.all_tasks() == before
    assert "m" not in router._sent_messages


async def test_a_registry_that_raises_is_heard_and_the_message_may_come_again() -> None:
    router = router_for(Peers("a"))
    router.registry = SimpleNamespace(find_by_capability=lambda _: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        await router.route_message({"msg_id": "m"}, MULTICAST, capability="cap")
    router.registry = Agents("a")
    assert (await router.route_message({"msg_id": "m"}, MULTICAST, capability="cap")).recipients == ["a"]


async def test_a_timeout_inside_a_send_ends_that_send_alone() -> None:
    async def act(peer: str) -> None:
        if peer in ("a", "c"):
            await asyncio.wait_for(hang(peer), 0.01)

    peers = list("abcd")
    result = await router_for(Peers(*peers, act=act), *peers).route_message({}, MULTICAST, capability="cap")
    assert (result.recipients, result.failed_recipients) == (["b", "d"], ["a", "c"])


async def test_sends_that_never_wait_leave_the_loop_its_turns() -> None:
    async def act(peer: str) -> None:
        end = asyncio.get_running_loop().time() + 0.001
        while asyncio.get_running_loop().time() < end:
            pass

    peers = [f"p{number}" for number in range(60)]
    turns = 0

    async def tick() -> None:
        nonlocal turns
        while True:
            await asyncio.sleep(0)
            turns += 1

    ticker = asyncio.create_task(tick())
    await asyncio.sleep(0)
    result = await router_for(Peers(*peers, act=act), *peers).route_message({}, MULTICAST, capability="cap")
    ticker.cancel()
    assert result.recipients == peers
    assert turns >= 3


async def test_sends_inside_sends_end_with_a_recursion_error() -> None:
    router: MessageRouter

    async def act(peer: str) -> None:
        await router.route_message({}, target=peer)

    router = router_for(Peers("b", act=act))
    result = await router.route_message({}, target="b")
    assert result.success  # the innermost failed, and whoever called it had its result
    limit = sys.getrecursionlimit()
    service = router.peer_service
    assert 50 < len(service.sent) <= limit
    raising = router_for(service, raise_transport_errors=True)
    service.act = lambda peer: raising.route_message({}, target=peer)
    with pytest.raises(RecursionError):
        await raising.route_message({}, target="b")


async def test_a_second_message_inside_the_first_is_a_duplicate() -> None:
    seen = []

    async def act(peer: str) -> None:
        seen.append((await router.route_message({"msg_id": "m"}, target=peer)).errors)

    router = router_for(Peers("b", act=act))
    assert (await router.route_message({"msg_id": "m"}, target="b")).success
    assert seen == [["Duplicate message"]]


async def test_results_make_their_parts_once_and_take_changes() -> None:
    result = await router_for(Peers("b")).route_message({"msg_id": "m"}, target="b")
    result.recipients.append("c")
    assert result.recipients == ["b", "c"]
    result.success = False
    assert (result.success, result.failed_recipients, result.errors) == (False, [], [])
    with pytest.raises(AttributeError):
        del result.errors


async def test_nothing_of_a_message_is_kept() -> None:
    class Text(str):
        """A str that can be referred to weakly."""

    class Note(dict[str, Any]):
        """A message that can be."""

    service = Peers("b")
    router = router_for(service)
    references = []
    for act in (None, refuse, lambda _: asyncio.sleep(0)):
        service.act = act
        note, text = Note(msg_id=f"m{len(references)}"), Text("b")
        references += [weakref.ref(note), weakref.ref(text)]
        await router.route_message(note, target=text)
        await router.route_message(dict(note), target=text)
        service.sent.clear()
        service.reached.clear()
        del note, text
    gc.collect()
    assert [reference() for reference in references] == [None] * 6


@pytest.mark.parametrize("message", [None, 7, "text", []])
async def test_what_is_no_message_is_refused_as_in_v1_2(message: Any) -> None:
    with pytest.raises(AttributeError, match="get"):
        await router_for(Peers("b")).route_message(message, target="b")


def test_repr_names_the_state() -> None:
    router = router_for(Peers("a", "b"))
    router.add_route("far", "a")
    assert repr(router) == "<MessageRouter peers=2 routes=1 sent=0>"
    assert repr(MessageRouter()) == "<MessageRouter no peer service routes=0 sent=0>"


async def refused(*_: Any) -> bool:
    return False


def by_attribute_hook(service: Any) -> None:
    type(service).__getattribute__ = lambda *_: refused


@pytest.mark.parametrize(
    "replace",
    [
        lambda service: setattr(service, "send_message", refused),
        lambda service: vars(service).update({1: None, "send_message": refused}),
        lambda service: setattr(service, "__dict__", {"send_message": refused}),
        lambda service: setattr(type(service), "send_message", refused),
        lambda service: setattr(type(service).__base__, "send_message", staticmethod(refused)),
        lambda service: setattr(service, "__class__", type("Other", (Peers,), {"send_message": refused})),
        by_attribute_hook,
    ],
    ids=["instance", "its dict", "a new dict", "class", "base", "another class", "hook"],
)
async def test_a_send_method_that_is_replaced_counts_at_once(replace: Callable[[Any], None]) -> None:
    service = type("Service", (type("Base", (Peers,), {}),), {})("b")
    router = router_for(service)
    for _ in range(3):
        assert (await router.route_message({}, target="b")).success
    replace(service)
    assert (await router.route_message({}, target="b")).errors == ["Send failed"]


@pytest.mark.parametrize("owner", [lambda service: service, type], ids=["instance", "class"])
async def test_a_broadcast_method_that_is_replaced_counts_at_once(owner: Callable[[Any], Any]) -> None:
    service = type("Service", (Peers,), {})("b")
    router = router_for(service)
    for _ in range(3):
        assert (await router.route_message({}, BROADCAST)).recipients == ["b"]
    owner(service).broadcast_message = lambda *_: {"c": True}
    assert (await router.route_message({}, BROADCAST)).recipients == ["c"]


async def test_a_service_that_has_lost_its_broadcast_method_is_sent_to_peer_by_peer() -> None:
    methods = {name: vars(Peers)[name] for name in ("__init__", "send_message", "broadcast_message")}
    service = type("Service", (), methods)("b")
    router = router_for(service)
    assert (await router.route_message({}, BROADCAST)).recipients == ["b"]
    del type(service).broadcast_message
    assert (await router.route_message({}, BROADCAST)).recipients == ["b"]


async def test_the_time_of_a_result_lies_between_call_and_return() -> None:
    router, times = router_for(Peers("b")), []
    for _ in range(100):
        times.append((datetime.now(UTC), await router.route_message({}, target="b"), datetime.now(UTC)))
    slack = timedelta(microseconds=1)
    assert all(before - slack <= result.timestamp <= after + slack for before, result, after in times)


async def test_the_time_of_a_result_is_that_of_the_answer_that_was_waited_for() -> None:
    before = datetime.now(UTC)
    result = await router_for(Peers("b", act=lambda _: asyncio.sleep(0.02))).route_message({}, target="b")
    assert result.timestamp - before > timedelta(seconds=0.015)


async def test_an_id_whose_hash_sends_messages_while_ids_are_listed() -> None:
    router = router_for(Peers("b"), dedup_max_ids=100)
    to_send: list[Any] = []

    class Id:
        def __hash__(self) -> int:
            while to_send:
                with pytest.raises(StopIteration):
                    router.route_message(to_send.pop(), target="b").send(None)
            return 1

    ids = [Id(), *map(str, range(90))]
    for each in ids:
        await router.route_message({"msg_id": each}, target="b")
    to_send += [{}] * 2000
    assert list(router._sent_messages) == ids


@pytest.mark.parametrize("failed", [None, 0, 50, 99])
async def test_the_recipients_of_a_broadcast_are_a_list_like_any_other(failed: int | None) -> None:
    names = [f"peer-{number}" for number in range(100)]

    class Service:
        async def broadcast_message(self, message_type: str, payload: Any) -> dict[str, bool]:
            answers = {"gone": True} | {name: number != failed for number, name in enumerate(names)}
            del answers["gone"]
            return answers

    expected = [name for number, name in enumerate(names) if number != failed]
    references = sys.getrefcount(names[1])
    recipients = (await router_for(Service()).route_message({}, RoutingStrategy.BROADCAST)).recipients
    assert recipients == expected
    recipients += names
    assert recipients == expected + names
    del recipients
    gc.collect()
    left = sys.getrefcount(names[1])
    assert left == references


async def test_the_peer_service_sees_nothing_of_a_duplicate() -> None:
    service = Peers("b")
    router = router_for(service)
    results = [await router.route_message({"msg_id": "m"}, target="b") for _ in range(3)]
    assert [result.errors for result in results] == [[], ["Duplicate message"], ["Duplicate message"]]
    assert service.targets == ["b"]


async def test_a_send_message_with_other_parameters_is_a_failed_send() -> None:
    class Unfit:
        async def send_message(self, target_id: str) -> bool:
            return True

    router = router_for(Unfit())
    for _ in range(2):  # what has failed is no duplicate
        result = await router.route_message({"msg_id": "m"}, target="b")
        assert (result.success, result.errors[0]) == (False, "Send failed")
        assert result.errors[1].startswith("TypeError")


@pytest.mark.parametrize("options", [{}, {"compat": "v1.2"}, {"anycast": "first", "multicast_self": True}], ids=str)
@pytest.mark.parametrize("strategy", [*RoutingStrategy, *(each.value for each in RoutingStrategy)])
async def test_a_send_to_known_peers_is_native_with_any_options(strategy: Any, options: dict[str, Any]) -> None:
    router = router_for(Peers("a", "b"), "a", "b", **options)
    target = "b" if RoutingStrategy(strategy) is RoutingStrategy.DIRECT else None
    with python_deliveries() as called:
        assert (await router.route_message({}, strategy, target, "cap")).success
    assert called == (["_deliver", "_deliver_broadcast"] if RoutingStrategy(strategy) is BROADCAST else [])


async def test_a_route_that_is_only_stored_keeps_a_send_native() -> None:
    router = router_for(Peers("a", "b"))
    router.add_route("b", "a")
    with python_deliveries() as called:
        assert (await router.route_message({}, target="b")).success
    assert called == []


@pytest.mark.parametrize("strategy", list(RoutingStrategy))
async def test_with_compat_only_a_message_that_was_routed_has_v1_2s_id(strategy: RoutingStrategy) -> None:
    router = router_for(Peers("a"), "a", compat="v1.2")
    target = "a" if strategy is RoutingStrategy.DIRECT else None

    async def route(message: dict[str, Any], how: Any = strategy) -> tuple[Any, list[str]]:
        result = await router.route_message(message, how, target, "cap")
        return result.message_id, result.errors

    assert await route({"nonce": "n"}) == ("unknown", [])
    assert await route({"nonce": "n"}) == ("n", ["Duplicate message"])
    assert await route({"msg_id": ""}) == ("", [])
    assert await route({"nonce": "m"}, "flood") == ("m", ["Unknown routing strategy: flood"])
    assert await route({"nonce": "m"}) == ("m", ["Duplicate message"])


class SlowName(str):
    """A capability that the native code leaves to Python, because it is not an exact str."""


# The default policy fails over at random, so the two runs would differ.
@pytest.mark.parametrize(
    "options", [{"anycast": "round_robin"}, {"compat": "v1.2"}, {"anycast": "first", "multicast_self": True}], ids=str
)
@pytest.mark.parametrize("strategy", [MULTICAST, RoutingStrategy.ANYCAST])
@pytest.mark.parametrize("known", ["abc", "ab", "bc", ""])
@pytest.mark.parametrize("down", ["", "a", "b", "ab", "abc"])
@pytest.mark.parametrize("waiting", ["", "a", "b", "abc"])
async def test_the_native_start_of_a_delivery_gives_the_results_of_python(
    strategy: RoutingStrategy, known: str, down: str, waiting: str, options: dict[str, Any]
) -> None:
    async def act(peer: str) -> None:
        if peer in waiting:
            await asyncio.sleep(0)

    seen = []
    for capability in ("cap", SlowName("cap")):
        service = (Peers if "compat" in options else DecliningPeers)(*known, down=tuple(down), act=act)
        service.entity_id = "c" if options else "d"
        router = router_for(service, *"abc", **options)
        lookup = router.registry.find_by_capability = Mock(wraps=router.registry.find_by_capability)
        result = await router.route_message({}, strategy, capability=capability)
        seen.append((result.recipients, result.failed_recipients, result.errors, service.targets, lookup.call_count))
    assert seen[0] == seen[1]


@pytest.mark.parametrize("strategy", [MULTICAST, RoutingStrategy.ANYCAST])
@pytest.mark.parametrize("copy_on_read", [False, True])
async def test_a_delivery_keeps_no_reference(strategy: RoutingStrategy, copy_on_read: bool, tmp_path: Any) -> None:
    peer, message = "".join(["pe", "er"]), {"text": "hello"}
    service = Peers(peer)
    router = MessageRouter(service)
    router.registry = ServiceRegistry(tmp_path, auto_save=False, copy_on_read=copy_on_read)
    router.registry.register(peer, "Peer", "http://peer", ["cap"])

    async def references() -> list[int]:
        for service.act in (None, refuse, lambda _: asyncio.sleep(0)):
            result = await router.route_message(message, strategy, capability="cap")
            assert result.success is (service.act is not refuse)
        service.sent.clear()
        service.reached.clear()
        gc.collect()
        return [sys.getrefcount(each) for each in (peer, message, service, service.peers, router, router.registry)]

    assert await references() == await references()
