"""Nodes among v1.2 services: HTTP where a peer speaks nothing else, links as soon as it does."""

from __future__ import annotations

import asyncio
import socket

import httpx
import pytest
from node_pairs import identity, serving
from waiting import until

from benchmarks.servers import free_port
from peercore import Node
from peercore.asgi import MessageApplication
from peercore.node import errors
from peercore.node.http_peers import HttpPeers


class OldService(MessageApplication):
    """An endpoint of the user's own, written for the keys that nodes have always posted. It knows nothing of links."""

    def __init__(self) -> None:
        super().__init__()
        self.got = []

    async def take(self, data):
        self.got.append(data)
        return (200, {"status": "received"}) if data["type"] in ("note", "ask") else (404, {"detail": "unknown"})


async def test_a_plain_endpoint_is_sent_its_messages_by_http():
    old = OldService()
    async with serving(old) as url, Node(identity(1), None) as node:
        node.add_peer("old", url)
        assert dict(node.peers) == {"old": url}
        assert "old" in node.peers
        assert await node.send("old", "note", {"n": 1})
        assert await node.request("old", "ask", 2) == {"status": "received"}
        assert not await node.send("old", "strange", 3)
        posted = [node.post("old", "note", number) for number in range(3)]
        assert await asyncio.gather(*posted) == [True] * 3
        with pytest.raises(errors.RequestFailed):
            await node.request("old", "strange", 4)
        assert await node.broadcast("note") == {"old": True}
        kinds = [message["type"] for message in old.got]
        assert kinds == ["capability_query", "note", "ask", "strange", *["note"] * 3, "strange", "note"], (
            "it is asked once"
        )
        assert old.got[1].keys() >= {"type", "sender", "timestamp", "payload"}
        assert (old.got[1]["sender"], old.got[1]["payload"]) == (node.peer_id, {"n": 1})
        assert old.got[2]["payload"] == 2
        assert node.get_stats()["http_sent"] == 6
    async with Node(identity(1), None) as node:
        node.add_peer("old", url)
        with pytest.raises(errors.LinkLost):
            await node.send("old", "note")
        assert await node.send_message("old", "note", {}) is False


async def test_a_v1_2_service_may_answer_with_null():
    class Silent(OldService):
        """As an endpoint of FastAPI without `return`."""

        async def take(self, data):
            await super().take(data)
            return 200, None

    async with serving(Silent()) as url, Node(identity(1), None) as node:
        node.add_peer("old", url)
        assert await node.send("old", "note")
        assert await node.request("old", "ask") is None


async def test_a_node_behind_a_url_gets_a_link():
    async with Node(identity(2)) as other, serving(other.asgi_app()) as url, Node(identity(1), None) as node:
        other.on("whoami", lambda message: [message.sender, message.verified])
        node.add_peer(other.peer_id, url)
        assert node.peers[other.peer_id] == url
        asked = [node.request(other.peer_id, "whoami") for _ in range(10)]
        assert await asyncio.gather(*asked) == [[node.peer_id, True]] * 10
        assert node.get_stats()["dialled"] == 1
        assert node.get_stats()["http_sent"] == 1, "the question what it speaks"
        assert node.peers[other.peer_id] == other.addresses[0]


async def test_a_node_that_listens_everywhere_is_dialled_where_its_url_leads(monkeypatch):
    dialled = []

    async def dial(self, core, peer_id, addresses):
        dialled.extend(addresses)

    monkeypatch.setattr(HttpPeers, "_dial", dial)
    listen = ["tcp://0.0.0.0:0", "tcp://127.0.0.1:0"]
    async with Node(identity(2), listen) as other, serving(other.asgi_app()) as url, Node(identity(1), None) as node:
        node.add_peer(other.peer_id, url.replace("127.0.0.1", "localhost"))
        await node.send(other.peer_id, "note")
        assert dialled == [other.addresses[0].replace("0.0.0.0", "localhost"), other.addresses[1]]


async def test_a_node_that_takes_no_links_is_spoken_to_by_http():
    async with Node(identity(2), None) as other, serving(other.asgi_app()) as url, Node(identity(1), None) as node:
        other.on("whoami", lambda message: [message.sender, message.verified])
        node.add_peer(other.peer_id, url)
        assert await node.request(other.peer_id, "whoami") == [node.peer_id, False]


