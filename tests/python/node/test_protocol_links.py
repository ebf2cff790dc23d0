"""What a protocol can do below messages: knock, hear of failed dials, release links, and relay."""

import asyncio
import json
import os
from contextlib import AsyncExitStack, closing
from pathlib import Path

import pytest
from noise_peer import NoisePeer, framed
from waiting import until

from peercore import Identity, Node
from peercore.node import Protocol
from peercore.node.errors import WrongPeerError
from peercore.node.nat.relay_client import Refused, RelayClient
from peercore.node.nat.reservation import Reservation
from peercore.pool.errors import PeerConnectError


class Door(Protocol):
    """Responds to a knock with the reversed request, and notes what it hears."""

    def on_start(self):
        self.id, self.address = self.node.peer_id, next(iter(self.node.addresses), "")
        self.knocks, self.causes = [], []
        self.answer_knocks(self.respond)
        self.claim("echo", lambda message: message.payload)

    async def respond(self, peer_id, request):
        self.knocks.append(peer_id)
        if request == b"wait":
            await asyncio.Event().wait()
        return {b"text": "no bytes", b"long": bytes(16_001)}.get(request, request[::-1])

    def on_dial_failed(self, peer_id, address, cause):
        self.causes.append((peer_id, address, cause))

    async def cause_at(self, address, peer_id):
        self.causes.clear()
        with pytest.raises((ConnectionError, PeerConnectError)):
            await self.node.dial(address, peer_id)
        await until(lambda: self.causes)
        assert self.causes[0][:2] == (peer_id, address)
        return self.causes[0][2]


@pytest.fixture
async def door():
    async def make(listen="tcp://127.0.0.1:0", **options):
        made = Door(Node(Identity.create(), **options))
        made.set_listen(listen)
        made.attach()
        await stack.enter_async_context(made.node)
        return made

    async with AsyncExitStack() as stack:
        yield make


@pytest.mark.parametrize(
    "listen", ["tcp://127.0.0.1:0", "tls://127.0.0.1:0", "ws://127.0.0.1:0", "memory://door", "unix://{}/door"]
)
async def test_each_transport_carries_knocks_and_links_and_says_why_a_dial_fails(door, listen, tmp_path):
    stranger, friend = await door(None), await door(None)
    host = await door(listen.format(tmp_path), allow=[friend.id])
    for request in (b"", os.urandom(16_000)):
        assert await stranger.knock(host.address, host.id, request) == request[::-1]
    assert host.knocks == [stranger.id] * 2
    assert host.node.get_stats()["peers"] == stranger.node.get_stats()["peers"] == 0
    assert await friend.node.dial(host.address) == host.id
    assert await stranger.cause_at(host.address, host.id) == "refused"
    assert await stranger.cause_at(host.address, friend.id) == "gone"
    await host.node.stop()
    assert await stranger.cause_at(host.address, host.id) == "gone"
    with pytest.raises(ConnectionError):
        await stranger.knock(host.address, host.id, b"")


async def test_another_implementation_knocks_as_in_the_kept_sample(door):
    sample = json.loads((Path(__file__).parents[2] / "data/noise/knock.json").read_text())
    keys, wire = list(map(bytes.fromhex, sample["initiator"].values())), list(map(bytes.fromhex, sample["wire"]))
    kept, live = (NoisePeer(True, *keys, features=0, prologue=b"peercore knock 1") for _ in range(2))
    assert b"k" + kept.write() == b"k" + live.write() == wire[0]
    kept.read(wire[1])
    assert kept.write() + kept.seal(b"ab") == wire[2]

    async def read():
        return framed(await reader.readexactly(int.from_bytes(await reader.readexactly(2), "big")))

    host = await door()
    reader, writer = await asyncio.open_connection("127.0.0.1", int(host.address.rpartition(":")[2]))
    with closing(writer):
        writer.write(wire[0])
        live.read(await read())
        writer.write(live.write() + live.seal(b"ab"))
        assert live.open(await read()) == kept.open(wire[3]) == b"ba"


