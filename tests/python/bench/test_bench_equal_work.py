"""The benchmark refuses to compare sides that do not do the same work."""

from __future__ import annotations

import asyncio
import json
import sqlite3
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from benchmarks.distributed_registry import reconcile, signatures
from benchmarks.node import tcp
from benchmarks.onion import parts as onion
from benchmarks.persistent_offline_queue.commits import commits_in
from benchmarks.persistent_offline_queue.group_commit import GroupCommitQueue, group_commit
from peercore.bench import (
    cbor,
    connection_pool,
    message_router,
    multi_hop_router,
    node,
    persistent_offline_queue,
    rate_limiter,
    registry_sides,
)
from peercore.bench.baseline import MODULE_PREFIX, find, load_file
from peercore.bench.harness import Bench
from peercore.bench.queue_disk import Disk
from peercore.bench.queue_sides import DELETE, WAITING, WAL, QueueBench
from peercore.bench.rate_limiter import same_result
from peercore.bench.registry_sides import NODE, Agents, RegistryBench, same_state, skill
from peercore.bench.rounds import ResultsDiffer, interleave
from peercore.bench.scale import QUICK
from peercore.services.entry_validator import EntrySignatureValidator

Make = Callable[[type[Bench]], Any]
SERVICES = find()


@pytest.fixture(autouse=True)
def _own_baseline() -> Iterator[None]:
    """These tests break the baseline's modules that they load, so later tests must not find those."""
    before = dict(sys.modules)
    yield
    for name in [name for name in sys.modules if name.startswith(MODULE_PREFIX)]:
        if name in before:
            sys.modules[name] = before[name]
        else:
            del sys.modules[name]


@pytest.fixture
def make(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Make]:
    """Makes a bench of a class; its other side is a fresh copy of the baseline, which a test may change."""
    monkeypatch.chdir(tmp_path)
    with closing(asyncio.new_event_loop()) as loop:
        yield lambda kind: kind(SERVICES, replace(QUICK, rounds=1), loop, Disk(tmp_path, "ext4", 100.0))
        loop.run_until_complete(loop.shutdown_default_executor())


INFO = {"limit": 60, "remaining": 0, "reset_at": 100.0, "window": 60}


@pytest.mark.parametrize(
    ("theirs", "same"),
    [
        ((True, INFO), True),
        ((True, {**INFO, "reset_at": 100.2}), True),
        ((False, {**INFO, "retry_after": 1}), False),
        ((True, {**INFO, "remaining": 1}), False),
        ((True, {**INFO, "reset_at": 160.0}), False),
        ((True, {**INFO, "extra": 1}), False),
    ],
)
def test_same_result(theirs: Any, same: bool) -> None:
    assert same_result((True, INFO), theirs) is same


def test_same_result_knows_the_two_roundings_of_retry_after() -> None:
    def denied(wait: float) -> Any:
        return False, {**INFO, "retry_after": wait}

    assert same_result(denied(0.3), denied(1))
    assert same_result(denied(1.0), denied(2))
    assert not same_result(denied(1.0), denied(12))


def test_a_limiter_with_another_limit(make: Make) -> None:
    bench = make(rate_limiter.LimiterBench)
    config = bench.opponent.RateLimitConfig
    bench.opponent.RateLimitConfig = lambda rate, burst: config(rate + 1, burst)
    with pytest.raises(ResultsDiffer, match="'limit': 61"):
        rate_limiter.case_rows(bench, rate_limiter.ADMITTED)


def test_a_queue_that_loses_a_message(make: Make) -> None:
    class Lossy(GroupCommitQueue):
        def enqueue(self, *arguments: Any) -> Any:
            return asyncio.sleep(0) if arguments[3]["n"] == WAITING + 5 else super().enqueue(*arguments)

    async def open_(path: Path) -> Lossy:
        return Lossy(path)

    bench = make(QueueBench)
    assert bench.measured([group_commit(bench, WAL)])
    with pytest.raises(ResultsDiffer, match="lossy holds"):
        bench.measured([replace(group_commit(bench, DELETE), name="lossy", open=open_)])


@pytest.mark.slow
def test_a_queue_that_stores_other_rows(make: Make) -> None:
    bench = make(QueueBench)
    bench.opponent.json = SimpleNamespace(dumps=lambda value: json.dumps(value, sort_keys=True))
    with pytest.raises(ResultsDiffer, match="peercore stored"):
        persistent_offline_queue.same_files(bench, DELETE)


@pytest.mark.parametrize("journal", [DELETE, WAL])
def test_commits_are_counted_in_the_file(journal: str, tmp_path: Path) -> None:
    path = tmp_path / "f.db"
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        connection.execute(f"PRAGMA journal_mode={journal}")
        connection.execute("CREATE TABLE t (a)")
        before = commits_in(path)
        for _ in range(7):
            connection.executescript("BEGIN; INSERT INTO t VALUES (1); INSERT INTO t VALUES (2); COMMIT")
        assert commits_in(path) - before == 7


