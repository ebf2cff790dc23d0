"""Eight real processes over HTTP on loopback, v1.2 nodes among them; one is killed and comes back."""

from __future__ import annotations

import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise

import pytest

from peercore.bench.baseline import find
from peercore.bench.hop_line import HopNode, connect, introduce, running

pytestmark = pytest.mark.integration

NAMES = "abcdefgh"
V1_2 = "cf"
LINKS = {
    "line": list(pairwise(NAMES)),
    "ring": list(pairwise(NAMES + NAMES[0])),
    "grid": [*pairwise(NAMES[:4]), *pairwise(NAMES[4:]), *zip(NAMES[:4], NAMES[4:], strict=True)],
}


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, HopNode]]:
    baseline = str(find().file("multi_hop_router"))
    files = {name: baseline if name in V1_2 else "" for name in NAMES}
    with running(files, tmp_path_factory.mktemp("queues")) as started:
        yield started


@pytest.mark.parametrize("shape", ["line", *(pytest.param(each, marks=pytest.mark.slow) for each in ("ring", "grid"))])
def test_messages_cross_nodes_of_both_kinds_both_ways(nodes: dict[str, HopNode], shape: str) -> None:
    connect(nodes, LINKS[shape])
    for node in nodes.values():
        node.ask(clear=True)
    numbers = list(range(20))
    assert nodes["a"].ask(send=numbers, to="h", confirm=True) == numbers
    assert nodes["h"].ask(send=numbers, to="a") == numbers
    assert nodes["c"].ask(send=numbers, to="e") == numbers  # from a v1.2 node to a native one
    assert nodes["b"].ask(send=numbers, to="f") == numbers  # and to one
    for receiver in "haef":
        assert sorted(nodes[receiver].wait_for(numbers)["received"]) == numbers


@pytest.mark.sampled(2)
@pytest.mark.slow
@pytest.mark.parametrize(
    ("shape", "killed", "other"), [("line", "b", "h"), ("line", "c", "e"), ("ring", "b", "d"), ("grid", "c", "d")]
)
def test_nothing_that_was_acknowledged_is_lost_with_a_node(
    nodes: dict[str, HopNode], shape: str, killed: str, other: str
) -> None:
    """Messages go both ways between `a` and another node. The one that is killed lies on the only shortest way."""
    connect(nodes, LINKS[shape])
    ways = {"a": other, other: "a"}
    for name in ways:
        nodes[name].ask(clear=True)
    numbers = list(range(100))
    with ThreadPoolExecutor() as pool:
        confirmed = [pool.submit(nodes[name].ask, send=numbers, to=to, confirm=True) for name, to in ways.items()]
        time.sleep(0.02)  # some have arrived, some are on their way, some in its queue
        nodes[killed].kill()
        time.sleep(0.5)
        nodes[killed].start()
        introduce(nodes)
        connect(nodes, LINKS[shape])
        assert [each.result() for each in confirmed] == [numbers, numbers]
    assert [sorted(nodes[name].ask()["received"]) for name in ways] == [numbers, numbers]
