"""The faults of v1.2's multi-hop router: none is inherited."""

from __future__ import annotations

import asyncio
import gc
import json
import threading
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
import virtual_time
from hop_nodes import Nodes, collector, forwarded

from peercore.services.multi_hop_router import MessageStatus, MultiHopRouter
from peercore.services.persistent_offline_queue import PersistentOfflineQueue

pytestmark = pytest.mark.usefixtures("hop_fast_path")


def in_virtual_time(scenario: Any) -> None:
    async def main(clock: Any) -> None:
        async with Nodes(clock) as nodes:
            await scenario(nodes)

    virtual_time.run(main)


def test_a_failed_send_is_repeated_with_growing_pauses() -> None:
    async def scenario(nodes: Nodes) -> None:
        a, _ = await nodes.line("a", "b", max_retries=3)
        nodes.wires["a"].away.add("b")
        message_id = await a.send_message("b", {})
        await asyncio.sleep(0.5)
        assert a._message_queue[message_id].status is MessageStatus.PENDING
        await asyncio.sleep(30)
        first, second, third = nodes.wires["a"].times
        assert second - first == pytest.approx(1, abs=0.01)
        assert third - second == pytest.approx(2, abs=0.01)
        assert a.get_stats()["messages_failed"] == 1

    in_virtual_time(scenario)


def test_a_message_handed_over_makes_room() -> None:
    async def scenario(nodes: Nodes) -> None:
        a, _, c = await nodes.line("a", "b", "c", max_queue_size=1)
        got = collector(c)
        for number in range(5):
            assert await a.send_message("c", {"n": number})
            await asyncio.sleep(0.1)
        assert [payload["n"] for payload in got] == list(range(5))
        assert a.get_stats()["queue_size"] == 0

    in_virtual_time(scenario)


def test_the_next_hops_own_endpoint_is_used() -> None:
    async def main() -> None:
        asked = []

        async def resolve(peer_id: str) -> None:
            asked.append(peer_id)

        router = MultiHopRouter("a", resolver=resolve)
        await router.start()
        router.add_route("d", "b", 1, [])
        await router.send_message("d", {})
        await asyncio.sleep(0.05)
        await router.stop()
        assert set(asked) == {"b"}

    asyncio.run(main())


def test_a_duplicate_is_delivered_once() -> None:
    async def main() -> None:
        router = MultiHopRouter("d")
        got = collector(router)
        for _ in range(3):
            assert await router.handle_incoming_message("a", forwarded())
        assert got == [{"n": 1}]
        assert router.get_stats()["dropped_duplicate"] == 2

    asyncio.run(main())


def test_a_delivery_is_counted_and_confirmed() -> None:
    async def scenario(nodes: Nodes) -> None:
        a, _, c = await nodes.line("a", "b", "c")
        collector(c)
        outcome = await a.send_message_ex("c", {})
        assert await outcome.confirmation is True
        assert c.get_stats()["messages_delivered"] == 1
        assert a.get_stats()["messages_delivered"] == 1

    in_virtual_time(scenario)


async def _raise(_: Any) -> None:
    raise KeyError("what")


