"""The two sides of a dispatch: peercore, and the fastest Python that a user could write.

Each limits a tenant, chooses an agent with a capability, posts the job and decodes the reply. The Python side has a
dict of token buckets, orjson and pyreqwest. It takes the less busy of two random agents, so its cost does not grow with
the fleet. It does less than peercore, since it has no expiry, no failover and no circuit breaker.

Both pass a job of bytes through untouched, and then return the reply's bytes.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

lazy import orjson
lazy from opentelemetry import propagate, trace
lazy from pyreqwest.client import ClientBuilder

from benchmarks.message_router.readme_dispatcher import BURST, PER_MINUTE, Agent, limiter_and_router
from peercore.base import tracing

Handle = Callable[[str, str, Any], Awaitable[Any]]
"""Takes a tenant, a capability and a job, and returns the reply."""
Gateway = Callable[[list[Agent]], AbstractAsyncContextManager[Handle]]


@asynccontextmanager
async def with_peercore(agents: list[Agent], registry_dir: Path | None = None) -> AsyncIterator[Handle]:
    """Dispatch as the README does."""
    async with limiter_and_router(agents, registry_dir) as (limiter, router):

        async def handle(tenant: str, capability: str, job: Any) -> Any:
            await limiter.acquire(tenant)
            return await router.call(job, capability=capability)

        yield handle


class _Target:
    """An agent of the Python side."""

    def __init__(self, name: str, endpoint: str) -> None:
        self.url = f"{endpoint}/run"
        self.running = 0
        parts = urlsplit(self.url)
        self.span_attributes: dict[str, str | int] = {
            "http.request.method": "POST",
            "peer.service": name,
            "server.address": str(parts.hostname),
            "server.port": parts.port or 80,
            "url.full": self.url,
        }


@asynccontextmanager
async def with_fastest_python(agents: list[Agent]) -> AsyncIterator[Handle]:
    """Dispatch with orjson and pyreqwest. With a tracer provider, make and propagate the span that peercore makes."""
    buckets: dict[str, tuple[float, float]] = {}  # tenant -> its tokens, and when they were counted
    targets: dict[str, list[_Target]] = {}
    for name, endpoint, capability in agents:
        targets.setdefault(capability, []).append(_Target(name, endpoint))
    choose = random.Random(0).choice
    tracer = None if tracing.provider() is None else trace.get_tracer(__name__)
    builder = ClientBuilder().no_proxy().error_for_status(True).default_headers({"Content-Type": "application/json"})
    async with builder.build() as client:

        async def handle(tenant: str, capability: str, job: Any) -> Any:
            now = time.monotonic()
            tokens, counted_at = buckets.get(tenant, (BURST, now))
            tokens = min(BURST, tokens + (now - counted_at) * PER_MINUTE / 60) - 1
            buckets[tenant] = tokens, now
            if tokens < 0:
                await asyncio.sleep(-tokens * 60 / PER_MINUTE)
            one, other = choose(targets[capability]), choose(targets[capability])
            target = one if one.running <= other.running else other
            is_raw = type(job) is bytes
            request = client.post(target.url).body_bytes(job if is_raw else orjson.dumps(job))
            span = None
            if tracer is not None:
                span = tracer.start_span("POST", kind=trace.SpanKind.CLIENT, attributes=target.span_attributes)
                headers: dict[str, str] = {}
                propagate.inject(headers, trace.set_span_in_context(span))
                request = request.headers(headers)
            target.running += 1
            try:
                response = await request.build().send()
                if span is not None:
                    span.set_attribute("http.response.status_code", response.status)
                body = memoryview(await response.bytes())
                return body if is_raw else orjson.loads(body)
            finally:
                target.running -= 1
                if span is not None:
                    span.end()

        yield handle
