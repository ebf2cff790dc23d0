"""`peercore.metrics`: what Prometheus, the dashboard and the document say of the components."""

from __future__ import annotations

import asyncio
import gc
import re
import subprocess
import sys
import threading
from pathlib import Path
from typing import Any

import pytest
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.parser import text_string_to_metric_families
from waiting import until
from watched import everything

from peercore import Identity, Node, Relay, metrics
from peercore.base.platform import POSIX
from peercore.metrics.components import COMPONENTS, UP
from peercore.services.distributed_registry import DistributedRegistry
from peercore.services.persistent_offline_queue import PersistentOfflineQueue
from peercore.services.rate_limiter import RateLimitConfig, TokenBucketRateLimiter

DOCUMENT = Path(__file__).parents[3] / "docs/reference/metrics.md"


def samples(registry: CollectorRegistry) -> dict[str, list[dict[str, str]]]:
    """Name of each sample -> its labels, as Prometheus reads them."""
    found: dict[str, list[dict[str, str]]] = {}
    for family in text_string_to_metric_families(generate_latest(registry).decode()):
        for sample in family.samples:
            found.setdefault(sample.name, []).append(sample.labels)
    return found


async def test_every_component_shows_every_metric(tmp_path: Path) -> None:
    registry = CollectorRegistry()
    async with everything(tmp_path) as components, Node(Identity.create(), None) as peer:
        node = components["node"]
        await peer.send(await peer.dial(node.addresses[0]), "hello")
        await until(lambda: node.bandwidth(peer.peer_id).rtt)
        metrics.register(registry, **components)
        found = samples(registry)
    assert {labels["component"] for labels in found["peercore_up"]} == set(COMPONENTS)
    expected = {f"peercore_{kind}_{each.name}" for kind, component in COMPONENTS.items() for each in component.metrics}
    if POSIX:  # it has no QUIC
        expected = {name for name in expected if "_quic_" not in name}
    assert expected - {name.removesuffix("_bucket") for name in found} == set()


LEFT_OUT = {
    "limits": {"max_waiters", "max_messages", "max_queue_size", "max_handlers"},
    "derived from others": {"total_entries", "total_agents", "total_requests", "success_rate", "cache_hit_rate"},
    "means where there is a histogram, or seconds": {
        *("avg_response_time_ms", "avg_latency_ms"),
        *("round_trip_us", "longest_round_trip_us"),
    },
    "counted by another metric too": {"dropped_oldest", "corrupt", "cleaned"},
    "seen by health": {"running", "has_peer_service", "failing"},
    "for developers": {"largest_batch", "withdrawn", "recipients_active", "forwarded_cache_size"},
    "details of a peer or file": {"last_failure", "data_file_exists", "links"},
}


async def test_every_number_is_shown_or_left_out_on_purpose(tmp_path: Path) -> None:
    async with everything(tmp_path) as components:
        health = metrics.Monitor(**components).health()
    missing: set[str] = set()
    for each in health["components"].values():
        component = COMPONENTS[each["component"]]
        sources = [[metric.source] if isinstance(metric.source, str) else metric.source for metric in component.metrics]
        figures = next(iter(each["figures"].values())) if component.by_peer else each["figures"]
        numbers = {name for name, figure in figures.items() if isinstance(figure, int | float | dict)}
        missing |= numbers.difference(*sources)
    assert missing == set().union(*LEFT_OUT.values())


async def test_the_dashboard_asks_for_what_there_is(tmp_path: Path) -> None:
    registry = CollectorRegistry()
    async with everything(tmp_path) as components:
        metrics.register(registry, **components)
        found = samples(registry)
    panels = metrics.dashboard()["panels"]
    rows = [panel["title"] for panel in panels if panel["type"] == "row"]
    assert rows == ["Components", *(component.title for component in COMPONENTS.values())]
    queries = [target["expr"] for panel in panels for target in panel.get("targets", ())]
    assert len(queries) > len(COMPONENTS)
    for query in queries:
        (name,) = re.findall(r"peercore_\w+", query)
        (by,) = re.findall(r"by \((.*?)\)", query)
        assert name in found, name
        assert set(by.split(", ")) - {"instance"} == found[name][0].keys(), query  # Prometheus adds the instance
    places = [tuple(panel["gridPos"].values()) for panel in panels]
    assert len(set(places)) == len(places)


def test_the_metrics_in_the_alerts_exist() -> None:
    known = {f"peercore_{kind}_{each.name}" for kind, component in COMPONENTS.items() for each in component.metrics}
    named = {name.removesuffix("_bucket") for name in re.findall(r"peercore_\w+", DOCUMENT.read_text())}
    assert named - known == {f"peercore_{UP.name}"}


async def test_figures_are_read_when_they_are_asked_for() -> None:
    registry, limiter = CollectorRegistry(), TokenBucketRateLimiter(RateLimitConfig(60, burst_size=1))
    metrics.register(registry, api=limiter)

    def checks(outcome: str) -> Any:
        labels = {"limiter": "api", "outcome": outcome}
        return registry.get_sample_value("peercore_rate_limiter_checks_total", labels)

    assert (checks("allowed"), checks("denied")) == (0, 0)
    assert [await limiter.allow("a") for _ in range(3)] == [True, False, False]
    assert (checks("allowed"), checks("denied")) == (1, 2)