@pytest.mark.slow
async def test_where_links_come_to_nothing_messages_go_by_http_soon():
    with socket.create_server(("127.0.0.1", 0)) as silent:  # as behind a firewall
        async with Node(identity(2), None) as other, serving(other.asgi_app()) as url, Node(identity(1), None) as node:
            other._connector.addresses[:] = [f"tcp://127.0.0.1:{silent.getsockname()[1]}"]
            other.on("whoami", lambda message: [message.sender, message.verified])
            node.add_peer(other.peer_id, url)
            assert await node.request(other.peer_id, "whoami", timeout=8) == [node.peer_id, False]


async def test_a_url_leads_to_whoever_is_there_now():
    there = []

    async def front(scope, receive, send):
        await there[-1](scope, receive, send)

    async with serving(front) as url, Node(identity(1), None) as node:
        peer_id = identity(2).peer_id
        node.add_peer(peer_id, url)
        for _ in range(3):  # each time at another port
            got = []
            async with Node(identity(2)) as other:
                other.on("note", lambda message, got=got: got.append((message.payload, message.verified)))
                there.append(other.asgi_app())
                assert all(await asyncio.gather(*(node.send(peer_id, "note", number) for number in range(20))))
                assert got == [(number, True) for number in range(20)], "over a link, in order"
                assert node.peers[peer_id] == other.addresses[0]
                assert node.speaks_links(peer_id)
        there.append(OldService())
        assert await node.send(peer_id, "note", 1)
        assert await node.request(peer_id, "ask", 2) == {"status": "received"}
        assert not node.speaks_links(peer_id)
        assert [message["type"] for message in there[-1].got] == ["capability_query", "note", "ask"]
        async with Node(identity(2)) as other:
            there.append(other.asgi_app())
            node.add_peer(peer_id, url)
            assert await node.send(peer_id, "capability_query") is True, "no handler over the link, but it is there"
            assert node.speaks_links(peer_id)


async def test_a_peer_that_had_a_link_is_waited_for():
    async with Node(identity(1), None, give_up_after=10) as node:
        async with Node(identity(2)) as other, serving(other.asgi_app(), free_port()) as url:
            node.add_peer(other.peer_id, url)
            assert await node.send(other.peer_id, "note")
        with pytest.raises(TimeoutError):
            await node.request(other.peer_id, "note", timeout=0.05)
        waiting = [asyncio.ensure_future(node.send(other.peer_id, "note", number)) for number in range(10)]
        failed = node.get_stats()["http_failed"]
        await until(lambda: node.get_stats()["http_failed"] > failed + 1)
        got = []
        async with Node(identity(2)) as other, serving(other.asgi_app(), int(url.rpartition(":")[2])):
            other.on("note", lambda message: got.append(message.payload))
            assert all(await asyncio.gather(*waiting))
            assert got == list(range(10))
    async with Node(identity(1), None, give_up_after=0.1) as node:
        async with Node(identity(2)) as other, serving(other.asgi_app()) as url:
            node.add_peer(other.peer_id, url)
            assert await node.send(other.peer_id, "note")
        with pytest.raises(errors.LinkLost):
            await node.send(other.peer_id, "note")


async def test_what_v1_2_peers_post_goes_to_the_handlers():
    async with Node(identity(1)) as node:
        got = []
        node.on("note", got.append)

        @node.on("double")
        async def double(message):
            await asyncio.sleep(0)
            return 2 * message.payload

        @node.on("broken")
        def broken(message):
            raise LookupError("no")

        transport = httpx.ASGITransport(app=node.asgi_app())
        async with httpx.AsyncClient(transport=transport, base_url="http://node") as client:

            async def post(**message):
                answer = await client.post("/message", json=message)
                return answer.status_code, answer.json()

            assert await post(type="note", sender="old", payload=1) == (200, {"status": "received"})
            assert await post(msg_type="note", text="no envelope") == (200, {"status": "received"})
            assert await post(type="double", sender="old", payload=21) == (200, {"status": "received", "reply": 42})
            assert (await post(type="broken", payload=1))[0] == 500
            assert (await post(type="unknown"))[0] == 404
            assert (await client.post("/message", content=b"{")).status_code == 400
            assert (await client.post("/message", json=[1])).status_code == 400
            assert (await client.get("/message")).status_code == 404
        assert [(message.sender, message.payload) for message in got] == [
            ("old", 1),
            ("", {"msg_type": "note", "text": "no envelope"}),
        ]
        await until(lambda: node.get_stats()["handlers_failed"] == 1)
