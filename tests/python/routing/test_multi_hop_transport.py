"""Messages to a next hop over HTTP, and what its answers mean."""

from __future__ import annotations

import asyncio
import json
from types import SimpleNamespace
from typing import Any

import pytest
import virtual_time
from hop_nodes import forwarded

from peercore.base.failures import unsent
from peercore.multi_hop.options import HopOptions
from peercore.multi_hop.transport import Endpoints, HopTransport
from peercore.services.multi_hop_router import MultiHopRouter

MESSAGES = [json.dumps(forwarded(f"m{number}")).encode() for number in range(5)]


class Hop:
    """Stands in for the connection pool of a transport, and answers as the hop does."""

    def __init__(self, *, native: bool = True, longest: int = 2**20) -> None:
        self.native = native
        self.longest = longest
        self.got: list[str] = []
        self.peers: set[str] = set()
        self.fails_after = 100

    def register_peer(self, peer_id: str, *_: Any, **__: Any) -> None:
        self.peers.add(peer_id)

    async def request_full(self, _peer_id: str, _method: str, _path: str, *, data: bytes, **_: Any) -> Any:
        if len(self.got) >= self.fails_after:
            raise ConnectionError
        if len(data) > self.longest:
            return SimpleNamespace(status=413, content=b'{"detail": "Message too large"}')
        said = json.loads(data)
        if not self.native:
            self.got += [said["message_id"]] if "forward" in said else []
            return SimpleNamespace(status=200, content=b'{"status": "received"}')
        taken = [message["message_id"] for message in said.get("bundle", [said])]
        self.got += taken
        results = {"results": ["queued"] * len(taken), "together": 64}
        return SimpleNamespace(status=200, content=json.dumps(results).encode())


def transport_to(hop: Hop, **options: Any) -> HopTransport:
    transport = HopTransport(Endpoints(HopOptions(**{"resolver": lambda _: "http://hop", **options}).resolved()))
    transport._pool = hop  # type: ignore[assignment]
    return transport


@pytest.mark.parametrize(
    ("hop", "answer"),
    [(Hop(native=False), "accepted"), (Hop(longest=len(MESSAGES[0]) * 2), "accepted_ex")],
    ids=["a v1.2 node", "a short limit"],
)
async def test_what_a_hop_does_not_take_together_goes_one_by_one(hop: Hop, answer: str) -> None:
    assert await transport_to(hop).send("b", MESSAGES) == [answer] * 5
    assert hop.got == [f"m{number}" for number in range(5)]


async def test_a_hop_that_is_lost_meanwhile_is_not_asked_for_the_rest() -> None:
    hop = Hop(native=False)
    hop.fails_after = 2
    assert await transport_to(hop).send("b", MESSAGES) == ["accepted"] * 2 + ["error"] + ["unreachable"] * 2


async def test_hops_that_have_one_url_share_its_connections() -> None:
    hop = Hop()
    transport = transport_to(hop, resolver=None, endpoint="http://all")
    for number in range(100):
        await transport.send(f"invented{number}", MESSAGES[:1])
    assert hop.peers == {"http://all"}


def test_a_method_that_is_patched_in_the_class_is_used(monkeypatch: pytest.MonkeyPatch) -> None:
    sent = []

    async def send(router: MultiHopRouter, peer_id: str, message: Any) -> bool:
        sent.append((router.entity_id, peer_id))
        return True

    async def main() -> None:
        router = MultiHopRouter("a")
        router.add_route("d", "b", 1, [])
        await router.send_message("d", {})
        await asyncio.sleep(0.01)

    monkeypatch.setattr(MultiHopRouter, "_send_to_peer", send)
    asyncio.run(main())
    assert sent == [("a", "b")]


async def test_a_failed_connection_is_not_blamed_on_the_message() -> None:
    class Down(Hop):
        async def request_full(self, *_: Any, **__: Any) -> Any:
            raise unsent.mark(ConnectionError(), unsent.Unsent.UNREACHABLE)

    assert await transport_to(Down()).send("b", MESSAGES[:1]) == ["unreachable"]


@pytest.mark.parametrize("how", ["http", "false", "exception"])
def test_messages_that_always_fail_do_not_block_the_others(how: str) -> None:
    got: list[int] = []

    def accepts(message: dict[str, Any]) -> bool:
        number = message["payload"]["n"]
        if number >= 2:
            got.append(number)
        elif how != "false":
            raise TimeoutError
        return number >= 2

    class Picky(Hop):
        async def request_full(self, *_: Any, data: bytes, **__: Any) -> Any:
            accepts(json.loads(data))
            return SimpleNamespace(status=200, content=b"{}")

        async def stop(self) -> None:
            pass

    class Custom(MultiHopRouter):
        async def _send_to_peer(self, peer_id: str, message: dict[str, Any]) -> bool:
            return accepts(message)

    async def main(clock: Any) -> None:
        kind = MultiHopRouter if how == "http" else Custom
        async with kind("a", clock=clock) as router:
            router._sender.transport = transport_to(Picky())
            router.add_route("b", "b", 1, ["b"], is_direct=True)
            for number in range(5):
                await router.send_message("b", {"n": number})
            await asyncio.sleep(70)
            assert (got, router.get_stats()["queue_size"]) == ([2, 3, 4], 2)

    virtual_time.run(main)
