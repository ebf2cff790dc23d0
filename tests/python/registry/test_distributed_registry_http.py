"""Native and v1.2 nodes in processes of their own that gossip over HTTP, in both directions."""

import contextlib

import pytest
from registry_process import BASELINE, NATIVE, RegistryProcess


@pytest.fixture
def start():
    """Starts nodes that know each other's addresses, and ends them."""
    with contextlib.ExitStack() as stack:

        def started(*sides):
            nodes = [stack.enter_context(RegistryProcess(side, f"n{number}")) for number, side in enumerate(sides)]
            for node in nodes:
                node.call("meet", {each.node_id: each.address for each in nodes if each is not node})
            return nodes

        yield started


@pytest.mark.parametrize("sides", [(NATIVE, BASELINE), (BASELINE, NATIVE), (NATIVE, NATIVE)])
@pytest.mark.slow
def test_what_either_knows_reaches_the_other(start, sides):
    first, second = start(*sides)
    first.call("register", "x", "http://x", ["a", "é"])
    second.call("register", "y", "http://y", ["a"])
    first.until(lambda state: set(state) == {"x", "y"}, second)
    second.until(lambda state: set(state) == {"x", "y"}, first)
    assert first.call("state")["y"] == second.call("state")["y"]
    assert first.call("state")["x"] == second.call("state")["x"]
    assert (set(first.call("find", "a")), second.call("find", "é")) == ({"x", "y"}, ["x"])


@pytest.mark.parametrize("sides", [(NATIVE, BASELINE), (BASELINE, NATIVE), (NATIVE, NATIVE)])
@pytest.mark.slow
def test_changes_follow(start, sides):
    first, second = start(*sides)
    first.call("register", "x", "http://old", [])
    second.until(lambda state: "x" in state, first)
    first.call("register", "x", "http://new", ["cap"])
    assert first.call("heartbeat", "x") is True
    second.until(lambda state: state["x"] == first.call("state")["x"], first)
    assert second.call("find", "cap") == ["x"]


@pytest.mark.integration
def test_a_withdrawal_reaches_everybody(start):
    ours, theirs, third = start(NATIVE, BASELINE, NATIVE)
    ours.call("register", "x", "http://x", ["cap"])
    for node in (theirs, third):
        node.until(lambda state: "x" in state, ours)
    assert ours.call("withdraw", "x") is True
    for node in (theirs, third):
        node.until(lambda state: state["x"]["status"] == "tombstone", ours)
    assert third.call("find", "cap") == []


@pytest.mark.integration
def test_three_nodes_with_a_v1_2_one_between_agree(start):
    nodes = start(NATIVE, BASELINE, NATIVE)
    for node in nodes:
        node.call("register", f"agent of {node.node_id}", f"http://{node.node_id}", ["cap"])
    for node in nodes:
        node.until(lambda state: len(state) == 3, *(each for each in nodes if each is not node))
    states = [sorted(node.call("state").items()) for node in nodes]
    assert states == [states[0]] * 3
