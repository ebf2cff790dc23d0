"""Seeds, as users write them."""

import pytest

from peercore import Identity
from peercore.agents import P2PNode, Peer
from peercore.agents.seeds import read_seeds

ID, A, B = "5f" * 32, "tcp://127.0.0.1:1", "tcp://127.0.0.1:2"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (f" {A}\r\n", [("", A)]),
        (f"{ID}={A}", [(ID, A)]),
        (f"{ID} @ {A}", [(ID, A)]),
        (f"0123456789ab@{A}", [("", A)]),
        (f'"seed@{A}, {ID}@{B},"', [("", A), (ID, B)]),
        (f"{A};{B}\n{A}", [("", A), ("", B)]),
        ("redis://user:a,b=c@127.0.0.1/name", [("", "redis://user:a,b=c@127.0.0.1/name")]),
        ("unix:///run/a b@c", [("", "unix:///run/a b@c")]),
    ],
)
def test_each_form_is_read(text, expected):
    assert [(seed.node_id, seed.address) for seed in read_seeds([text])] == expected


@pytest.mark.parametrize(
    ("seed", "cause"),
    [
        (f"{ID[:-1]}@{A}", "peer id"),
        (f"laptop={A}", "peer id"),
        (f"={A}", "peer id"),
        (f"{A},127.0.0.1:2", "127.0.0.1:2"),
        ("seed@tpc://127.0.0.1:1", "tpc"),
        ("", "address"),
    ],
)
async def test_a_bad_seed_beside_a_good_one_fails_the_start(start_node, seed, cause):
    good = await start_node()
    with pytest.raises(ValueError, match=cause):
        await start_node(good, seed)


def test_a_seed_of_another_type_is_refused():
    with pytest.raises(TypeError, match="a seed must be an address"):
        P2PNode(Identity.create(), bootstrap_nodes=[("127.0.0.1", 7400)])


async def test_seeds_that_are_not_used_are_logged(start_node, caplog):
    good = await start_node()
    near = await start_node(f"{good.node_id}={A}", f"{good.node_id}@{good.address}", f"{ID}={good.address}", B)
    assert near.peer_registry.list_peers() == [Peer(good.node_id, good.address)]
    for address in (A, B, good.address):
        assert address in caplog.text
