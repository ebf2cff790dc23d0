"""Several addresses for one peer, on real sockets. The rules of the choice are tested in the simulation."""

from pathlib import Path

import pytest
from node_pairs import identity
from stream_proxy import Ledger, proxy_to
from waiting import until

from peercore import Node, Relay

pytestmark = pytest.mark.integration


async def test_the_best_scheme_is_used_in_whatever_order_they_come(tmp_path: Path) -> None:
    listen = ["memory://best", f"unix://{tmp_path}/s", "tcp://127.0.0.1:0"]
    async with Node(identity(2), listen) as right:
        for best in range(3):
            async with Node(identity(1), None) as left:
                left.add_peer(right.peer_id, reversed(right.addresses[best:]))
                assert await left.send(right.peer_id, "note")
                assert dict(left.peers) == {right.peer_id: right.addresses[best]}
                assert left.get_stats()["links_opened"] == 1


@pytest.mark.parametrize("failure", ["refusing", pytest.param("silent", marks=pytest.mark.slow)])
async def test_a_way_that_fails_is_left_and_taken_again_without_loss(failure: str) -> None:
    async with Node(identity(1), None) as left, Node(identity(2)) as right, proxy_to(right.addresses[0]) as direct:
        with Relay(peers={right.peer_id: right.addresses[0]}) as relay:
            left.add_peer(right.peer_id, [relay.addresses[0], direct.address])
            async with Ledger(left, right) as ledger:
                for fails, scheme in ((False, "tcp"), (True, "relay"), (False, "tcp")):
                    setattr(direct, failure, fails)
                    if direct.refusing:
                        direct.cut()
                    await until(lambda scheme=scheme: left.transports == {right.peer_id: scheme})
                    await ledger.advances()
            assert left.get_stats()["peers_silent"] == 0  # it did not wait for the keep-alive


async def test_among_equals_the_faster_is_used() -> None:
    async with Node(identity(1), None) as left, Node(identity(2)) as right, proxy_to(right.addresses[0], 0.05) as far:
        left.add_peer(right.peer_id, [far.address, right.addresses[0]])
        async with Ledger(left, right):
            await until(lambda: left.peers[right.peer_id] == right.addresses[0])


@pytest.mark.parametrize("addresses", [[], ["http://127.0.0.1:9", "memory://a"], ["memory://a", "tcp://no-port"]])
def test_a_bad_list_changes_nothing(addresses: list[str]) -> None:
    node = Node(identity(1))
    with pytest.raises(ValueError, match="address"):
        node.add_peer(identity(2).peer_id, addresses)
    assert not node.peers