def change(registry: Any, how: str) -> None:
    entries = registry._entries
    match how:
        case "content":
            entries["agent-000003"].endpoint = "elsewhere"
        case "order":
            entries["agent-000000"] = entries.pop("agent-000000")
        case "missing":
            del entries["agent-000003"]
        case "expired":
            entries["agent-000003"].last_heartbeat -= timedelta(hours=1)
        case "owner":
            entries["agent-000003"].node_id = NODE


@pytest.mark.parametrize("how", ["content", "order", "missing", "expired", "owner"])
def test_registries_in_different_states(make: Make, how: str) -> None:
    ours, theirs = make(RegistryBench).pair(Agents(200))
    change(theirs, how)
    with pytest.raises(ResultsDiffer):
        same_state(ours, theirs, 200)


def test_a_registry_with_wrong_results(make: Make) -> None:
    bench, agents = make(RegistryBench), Agents(200)
    registry = bench.filled(bench.opponent, agents)
    registry._entries["agent-000000"].capabilities = []
    for driver, target, work, text in (
        (registry_sides.drive_find, registry, [skill(0)], "found 199 entries, not 200"),
        (registry_sides.drive_digest, registry, [3], "does not have 3"),
        (registry_sides.drive_since, registry, [{}], "newer than the digest"),
        (registry_sides.drive_cleanup, registry, [1], "did not remove 1"),
        (registry_sides.drive_merge, (registry, bench.opponent.RegistryEntry), agents.texts([0], 1, 0), "not taken"),
        (signatures.drive_new, EntrySignatureValidator, registry.get_all_entries()[:3], "3 of 3 entries"),
    ):
        with pytest.raises(ResultsDiffer, match=text):
            driver(target, work)


def test_registries_that_never_agree(make: Make) -> None:
    bench = make(RegistryBench)
    bench.opponent.DistributedRegistry.get_entries_since = lambda *_: []
    with pytest.raises(ResultsDiffer, match="do not agree"):
        reconcile._reconciled(bench.opponent, Agents(100, nodes=1))


def test_a_client_with_another_response(make: Make) -> None:
    async def get(path: str) -> Any:
        return {"id": 18}

    client = connection_pool.Client(get, close=lambda: asyncio.sleep(0))
    with pytest.raises(ResultsDiffer, match=r"unexpected response \{'id': 18\}"):
        interleave(
            [connection_pool.side(make(connection_pool.PoolBench), "one", client, connection_pool.CONCURRENT)], 1
        )


def test_a_router_that_sends_less(make: Make) -> None:
    class Lazy(message_router.PeerStub):
        async def send_message(self, *_: Any) -> bool:
            return True

    bench = make(message_router.RouterBench)
    router, messages = bench.native.MessageRouter(Lazy([message_router.PEER])), message_router.Messages()
    for driver in (message_router.drive_direct, message_router.drive_broadcast):
        with pytest.raises(ResultsDiffer, match=r"0 recipients, not 2$|2 recipients, not 200"):
            bench.loop.run_until_complete(driver(router, bench.native, messages.take(2)))


def test_a_multi_hop_router_that_loses_messages(make: Make) -> None:
    assert len(json.dumps(multi_hop_router.PAYLOAD)) == 200, "as the rows' names say"
    bench = make(multi_hop_router.HopBench)
    bench.opponent.MultiHopRouter.get_route = lambda *_: None
    with pytest.raises(ResultsDiffer, match="0 messages are in the queue, not 100"):
        multi_hop_router.case_rows(bench, multi_hop_router.CASES[0])


def test_a_node_that_loses_messages_and_garbles_responses(make: Make) -> None:
    class Lossy(node.NodeSender):
        async def send(self, payloads: Sequence[bytes], burst: int) -> None:
            await super().send(payloads[:-1], burst)

        async def request(self, payload: bytes) -> bytes:
            return (await super().request(payload))[::2]

    bench, client = make(node.NodeBench), Lossy()
    with node.connected(bench.loop, {"lossy": client}):
        with pytest.raises(ResultsDiffer, match="999 messages of 1000 arrived"):
            bench.one_way_side("lossy", client).sample()
        with pytest.raises(ResultsDiffer, match="differs from the request"):
            bench.requests({"lossy": client})


@pytest.mark.integration
def test_without_namespaces_the_rows_over_tcp_say_why(make: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", "")
    rows = tcp.tcp_rows(make(node.NodeBench))
    assert {(row.absent, row.note) for row in rows} == {
        ("not measured", "no network namespaces: apt-get install iproute2")
    }


def test_a_codec_that_loses_data(make: Make) -> None:
    with pytest.raises(ResultsDiffer, match="lossy does not decode"):
        cbor.codec_rows(make(Bench), {"lossy": (json.dumps, lambda _: None)})


def test_a_packet_that_does_not_arrive_is_no_packet() -> None:
    python = load_file(onion.REFERENCE)
    rows = onion.sender_rows(python, QUICK)
    assert rows[0].ours is not None
    lazy = SimpleNamespace(**{**vars(python), "make_packet": lambda *_: python.make_packet(*_)[:-16] + bytes(16)})
    with pytest.raises(ResultsDiffer, match="Python with cryptography does not arrive"):
        onion.sender_rows(lazy, QUICK)  # type: ignore[arg-type]
