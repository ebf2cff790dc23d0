"""The multi-hop router beyond v1.2: confirmations, outages, lasting queues, signatures, traces."""

from __future__ import annotations

import asyncio
import gc
import sqlite3
import weakref
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import virtual_time
from hop_nodes import Nodes, collector, forwarded
from hypothesis import given, settings
from hypothesis import strategies as st

from peercore.identity import Identity
from peercore.multi_hop.options import HopOptions
from peercore.multi_hop.transport import Endpoints, HopTransport
from peercore.services.multi_hop_router import MultiHopRouter, get_multi_hop_router, init_multi_hop_router
from peercore.services.persistent_offline_queue import PersistentOfflineQueue

pytestmark = pytest.mark.usefixtures("hop_fast_path")


def in_virtual_time(scenario: Any) -> None:
    async def main(clock: Any) -> None:
        async with Nodes(clock) as nodes:
            await scenario(nodes)

    virtual_time.run(main)


def test_a_message_crosses_several_hops_and_is_confirmed() -> None:
    async def scenario(nodes: Nodes) -> None:
        a, *_, e = await nodes.line(*"abcde")
        got = collector(e, "note")
        outcome = await a.send_message_ex("e", {"type": "note", "text": "grüße"})
        assert await asyncio.wait_for(outcome.confirmation, 5) is True
        assert got == [{"type": "note", "text": "grüße"}]
        assert [router.get_stats()["queue_size"] for router in nodes.routers.values()] == [0] * 5

    in_virtual_time(scenario)


@pytest.mark.parametrize(
    ("options", "outage_s", "confirmed"),
    [
        ({}, 20, True),
        ({}, 3000, True),
        ({}, 3601, False),
        ({"max_retries": 3}, 20, False),
        ({"compat": "v1.2"}, 20, False),
    ],
)
def test_a_confirmed_message_waits_for_its_next_hop_until_it_expires(
    options: dict[str, Any], outage_s: int, confirmed: bool
) -> None:
    async def scenario(nodes: Nodes) -> None:
        a, _, c = await nodes.line(*"abc", **options)
        got = collector(c)
        nodes.wires["a"].away.add("b")
        outcome = await a.send_message_ex("c", {})
        await asyncio.sleep(outage_s)
        nodes.wires["a"].away.clear()
        assert await outcome.confirmation is confirmed
        assert got == ([{}] if confirmed else [])

    in_virtual_time(scenario)


@pytest.mark.parametrize(("sender", "away"), [("a", "b"), ("b", "c")])
def test_an_accepted_message_survives_an_outage_of_any_hop(sender: str, away: str) -> None:
    async def scenario(nodes: Nodes) -> None:
        a, _, c = await nodes.line(*"abc")
        got = collector(c)
        nodes.wires[sender].away.add(away)
        assert await a.send_message("c", {})
        await asyncio.sleep(3000)
        nodes.wires[sender].away.clear()
        await asyncio.sleep(61)
        assert got == [{}]

    in_virtual_time(scenario)


def test_an_outage_uses_up_none_of_the_three_unconfirmed_sends() -> None:
    async def scenario(nodes: Nodes) -> None:
        a, *_ = await nodes.line(*"abc")
        nodes.wires["a"].away.add("b")
        nodes.wires["b"].away.add("c")
        confirmation = (await a.send_message_ex("c", {})).confirmation
        await asyncio.sleep(200)
        nodes.wires["a"].away.clear()
        nodes.wires["a"].sent.clear()
        assert (await confirmation, confirmation.reason) == (False, "unconfirmed")
        assert len(nodes.wires["a"].sent) == 3

    in_virtual_time(scenario)


def test_what_is_not_taken_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario(nodes: Nodes) -> None:
        a, _ = await nodes.line("a", "b")
        assert await a.send_message("nowhere", {"n": 1}) is None
        assert await a.send_message("nowhere", {"n": 1}, ttl=9) is None
        assert a.get_stats()["messages_refused"] == 2

    in_virtual_time(scenario)
    assert [record.getMessage() for record in caplog.records] == ["Message to nowhere not taken: no_route"] * 2


