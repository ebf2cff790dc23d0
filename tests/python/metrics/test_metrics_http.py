"""/health and /metrics follow HTTP, and hide nothing of the application that they stand in front of."""

from __future__ import annotations

import asyncio
import gzip
import subprocess
import sys

import pytest
from asgi_client import ask
from fastapi import FastAPI
from fastapi.middleware.gzip import GZipMiddleware
from fastapi.responses import HTMLResponse, JSONResponse, PlainTextResponse, RedirectResponse
from prometheus_client import CollectorRegistry, Counter, make_asgi_app
from prometheus_client.openmetrics import parser as openmetrics
from prometheus_client.parser import text_string_to_metric_families

from peercore import metrics
from peercore.services.persistent_offline_queue import DeliveryWorker, PersistentOfflineQueue
from peercore.services.rate_limiter import TokenBucketRateLimiter

LIMITER = TokenBucketRateLimiter()
UP = b'peercore_up{component="rate_limiter",name="api"} 1.0'


@pytest.fixture
def monitor():
    return metrics.Monitor(api=LIMITER)


@pytest.mark.parametrize("path", ["/health", "/metrics"])
@pytest.mark.parametrize("make", [lambda: None, FastAPI])
async def test_methods_and_root_path(monitor, path, make):
    app = monitor.asgi_app(make())
    head = await ask(app, f"/api{path}", method="HEAD", root_path="/api")
    assert (head.status, head.body) == (200, b"")
    assert int(head.headers["content-length"]) > 0
    post = await ask(app, path, method="POST")
    assert (post.status, post.headers["allow"]) == (405, "GET, HEAD")


async def test_metrics_are_compressed_for_those_who_accept_it(monitor):
    packed = await ask(monitor.asgi_app(), "/metrics", headers=[(b"accept-encoding", b"br, gzip")])
    assert (packed.headers["content-encoding"], packed.headers["vary"]) == ("gzip", "Accept, Accept-Encoding")
    assert UP in gzip.decompress(packed.body)
    assert UP in (await ask(monitor.asgi_app(), "/metrics", headers=[(b"accept-encoding", b"gzip;q=0")])).body


@pytest.mark.parametrize(
    ("accept", "parse"),
    [
        (b"text/plain", text_string_to_metric_families),
        (b"application/openmetrics-text; version=1.0.0", openmetrics.text_string_to_metric_families),
    ],
)
@pytest.mark.parametrize("registered", [False, True])
async def test_the_applications_metrics_are_kept_and_added_to(monitor, accept, parse, registered):
    registry, own = CollectorRegistry(), FastAPI()
    Counter("orders", "Orders.", registry=registry).inc(5)
    if registered:
        registry.register(monitor)
    own.mount("/metrics", make_asgi_app(registry))
    own.add_middleware(GZipMiddleware, minimum_size=0)
    app = monitor.asgi_app(own)
    assert (await ask(app, "/metrics")).headers["location"].endswith("/metrics/")
    answer = await ask(app, "/metrics/", headers=[(b"accept", accept), (b"accept-encoding", b"gzip")])
    names = [family.name for family in parse(gzip.decompress(answer.body).decode())]
    assert (names.count("orders"), names.count("peercore_up")) == (1, 1)


async def test_metrics_have_the_counts_of_all_workers(monitor, tmp_path, monkeypatch):
    monkeypatch.setenv("PROMETHEUS_MULTIPROC_DIR", str(tmp_path))
    worker = "import prometheus_client; prometheus_client.Counter('orders', 'Orders.').inc(5)"
    await asyncio.to_thread(subprocess.run, [sys.executable, "-c", worker], check=True)
    body = (await ask(monitor.asgi_app(), "/metrics")).body
    assert (body.count(b"orders_total 5.0"), body.count(UP)) == (1, 1)


async def test_any_name_is_a_label_and_a_key():
    app = metrics.Monitor(**{'a"\n\udcff': LIMITER}).asgi_app()
    families = text_string_to_metric_families((await ask(app, "/metrics")).body.decode())
    assert next(each for each in families if each.name == "peercore_up").samples[0].labels["name"] == 'a"\n\\udcff'
    assert list((await ask(app, "/health")).json()["components"]) == ['a"\n\udcff']


async def test_the_applications_health_gains_only_the_status(monitor, tmp_path):
    own = FastAPI()
    own.get("/health")(lambda: {"status": "ok", "version": "1.2"})
    answer = await ask(monitor.asgi_app(own), "/health")
    assert (answer.status, answer.json()) == (200, {"status": "ok", "version": "1.2"})
    stopped = DeliveryWorker(PersistentOfflineQueue(str(tmp_path / "queue.db")), lambda _: True)
    monitor.add(worker=stopped)
    answer = await ask(monitor.asgi_app(own), "/health")
    assert (answer.status, answer.json()) == (503, {"status": "unhealthy", "version": "1.2"})


@pytest.mark.parametrize(
    ("path", "response"),
    [
        ("/health", JSONResponse({"database": "down"}, 503)),
        ("/health", PlainTextResponse("OK")),
        ("/metrics", JSONResponse({"orders": 5})),
    ],
)
async def test_what_cannot_be_added_to_is_sent_as_it_is(monitor, path, response):
    own = FastAPI()
    own.get(path)(lambda: response)
    answer = await ask(monitor.asgi_app(own), path)
    assert (answer.status, answer.body) == (response.status_code, response.body)


REFUSALS = [PlainTextResponse("no", 401), PlainTextResponse("no", 403), RedirectResponse("/login")]
KEY = [(b"authorization", b"Bearer x")]


def behind_a_login(route, refusal):
    own = FastAPI()
    pages = {"/health": JSONResponse({}), "/metrics": PlainTextResponse("orders_total 1\n")}
    own.get(route)(lambda: pages.get(route, HTMLResponse("<html>")))

    @own.middleware("http")
    async def authenticate(request, call_next):
        return await call_next(request) if "authorization" in request.headers else refusal

    return own


@pytest.mark.parametrize("refusal", REFUSALS)
@pytest.mark.parametrize("route", ["/metrics", "/{page:path}", "/other"])
async def test_metrics_obey_the_applications_refusal(monitor, route, refusal):
    app = monitor.asgi_app(behind_a_login(route, refusal))
    refused = await ask(app, "/metrics")
    assert (refused.status, refused.body) == (refusal.status_code, refusal.body)
    assert UP in (await ask(app, "/metrics", headers=KEY)).body


@pytest.mark.parametrize("refusal", REFUSALS)
@pytest.mark.parametrize("route", ["/health", "/{page:path}", "/other"])
async def test_a_probe_needs_credentials_only_for_the_applications_own_health(monitor, route, refusal):
    app = monitor.asgi_app(behind_a_login(route, refusal))
    probe = await ask(app, "/health")
    if route == "/health":
        assert (probe.status, probe.body) == (refusal.status_code, refusal.body)
    else:
        assert (probe.status, probe.json()) == (200, {"status": "healthy"})
    assert (await ask(app, "/health", headers=KEY)).json() == {"status": "healthy"}
