"""A node and v1.2's message formats: what it posts to the two servers, and what it takes from v1.2 senders."""

import asyncio
import base64
import json

import httpx
import pytest
from node_pairs import identity, serving
from v12_servers import SERVERS, V12Server, v12_server
from waiting import until

from benchmarks.servers import free_port
from peercore import Node
from peercore.asgi import MessageApplication
from peercore.node import chunks, errors, http_peers
from peercore.services.persistent_offline_queue import PersistentOfflineQueue

PAYLOADS = [{"n": 1}, None, [1], "text", {"value": 1}]
AS_OBJECTS = [{"n": 1}, {}, {"value": [1]}, {"value": "text"}, {"value": 1}]


@pytest.fixture
async def node():
    async with Node(identity(1), None) as started:
        yield started


@pytest.mark.parametrize("kind", SERVERS)
async def test_both_servers_accept_any_payload_as_an_object(node, kind):
    async with v12_server(kind) as old:
        node.add_peer("old", old.url)
        assert all([await node.send("old", "note", payload) for payload in PAYLOADS])
        assert (await node.request("old", "ping"))["status"] == "received"
    assert [(each["sender_id"], each["payload"]) for each in old.got] == [(node.peer_id, each) for each in AS_OBJECTS]
    assert old.requests == 1 + len(PAYLOADS) + 1


async def test_a_server_that_was_down_at_first_gets_an_object_too(node):
    async with v12_server("api", free_port()) as old:
        node.add_peer("old", old.url)
    with pytest.raises(errors.LinkLost):
        await node.send("old", "note")
    async with serving(old, int(old.url.rpartition(":")[2])):
        assert await node.send("old", "note", 1)
    assert [each["payload"] for each in old.got] == [{"value": 1}]


@pytest.mark.parametrize(("kind", "status"), [("api", 500), ("peer", 400)])
async def test_a_final_refusal_is_reported_with_status_and_reason_and_not_repeated(node, kind, status, caplog):
    async with v12_server(kind, burst=100) as old:
        node.add_peer("old", old.url)
        assert await asyncio.gather(*(node.send("old", "broken", {}) for _ in range(8))) == [False] * 8
        with pytest.raises(errors.RequestFailed, match=rf"status {status}: .*Handler error: no such\\nthing$"):
            await node.request("old", "broken", {})
        assert await node.send("old", "note", {}), "refusals open no circuit breaker"
    assert old.requests == 1 + 8 + 1 + 1
    assert f"'broken' with status {status}" in caplog.text


@pytest.mark.parametrize(
    ("kind", "bursts"),
    [
        ("api", {"burst": 2}),
        *(
            pytest.param(*each, marks=pytest.mark.slow)
            for each in [("peer", {"burst": 2}), ("api", {"address_burst": 2})]
        ),
    ],
)
async def test_a_message_over_the_rate_is_sent_again_with_a_new_nonce(node, kind, bursts):
    async with v12_server(kind, **bursts) as old:
        node.add_peer("old", old.url)
        assert await node.send_many("old", "note", [{"n": 1}, {"n": 2}])
    assert [each["payload"]["n"] for each in old.got] == [1, 2]


class Refusing(MessageApplication):
    def __init__(self, status):
        super().__init__()
        self.status, self.got = status, []

    async def take(self, data):
        self.got += [data] * (data["type"] == "note")
        return self.status, {"detail": "busy"}


@pytest.mark.parametrize(("status", "attempts"), [(429, 3), (503, 3), (302, 1), (401, 1), (500, 1)])
async def test_retries_are_few_and_only_for_temporary_refusals(node, status, attempts, monkeypatch):
    monkeypatch.setattr(http_peers, "_RETRY_DELAYS_S", (0, 0))
    async with serving(old := Refusing(status)) as url:
        node.add_peer("old", url)
        with pytest.raises(errors.RequestFailed, match=f"status {status}: busy"):
            await node.request("old", "note", {})
    assert len(old.got) == len({each["nonce"] for each in old.got}) == attempts


async def test_a_node_with_a_queue_keeps_what_is_refused_for_now(tmp_path):
    queue = PersistentOfflineQueue(str(tmp_path / "queue.db"))
    async with serving(old := Refusing(429)) as url, Node(identity(1), None, queue_policy="spill", queue=queue) as node:
        node.add_peer("old", url)
        assert await node.send("old", "note", {}) is False
        assert node._spill.has_backlog("old")
        await until(lambda: len(old.got) > 1)
    await queue.close()


async def test_nodes_exchange_any_payload_and_type_unchanged(node):
    async with Node(identity(2), None) as other, serving(other.asgi_app()) as url:
        other.on("chunk", lambda message: [message.payload])
        other.on("bytes", lambda message: b"no JSON")
        node.add_peer("any name", url)
        for payload in (*PAYLOADS, {"encrypted": True, "data": "", "nonce": ""}):
            assert await node.request("any name", "chunk", payload) == [payload]
        for message_type, reason in (("unknown", "404: .*no handler"), ("bytes", "500: .*TypeError")):
            with pytest.raises(errors.RequestFailed, match=reason):
                await node.request("any name", message_type)


