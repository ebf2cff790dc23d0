"""`Discovery` between real nodes, with the `kademlia` package's nodes among the holders."""

import asyncio
import json
import select
import time
from pathlib import Path

import pytest
from clock_warnings import forget_clock_warnings
from dht_nodes import ANY_PORT, network
from kademlia.utils import digest
from node_pairs import identity, serving
from waiting import SAFETY_S, until

from peercore import Identity, Node, _core, cbor
from peercore.dht import Dht
from peercore.discovery import Discovery, Record, records
from peercore.node.errors import UnknownPeer
from peercore.services.distributed_registry import DistributedRegistry

SAMPLE = json.loads((Path(__file__).parents[2] / "data/dht/signed_1.json").read_text())
TCP = "tcp://127.0.0.1:0"


async def ids(seeker: Discovery, capability: str) -> list[str]:
    return sorted(record.peer_id for record in await seeker.find(capability))


async def test_nodes_find_and_call_each_other_by_capability_and_id() -> None:
    async with network() as net:
        seeker, provider = await net.add_agent("ocr"), await net.add_agent("ocr", "übersetzen")
        node = provider.node
        assert await seeker.find("ocr") == [Record(node.peer_id, node.addresses, ["ocr", "übersetzen"])]
        assert await seeker.find("nothing") == []
        assert await node.request(seeker.node.peer_id, "where") == seeker.node.addresses
        with pytest.raises(UnknownPeer):
            await node.send("0" * 64, "note")


async def test_a_peer_that_restarts_is_followed_even_with_its_clock_set_back(monkeypatch: pytest.MonkeyPatch) -> None:
    async with network() as net:
        seeker, peer_id = await net.add_agent(), identity(1).peer_id
        async with net.agent("old", node=Node(identity(1), TCP)) as first:
            assert await seeker.node.request(peer_id, "where") == first.node.addresses
        assert await seeker.find("old") == []
        now = time.time()
        monkeypatch.setattr(records.time, "time", lambda: now - 600)
        async with net.agent("new", node=Node(identity(1), "tcp://127.0.0.2:0")) as second:
            assert await seeker.node.request(peer_id, "where") == second.node.addresses
            assert (await ids(seeker, "old"), await ids(seeker, "new")) == ([], [peer_id])


@pytest.mark.parametrize("offset_s", [-3600, 2 * 86_400])
async def test_a_record_that_is_refused_for_its_date_is_logged(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, offset_s: int
) -> None:
    forget_clock_warnings(monkeypatch)
    async with network() as net:
        await net.add_agent()
        assert not caplog.records
        now = time.time()
        monkeypatch.setattr(records.time, "time", lambda: now + offset_s)
        await net.add_agent("ocr")
    assert caplog.text.count("as it does if the clock is wrong") == 1


