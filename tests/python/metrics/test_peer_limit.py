"""A pool's metrics and health report stay bounded however many peers it has, and no counter falls."""

import asyncio
import random

import pytest
from prometheus_client import CollectorRegistry

from peercore import metrics
from peercore.metrics.monitor import Watched
from peercore.metrics.totals import Totals
from peercore.services.connection_pool import PooledConnectionManager, WebSocketConnectionPool

OTHER = "(other)"


def with_peers(pool, numbers, url="http://127.0.0.1:1"):
    for number in numbers:
        pool.register_peer(f"p{number}", url, failure_threshold=1)
    return pool


class Scraper:
    def __init__(self, pool):
        self.registry = CollectorRegistry()
        self.monitor = metrics.register(self.registry, pool=pool)

    def samples(self):
        return [sample for family in self.registry.collect() for sample in family.samples if "peer" in sample.labels]

    def by_peer(self, name, **labels):
        return {
            sample.labels["peer"]: sample.value
            for sample in self.samples()
            if sample.name == f"peercore_{name}" and labels.items() <= sample.labels.items()
        }


@pytest.mark.parametrize("kind", [PooledConnectionManager, WebSocketConnectionPool])
def test_the_size_of_a_scrape_and_of_a_report_stops_growing(kind):
    pools = [with_peers(kind(), range(count)) for count in (100, 101, 400)]
    at_limit, above, far_above = (Scraper(pool) for pool in pools)
    first = {f"p{number}" for number in range(100)}
    assert {sample.labels["peer"] for sample in at_limit.samples()} == first
    assert {sample.labels["peer"] for sample in far_above.samples()} == {*first, OTHER}
    assert len(far_above.samples()) == len(above.samples())
    assert far_above.monitor.health()["components"]["pool"]["figures"].keys() == {*first, OTHER}


async def test_requests_to_further_peers_are_summed_and_stay_counted():
    async def respond(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n")
        writer.close()

    async with await asyncio.start_server(respond, "127.0.0.1", 0) as server, PooledConnectionManager() as pool:
        scraper = Scraper(with_peers(pool, range(103), f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"))
        for peer_id in ("p0", "p100", "p101", "p101"):
            await pool.get(peer_id, "/")
        for _ in range(2):
            for counts in (
                scraper.by_peer("pool_requests_total", outcome="success"),
                scraper.by_peer("pool_connections_opened_total"),
                scraper.by_peer("pool_request_duration_seconds_count"),
                scraper.by_peer("pool_request_duration_seconds_bucket", le="67.108864"),
            ):
                assert {peer_id: count for peer_id, count in counts.items() if count} == {"p0": 1, OTHER: 3}
            for number in (100, 101, 102):
                pool.unregister_peer(f"p{number}")


def test_peers_that_come_and_go_make_no_counter_fall_or_count_twice():
    chance = random.Random(1)
    pool = PooledConnectionManager()
    monitor = metrics.Monitor(pool=pool)
    registered, retries, own, left_with, last_other = set(), 0, {}, 0, 0
    for _ in range(30):
        for number in chance.sample(range(300), 40):
            if (peer_id := f"p{number}") in registered:
                pool.unregister_peer(peer_id)
                left_with += own.pop(peer_id, 0)
            else:
                with_peers(pool, [number])
            registered ^= {peer_id}
        for peer_id in chance.sample(sorted(registered), 20):
            pool._metrics[peer_id].retry_count += 1
            retries += 1
        figures = monitor.health()["components"]["pool"]["figures"]
        counts = {peer_id: each["retry_count"] for peer_id, each in figures.items()}
        other = counts.pop(OTHER, 0)
        assert own.keys() <= counts.keys()
        assert len(counts) <= 100
        assert other >= last_other
        assert sum(counts.values()) + left_with + other == retries
        own, last_other = counts, other
    assert last_other > 0


def test_a_summed_peer_whose_counters_restart():
    pool = with_peers(PooledConnectionManager(), range(102))
    scraper = Scraper(pool)
    for count, expected in ((5, 5), (0, 5), (2, 7)):
        pool._metrics["p101"].retry_count = count
        assert scraper.by_peer("pool_retries_total")[OTHER] == expected


@pytest.mark.parametrize(
    ("kind", "prefix"), [(PooledConnectionManager, "pool"), (WebSocketConnectionPool, "websocket")]
)
async def test_every_open_breaker_is_shown(kind, prefix):
    pool = with_peers(kind(), range(300))
    scraper = Scraper(pool)
    await pool._circuit_breakers["p250"].record_failure()
    states = scraper.by_peer(f"{prefix}_breaker_state", state="open")
    assert [peer_id for peer_id, is_open in states.items() if is_open] == ["p250"]
    assert sum(sample.labels["peer"] == "p250" for sample in scraper.samples()) == 1
    assert scraper.by_peer(f"{prefix}_breaker_trips_total")[OTHER] == 1
    assert scraper.monitor.health()["reasons"] == [
        "pool: the circuit breaker of peer 'p250' is open; it has opened 1 times"
    ]

    for breaker in pool._circuit_breakers.values():
        await breaker.record_failure()
    assert sum(scraper.by_peer(f"{prefix}_breaker_state", state="open").values()) == 300
    reasons = scraper.monitor.health()["reasons"]
    assert reasons[100:] == ["pool: a peer's circuit breaker is open (200 more peers)"]


async def test_messages_that_wait_for_summed_peers_degrade_the_pool():
    pool = with_peers(WebSocketConnectionPool(max_queued_per_peer=1), range(102), "ws://127.0.0.1:1")
    scraper = Scraper(pool)
    for peer_id in ("p100", "p101"):
        await pool.send_message(peer_id, {})
    assert scraper.by_peer("websocket_queued_messages")[OTHER] == 2
    assert scraper.monitor.health()["status"] == "degraded"


def test_workers_that_met_their_peers_in_different_orders():
    totals = Totals()
    for worker, numbers in enumerate([range(150), reversed(range(150))]):
        pool = with_peers(PooledConnectionManager(), numbers)
        for counters in pool._metrics.values():
            counters.retry_count = 1
        report = Watched("pool", "pool", pool).health(pool)
        totals.update(worker, {0: report | {"name": "pool", "title": "pool", "up": True, "inherited": {}}})
    for ended in (0, 1, None):
        (report,) = totals.components()
        counts = {peer_id: figures["retry_count"] for peer_id, figures in report["figures"].items()}
        assert counts.pop(OTHER) == 100
        assert list(counts.values()) == [2] * 100
        totals.update(ended, {})
