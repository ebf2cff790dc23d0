"""Agents of the router's own process: `register_agent`, `request`, and messages that find them before any peer."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from router_peers import Peers, router_for

from peercore.services.message_router import MessageRouter, RoutingStrategy

MESSAGE = {"n": 2}


async def double(message: dict[str, Any]) -> int:
    return int(message["n"]) * 2


async def slowly(message: dict[str, Any]) -> int:
    await asyncio.sleep(0.01)
    return await double(message)


@pytest.mark.parametrize("handler", [double, slowly, lambda message: message["n"] * 2])
@pytest.mark.parametrize("timeout", [None, 5])
async def test_decision_agents_give_their_reply(handler: Any, timeout: float | None) -> None:
    router = MessageRouter()
    router.register_agent("calculator", handler)
    assert await router.request("calculator", MESSAGE, timeout) == 4


@pytest.mark.parametrize("timeout", [None, 5])
async def test_request_raises_what_the_handler_raises(timeout: float | None) -> None:
    async def fail(message: Any) -> None:
        raise ValueError(f"no {message}")

    router = MessageRouter()
    router.register_agent("a", fail)
    with pytest.raises(ValueError, match="no x"):
        await router.request("a", "x", timeout)  # type: ignore[arg-type]
    with pytest.raises(LookupError, match="no agent 'b'"):
        await router.request("b", MESSAGE, timeout)


async def test_request_ends_at_its_timeout() -> None:
    cancelled = []

    async def hang(message: Any) -> None:
        try:
            await asyncio.Event().wait()
        finally:
            cancelled.append(message)

    router = MessageRouter()
    router.register_agent("a", hang)
    with pytest.raises(asyncio.TimeoutError):
        await router.request("a", MESSAGE, 0.01)
    assert cancelled == [MESSAGE]


async def test_decision_agents_are_found_before_peers() -> None:
    service, got = Peers("a", "b"), []
    router = router_for(service, "a", "b")
    router.register_agent("a", got.append)
    assert (await router.route_message(MESSAGE, target="a")).recipients == ["a"]
    assert (got, service.sent) == ([MESSAGE], [])
    both = await router.route_message(MESSAGE, RoutingStrategy.MULTICAST, capability="cap")
    assert (both.recipients, len(got), service.targets) == (["a", "b"], 2, ["b"])
    assert router.unregister_agent("a")
    assert not router.unregister_agent("a")
    await router.route_message(MESSAGE, target="a")
    assert service.targets == ["b", "a"]


@pytest.mark.parametrize("handler", [double, slowly, lambda message: None, lambda message: False])
async def test_an_agent_has_the_message_whatever_its_handler_returns(handler: Any) -> None:
    router = router_for(Peers("b"))
    router.register_agent("a", handler)
    result = await router.route_message({"msg_id": "m", "n": 1}, target="a")
    assert (result.success, result.recipients, result.errors) == (True, ["a"], [])
    assert (await router.route_message({"msg_id": "m"}, target="a")).errors == ["Duplicate message"]


async def test_agents_need_no_peer_service() -> None:
    router = router_for(None, "a")
    router.register_agent("a", double)
    for strategy in (RoutingStrategy.DIRECT, RoutingStrategy.MULTICAST, RoutingStrategy.ANYCAST):
        assert (await router.route_message(MESSAGE, strategy, "a", "cap")).recipients == ["a"]


async def test_a_handler_that_fails_is_a_failed_result() -> None:
    router = router_for(None)
    router.register_agent("a", lambda message: message["missing"])
    result = await router.route_message({"msg_id": "m"}, target="a")
    assert (result.success, result.errors) == (False, ["Send failed", "KeyError: 'missing'"])


def test_a_handler_has_to_be_callable() -> None:
    with pytest.raises(TypeError, match="callable"):
        MessageRouter().register_agent("a", "handler")  # type: ignore[arg-type]


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")  # the innermost one
@pytest.mark.parametrize("through_python", [True, False])
async def test_agents_that_ask_each_other_without_end_reach_the_recursion_limit(through_python: bool) -> None:
    router = router_for(Peers())

    async def pass_on(message: Any) -> Any:
        return await router.request("echo", message)

    router.register_agent("echo", pass_on if through_python else lambda message: router.request("echo", message))
    with pytest.raises(RecursionError):
        await router.request("echo", {})


class Calculator:
    """An agent whose handler is a method."""

    def __init__(self) -> None:
        self.asked = 0

    async def double(self, message: dict[str, Any]) -> int:
        self.asked += 1
        return await double(message)


async def test_a_request_does_nothing_before_it_is_awaited() -> None:
    router, agent = MessageRouter(), Calculator()
    router.register_agent("a", agent.double)
    dropped, kept = router.request("a", MESSAGE), router.request(agent_id="a", message=MESSAGE, timeout=None)
    dropped.close()
    await asyncio.sleep(0)
    assert agent.asked == 0
    assert (await asyncio.create_task(kept), agent.asked) == (4, 1)


async def test_a_request_finds_an_agent_that_is_registered_before_the_await() -> None:
    router = MessageRouter()
    request = router.request("a", MESSAGE)
    router.register_agent("a", double)
    assert await request == 4


async def test_a_request_does_not_reach_an_agent_that_has_left_before_the_await() -> None:
    router, agent = MessageRouter(), Calculator()
    router.register_agent("a", agent.double)
    request = router.request("a", MESSAGE)
    router.unregister_agent("a")
    with pytest.raises(LookupError):
        await request
    assert agent.asked == 0


@pytest.mark.parametrize("name", ["a", "agent-seven", "an agent with a rather long name", "agent-é", "代理"])
async def test_an_agent_is_found_by_any_text_that_equals_its_name(name: str) -> None:
    router = MessageRouter()
    router.register_agent(f"{name}!", lambda _: "another")
    router.register_agent(name, lambda _: name)
    equal = name.encode().decode()
    for _ in range(2):  # the second time it knows its hash
        assert await router.request(equal, MESSAGE) == name


async def test_a_handler_that_takes_no_message_raises_when_the_request_is_awaited() -> None:
    async def deaf() -> None: ...

    router = MessageRouter()
    router.register_agent("a", deaf)  # type: ignore[arg-type]
    request = router.request("a", MESSAGE)
    with pytest.raises(TypeError, match="positional argument"):
        await request
