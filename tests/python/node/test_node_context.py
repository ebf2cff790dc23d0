"""Handlers run in a copy of the context in which their node was started, whichever way their message comes."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from contextvars import ContextVar

import aiohttp
import pytest
from node_pairs import identity, pair, serving
from onion_nodes import network
from waiting import until

from peercore import Node

pytestmark = pytest.mark.integration

user = ContextVar("user", default="nobody")


def plain(message):
    before = user.get()
    user.set(message.payload)
    return before


async def waiting(message):
    before = plain(message)
    await asyncio.sleep(0)
    return before if user.get() == message.payload else "changed meanwhile"


def decorated(message):
    """As a decorator that sets something for the coroutine that it returns."""
    before = plain(message)

    async def inner():
        return before if user.get() == message.payload else "not passed on"

    return inner()


@pytest.mark.parametrize("handler", [plain, waiting, decorated])
@pytest.mark.parametrize("way", ["link", "http", "onion", "circuit"])
async def test_each_call_sees_the_context_of_the_start_alone(way, handler):
    async with contextlib.AsyncExitStack() as stack:
        user.set("first on this loop")
        await stack.enter_async_context(Node(identity(9)))
        user.set("service")
        alice, bob, *_ = await stack.enter_async_context(network(4))
        user.set("caller")
        bob.on("who", handler)
        alice.add_peer(bob.peer_id, bob.addresses[0])
        if way == "http":
            url = await stack.enter_async_context(serving(bob.asgi_app()))
            session = await stack.enter_async_context(aiohttp.ClientSession(url))
        if way == "circuit":
            circuit = await stack.enter_async_context(alice.onion.open_circuit(bob.peer_id, hops=1))

        async def ask(name):
            if way == "http":
                async with session.post("/message", json={"type": "who", "sender": "old", "payload": name}) as got:
                    return (await got.json())["reply"]
            if way == "onion":
                return await alice.onion.request(bob.peer_id, "who", name, hops=1)
            return await (circuit.request("who", name) if way == "circuit" else alice.request(bob.peer_id, "who", name))

        assert [*await asyncio.gather(ask("ann"), ask("ben")), await ask("cy")] == ["service"] * 3
        assert user.get() == "caller"


async def test_a_handler_of_batches_has_the_context_of_the_latest_start():
    seen = []
    async with pair() as (left, right):
        right.on("note", lambda messages: seen.append(plain(messages[0])), together=True)
        await right.stop()
        user.set("second life")
        await right.start()
        left.add_peer(right.peer_id, right.addresses[0])
        for name in ("ann", "ben"):
            await left.send(right.peer_id, "note", name)
        await until(lambda: len(seen) == 2)
    assert seen == ["second life"] * 2


async def test_what_the_loop_logs_has_nothing_of_the_first_caller(monkeypatch):
    seen = []
    monkeypatch.setattr(logging.getLogger("peercore.node"), "filters", [lambda _: seen.append(user.get())])
    user.set("first on this loop")
    async with Node(identity(9)):
        user.set("service")
        async with pair() as (left, right):
            right._handlers.end_grace_period()
            await left.send(right.peer_id, "has no handler")
    assert seen == ["nobody"]