def test_the_log_of_refusals_is_throttled(caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(nodes: Nodes) -> None:
        a, _ = await nodes.line("a", "b")
        a.max_queue_size = 0
        for now in [0.0] * 100 + [60.0]:
            monkeypatch.setattr("peercore.base.clock.monotonic", lambda now=now: now)
            assert await a.send_message("b", {}) is None
        assert a.get_stats()["messages_refused"] == 101

    in_virtual_time(scenario)
    line = "Message to b not taken: queue_full"
    assert caplog.messages == [line] * 10 + [f"{line} (90 similar lines were suppressed)"]


def test_messages_wait_for_a_hop_that_is_away_and_arrive_in_order() -> None:
    async def scenario(nodes: Nodes) -> None:
        a, b, c = await nodes.line("a", "b", "c", max_retries=100)
        got = collector(c)
        nodes.wires["b"].away.add("c")
        for number in range(200):
            await a.send_message("c", {"n": number})
        await asyncio.sleep(100)
        assert got == []
        assert b.get_stats()["queue_size"] == 200
        nodes.wires["b"].away.clear()
        await asyncio.sleep(61)
        assert [payload["n"] for payload in got] == list(range(200))

    in_virtual_time(scenario)


def test_a_message_that_died_with_its_hop_is_sent_anew() -> None:
    async def scenario(nodes: Nodes) -> None:
        a, b, c = await nodes.line("a", "b", "c", confirm_timeout=5)
        got = collector(c)
        nodes.wires["b"].away.add("c")
        outcome = await a.send_message_ex("c", {"n": 1})
        await asyncio.sleep(0.1)
        (lost,) = b._message_queue
        b._forwarding.withdraw(lost)
        nodes.wires["b"].away.clear()
        assert await asyncio.wait_for(outcome.confirmation, 10) is True
        assert got == [{"n": 1}]

    in_virtual_time(scenario)


def test_a_failing_handler_gets_another_chance_when_somebody_waits() -> None:
    async def scenario(nodes: Nodes) -> None:
        a, b = await nodes.line("a", "b", confirm_timeout=5)
        tries = []

        def take(payload: Any) -> None:
            tries.append(payload)
            if len(tries) == 1:
                raise RuntimeError("not today")

        b.register_handler("default", take)
        outcome = await a.send_message_ex("b", {"n": 1})
        assert await asyncio.wait_for(outcome.confirmation, 10) is True
        assert len(tries) == 2

    in_virtual_time(scenario)


def test_whoever_waits_is_told_why_it_was_in_vain() -> None:
    async def scenario(nodes: Nodes) -> None:
        a, _ = await nodes.line("a", "b", max_retries=3)
        nodes.wires["a"].away.add("b")
        failed = (await a.send_message_ex("b", {})).confirmation
        assert await asyncio.gather(failed, failed) == [False, False]
        assert failed.reason == "failed"
        stopped = (await a.send_message_ex("b", {})).confirmation
        await a.stop()
        assert (await stopped, stopped.reason) == (False, "stopped")

    in_virtual_time(scenario)


def test_after_the_end_nobody_waits_but_the_message() -> None:
    async def scenario(nodes: Nodes) -> None:
        a, b = await nodes.line("a", "b")
        got = collector(b)
        await a.stop()
        late = await a.send_message_ex("b", {"n": 1})
        assert (await asyncio.wait_for(late.confirmation, 5), late.confirmation.reason) == (False, "stopped")
        await a.start()
        a._sender.transport = nodes.wires["a"]
        again = await a.send_message_ex("b", {"n": 2})
        assert await again.confirmation is True
        assert got == [{"n": 1}, {"n": 2}]

    in_virtual_time(scenario)


def test_a_hop_that_is_busy_holds_up_no_confirmation() -> None:
    class Old:
        async def handle_incoming_message(self, *_: Any) -> bool:
            return True

    async def scenario(nodes: Nodes) -> None:
        b = await nodes.add("b")
        nodes.routers["a"] = nodes.routers["d"] = Old()
        wire = nodes.wires["b"]
        wire.together, wire.delay = 1, 1
        b.add_route("d", "d", 1, [], True)
        for number in range(8):
            await b.handle_incoming_message("a", forwarded(f"{number:016x}~0"))
        await asyncio.sleep(3.5)
        assert [hop for hop, _ in wire.sent] == ["d", "d", "a", "d", "a", "d", "a"]

    in_virtual_time(scenario)


def test_a_message_that_was_sent_in_vain_out_of_its_turn_is_soon_sent_again() -> None:
    async def scenario(nodes: Nodes) -> None:
        a, b = await nodes.line("a", "b")
        got = collector(b)
        nodes.wires["a"].away.add("b")
        await asyncio.sleep(0.1)
        message_id, _ = a._forwarding.submit("b", {}, 60, False)
        assert await a._forward_message(message_id) is False
        nodes.wires["a"].away.clear()
        await asyncio.sleep(1.1)
        assert got == [{}]

    in_virtual_time(scenario)


def test_a_message_is_handled_once_however_long_its_confirmation_cannot_get_back() -> None:
    async def scenario(nodes: Nodes) -> None:
        a, b = await nodes.line("a", "b", default_ttl=86400, max_retries=10**6)
        got = collector(b)
        nodes.wires["b"].away.add("a")
        outcome = await a.send_message_ex("b", {})
        await asyncio.sleep(3 * 3600)
        nodes.wires["b"].away.clear()
        assert await asyncio.wait_for(outcome.confirmation, 100)
        assert got == [{}]

    in_virtual_time(scenario)


def test_confirmations_that_nobody_asked_for_leave_nothing_behind() -> None:
    async def main() -> None:
        router = MultiHopRouter("d", max_queue_size=2)
        collector(router)
        for number in range(3):
            message = forwarded(f"{number:016x}~0")
            message["payload"] = {"type": "multi_hop_confirmation", "message_id": "0" * 16}
            assert await router._receive_one("a", message) == "confirmed"
        assert await router._receive_one("a", forwarded("f" * 16 + "~0")) == "local"

    asyncio.run(main())


@pytest.mark.parametrize(("said", "most"), [("5", 5), ("65", 64), ("0", 1), ("-1", 1), ("1e999", 1), ("NaN", 1)])
def test_how_many_messages_a_hop_takes_is_within_reason(said: str, most: int) -> None:
    transport = HopTransport(Endpoints(HopOptions().resolved()))
    answer = SimpleNamespace(status=200, content=f'{{"results": ["queued"], "together": {said}}}')
    assert transport._read("b", answer, 1) == ["accepted_ex"]
    assert transport.max_batch_size("b") == most


def test_a_message_whose_time_is_over_before_it_is_stored_is_told() -> None:
    class Slow:
        async def enqueue(self, *_: Any, **__: Any) -> None:
            await asyncio.sleep(5)

        async def records(self, **_: Any) -> list[Any]:
            return []

        async def mark_failed(self, *_: Any) -> None:
            pass

    async def scenario(nodes: Nodes) -> None:
        a = await nodes.add("a", queue=Slow())
        a.add_route("b", "b", 1, [], True)
        outcome = await a.send_message_ex("b", {}, 1)
        assert (await asyncio.wait_for(outcome.confirmation, 5), outcome.confirmation.reason) == (False, "expired")

    in_virtual_time(scenario)


@pytest.mark.parametrize(
    ("payload", "reason"),
    [({"text": "x" * 88}, None), ({"text": "x" * 89}, "too_large"), ([1], "malformed"), (None, "malformed")],
    ids=["largest", "too large", "list", "None"],
)
def test_what_no_hop_would_take_is_refused(payload: Any, reason: str | None) -> None:
    async def scenario(nodes: Nodes) -> None:
        a, b = await nodes.line("a", "b", max_payload_bytes=100)
        got = collector(b)
        outcome = await a.send_message_ex("b", payload)
        assert (outcome.reason, await outcome.confirmation) == (reason, reason is None)
        assert (await a.send_message("b", payload, 60) is None) is (reason is not None)
        assert a.get_stats()["messages_refused"] == (0 if reason is None else 2)
        await asyncio.sleep(1)
        assert got == ([payload] * 2 if reason is None else [])
        assert await b._receive_one("a", {**forwarded(to="b"), "payload": payload}) == (
            "local" if reason is None else "malformed"
        )

    in_virtual_time(scenario)


def test_a_lasting_queue_has_the_message_before_its_sender_knows(tmp_path: Path) -> None:
    async def main() -> None:
        async with PersistentOfflineQueue(str(tmp_path / "hops.db")) as queue:
            first = MultiHopRouter("a", queue=queue, resolver=lambda _: None)
            first.add_route("d", "b", 1, [])
            message_ids = [await first.send_message("d", {"n": number}) for number in range(3)]
            assert (await queue.get_stats()).pending == 3
            # The process dies here. Another one takes over.
            async with Nodes() as nodes:
                d = await nodes.add("d")
                got = collector(d)
                again = await nodes.add("a", queue=queue)
                assert list(again._message_queue) == message_ids
                again.add_route("d", "d", 1, [], True)
                for _ in range(200):
                    await asyncio.sleep(0.01)
                    if (await queue.get_stats()).pending == 0:
                        break
                assert [payload["n"] for payload in got] == [0, 1, 2]
            assert (await queue.get_stats()).delivered == 3

    asyncio.run(main())


def test_a_message_that_cannot_be_stored_is_refused(tmp_path: Path) -> None:
    class Full:
        async def enqueue(self, *_: Any, **__: Any) -> None:
            raise OSError("disk full")

    async def main() -> None:
        router = MultiHopRouter("b", queue=Full())
        router.add_route("d", "d", 1, [], True)
        assert await router.handle_incoming_message("a", forwarded())
        assert (router.get_stats()["queue_size"], router.get_stats()["dropped_queue_full"]) == (0, 1)
        with pytest.raises(OSError, match="disk full"):
            await router.send_message("d", {})
        assert router.get_stats()["queue_size"] == 0

    asyncio.run(main())


def test_what_cannot_be_stored_is_not_sent_either(tmp_path: Path) -> None:
    class Full(PersistentOfflineQueue):
        is_full = True

        async def enqueue(self, *arguments: Any, **options: Any) -> str:
            await asyncio.sleep(0.02)
            if self.is_full:
                raise sqlite3.OperationalError("database or disk is full")
            return await super().enqueue(*arguments, **options)

    async def main() -> None:
        async with Full(str(tmp_path / "hops.db")) as queue, Nodes() as nodes:
            got = collector(await nodes.add("b"))
            a = await nodes.add("a", queue=queue)
            a.add_route("b", "b", 1, [], True)
            sending = asyncio.ensure_future(a.send_message("b", {"n": 1}))
            await asyncio.sleep(0)
            a._wake()  # as any other message does, while this one is being stored
            with pytest.raises(sqlite3.OperationalError):
                await sending
            queue.is_full = False
            assert await a.send_message("b", {"n": 2})
            while not got:
                await asyncio.sleep(0.01)
            assert got == [{"n": 2}]

    asyncio.run(main())


def test_what_has_gone_on_is_recorded_once_the_disk_has_room(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    class Full(PersistentOfflineQueue):
        refusals = 3

        async def mark_delivered(self, message_id: str) -> None:
            if self.refusals:
                self.refusals -= 1
                raise sqlite3.OperationalError("database or disk is full")
            await super().mark_delivered(message_id)

    async def main() -> None:
        monkeypatch.setattr("peercore.multi_hop.backlog._RETRY_S", 0.01)
        async with Full(str(tmp_path / "hops.db")) as queue, Nodes() as nodes:
            collector(await nodes.add("b"), "note")
            a = await nodes.add("a", queue=queue)
            a.add_route("b", "b", 1, [], True)
            assert await a.send_message("b", {"type": "note"})
            while (await queue.get_stats()).delivered < 1:
                await asyncio.sleep(0.01)
            assert queue.refusals == 0

    asyncio.run(main())
    assert caplog.text.count("cannot record") == 1


def test_with_a_verifier_only_signed_messages_pass() -> None:
    keys = {name: Identity.create() for name in "abx"}

    async def verify(sender: str, text: bytes, signature: bytes) -> bool:
        return sender in keys and Identity.verify(keys[sender].public_key, text, signature)

    async def scenario(nodes: Nodes) -> None:
        a = await nodes.add("a", signer=keys["a"])
        b, c = await nodes.add("b", verifier=verify, signer=keys["b"]), await nodes.add("c", verifier=verify)
        a.add_route("c", "b", 2, [])
        b.add_route("c", "c", 1, [], True)
        got = collector(c)
        await a.send_message("c", {"n": 1})
        await asyncio.sleep(0.1)
        assert got == [{"n": 1}]
        (_, signed) = nodes.wires["b"].sent[-1]
        for change in ({"payload": {"n": 2}}, {"message_id": "0" * 16}):
            await c.handle_incoming_message("b", {**signed, **change})
        await c.handle_incoming_message("x", forwarded(to="c"))
        assert got == [{"n": 1}]
        assert c.get_stats()["dropped_unauthenticated"] == 3

    in_virtual_time(scenario)


def test_trace_tells_the_way_of_a_message() -> None:
    async def scenario(nodes: Nodes) -> None:
        a, b, c = await nodes.line("a", "b", "c", trace=10)
        collector(c)
        outcome = await a.send_message_ex("c", {})
        await outcome.confirmation
        message_id = outcome.message_id or ""
        assert [event[1:] for event in a.trace(message_id)] == [
            ("submitted", "c"),
            ("accepted_ex", "b"),
            ("delivered", ""),
        ]
        assert [event[1:] for event in b.trace(message_id)] == [("queued", "a"), ("accepted_ex", "c")]
        assert [event[1:] for event in c.trace(message_id)] == [("passed", "a"), ("local", "b")]
        assert a.trace("unknown") == []

    in_virtual_time(scenario)


def test_an_overriding_transport_sees_every_message_without_a_start() -> None:
    sent = []

    class Own(MultiHopRouter):
        async def _send_to_peer(self, peer_id: str, message: Any) -> bool:
            sent.append((peer_id, message["payload"], message["forward"]["path"]))
            return True

    async def main() -> None:
        router = Own("a")
        router.add_route("d", "b", 1, [])
        await router.send_message("d", {"n": 1})
        await asyncio.sleep(0.01)
        assert sent == [("b", {"n": 1}, ["a"])]
        assert router.get_stats()["messages_forwarded"] == 1
        await router.start()
        assert router._sender.transport is not None
        await router.stop()

    asyncio.run(main())


async def test_a_stopped_router_is_freed_without_the_collector() -> None:
    async with MultiHopRouter("a") as router:
        reference = weakref.ref(router)
    del router
    assert reference() is None


def test_a_router_whose_clock_refers_to_it_is_collected() -> None:
    class Owner:
        def __init__(self) -> None:
            self.router = MultiHopRouter("a", clock=self.now)

        def now(self) -> float:
            return 0.0

    reference = weakref.ref(Owner())
    gc.collect()
    assert reference() is None


def test_an_overriding_get_route_is_asked() -> None:
    class Own(MultiHopRouter):
        def get_route(self, destination: str) -> Any:
            return super().get_route("gate") if destination != "nowhere" else None

    async def main() -> None:
        router = Own("a")
        router.add_route("gate", "gate", 1, [], True)
        assert await router.send_message("anywhere", {}) is not None
        assert await router.send_message("nowhere", {}) is None

    asyncio.run(main())


def test_the_process_has_one_router() -> None:
    router = init_multi_hop_router("a")
    assert get_multi_hop_router() is router
    assert init_multi_hop_router("b") is get_multi_hop_router() is not router


ANYTHING = st.sampled_from(
    [
        *(None, True, 0, -1, 10**30, 0.5, float("nan"), "", "text", "\ud800", b"bytes", [], [1], ["a"], {}, {"a": 1}),
        *({1: 2}, {"type": []}, [[[]]], {"type": {"type": None}}, object(), {1, 2}, ("a",)),
    ]
)
FORWARDS = st.fixed_dictionaries(
    {},
    optional={
        name: ANYTHING | likely
        for name, likely in {
            "original_sender": st.just("a"),
            "final_destination": st.sampled_from(["b", "d"]),
            "path": st.just(["a"]),
            "hop_count": st.just(0),
            "max_hops": st.just(10),
            "ttl": st.just(60),
            "expires_at": st.just("2999-01-01"),
            "via": st.just(["x"]),
            "signature": st.just("s"),
        }.items()
    },
)
MESSAGES = st.fixed_dictionaries(
    {}, optional={"message_id": ANYTHING | st.just("m"), "forward": ANYTHING | FORWARDS, "payload": ANYTHING}
)


@settings(max_examples=300)
@given(ANYTHING | MESSAGES, ANYTHING)
def test_no_content_raises(message: Any, sender: Any) -> None:
    async def main() -> None:
        router = MultiHopRouter("b")
        router.add_route("d", "d", 1, [], True)
        assert await router.handle_incoming_message(sender, message) in (True, False)

    asyncio.run(main())


@settings(max_examples=50)
@given(ANYTHING | st.fixed_dictionaries({"messages": st.lists(ANYTHING, max_size=3)}))
def test_no_content_of_the_file_raises(tmp_path_factory: pytest.TempPathFactory, content: Any) -> None:
    import json

    path = tmp_path_factory.mktemp("file") / "queue.json"
    path.write_text(json.dumps(content, default=repr, skipkeys=True))
    assert MultiHopRouter("b", str(path)).get_stats()["queue_size"] == 0
