"""The fixture `hop_fast_path` selects the path that it names, so the tests that use it cover both languages."""

from __future__ import annotations

from pathlib import Path

import pytest
from hop_nodes import Nodes, collector, forwarded, python_calls
from waiting import until

from peercore.services.multi_hop_router import MultiHopRouter


@pytest.mark.parametrize("has_file", [False, True])
async def test_sending_takes_the_chosen_path(hop_fast_path: bool, has_file: bool, tmp_path: Path) -> None:
    router = MultiHopRouter("b", str(tmp_path / "hops.json") if has_file else None)
    router.add_route("d", "d", 1, ["d"], True)
    with python_calls() as called:
        assert await router.send_message("d", {})
        assert await router.send_message("nowhere", {}) is None
    assert ("send_message" not in called) is hop_fast_path


@pytest.mark.parametrize(("to", "counter"), [("b", "messages_delivered"), ("d", "queue_size")])
async def test_receiving_takes_the_chosen_path(hop_fast_path: bool, to: str, counter: str) -> None:
    router = MultiHopRouter("b")
    router.add_route("d", "d", 1, ["d"], True)
    collector(router)
    for counted in (counter, "dropped_duplicate"):
        with python_calls() as called:
            assert await router.handle_incoming_message("a", forwarded(to=to))
        assert router.get_stats()[counted] == 1
        assert ("handle_incoming_message" not in called) is hop_fast_path


async def test_relaying_between_the_routers_of_a_test_takes_the_chosen_path(hop_fast_path: bool) -> None:
    async with Nodes() as nodes:
        first, _, _ = await nodes.line("a", "b", "c")
        nodes.wires["b"].away.add("c")  # so that only the relay receives
        with python_calls() as called:
            await first.send_message("c", {})
            await until(lambda: nodes.wires["b"].sent)
    assert ("_process_incoming" not in called) is hop_fast_path


async def test_both_paths_drop_a_malformed_duplicate_but_for_different_reasons(hop_fast_path: bool) -> None:
    """The fast path reads only the id of a duplicate."""
    router = MultiHopRouter("d")
    got = collector(router)
    assert await router.handle_incoming_message("a", forwarded())
    assert await router.handle_incoming_message("a", {**forwarded(), "payload": None}) is hop_fast_path
    assert router.get_stats()["dropped_duplicate" if hop_fast_path else "dropped_malformed"] == len(got) == 1
