"""Messages of strangers: whatever they hold, and however many come, a node goes on."""

from __future__ import annotations

import asyncio
import json
from collections import OrderedDict
from pathlib import Path
from typing import Any

import pytest
from hop_nodes import collector, forwarded
from waiting import until

from peercore.services.multi_hop_router import MultiHopRouter

pytestmark = pytest.mark.usefixtures("hop_fast_path")

SURROGATE = json.loads(r'"\ud800"')


async def test_confirmations_of_ids_that_are_no_text_leave_nothing_behind() -> None:
    router = MultiHopRouter("d", max_queue_size=2)
    collector(router)
    for number in range(3):
        payload = {"type": "multi_hop_confirmation", "message_id": SURROGATE}
        message = {**forwarded(f"{number:016x}~0"), "payload": payload}
        assert await router.handle_incoming_message("a", message)
    assert await router._receive_one("a", forwarded("f" * 16 + "~0")) == "local"


async def test_names_that_are_no_text_are_those_of_nobody() -> None:
    class Own(MultiHopRouter):
        def get_route(self, destination: str) -> Any:
            return super().get_route(destination)

    router = Own("b", learn_routes=30)
    advertisement = {"type": "route_advertisement", "sender": SURROGATE, "payload": {}}
    assert await router.handle_incoming_message("a", advertisement) is False
    assert await router.handle_incoming_message("a", forwarded(to=SURROGATE)) is False
    assert await router.send_message(SURROGATE, {}) is None


async def test_no_more_handlers_run_than_messages_may_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("peercore.multi_hop.receiver._HANDLER_GRACE_S", 0.01)
    router, free, got = MultiHopRouter("d", max_queue_size=2), asyncio.Event(), []

    async def take(payload: Any) -> None:
        await free.wait()
        got.append(payload)

    router.register_handler("default", take)
    receiver = router._receiver(over_link=False)
    messages = [forwarded(f"m{number}") for number in range(4)]
    assert await receiver.receive(messages) == ["local", "local", "queue_full", "queue_full"]
    free.set()
    await until(lambda: len(got) == 2)
    assert await receiver.receive(messages) == ["duplicate", "duplicate", "local", "local"]
    assert len(got) == 4


async def test_a_handler_frees_its_place_however_it_ends(caplog):
    router, got = MultiHopRouter("d", max_queue_size=1), []

    async def fail(payload):
        await asyncio.sleep(0)
        raise KeyError("late")

    async def receive(message_id, handler):
        router.register_handler("default", handler)
        return await router.handle_incoming_message("a", forwarded(message_id))

    assert await receive("raises", lambda payload: 1 / 0)
    assert await receive("raises later", fail)
    assert [(each.message_id, each.exc_info[0]) for each in caplog.records] == [
        ("raises", ZeroDivisionError),
        ("raises later", KeyError),
    ]
    closed = receive("closed", lambda payload: asyncio.sleep(0))
    closed.send(None)
    closed.close()
    waiting = asyncio.create_task(receive("cancelled", lambda payload: asyncio.get_running_loop().create_future()))
    await asyncio.sleep(0)
    assert await receive("last", got.append)
    assert got == []
    waiting.cancel()
    with pytest.raises(asyncio.CancelledError):
        await waiting
    assert await receive("last", got.append)
    assert await receive("last", got.append)
    assert got == [{"n": 1}]
    stats = router.get_stats()
    counted = "messages_delivered", "dropped_handler_error", "dropped_queue_full", "dropped_duplicate"
    assert [stats[each] for each in counted] == [1, 4, 1, 1]


def nested(depth: int) -> Any:
    return {"a": nested(depth - 1)} if depth else {}


async def test_what_is_taken_can_be_read_again_however_deep(tmp_path: Path) -> None:
    path = str(tmp_path / "hops.json")
    router = MultiHopRouter("b", path)
    router.add_route("d", "d", 1, [], True)
    for depth, taken in ((499, True), (500, False), (900, False)):
        assert await router.handle_incoming_message("a", {**forwarded(f"m{depth}"), "payload": nested(depth)}) is taken
    assert await router.send_message("d", nested(499))
    assert (await router.send_message_ex("d", nested(499))).message_id
    for send in (router.send_message, router.send_message_ex):
        with pytest.raises(ValueError, match="nested deeper than 500"):
            await send("d", nested(500))
    await router.stop()

    def held(frames: int) -> int:
        return held(frames - 1) if frames else len(MultiHopRouter("b", path)._message_queue)

    assert held(300) == 3


@pytest.mark.parametrize("characters", [10, 100_000])
@pytest.mark.parametrize("kind", [dict, OrderedDict])
async def test_what_waits_is_a_copy_of_what_came(kind: type[dict[str, Any]], characters: int) -> None:
    router = MultiHopRouter("b")
    router.add_route("d", "c", 1, ["c"])
    for letter in "xy":
        message = json.loads(json.dumps(forwarded(letter * 20, path=["a", letter * 30, "é"])))
        assert await router.handle_incoming_message("a", {**message, "payload": kind(text=letter * characters)})
    assert [(each.message_id, each.path, each.payload) for each in router._message_queue.values()] == [
        (letter * 20, ["a", letter * 30, "é", "b"], {"text": letter * characters}) for letter in "xy"
    ]


async def test_a_payload_that_changes_its_message_while_it_is_written_harms_nothing() -> None:
    router = MultiHopRouter("b")
    router.add_route("d", "c", 1, ["c"])

    class Fickle(dict[str, Any]):
        def items(self) -> Any:
            message.clear()
            return super().items()

    message = {**json.loads(json.dumps(forwarded())), "payload": Fickle(n=1)}
    assert await router.handle_incoming_message("a", message) is False
    assert (router.get_stats()["queue_size"], router.get_stats()["dropped_malformed"]) == (0, 1)
