"""The `send_message` and `broadcast_message` that v1.2's PeerService gets."""

import asyncio

import pytest
from node_pairs import identity, serving
from router_peers import router_for
from starlette.responses import PlainTextResponse
from v12_servers import SERVERS, v12_server

from peercore import Node
from peercore.asgi import MessageApplication
from peercore.base import clock
from peercore.services import peer_messaging


class PeerService:
    __slots__ = ("entity_id", "peers")
    send_message = peer_messaging.send_message
    broadcast_message = peer_messaging.broadcast_message

    def __init__(self, **peers):
        self.entity_id, self.peers = "me", peers


class Scripted(MessageApplication):
    def __init__(self, status, detail):
        super().__init__()
        self.response, self.nonces = (status, {"detail": detail}), set()

    async def take(self, data):
        self.nonces.add(data["nonce"])
        return self.response


@pytest.mark.parametrize("kind", SERVERS)
async def test_both_servers_accept_its_messages(kind):
    async with v12_server(kind) as old:
        assert await PeerService(old=old.url + "/").send_message("old", "note", {"t": "é"}) is True
    assert [(each["sender_id"], each["payload"]) for each in old.got] == [("me", {"t": "é"})]


@pytest.mark.parametrize(
    ("status", "detail", "attempts"),
    [
        *((status, "no", 1) for status in (400, 404, 409, 500, 502, 504)),
        *((status, "no", 7) for status in (429, 503)),
        (400, "rate_limited", 7),
        (500, "Message handling failed: rate_limited", 7),
        (500, "Message handling failed: Handler error: rate_limited", 1),
    ],
)
async def test_only_what_may_pass_later_is_tried_again(status, detail, attempts, caplog):
    async with serving(old := Scripted(status, detail)) as url:
        assert await PeerService(old=url).send_message("old", "note", {}, max_retries=7, base_delay=0) is False
    assert len(old.nonces) == attempts
    assert str(status) in caplog.text


async def test_the_plain_text_500_of_a_rate_limit_is_tried_again():
    requests = []

    async def limited(scope, receive, send):
        if scope["type"] != "http":
            return
        requests.append(scope)
        await PlainTextResponse("Internal Server Error", 500 if len(requests) < 3 else 200)(scope, receive, send)

    async with serving(limited) as url:
        assert await PeerService(old=url).send_message("old", "note", {}, base_delay=0) is True
    assert len(requests) == 3


@pytest.mark.parametrize("hangs_up", [False, True])
async def test_a_message_that_may_have_arrived_is_not_sent_again(hangs_up, monkeypatch):
    monkeypatch.setattr(peer_messaging, "_TIMEOUT_S", 0.3)
    requests = []

    async def never_respond(reader, writer):
        requests.append(await reader.readuntil(b"\r\n\r\n"))
        if not hangs_up:
            await reader.read()
        writer.close()

    async with await asyncio.start_server(never_respond, "127.0.0.1", 0) as server:
        service = PeerService(bank=f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}")
        assert await service.send_message("bank", "payout", {}, base_delay=0) is False
    assert len(requests) == 1


async def test_the_delay_doubles(monkeypatch):
    delays = []

    async def sleep(delay):
        delays.append(delay)

    monkeypatch.setattr(asyncio, "sleep", sleep)
    assert await PeerService(old="no URL").send_message("old", "note", {}, 4, 0.5) is False
    assert [delay for delay in delays if delay] == [0.5, 1.0, 2.0]


async def test_nothing_is_sent_to_an_unknown_peer_or_when_encryption_is_asked_for(caplog):
    async with v12_server("peer") as old:
        service = PeerService(old=old.url)
        assert await service.send_message("other", "note", {}) is False
        assert await service.send_message("old", "note", {}, encrypt=True) is False
    assert old.requests == 0
    assert "not among the peers" in caplog.text
    assert "no v1.2 server can decrypt" in caplog.text


async def test_it_follows_changes_of_peers():
    async with v12_server("peer") as first, v12_server("api") as second:
        service = PeerService()
        for name, server in (("a", first), ("a", second), ("b", first), ("c", first), ("d", first), ("e", first)):
            service.peers = {name: server.url}
            assert await service.send_message(name, "note", {})
    assert (len(first.got), len(second.got)) == (5, 1)
    assert len(peer_messaging._pools["me"].snapshot()) <= 3


@pytest.mark.parametrize("is_first_configured", [False, True])
async def test_a_router_passes_it_the_addresses_of_agents(is_first_configured):
    agents = [f"agent-{number}" for number in range(6)]
    service = PeerService()
    service.entity_id = f"router-{is_first_configured}"  # a pool of its own
    router = router_for(service, *agents)
    async with v12_server("peer") as old, serving(Scripted(404, "moved away")) as outdated:
        if is_first_configured:
            service.peers[agents[0]] = outdated
        for agent in router.registry.agents:
            agent.endpoint = old.url
        result = await router.route_message({"msg_type": "note"}, "multicast", capability="cap")
    assert sorted(each["recipient_id"] for each in old.got) == result.recipients == agents[is_first_configured:]
    assert service.peers == ({agents[0]: outdated} if is_first_configured else {})


async def test_discovered_agents_keep_their_connections_until_they_are_idle(monkeypatch):
    service = PeerService()
    service.entity_id = "round-robin"  # a pool of its own
    async with serving(Scripted(200, "taken")) as url:
        for name in "abc" * 5:
            assert await service.send_message(name, "note", {}, registry_address=url)
        pool = peer_messaging._pools[service.entity_id]
        counters = [(each["total_requests"], each["connections"]["opened"]) for each in pool.snapshot().values()]
        assert counters == [(5, 1)] * 3

        a_minute_later = clock.monotonic() + 60
        monkeypatch.setattr(clock, "monotonic", lambda: a_minute_later)
        for name in "ad":
            assert await service.send_message(name, "note", {}, registry_address=url)
        assert list(pool.snapshot()) == ["a (discovered)", "d (discovered)"]


async def test_a_broadcast_tells_of_each_peer():
    async with (
        v12_server("api") as old,
        serving(Scripted(403, "no")) as refusing,
        Node(identity(1), None) as node,
        serving(node.asgi_app()) as url,
    ):
        got = []
        node.on("note", got.append)
        service = PeerService(old=old.url, excluded=old.url, refusing=refusing, node=url)
        assert await service.broadcast_message("note", [1], ["excluded"]) == {
            "old": True,
            "refusing": False,
            "node": True,
        }
        assert set((await service.broadcast_message("note", {"no JSON": b""})).values()) == {False}
    assert (len(old.got), [(each.sender, each.payload) for each in got]) == (1, [("me", [1])])