async def test_messages_in_a_queue_are_counted_without_its_event_loop(tmp_path: Path) -> None:
    registry = CollectorRegistry()
    async with PersistentOfflineQueue(str(tmp_path / "queue.db")) as queue:
        metrics.register(registry, orders=queue)
        for number in range(3):
            message_id = await queue.enqueue("a", "b", "note", {"n": number})
        await queue.mark_delivered(message_id)

        def count(status: str) -> Any:  # the loop stands still meanwhile
            labels = {"queue": "orders", "status": status}
            return registry.get_sample_value("peercore_queue_messages", labels)

        assert (count("pending"), count("delivered"), count("failed")) == (2, 1, 0)
        assert await asyncio.to_thread(count, "pending") == 2


async def test_scheduled_messages_are_counted_and_fill_the_queue(tmp_path: Path) -> None:
    registry = CollectorRegistry()
    async with PersistentOfflineQueue(str(tmp_path / "queue.db"), max_messages=1) as queue:
        await queue.enqueue("a", "b", "note", {}, delay=3600)
        monitor = metrics.register(registry, orders=queue)
        assert registry.get_sample_value("peercore_queue_messages", {"queue": "orders", "status": "scheduled"}) == 1
        assert "pending or scheduled (limit 1)" in str(monitor.health())


def test_what_is_dropped_elsewhere_is_forgotten() -> None:
    registry, limiter = CollectorRegistry(), TokenBucketRateLimiter()
    monitor = metrics.register(registry, api=limiter)
    assert "peercore_rate_limiter_buckets" in samples(registry)
    del limiter
    gc.collect()
    assert samples(registry) == {}
    assert monitor.health()["components"] == {}


def test_what_is_closed_counts_as_down(caplog: pytest.LogCaptureFixture) -> None:
    registry = CollectorRegistry()
    with Relay() as relay:
        metrics.register(registry, relay=relay)
        labels = {"component": "relay", "name": "relay"}
        assert registry.get_sample_value("peercore_up", labels) == 1
    for _ in range(3):
        assert registry.get_sample_value("peercore_up", labels) == 0
    assert "peercore_relay_passages" not in samples(registry)
    assert [record.name for record in caplog.records] == ["peercore.metrics"]  # said once


def test_later_components_join_and_take_the_place_of_their_names() -> None:
    registry, first, second = CollectorRegistry(), TokenBucketRateLimiter(), TokenBucketRateLimiter()
    monitor = metrics.register(registry, api=first)
    with pytest.raises(ValueError, match="has a monitor already: give the components to its `add`"):
        metrics.register(registry, api=second)
    cluster = DistributedRegistry("here")
    monitor.add(api=second, self=cluster)
    assert second.allow_now("a")
    assert samples(registry)["peercore_rate_limiter_buckets"] == [{"limiter": "api"}]
    assert registry.get_sample_value("peercore_rate_limiter_buckets", {"limiter": "api"}) == 1
    assert registry.get_sample_value("peercore_registry_known_nodes", {"registry": "self"}) == 0


def test_a_name_belongs_to_one_component() -> None:
    limiter, cluster = TokenBucketRateLimiter(), DistributedRegistry("here")
    monitor = metrics.Monitor(mine=limiter)
    monitor.add(mine=cluster)
    assert {name: each["component"] for name, each in monitor.health()["components"].items()} == {"mine": "registry"}


def test_other_objects_are_refused() -> None:
    with pytest.raises(TypeError, match="a dict has no metrics; expected one of: DeliveryWorker, "):
        metrics.Monitor(api={})


def test_threads_may_scrape_while_components_change() -> None:
    from peercore.services.connection_pool import PooledConnectionManager

    registry, pool, ended = CollectorRegistry(), PooledConnectionManager(), threading.Event()
    metrics.register(registry, http=pool)
    down: list[Any] = []

    def scrape() -> None:
        while not ended.is_set():
            if registry.get_sample_value("peercore_up", {"component": "pool", "name": "http"}) != 1:
                down.append(1)

    scraping = threading.Thread(target=scrape)
    scraping.start()
    for number in range(2000):
        pool.register_peer(str(number), "http://127.0.0.1:1")
        if number >= 20:
            pool.unregister_peer(str(number - 20))
    ended.set()
    scraping.join()
    assert down == []


def test_the_package_is_needed_only_by_those_who_scrape() -> None:
    code = (
        "import sys; import peercore, peercore.metrics\n"
        "assert 'prometheus_client' not in sys.modules\n"
        "sys.modules['prometheus_client'] = None\n"
        "assert peercore.metrics.Monitor().health()['status'] == 'healthy'\n"
        "peercore.metrics.register()\n"
    )
    ended = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert ended.stderr.splitlines()[-1].endswith("pip install 'peercore[metrics]'")
