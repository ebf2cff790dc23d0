"""The harness that measures message routers refuses to compare unequal work."""

from __future__ import annotations

import asyncio
import importlib
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from peercore.bench import message_router, router_sockets
from peercore.bench.baseline import find
from peercore.bench.node_kinds import NATS, ZENOH
from peercore.bench.rounds import ResultsDiffer
from peercore.bench.router_sends import direct_rows, same_results
from peercore.bench.router_sides import PEER, Messages, PeerStub, RouterBench, drive_broadcast, drive_direct
from peercore.bench.scale import QUICK


@pytest.fixture
def bench(tmp_path: Any, monkeypatch: pytest.MonkeyPatch) -> Iterator[RouterBench]:
    monkeypatch.chdir(tmp_path)
    native = importlib.import_module("peercore.services.message_router")
    loop = asyncio.new_event_loop()
    yield RouterBench(native, OPPONENT.load("message_router"), "baseline", replace(QUICK, rounds=1, keys=50), loop)
    loop.close()


OPPONENT = find()


def test_messages_are_new_each_time() -> None:
    messages = Messages()
    ids = [message["msg_id"] for message in messages.take(3) + messages.take(3)]
    assert len(set(ids)) == 6


def test_a_run_leaves_nothing_behind(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delitem(sys.modules, "registry", raising=False)  # its one registry may be there already
    monkeypatch.setattr(message_router, "PARTS", {"one peer": direct_rows})
    assert message_router.measure(OPPONENT, replace(QUICK, rounds=1, keys=50), print, print)
    assert Path.cwd() == tmp_path
    assert list(tmp_path.iterdir()) == []


def test_sides_with_other_results_are_refused(bench: RouterBench) -> None:
    same_results(bench)

    class Worse(bench.native.MessageRouter):  # type: ignore[name-defined,misc]
        async def route_message(self, *arguments: Any, **options: Any) -> Any:
            result = await super().route_message(*arguments, **options)
            result.recipients = []
            return result

    class Module:
        MessageRouter = Worse
        RoutingStrategy = bench.native.RoutingStrategy

    with pytest.raises(ResultsDiffer, match="results differ"):
        same_results(replace(bench, native=Module))  # type: ignore[arg-type]


def test_a_side_that_sends_less_is_refused(bench: RouterBench) -> None:
    class Lazy(PeerStub):
        async def send_message(self, *_: Any) -> bool:
            return True

    router = bench.native.MessageRouter(Lazy([PEER]))
    with pytest.raises(ResultsDiffer, match="0 recipients, not 2"):
        bench.loop.run_until_complete(drive_direct(router, bench.native, Messages().take(2)))
    with pytest.raises(ResultsDiffer, match="0 recipients, not 100"):
        bench.loop.run_until_complete(drive_broadcast(router, bench.native, Messages().take(1)))


def test_messages_stay_in_the_process_without_others(bench: RouterBench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(router_sockets, "rivals", lambda: {NATS: "no server", ZENOH: "no package"})
    rows = router_sockets.socket_rows(bench)
    assert [(row.opponent, row.verdict, row.note) for row in rows] == [
        (NATS, "not installed", "no server"),
        (ZENOH, "not installed", "no package"),
    ]
