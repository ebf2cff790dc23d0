"""Programs that follow the upgrade steps of the changelog and of the migration guide to the letter."""

import asyncio
import functools
import json
import re
import shutil

import pytest
from asgi_client import ManualClock, ask
from fastapi import FastAPI, Request, Response, WebSocket
from node_pairs import identity, serving
from queue_files import HOUR, WallClock, execute, put, schema_of
from router_peers import Peers, router_for
from starlette.middleware.httpsredirect import HTTPSRedirectMiddleware
from starlette.middleware.trustedhost import TrustedHostMiddleware
from waiting import until
from websockets.asyncio.client import connect

from peercore import Node, metrics
from peercore.errors import RetryLater
from peercore.pool.errors import StatusError
from peercore.services.connection_pool import PooledConnectionManager, WebSocketConnectionPool
from peercore.services.persistent_offline_queue import DeliveryWorker, PersistentOfflineQueue
from peercore.services.rate_limiter import (
    EndpointRateLimiter,
    RateLimitConfig,
    RateLimitMiddleware,
    TokenBucketRateLimiter,
    rate_limit,
)
from peercore.tasks import Task
from tests.python.project.manual_examples import ROOT, programs_of


def shop() -> FastAPI:
    app = FastAPI()
    for path in ("/items/{id}", "/register", "/status", "/health"):
        app.get(path)(lambda: None)
    return app


async def statuses(app, paths, **scope) -> list[int]:
    return [(await ask(app, path, **scope)).status for path in paths]


# -- 0.15.0


async def test_indices_that_are_built_beforehand_are_the_queues_own(queue, queue_path):
    def indices(path):
        return [each for each in schema_of(path) if each[1] in ("idx_peercore_pending", "idx_peercore_retries")]

    changelog = (ROOT / "docs/changelog.md").read_text(encoding="utf-8")
    (script,) = re.findall(r'sqlite3 data/offline_queue.db "(.*?)"', changelog, re.DOTALL)
    await put(queue)
    for statement in script.split(";"):
        execute(queue_path, statement)
    sample = shutil.copy(ROOT / "tests/data/queue/retries.db", queue_path.parent)
    assert indices(queue_path) == indices(sample) != []
    async with DeliveryWorker(queue, lambda message: True, order="none") as worker:
        await worker.idle()
    assert worker.stats()["delivered"] == 1


# -- 0.13.0


@pytest.mark.integration
async def test_a_sender_that_catches_status_error_records_only_what_has_arrived(tmp_path):
    receiver, attempts, arrived, rejected = FastAPI(), [], [], []

    @receiver.post("/orders")
    async def take(order: dict):
        attempts.append(order["n"])
        if order["n"] == 0:
            return Response("unknown product", 422)
        if attempts.count(order["n"]) == 1 and order["n"] == 2:
            return Response(None, 401)
        if attempts.count(order["n"]) == 1 and order["n"] > 2:
            return Response(None, 429, {"Retry-After": "0"} if order["n"] == 3 else None)
        return arrived.append(order["n"])

    async def send(message):
        try:
            await pool.post("shop", "/orders", json=message.payload)
        except StatusError as error:
            if error.status != 422:
                raise
            rejected.append(error.body)
        return True

    async with (
        serving(receiver) as url,
        PooledConnectionManager() as pool,
        PersistentOfflineQueue(str(tmp_path / "queue.db")) as queue,
        DeliveryWorker(queue, send) as worker,
    ):
        pool.register_peer("shop", url)
        for number in range(5):
            await queue.enqueue("me", "shop", "order", {"n": number})
        await until(lambda: worker.stats()["delivered"] == 5)
    assert (arrived, rejected) == ([1, 2, 3, 4], [b"unknown product"])


async def test_the_cleanup_before_the_upgrade_deletes_expired_messages_and_keeps_dead_letters(tmp_path):
    clock = WallClock()
    async with PersistentOfflineQueue(str(tmp_path / "queue.db"), clock=clock) as queue:
        dead = await queue.enqueue("me", "shop", "order", {}, max_retries=1)
        await queue.mark_failed(dead, "refused")
        await queue.enqueue("me", "shop", "order", {})
        clock.advance(30 * 24 * HOUR)
        assert await queue.cleanup_expired(max_age_days=3650) == 1
        assert [each.message_id for each in await queue.dead_letters()] == [dead]


@pytest.mark.parametrize(("rate", "loses_requests"), [(60, True), (600, False)])
async def test_steady_traffic_to_one_route_needs_a_higher_rate_as_well_as_a_higher_burst(rate, loses_requests):
    app, clock, seen = shop(), ManualClock(), []
    limiter = TokenBucketRateLimiter(RateLimitConfig(rate, burst_size=100), clock=clock)
    app.add_middleware(RateLimitMiddleware, rate_limiter=limiter)
    for _ in range(20):  # each of ten items is polled once a second
        seen += await statuses(app, [f"/items/{number}" for number in range(10)])
        clock.now += 1
    assert (429 in seen) is loses_requests


