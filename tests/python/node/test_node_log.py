"""What a node writes into the log when a handler fails."""

from __future__ import annotations

import httpx
import pytest
from node_pairs import pair
from onion_nodes import network

from peercore.node import errors, handlers


async def test_payloads_stay_out_of_it_whichever_way_they_came(caplog):
    async with network(5) as nodes:
        here, there = nodes[0], nodes[-1]
        seen = []

        @there.on("fail")
        def fail(message):
            seen.append(repr(message))
            raise ValueError("no")

        here.add_peer(there.peer_id, there.addresses[0])
        for request in (here.request, here.onion.request):
            with pytest.raises(errors.RequestFailed):
                await request(there.peer_id, "fail", "the secret")
        transport = httpx.ASGITransport(app=there.asgi_app())
        async with httpx.AsyncClient(transport=transport, base_url="http://node") as client:
            answer = await client.post("/message", json={"type": "fail", "sender": "old", "payload": "the secret"})
        assert answer.status_code == 500
    logged = [record.getMessage() for record in caplog.records if record.name == "peercore.node"]
    assert logged == [f"The handler of {message} failed" for message in seen]
    assert len(seen) == 3
    assert "secret" not in caplog.text + str(seen)


async def test_a_type_without_a_handler_is_named_once(caplog, monkeypatch):
    monkeypatch.setattr(handlers, "_GRACE_PERIOD_S", 0)
    async with pair() as (left, right):
        right.on("order", print)
        for _ in range(3):
            assert await left.send(right.peer_id, "ordre"), "it has arrived"
        for number in range(200):
            assert await left.send(right.peer_id, f"another {number}")
        assert right.get_stats()["messages_unhandled"] == 203
    logged = [record.getMessage() for record in caplog.records if record.name == "peercore.node"]
    assert logged[0] == f"There is no handler for <Message 'ordre' from {left.peer_id}: NoneType>"
    assert len(logged) == len(set(logged)) == 100, "strangers may invent any number"