async def test_the_record_is_signed_again_soon_after_a_suspend(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("peercore.discovery.discovery._REPEATS_S", (3600.0,))
    async with network() as net:
        agent, real = await net.add_agent(), time.time
        key = _core.dht_record_key(agent.node.peer_id)
        before = await agent.dht.get_signed(key)
        monkeypatch.setattr(time, "time", lambda: real() + 600)
        await until(lambda: agent.get_stats()["publications"] > 1)
        assert await agent.dht.get_signed(key) not in (before, None)


async def test_the_record_follows_the_nodes_addresses(monkeypatch: pytest.MonkeyPatch) -> None:
    async with network() as net:
        seeker, provider = await net.add_agent(), await net.add_agent("ocr")
        monkeypatch.setattr(Node, "addresses", ["tcp://127.0.0.1:1", "relay://relay.example:2"])
        await until_found(seeker, [["relay://relay.example:2", "tcp://127.0.0.1:1"]])
        await provider.node.stop()
        await until_found(seeker, [])


async def until_found(seeker: Discovery, addresses: list[list[str]]) -> None:
    give_up = time.monotonic() + SAFETY_S
    while [record.addresses for record in await seeker.find("ocr")] != addresses:
        assert time.monotonic() < give_up
        await asyncio.sleep(0.05)


async def test_plain_nodes_hold_records_and_one_honest_one_is_enough() -> None:
    async with network() as net:
        plain = [await net.plain() for _ in range(5)]
        owner, key = identity(1), digest(f"peercore:{identity(1).peer_id}")

        def signed(by: Identity, number: int, address: str) -> bytes:
            body = cbor.encode({"addresses": [address], "capabilities": []})
            return _core.dht_sign_record(by._key, number, int(time.time()) + 600, body)[1]

        true = signed(owner, 2, "tcp://true:1")
        lies = [
            signed(owner, 1, "tcp://old:1"),
            signed(identity(2), 9, "tcp://foreign:1"),
            true.replace(b"true", b"fake"),
            7,
        ]
        for server, value in zip(plain, [*lies, true], strict=True):
            server.storage[key] = value
        seeker = await net.add_agent()
        assert await seeker.find_addresses(owner.peer_id) == ["tcp://true:1"]
        assert b"tcp://127.0.0.1" in await plain[0].get(f"peercore:{seeker.node.peer_id}")


async def test_providers_that_share_a_page_on_a_plain_node_keep_each_others_entries() -> None:
    async with network() as net:
        plain, key = await net.plain(), _core.dht_page_keys("ocr")[0]
        owners = [owner for owner in map(identity, range(100)) if owner.public_key[0] % 16 == 0][:2]
        for owner in owners:  # each is gone before the next comes
            async with Dht(ANY_PORT, net.seeds) as dht:
                await records.Publisher(dht, owner).publish([], ["ocr"])
            plain.protocol.router.flush()
        assert len(_core.dht_entries(plain.storage[key])) == 2
        assert await ids(await net.add_agent(), "ocr") == sorted(owner.peer_id for owner in owners)


@pytest.mark.integration
async def test_a_capability_has_hundreds_of_providers() -> None:
    async with network() as net:
        await net.plain()
        publishers = [await net.ours() for _ in range(3)]
        identities = [Identity.create() for _ in range(500)]
        await asyncio.gather(
            *(records.Publisher(publishers[at % 3], each).publish([], ["ocr"]) for at, each in enumerate(identities))
        )
        assert await ids(await net.add_agent(), "ocr") == sorted(each.peer_id for each in identities)


async def test_a_signed_record_with_a_foreign_body_is_skipped() -> None:
    async with network() as net:
        seeker = await net.add_agent()
        for number, body in enumerate([b"\xff", cbor.encode([]), cbor.encode({"addresses": [1], "capabilities": []})]):
            await seeker.dht.set_signed(*_core.dht_sign_record(identity(1)._key, number, int(time.time()) + 60, body))
            assert await seeker.find_addresses(identity(1).peer_id) == []


async def test_hybrid_finds_each_once_and_dials_in_order() -> None:
    async with network() as net:
        registry = DistributedRegistry("here")
        seeker, both = await net.add_agent(registry=registry), await net.add_agent("ocr", node=Node(identity(1), TCP))
        peer_id = both.node.peer_id
        async with Node(identity(1), TCP) as listed, Node(identity(1), TCP) as added:
            for twin in (listed, added):
                twin.on("where", lambda _, twin=twin: twin.addresses)
            await registry.register_local(peer_id, "Both", listed.addresses[0], ["ocr"])
            await registry.register_local("agent-a", "A v1.2 service", "http://127.0.0.1:1", ["ocr"])
            assert await seeker.find("ocr") == [
                Record(peer_id, listed.addresses + both.node.addresses, ["ocr"]),
                Record("agent-a", ["http://127.0.0.1:1"], ["ocr"]),
            ]
            assert await seeker.node.request(peer_id, "where") == listed.addresses
            other = await net.add_agent(registry=registry)
            other.node.add_peer(peer_id, added.addresses[0])
            assert await other.node.request(peer_id, "where") == added.addresses
        await until(lambda: not seeker.node.links)
        assert await seeker.node.request(peer_id, "where") == both.node.addresses


async def test_a_service_in_the_registry_needs_only_its_name_and_is_followed() -> None:
    registry = DistributedRegistry("here")
    async with network() as net:
        node, urls = (await net.add_agent(registry=registry)).node, []
        for number in (1, 2):
            service = await net.stack.enter_async_context(Node(identity(number), None))
            service.on("which", lambda _, number=number: number)
            urls.append(await net.stack.enter_async_context(serving(service.asgi_app())))
            await registry.register_local("agent-a", "A v1.2 service", urls[-1], [])
            assert await node.request("agent-a", "which") == number
        node.add_peer("agent-a", urls[0])
        assert await node.request("agent-a", "which") == 1


async def test_a_nodes_http_endpoint_in_the_registry_leads_to_a_link_and_gets_no_message() -> None:
    registry = DistributedRegistry("here")
    async with network() as net, Node(identity(1), TCP) as other, serving(other.asgi_app()) as url:
        node = (await net.add_agent(registry=registry)).node
        other.on("verified", lambda message: message.verified)
        for owner in (other, identity(2)):
            await registry.register_local(owner.peer_id, "A node", url, [])
        assert await node.request(other.peer_id, "verified") is True
        with pytest.raises(UnknownPeer):
            await node.request(identity(2).peer_id, "verified")


async def test_a_private_mesh_answers_no_stranger_and_tells_a_public_dht_nothing() -> None:
    async with network() as net:
        public = await net.plain()
        first = await net.stack.enter_async_context(Node(identity(1), TCP, network_key=b"k" * 32))
        private = await net.stack.enter_async_context(Discovery(first, ANY_PORT, [], ["secret"]))
        net.seeds.append(private.address)
        member = await net.add_agent(node=Node(identity(2), TCP, network_key=b"k" * 32))
        assert await ids(member, "secret") == [first.peer_id]

        stranger = net.socket(private.address)
        stranger.ask("ping", stranger.id)
        await until(lambda: private.dht.get_stats()["malformed"] == 1)
        assert not select.select([stranger.raw], [], [], 0)[0]
        assert (list(public.storage), public.bootstrappable_neighbors()) == ([], [])


def test_the_kept_sample_is_still_written_and_read() -> None:
    key, body = Identity.from_seed(bytes(32))._key, cbor.encode(SAMPLE["body"])
    record = _core.dht_sign_record(key, 7, 1_800_000_000, body)
    assert [part.hex() for part in record] == SAMPLE["record"]
    assert [part.hex() for part in _core.dht_sign_page(key, "ocr", 1_800_000_000)] == SAMPLE["page"]
    assert _core.dht_entries(record[1]) == [(key.public_key, 7, body)]


@pytest.mark.parametrize(
    ("capabilities", "text"), [([""], "empty"), ([1], "must be a str, got 1"), (["x" * 6000], "name fewer")]
)
def test_bad_capabilities_are_refused_at_once(capabilities: list[str], text: str) -> None:
    with pytest.raises((TypeError, ValueError), match=text):
        Discovery(Node(identity(1), TCP), ANY_PORT, [], capabilities)
