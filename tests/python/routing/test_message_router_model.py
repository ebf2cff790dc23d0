"""Whatever a caller passes: a DIRECT message has the same result with and without the native fast path."""

from __future__ import annotations

import asyncio
from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st
from router_peers import Peers, PlainPeers, refuse, router_for

from peercore.services.message_router import MessageRouter, RoutingStrategy

IDS = st.sampled_from([None, "", "a", "b", "ü", 0, 1, 1.0, True, -2, (0,), (1,), [1], []])
MESSAGES = st.fixed_dictionaries({}, optional={"msg_id": IDS, "nonce": IDS, "msg_type": st.sampled_from(["", "t", 7])})
PEERS = st.sampled_from(["up", "down", "unknown", "far", "agent", "", None, 7, "ünï", "\ud800"])
STRATEGIES = st.sampled_from([*RoutingStrategy, "direct", "broadcast", "no strategy", None, 1])
CALLS = st.lists(st.tuples(MESSAGES, STRATEGIES, PEERS, st.sampled_from(["cap", "x", None])), max_size=12)
OPTIONS = st.sampled_from([{}, {"raise_transport_errors": True}, {"dedup_failed": True}, {"compat": "v1.2"}])


def make(options: dict[str, Any], kind: Any) -> MessageRouter:
    router = router_for(kind("up", "down", "ünï", down=("down",)), "up", "other", "down", **options)
    router.add_route("far", "up")
    router.register_agent("agent", len)
    return router


async def outcomes(router: MessageRouter, calls: list[Any]) -> list[Any]:
    found: list[Any] = []
    for message, *arguments in calls:
        try:
            result = await router.route_message(message, *arguments)
        except Exception as error:
            found.append((type(error), str(error)))
            continue
        made = not (message.get("msg_id") or message.get("nonce")) and str(result.message_id).startswith("msg_")
        found.append((result.success, made or result.message_id, result.recipients, result.failed_recipients))
        found.append(result.errors)
        assert result.success is bool(result.recipients)
        assert not {*result.recipients} & {*result.failed_recipients}
        assert result.success or result.errors or router._options.compat
    return [*found, router.get_stats(), router.peer_service.sent]


@settings(max_examples=60)
@given(CALLS, OPTIONS, st.sampled_from([Peers, PlainPeers]), st.booleans())
def test_a_strategy_and_its_value_give_the_same_results(
    calls: list[Any], options: dict[str, Any], kind: Any, refusing: bool
) -> None:
    """Only the member DIRECT takes the fast path; its value goes through the Python strategies."""
    by_value = [(message, getattr(strategy, "value", strategy), *rest) for message, strategy, *rest in calls]
    found = []
    for each in (calls, by_value):
        router = make(options, kind)
        router.peer_service.act = refuse if refusing else None
        found.append(asyncio.run(outcomes(router, each)))
    assert found[0] == found[1]