async def test_a_knock_needs_the_right_peer_and_network_key(door):
    host, guest, stranger = await door(network_key=bytes(32)), await door(network_key=bytes(32), allow=[]), await door()
    with pytest.raises(ConnectionError, match="network_key"):
        await stranger.knock(host.address, host.id, b"")
    with pytest.raises(WrongPeerError):
        await guest.knock(host.address, stranger.id, b"")
    with pytest.raises(ValueError, match="16000"):
        await guest.knock(host.address, host.id, bytes(16_001))
    with pytest.raises(ValueError, match="peer id"):
        await guest.knock(host.address, "", b"")
    with pytest.raises(ValueError, match="not safe"):
        await guest.knock(host.address.replace("tcp://", "ws://user:secret@"), host.id, b"")
    assert host.knocks == []
    assert await guest.knock(host.address, host.id, b"ab") == b"ba"


@pytest.mark.parametrize("request_", [b"text", b"long"])
async def test_a_bad_response_closes_the_knock_and_is_logged(door, request_, caplog):
    host, guest = await door(), await door()
    with pytest.raises(ConnectionError, match="without a response"):
        await guest.knock(host.address, host.id, request_)
    assert "The handler of a knock" in caplog.text


async def test_knocks_end_with_their_task_their_node_or_the_answering_protocol(door):
    host, guest, leaving = await door(), await door(), await door()
    knocks = [asyncio.ensure_future(each.knock(host.address, host.id, b"wait")) for each in (guest, leaving, guest)]
    await until(lambda: len(host.knocks) == 3)
    knocks[0].cancel()
    await leaving.node.stop()
    with pytest.raises(ConnectionError, match="stopped"):
        await knocks[1]
    with pytest.raises(RuntimeError, match="already"):
        host.answer_knocks(host.respond)
    host.detach()
    with pytest.raises(ConnectionError, match="without a response"):
        await knocks[2]
    with pytest.raises(ConnectionError, match="answers no knocks"):
        await guest.knock(host.address, host.id, b"")


async def test_a_released_link_returns_when_something_is_sent(door):
    host, guest = await door(), await door()
    guest.node.add_peer(host.id, host.address)
    for one, other in ((host, guest), (guest, host), (host, guest)):
        assert await guest.node.request(host.id, "echo", 1) == 1
        assert one.release_link(other.id)
        await until(lambda: guest.node.get_stats()["connections"] == 0)
    assert (guest.address_in_use(host.id), host.address_in_use(guest.id)) == (host.address, None)


async def test_a_node_relays_for_those_whom_it_allows_at_the_time(door):
    hidden, caller, allowed = await door(None), await door(None), set()
    hub = await door(allow=allowed.__contains__)
    hub.serve_as_relay()
    relay = hub.address.replace("tcp", "relay")
    with RelayClient() as client, pytest.raises(Refused):
        await client.reserve(relay, hidden.node.identity)
    allowed.add(hidden.id)
    async with Reservation(hidden.node._connector, relay):
        await until(lambda: hidden.node.addresses == [relay])
        assert await caller.knock(relay, hidden.id, b"ab") == b"ba"
        await caller.node.dial(relay, hidden.id)
        hub.node.remove_peer(hidden.id)
        assert hub.node.get_stats()["relay_reservations"] == 1
        assert await caller.node.request(hidden.id, "echo", bytes(1 << 20), compress=False) == bytes(1 << 20)
        allowed.clear()
        hub.node.remove_peer(hidden.id)
        await until(lambda: not caller.node.links and not hidden.node.addresses)


async def test_a_peer_behind_a_relay_is_gone_only_if_the_relay_saw_it_go(door):
    hub, hidden, caller = await door(), await door(None), await door(None, shared_memory=False)
    hub.serve_as_relay()
    relay = hub.address.replace("tcp", "relay")
    assert await caller.cause_at(relay, hidden.id) == "other"
    async with Reservation(hidden.node._connector, relay):
        await until(lambda: hidden.node.addresses)
    await until(lambda: hub.node.get_stats()["relay_reservations"] == 0)
    assert await caller.cause_at(relay, hidden.id) == "gone"
    await hub.node.stop()
    assert await caller.cause_at(relay, hidden.id) == "other"