async def test_a_node_in_the_place_of_a_server_unwraps_payloads(node):
    there = [V12Server("api")]

    async def front(scope, receive, send):
        await there[-1](scope, receive, send)

    async with Node(identity(2), None) as other, serving(front) as url:
        other.on("echo", lambda message: [message.payload])
        node.add_peer("old", url)
        assert await node.send("old", "note")
        there.append(other.asgi_app())
        assert [await node.request("old", "echo", payload) for payload in PAYLOADS] == [[each] for each in PAYLOADS]


class Sender:
    """Posts to a node as v1.2 services do. `got` has sender and payload of what the handler of "note" was given."""

    def __init__(self, node, **limits):
        self.got = []
        node.on("note", lambda message: self.got.append((message.sender, message.payload)))
        self._transport = httpx.ASGITransport(app=node.asgi_app(**limits))

    async def post(self, message):
        async with httpx.AsyncClient(transport=self._transport, base_url="http://node") as client:
            response = await client.post("/message", json=message)
        return response.status_code, response.json().get("detail") or response.json()["status"]

    async def chunk(self, index, total, data, sender="old", **fields):
        payload = {"chunk_id": "c", "chunk_index": index, "total_chunks": total, "data": data}
        return await self.post(v12("chunk", {**payload, "original_msg_type": "note", **fields}, sender_id=sender))


RECEIVED = (200, "received")


def v12(message_type, payload, **fields):
    return {"version": "0.3", "msg_type": message_type, "sender_id": "old", "payload": payload, **fields}


def encoded(payload):
    return base64.b64encode(json.dumps(payload).encode()).decode()


@pytest.mark.parametrize(
    "message",
    [
        v12("note", {"n": 1}),
        v12("note", {"n": 1}, version="1.0", signature="c2ln", type="other"),
        {"from": "old", "type": "note", "payload": {"n": 1}},
        {"sender": "old", "type": "note", "timestamp": "2026-01-02T03:04:05+00:00", "payload": {"n": 1}},
    ],
)
async def test_every_form_arrives_with_its_sender(node, message):
    sender = Sender(node)
    assert await sender.post(message) == RECEIVED
    assert sender.got == [("old", {"n": 1})]


async def test_a_ping_needs_no_handler(node):
    assert await Sender(node).post(v12("ping", {})) == RECEIVED


@pytest.mark.parametrize(
    "message",
    [
        v12("note", {"_encrypted_payload": "x"}),
        v12("note", {"_e2e_encrypted": True, "data": "x"}),
        v12("note", {"encrypted": True, "data": "x", "nonce": "y"}),
        v12("note", {}, encrypted_payload="x:y"),
        v12(
            "chunk",
            {"chunk_id": "c", "chunk_index": 0, "total_chunks": 1, "original_msg_type": "note"}
            | {"data": encoded({"_encrypted_payload": "x"})},
        ),
    ],
)
async def test_encrypted_messages_are_refused(node, message):
    sender = Sender(node)
    status, reason = await sender.post(message)
    assert (status, reason.partition(":")[0], sender.got) == (400, "Decryption failed", [])


async def test_chunks_are_reassembled_in_any_order_for_each_sender(node):
    sender, texts = Sender(node), {name: encoded({"by": name * 3}) for name in "ab"}
    for index in (2, 0, 0, 1):
        assert sender.got == []
        for name, text in texts.items():
            assert await sender.chunk(index, 3, text[7 * index : 7 * index + 7], name) == RECEIVED
    assert sender.got == [("a", {"by": "aaa"}), ("b", {"by": "bbb"})]


@pytest.mark.parametrize(
    ("chunk", "fields", "reason"),
    [
        ((2, 2, ""), {}, "chunk_index 2 is not"),
        ((1, 3, ""), {}, "total_chunks or original_msg_type differs"),
        ((1, 2, "e30="), {}, "not slices of one base64 text"),
        ((1, 2, ""), {"chunk_id": None}, "needs chunk_id of type str"),
    ],
)
async def test_a_bad_chunk_is_refused_with_the_cause(node, chunk, fields, reason):
    sender = Sender(node)
    await sender.chunk(0, 2, "e30=")
    status, detail = await sender.chunk(*chunk, **fields)
    assert (status, reason in detail, sender.got) == (400, True, [])


async def test_incomplete_messages_are_bounded_and_expire(node, monkeypatch):
    sender = Sender(node, max_body_bytes=2000)
    assert [(await sender.chunk(index, 10**9, "A" * 1000))[0] for index in range(3)] == [200, 200, 413]
    statuses = [(await sender.chunk(0, 2, "", chunk_id=str(number)))[0] for number in range(20)]
    assert statuses == [200] * 14 + [429] * 6
    later = chunks.clock.monotonic() + 301
    monkeypatch.setattr(chunks, "clock", type("Clock", (), {"monotonic": lambda: later}))
    assert await sender.chunk(0, 1, encoded({})) == RECEIVED
    assert sender.got == [("old", {})]
