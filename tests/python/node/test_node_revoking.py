"""`remove_peer` of a peer that the node's `allow` function has begun to refuse."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
from node_pairs import identity
from waiting import until

from peercore import Node
from peercore.node.errors import LinkLost


class Hub(Node):
    def __init__(self) -> None:
        super().__init__(identity(1), allow=self.allows)
        self.refused: set[str] = set()

    def allows(self, peer_id: str) -> bool:
        return peer_id not in self.refused

    def revoke(self, peer_id: str) -> None:
        self.refused.add(peer_id)
        self.remove_peer(peer_id)


@asynccontextmanager
async def guest_of(hub: Hub, number: int = 2) -> AsyncIterator[Node]:
    async with Node(identity(number), None, give_up_after=0.1) as guest:
        await guest.dial(hub.addresses[0])
        await until(lambda: guest.peer_id in hub.links)
        yield guest


async def test_only_a_refused_peer_loses_its_link() -> None:
    changes: list[bool] = []
    hub = Hub()
    hub.on_link(lambda _, up: changes.append(up))
    async with hub, guest_of(hub) as guest:
        hub.remove_peer(guest.peer_id)
        assert await hub.send(guest.peer_id, "note")
        waiting = hub.post(guest.peer_id, "note", "secret")
        hub.revoke(guest.peer_id)
        assert not hub.links
        assert not hub.peers
        with pytest.raises(LinkLost, match="not allowed"):
            await waiting
        await until(lambda: changes == [True, False] and not guest.links)


async def test_on_link_may_revoke_before_the_first_message() -> None:
    got: list[Any] = []
    async with Hub() as hub:
        hub.on("note", got.append)
        hub.on_link(lambda peer_id, _: hub.revoke(peer_id))
        for number in range(2, 8):  # if the hub leads, the message comes with the guest's hello
            async with Node(identity(number), None, give_up_after=0.05) as guest:
                guest.add_peer(hub.peer_id, hub.addresses[0])
                with pytest.raises(LinkLost):
                    await guest.send(hub.peer_id, "note")
    assert not got


async def test_a_handler_may_revoke_its_sender() -> None:
    async with Hub() as hub, guest_of(hub) as guest:
        hub.on("note", lambda message: hub.revoke(message.sender))
        with pytest.raises(LinkLost):
            await guest.request(hub.peer_id, "note")
        assert hub.get_stats()["handlers_failed"] == 0


async def test_allow_itself_may_remove_the_peer(caplog: pytest.LogCaptureFixture) -> None:
    class Removing(Hub):
        def allows(self, peer_id: str) -> bool:
            if peer_id in self.refused:
                self.remove_peer(peer_id)
            return super().allows(peer_id)

    async with Removing() as hub, guest_of(hub) as guest:
        hub.refused.add(guest.peer_id)
        await asyncio.gather(guest.dial(hub.addresses[0]), return_exceptions=True)
        await until(lambda: not hub.links)
    assert "`allow` failed" not in caplog.text


async def test_the_rest_of_a_batch_loses_only_the_revoked_peers_messages() -> None:
    got: list[int] = []
    async with Hub() as hub, guest_of(hub) as guest, guest_of(hub, 3) as other:
        for number, sender in enumerate([guest, other, guest, other]):
            await sender.send(hub.peer_id, "note", number)  # they wait for the handler, which gets them as one batch

        @hub.on("note")
        def note(message: Any) -> None:
            got.append(message.payload)
            hub.revoke(guest.peer_id)

        await until(lambda: 3 in got)
    assert got == [0, 1, 3]


async def test_messages_that_wait_for_a_handler_are_dropped() -> None:
    got: list[str] = []
    async with Hub() as hub, guest_of(hub) as guest, guest_of(hub, 3) as other:
        for sender in (guest, other):
            await sender.send(hub.peer_id, "note")
        hub.revoke(guest.peer_id)
        hub.on("note", lambda message: got.append(message.sender))
        await until(lambda: other.peer_id in got)
    assert got == [other.peer_id]
