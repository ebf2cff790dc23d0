"""Private meshes: `allow` and `network_key`."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from node_pairs import identity
from noise_peer import NoisePeer

from peercore import Identity, Node
from peercore.base.url import parse_url
from peercore.node.errors import HandshakeError, LinkLost

KEY, OTHER_KEY = bytes(range(32)), bytes(32)
FIRST_MESSAGE = (Path(__file__).parents[2] / "data/noise/network_key.vectors").read_text().split()[-1]
FRIEND = identity(2).peer_id


@pytest.mark.parametrize("allow", [[FRIEND], FRIEND, lambda peer_id: peer_id == FRIEND])
async def test_only_allowed_peers_get_a_link_whoever_dials(allow: Any) -> None:
    async with Node(identity(1), allow=allow) as node, Node(identity(2)) as friend, Node(identity(3)) as stranger:
        linked: list[str] = []
        node.on_link(lambda peer_id, up: linked.append(peer_id))
        with pytest.raises(ConnectionError, match="refused"):
            await stranger.dial(node.addresses[0])
        with pytest.raises(HandshakeError, match="not allowed"):
            await node.dial(stranger.addresses[0])
        node.add_peer(stranger.peer_id, stranger.addresses[0])
        with pytest.raises(LinkLost, match="not allowed"):
            await node.request(stranger.peer_id, "note", timeout=20)  # sooner than give_up_after
        friend.add_peer(node.peer_id, node.addresses[0])
        assert await friend.send(node.peer_id, "note")
        assert linked == list(node.links) == [FRIEND]


@pytest.mark.parametrize("allow", [[], lambda _: 1 / 0])
async def test_an_empty_list_or_a_failing_function_allows_nobody(allow: Any) -> None:
    async with Node(identity(1), allow=allow) as node, Node(identity(2)) as other:
        with pytest.raises(ConnectionError, match="refused; its `allow`"):
            await other.dial(node.addresses[0])
        assert (node.get_stats()["peers_refused"], node.get_stats()["peers"]) == (1, 0)


@pytest.mark.parametrize(
    "option",
    [{"allow": ["alice"]}, {"allow": True}, {"allow": asyncio.sleep}, {"network_key": "k" * 32}, {"network_key": b""}],
)
def test_a_bad_option_is_refused_at_once(option: dict[str, Any]) -> None:
    with pytest.raises((TypeError, ValueError), match=r"allow|peer id|32 bytes"):
        Node(identity(1), **option)


@pytest.mark.parametrize(("ours", "theirs"), [(KEY, OTHER_KEY), (KEY, None), (None, KEY)])
async def test_nodes_with_different_keys_do_not_link(ours: bytes | None, theirs: bytes | None) -> None:
    async with Node(identity(1), network_key=ours) as left, Node(identity(2), network_key=theirs) as right:
        with pytest.raises(HandshakeError, match="network_key"):
            await left.dial(right.addresses[0])
        assert (left.network_key, right.get_stats()["bytes_sent"]) == (ours, 0)


async def test_nodes_with_the_same_key_link_as_another_implementation_of_noise_does() -> None:
    async with Node(identity(1), network_key=KEY) as left, Node(identity(2), network_key=bytearray(KEY)) as right:
        assert await left.dial(right.addresses[0]) == right.peer_id
        other = NoisePeer(True, bytes([3]) * 32, bytes([4]) * 32, bytes([5]) * 32, network_key=KEY)
        reader, writer = await asyncio.open_connection("127.0.0.1", parse_url(right.addresses[0]).port)
        writer.write(first := other.write())
        assert first.hex() == FIRST_MESSAGE
        other.read(await reader.readexactly(2 + 197))
        writer.close()
        assert other.seen == right.peer_id


def test_those_who_race_for_a_key_file_get_one_identity(tmp_path: Path) -> None:
    path = tmp_path / "keys" / "node.pem"
    with ThreadPoolExecutor(8) as pool:
        assert set(pool.map(Identity.load_or_create, [path] * 8)) == {Identity.load(path)}
    assert (path.stat().st_mode & 0o777, list(path.parent.iterdir())) == (0o600, [path])
    path.write_text("damaged")
    with pytest.raises(ValueError, match="holds no Ed25519"):
        Identity.load_or_create(path)
    assert path.read_text() == "damaged"