async def test_a_middleware_that_replaces_the_dependency_leaves_the_excluded_routes_unlimited():
    app = shop()
    limiter = TokenBucketRateLimiter(RateLimitConfig(1, 1))
    app.add_middleware(RateLimitMiddleware, rate_limiter=limiter, key_by="path", exclude_paths=["/status", "/health"])
    assert await statuses(app, ["/items/1", "/items/2", "/items/2"]) == [200, 200, 429]
    assert await statuses(app, ["/status", "/health"] * 2) == [200] * 4


async def test_a_large_label_selects_workers_without_limiting_their_concurrency(meshes):
    together = asyncio.Barrier(3)

    class Report(Task):
        async def process(self):
            await together.wait()
            return self.mesh.name

    boss = await meshes.found()
    europe = await meshes.join(boss, "europe", labels={"eu": 1000})
    europe.tasks.serve(Report, concurrency=3)
    boss.tasks.serve(Report, concurrency=3)
    jobs = [await boss.tasks.submit(Report(), needs={"eu": 1}) for _ in range(3)]
    assert [await job.result() for job in jobs] == ["europe"] * 3


@pytest.mark.parametrize(
    ("host", "scheme", "status"), [("pod", "https", 400), ("shop", "http", 307), ("shop", "https", 200)]
)
async def test_prometheus_needs_an_allowed_host_and_https(host, scheme, status):
    app = shop()
    app.add_middleware(HTTPSRedirectMiddleware)
    app.add_middleware(TrustedHostMiddleware, allowed_hosts=["shop"])
    monitored = metrics.Monitor(api=TokenBucketRateLimiter()).asgi_app(app)
    assert await statuses(monitored, ["/metrics"], scheme=scheme, headers=[(b"host", host.encode())]) == [status]


async def test_retry_later_causes_a_failover_only_without_raise_transport_errors():
    async def first_is_busy(agent):
        if len(service.targets) == 1:
            raise RetryLater(1)

    for raises in (True, False):
        service = Peers("a", "b", act=first_is_busy)
        sent = router_for(service, "a", "b", raise_transport_errors=raises).route_message(
            {}, "anycast", capability="cap"
        )
        (outcome,) = await asyncio.gather(sent, return_exceptions=True)
        assert isinstance(outcome, RetryLater) if raises else outcome.recipients == service.targets[1:] != []


# -- the migration from v1.2


@pytest.mark.parametrize(
    ("options", "rejected"), [({"compat": "v1.2"}, 0), ({}, 3), ({"apply_endpoint_limits": False}, 0)]
)
async def test_dropping_compat_activates_set_limit(options, rejected):
    app, limits = shop(), EndpointRateLimiter(default_rpm=100, default_burst=20)
    limits.set_limit("/register", requests_per_minute=1, burst_size=2)
    app.add_middleware(RateLimitMiddleware, rate_limiter=limits._rate_limiter, **options)
    assert (await statuses(app, ["/register"] * 5)).count(429) == rejected


@pytest.mark.parametrize(("interval", "first"), [(0.01, "ping"), (0, "news")])
async def test_websocket_clients_get_pings_unless_the_interval_is_zero(interval, first):
    app, pool = FastAPI(), WebSocketConnectionPool(default_heartbeat_interval=interval, compat="v1.2")
    pool.register_peer("browser", "ws://unused")

    @app.websocket("/ws")
    async def accept(socket: WebSocket):
        await pool.accept_connection("browser", socket)
        await asyncio.sleep(0.2)
        await pool.send_message("browser", {"type": "news"})
        await pool.stop()

    async with serving(app) as url, connect(url.replace("http", "ws") + "/ws", proxy=None) as browser:
        assert json.loads(await browser.recv())["type"] == first


# -- 0.14.0


async def test_an_async_endpoint_below_an_async_decorator_can_use_an_async_key_func():
    app = FastAPI()

    def signed_in(endpoint):
        @functools.wraps(endpoint)
        async def log_in(request):
            request.state.user = "ann"
            return await endpoint(request=request)

        return log_in

    async def user_of(request):
        return request.state.user

    @app.get("/report")
    @signed_in
    @rate_limit(1, 1, key_func=user_of)
    async def report(request: Request):
        return {}

    assert await statuses(app, ["/report"] * 2) == [200, 429]


@pytest.mark.integration
async def test_the_worker_of_the_production_guide_records_only_what_a_handler_has_taken(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    service = {}
    exec(programs_of(ROOT / "docs/services/production.md")[0].partition("monitor =")[0], service)
    queue, node, handled = service["queue"], service["node"], []
    async with Node(identity(2)) as peer, service["lifespan"](None):
        peer.on("order", handled.append)  # which returns None
        peer.on("broken", lambda message: 1 / 0)
        node.add_peer(peer.peer_id, peer.addresses[0])
        for kind in ("broken", "unknown", "order"):
            await queue.enqueue(node.peer_id, peer.peer_id, kind, {}, max_retries=1)
        await until(lambda: service["worker"].stats()["delivered"])
        assert sorted(each.message_type for each in await queue.dead_letters()) == ["broken", "unknown"]
    assert len(handled) == 1