@pytest.mark.parametrize(
    ("message", "reason"),
    [
        (forwarded(path=["a", "b"]), "loop"),
        (forwarded(ttl=0), "ttl"),
        (forwarded(to="nowhere"), "no_route"),
        (forwarded(hop_count=10), "hops"),
        (forwarded(to="b"), "no_handler"),
        ({**forwarded(to="b"), "payload": {"type": "bad"}}, "handler_error"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_decision_drops_are_counted_by_their_reason(message: dict[str, Any], reason: str) -> None:
    async def main() -> None:
        results = []
        router = MultiHopRouter("b", last_result=lambda message_id, result: results.append((message_id, result)))
        router.add_route("d", "d", 1, [], True)
        router.register_handler("bad", _raise)
        assert await router.handle_incoming_message("a", message) is True
        assert results == [("m1", reason)]
        drops = {name: count for name, count in router.get_stats().items() if name.startswith("dropped_") and count}
        assert drops == {f"dropped_{reason}": 1}

    asyncio.run(main())


def test_a_message_whose_route_is_gone_waits_for_another() -> None:
    async def scenario(nodes: Nodes) -> None:
        a, b = await nodes.line("a", "b")
        got = collector(b)
        nodes.wires["a"].away.add("b")
        await a.send_message("b", {"n": 1})
        a.remove_route("b")
        await asyncio.sleep(100)
        assert a.get_stats()["messages_failed"] == 0
        nodes.wires["a"].away.clear()
        a.add_route("b", "b", 1, ["a", "b"], True)
        await asyncio.sleep(1)
        assert got == [{"n": 1}]

    in_virtual_time(scenario)


def test_a_message_that_can_be_repeated_outlives_the_cleanup() -> None:
    async def scenario(nodes: Nodes) -> None:
        a, b = await nodes.line("a", "b", max_retries=20)
        got = collector(b)
        nodes.wires["a"].away.add("b")
        await a.send_message("b", {"n": 1})
        await asyncio.sleep(200)
        nodes.wires["a"].away.clear()
        await asyncio.sleep(61)
        assert got == [{"n": 1}]

    in_virtual_time(scenario)


def test_a_hops_newest_word_replaces_its_older_one() -> None:
    router = MultiHopRouter("a")
    router.add_route("d", "b", 1, ["b", "d"])
    before = router.get_route("d")
    router.add_route("d", "b", 4, ["b", "c", "d"])
    after = router.get_route("d")
    assert (after.metric, after.path, after.hop_count) == (4, ["b", "c", "d"], 3)
    assert after.last_updated >= before.last_updated


def test_a_route_that_nobody_uses_ages() -> None:
    now = [1000.0]
    router = MultiHopRouter("a", clock=lambda: now[0], route_max_age=60)
    router.add_route("d", "b", 1, [])
    now[0] += 61
    router.add_route("d", "c", 9, [])
    assert router.get_route("d").next_hop == "c"


def test_visited_hops_are_not_chosen_again() -> None:
    async def scenario(nodes: Nodes) -> None:
        b = await nodes.add("b")
        b.add_route("d", "a", 1, [])
        assert await b.handle_incoming_message("a", forwarded("m1"))
        assert b.get_stats()["dropped_no_route"] == 1
        b.add_route("d", "c", 5, [])
        assert await b.handle_incoming_message("a", forwarded("m2"))
        await asyncio.sleep(0.1)
        assert [hop for hop, _ in nodes.wires["b"].sent] == ["c"]

    in_virtual_time(scenario)


def test_the_deadline_is_one_moment_for_all_hops() -> None:
    async def scenario(nodes: Nodes) -> None:
        a, b, _ = await nodes.line("a", "b", "c")
        nodes.wires["b"].away.add("c")
        await a.send_message("c", {}, ttl=10)
        await asyncio.sleep(0.1)
        (waiting,) = b._message_queue.values()
        (_, sent), *_ = nodes.wires["a"].sent
        assert waiting.expires_at == datetime.fromisoformat(sent["forward"]["expires_at"])

    in_virtual_time(scenario)


def test_a_ttl_of_one_second_lives_for_one() -> None:
    async def scenario(nodes: Nodes) -> None:
        _, b, c = await nodes.line("a", "b", "c")
        got = collector(c)
        await b.handle_incoming_message("a", forwarded(to="c", ttl=1))
        await asyncio.sleep(0.1)
        assert got == [{"n": 1}]

    in_virtual_time(scenario)


@pytest.mark.parametrize("ttl", [0, -5])
def test_a_ttl_that_is_over_is_refused(ttl: int) -> None:
    async def main() -> None:
        router = MultiHopRouter("a")
        router.add_route("d", "d", 1, [], True)
        assert await router.send_message("d", {}, ttl=ttl) is None
        assert (await router.send_message_ex("d", {}, ttl=ttl)).reason == "ttl"
        assert router.get_stats()["messages_refused"] == 2

    asyncio.run(main())


def test_what_a_sender_grants_itself_is_cut() -> None:
    async def main() -> None:
        router = MultiHopRouter("b", default_ttl=60)
        router.add_route("d", "d", 1, [], True)
        await router.handle_incoming_message("a", forwarded(ttl=10**12, max_hops=10**9))
        (message,) = router._message_queue.values()
        assert message.max_hops == 10
        assert message.expires_at - message.created_at <= timedelta(seconds=60)

    asyncio.run(main())


def test_messages_of_others_count_against_the_queue() -> None:
    async def main() -> None:
        router = MultiHopRouter("b", max_queue_size=2)
        router.add_route("d", "d", 1, [], True)
        for number in range(5):
            assert await router.handle_incoming_message("a", forwarded(f"m{number}"))
        assert router.get_stats()["queue_size"] == 2
        assert router.get_stats()["dropped_queue_full"] == 3

    asyncio.run(main())


def test_a_message_without_id_is_refused() -> None:
    async def main() -> None:
        router = MultiHopRouter("b")
        router.add_route("d", "d", 1, [], True)
        for message_id in (None, "", 5, ["x"]):
            assert await router.handle_incoming_message("a", forwarded(message_id)) is False
        message = forwarded()
        del message["message_id"]
        assert await router.handle_incoming_message("a", message) is False
        assert router.get_stats()["dropped_malformed"] == 5
        assert router.get_stats()["queue_size"] == 0

    asyncio.run(main())


@pytest.mark.parametrize(
    "message",
    [
        {"forward": "yes"},
        {"forward": ["x"]},
        {**forwarded(), "payload": "text"},
        {**forwarded(to="b"), "payload": ["list"]},
        forwarded(ttl="soon"),
        forwarded(ttl=None),
        forwarded(path="a"),
        forwarded(path=[1]),
        forwarded(path=["x"] * 10_000),
        forwarded(hop_count=-1),
        forwarded(max_hops=[]),
        forwarded(final_destination=None),
        forwarded(expires_at="tomorrow"),
        {**forwarded(), "payload": {"text": "x" * 10_000_000}},
    ],
    ids=range(14),
)
def test_a_malformed_message_is_false_and_nothing_else(message: dict[str, Any]) -> None:
    async def main() -> None:
        router = MultiHopRouter("b")
        router.add_route("d", "d", 1, [], True)
        assert await router.handle_incoming_message("a", message) is False
        assert router.get_stats()["dropped_malformed"] == 1
        assert router.get_stats()["queue_size"] == router.get_stats()["forwarded_cache_size"] == 0

    asyncio.run(main())


def test_a_plain_handler_works(caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        router = MultiHopRouter("d")
        got: list[Any] = []
        router.register_handler("default", got.append)
        await router.handle_incoming_message("a", forwarded())
        assert got == [{"n": 1}]
        assert router.get_stats()["messages_delivered"] == 1

    asyncio.run(main())
    assert caplog.records == []


def test_a_slow_hop_holds_up_nobody_else() -> None:
    async def scenario(nodes: Nodes) -> None:
        a, quick = await nodes.add("a"), await nodes.add("quick")
        got = collector(quick)
        for name in ("slow", "quick"):
            a.add_route(name, name, 1, [], True)
        send = nodes.wires["a"].send

        async def hang(hop: str, messages: list[bytes]) -> list[str]:
            await asyncio.sleep(30 if hop == "slow" else 0)
            return await send(hop, messages)

        nodes.wires["a"].send = hang  # type: ignore[method-assign]
        await a.send_message("slow", {})
        await a.send_message("quick", {"n": 1})
        await asyncio.sleep(0.01)
        assert got == [{"n": 1}]

    in_virtual_time(scenario)


def test_the_queue_is_saved_while_the_router_runs(tmp_path: Path) -> None:
    path = tmp_path / "deep" / "queue.json"

    async def main() -> None:
        router = MultiHopRouter("a", str(path), save_delay=0.01, resolver=lambda _: None)
        await router.start()
        router.add_route("d", "b", 1, [])
        message_id = await router.send_message("d", {"text": "grüße"})
        for _ in range(300):
            await asyncio.sleep(0.01)
            if path.exists() and message_id in path.read_text():
                break
        (stored,) = json.loads(path.read_text())["messages"]
        assert (stored["message_id"], stored["payload"]) == (message_id, {"text": "grüße"})
        await router.stop()

    asyncio.run(main())


def test_a_damaged_file_is_kept_and_its_backup_read(tmp_path: Path) -> None:
    path = tmp_path / "queue.json"

    async def main() -> None:
        first = MultiHopRouter("a", str(path))
        first.add_route("d", "b", 1, [])
        message_id = await first.send_message("d", {})
        await first.stop()
        await first.stop()
        path.write_text('{"messages": [{"mess')
        second = MultiHopRouter("a", str(path))
        assert list(second._message_queue) == [message_id]
        await second.stop()
        assert message_id in path.read_text()

    asyncio.run(main())
    assert [kept.read_text() for kept in tmp_path.glob("queue.json.corrupt-*")] == ['{"messages": [{"mess']


def _stored(**changes: Any) -> dict[str, Any]:
    now = datetime.now(UTC)
    return {
        "message_id": "m1",
        "original_sender": "a",
        "final_destination": "b",
        "payload": {"n": 1},
        "path": ["a"],
        "created_at": now.isoformat(),
        "expires_at": (now + timedelta(hours=1)).isoformat(),
        **changes,
    }


@pytest.mark.parametrize("retry_count", [1, 7])  # the earlier run may have had a higher limit
def test_what_was_under_way_is_sent_after_a_restart(tmp_path: Path, retry_count: int) -> None:
    path = tmp_path / "queue.json"
    path.write_text(json.dumps({"messages": [_stored(status="forwarding", retry_count=retry_count)]}))

    async def main() -> None:
        async with Nodes() as nodes:
            _, b = await nodes.line("a", "b")
            got = collector(b)
            again = await nodes.add("a", storage_path=str(path))
            again.add_route("b", "b", 1, [], True)
            await asyncio.sleep(0.05)
            assert got == [{"n": 1}]

    asyncio.run(main())


def test_a_time_without_offset_is_utc(tmp_path: Path) -> None:
    path = tmp_path / "queue.json"
    naive = datetime.now(UTC).replace(tzinfo=None) + timedelta(hours=1)
    path.write_text(json.dumps({"messages": [_stored(created_at=naive.isoformat(), expires_at=naive.isoformat())]}))
    (message,) = MultiHopRouter("a", str(path))._message_queue.values()
    assert message.expires_at == naive.replace(tzinfo=UTC)
    assert message.is_expired() is False


def test_start_and_stop_may_be_repeated() -> None:
    async def main() -> None:
        router = MultiHopRouter("a")
        before = asyncio.all_tasks()
        await router.start()
        first = router._sender.transport
        await router.start()
        assert router._sender.transport is first
        await router.stop()
        await router.stop()
        assert asyncio.all_tasks() == before

    asyncio.run(main())


def test_two_starts_at_once_are_one(tmp_path: Path) -> None:
    async def main() -> None:
        async with PersistentOfflineQueue(str(tmp_path / "hops.db")) as queue:
            router = MultiHopRouter("a", str(tmp_path / "hops.json"), queue=queue, learn_routes=10)
            before = asyncio.all_tasks()
            await asyncio.gather(router.start(), router.start())
            assert len(router._dispatcher._tasks) == 2  # one saves, one tells of routes
            await router.stop()
            starting = asyncio.ensure_future(router.start())
            await asyncio.sleep(0)
            await router.stop()
            await starting
            assert asyncio.all_tasks() == before

    asyncio.run(main())


def test_tasks_survive_the_garbage_collector() -> None:
    async def main() -> None:
        async with Nodes() as nodes:
            a, b = await nodes.line("a", "b")
            got = collector(b)
            nodes.wires["a"].delay = 0.05
            await a.send_message("b", {"n": 1})
            for _ in range(10):
                gc.collect()
                await asyncio.sleep(0.01)
            assert got == [{"n": 1}]

    asyncio.run(main())


def test_the_file_is_written_off_the_loop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    from peercore.registry.registry_file import RegistryFile

    threads = []
    replace = RegistryFile.replace
    monkeypatch.setattr(
        RegistryFile, "replace", lambda *arguments: threads.append(threading.current_thread()) or replace(*arguments)
    )

    async def main() -> None:
        router = MultiHopRouter("a", str(tmp_path / "queue.json"))
        await router.stop()

    asyncio.run(main())
    assert len(threads) == 1
    assert threads[0] is not threading.main_thread()


def test_every_expired_message_is_counted() -> None:
    async def scenario(nodes: Nodes) -> None:
        a, _ = await nodes.line("a", "b")
        a.remove_route("b")
        a.add_route("b", "x", 1, [])
        nodes.wires["a"].away.add("x")
        a.remove_route("b")
        a.add_route("b", "b", 1, [])
        nodes.wires["a"].away.add("b")
        await a.send_message("b", {}, ttl=2)
        await asyncio.sleep(5)
        assert a.get_stats()["messages_expired"] == 1
        assert a.get_stats()["queue_size"] == 0

    in_virtual_time(scenario)


@pytest.mark.parametrize("is_behind_a_relay", [False, True])
def test_the_backlog_of_a_dead_hop_blocks_no_message_to_another(is_behind_a_relay: bool) -> None:
    async def main(clock: Any) -> None:
        async with Nodes(clock) as nodes:
            healthy, office, _, _ = await nodes.line("healthy", "office", "relay", "site", max_queue_size=5)
            got = collector(healthy)
            dead_end = ("relay", "site") if is_behind_a_relay else ("office", "relay")
            nodes.wires[dead_end[0]].away.add(dead_end[1])
            while await office.send_message("site", {}):
                await asyncio.sleep(0.01)
            assert office.get_stats()["queue_size"] == 5
            assert await office.send_message("healthy", {"n": 1})
            await asyncio.sleep(1)
            assert got == [{"n": 1}]

    virtual_time.run(main)
