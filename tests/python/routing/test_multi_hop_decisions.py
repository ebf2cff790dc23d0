"""The compatibility decisions about the multi-hop router, both sides of each."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest
import virtual_time
from hop_nodes import Nodes, collector, forwarded

from peercore.services.multi_hop_router import MessageStatus, MultiHopRouter, SendOutcome

pytestmark = pytest.mark.usefixtures("hop_fast_path")

V1_2 = {"compat": "v1.2"}


def test_decision_send_message_gives_an_id_or_none_and_its_other_form_the_reason() -> None:
    async def main() -> None:
        router = MultiHopRouter("a", max_queue_size=1)
        refused = await router.send_message_ex("d", {})
        assert isinstance(refused, SendOutcome)
        assert (refused.message_id, refused.reason, await refused.confirmation) == (None, "no_route", False)
        router.add_route("d", "d", 1, [], True)
        taken = await router.send_message_ex("d", {})
        assert (len(taken.message_id or ""), taken.reason, taken.confirmation.delivered) == (16, None, None)
        assert (await router.send_message_ex("d", {})).reason == "queue_full"
        assert await router.send_message("d", {}) is None

    asyncio.run(main())


@pytest.mark.parametrize(("options", "taken"), [({}, False), (V1_2, True)])
def test_decision_ttl_of_zero(options: dict[str, Any], taken: bool) -> None:
    async def main() -> None:
        router = MultiHopRouter("a", **options)
        router.add_route("d", "d", 1, [], True)
        message_id = await router.send_message("d", {}, ttl=0)
        assert (message_id is not None) is taken
        assert [message.ttl for message in router._message_queue.values()] == [3600] * taken

    asyncio.run(main())


@pytest.mark.parametrize("is_async", [False, True])
def test_decision_endpoint_by_a_plain_or_async_resolver(is_async: bool) -> None:
    async def later(peer_id: str) -> str:
        return f"http://{peer_id}.example"

    async def main() -> None:
        from peercore.multi_hop.options import HopOptions
        from peercore.multi_hop.transport import Endpoints

        resolver = later if is_async else lambda peer_id: f"http://{peer_id}.example"
        assert await Endpoints(HopOptions(resolver=resolver).resolved()).url_of("b") == "http://b.example"
        assert await Endpoints(HopOptions(endpoint="http://all").resolved()).url_of("b") == "http://all"
        assert await Endpoints(HopOptions(**V1_2).resolved()).url_of("b") == "http://localhost:8000"
        assert await Endpoints(HopOptions(resolver=lambda _: 1 / 0).resolved()).url_of("b") is None

    asyncio.run(main())


def test_decision_endpoint_by_the_peer_service_and_then_the_registry(monkeypatch: pytest.MonkeyPatch) -> None:
    import sys
    from types import SimpleNamespace

    from peercore.multi_hop.options import HopOptions
    from peercore.multi_hop.transport import Endpoints

    service = SimpleNamespace(peers={"b": "http://b"})
    agents = SimpleNamespace(find_by_id={"c": SimpleNamespace(endpoint="http://c")}.get)
    monkeypatch.setitem(sys.modules, "peer_service", SimpleNamespace(get_service=lambda: service))
    monkeypatch.setitem(sys.modules, "registry", SimpleNamespace(get_registry=lambda: agents))
    endpoints = Endpoints(HopOptions().resolved())
    assert [asyncio.run(endpoints.url_of(each)) for each in "bcd"] == ["http://b", "http://c", None]


def test_decision_statistics_keep_v1_2s_names() -> None:
    assert set(MultiHopRouter("a").get_stats()) >= {
        *("messages_forwarded", "messages_delivered", "messages_failed", "messages_expired"),
        *("routing_table_size", "queue_size", "forwarded_cache_size"),
    }


@pytest.mark.parametrize(
    ("options", "sends"), [({}, 10), ({"max_retries": 2}, 2), (V1_2, 1), (V1_2 | {"max_retries": 2}, 2)]
)
def test_decision_retry(options: dict[str, Any], sends: int) -> None:
    async def main(clock: Any) -> None:
        async with Nodes(clock) as nodes:
            a, _ = await nodes.line("a", "b", **options)
            nodes.wires["a"].away.add("b")
            await a.send_message("b", {})
            await asyncio.sleep(300)
            assert len(nodes.wires["a"].sent) == sends

    virtual_time.run(main)


@pytest.mark.parametrize(("options", "kept"), [({}, 0), ({"keep_forwarded": True}, 1), (V1_2, 1)])
def test_decision_handed_over(options: dict[str, Any], kept: int) -> None:
    async def main(clock: Any) -> None:
        async with Nodes(clock) as nodes:
            a, _, c = await nodes.line("a", "b", "c", **options)
            collector(c)
            await a.send_message("c", {})
            await asyncio.sleep(0.5)
            assert [message.status for message in a._message_queue.values()] == [MessageStatus.FORWARDING] * kept

    virtual_time.run(main)


@pytest.mark.parametrize(("options", "ttl", "hops"), [({}, 3600, 10), ({"clamp_incoming": False}, 99999, 50)])
def test_decision_wire_ttl_and_hops_are_cut_or_not(options: dict[str, Any], ttl: int, hops: int) -> None:
    async def main() -> None:
        router = MultiHopRouter("b", **options)
        router.add_route("d", "d", 1, [], True)
        await router.handle_incoming_message("a", forwarded(ttl=99999, max_hops=50))
        (message,) = router._message_queue.values()
        assert (message.ttl, message.max_hops) == (ttl - 1, hops)
        assert (message.expires_at - message.created_at).total_seconds() == pytest.approx(ttl, abs=1)

    asyncio.run(main())


def test_decision_wire_ttl_gives_way_to_expires_at() -> None:
    async def main() -> None:
        router = MultiHopRouter("b", clock=lambda: 1_700_000_000.0)
        router.add_route("d", "d", 1, [], True)
        await router.handle_incoming_message("a", forwarded(expires_at="2023-11-14T22:13:25+00:00"))
        (message,) = router._message_queue.values()
        assert message.expires_at.isoformat() == "2023-11-14T22:13:25+00:00"

    asyncio.run(main())


@pytest.mark.parametrize(("options", "path"), [({}, ["new"]), (V1_2, ["old"])])
def test_decision_equal_metric(options: dict[str, Any], path: list[str]) -> None:
    router = MultiHopRouter("a", **options)
    router.add_route("d", "b", 2, ["old"])
    router.add_route("d", "b", 2, ["new"])
    router.add_route("d", "c", 2, ["other"])
    assert router.get_route("d").path == path  # type: ignore[union-attr]


@pytest.mark.parametrize(("options", "early"), [({}, True), ({"save_on_stop_only": True}, False), (V1_2, False)])
def test_decision_storage(tmp_path: Path, options: dict[str, Any], early: bool) -> None:
    path = tmp_path / "queue.json"

    async def main() -> None:
        router = MultiHopRouter("a", str(path), save_delay=0.01, resolver=lambda _: None, **options)
        await router.start()
        router.add_route("d", "nowhere", 1, [])
        await router.send_message("d", {})
        for _ in range(500 if early else 10):
            await asyncio.sleep(0.01)
            if path.exists():
                break
        assert path.exists() is early
        await router.stop()
        assert list(json.loads(path.read_text())) == ["messages"]

    asyncio.run(main())


@pytest.mark.parametrize(
    "options",
    [
        {"compat": "v1.1"},
        {"max_retries": 0},
        {"confirm_timeout": 0},
        {"save_delay": -1},
        {"resolver": str, "endpoint": "http://x"},
    ],
    ids=lambda options: next(iter(options)),
)
def test_decision_options_out_of_range(options: dict[str, Any]) -> None:
    with pytest.raises(ValueError, match=next(iter(options))):
        MultiHopRouter("a", **options)
