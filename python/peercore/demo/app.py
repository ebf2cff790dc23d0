"""The web application of the demonstration, and the process that serves it.

``python -m peercore.demo.app FD [SIDE RPM BURST]`` serves on the listening socket FD until standard input ends.
"""

from __future__ import annotations

import asyncio
import socket
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from types import ModuleType
from typing import Any

from peercore.bench import baseline
from peercore.bench.serving import serve, tcp_listener
from peercore.demo.process import Process, spawned
from peercore.demo.stage import Stage
from peercore.services import rate_limiter as native

DEFAULT_LIMIT = (600, 20)
LIMITS = {"/message": (240, 10), "/auth/token": (30, 3)}
"""path -> (requests per minute, burst); everything else has `DEFAULT_LIMIT`."""

NATIVE = "native"
BASELINE = "baseline"
BARE = "bare"
UNREACHABLE_LIMIT = (60_000_000, 1_000_000)
"""A limit that is never reached, for measuring the limiter's overhead."""


def limit_of(template: str) -> tuple[int, int]:
    """Return (requests per minute, burst) of a route's template."""
    return LIMITS.get(template, DEFAULT_LIMIT)


def bare_app() -> Any:
    """Return the FastAPI application without any limits."""
    from fastapi import FastAPI

    app = FastAPI(title="peercore demo")

    @app.get("/health")
    async def health() -> dict[str, str]:
        return {"status": "ok"}

    @app.get("/message")
    async def message() -> dict[str, str]:
        return {"text": "hello"}

    @app.get("/auth/token")
    async def token() -> dict[str, str]:
        return {"token": "none, this is a demonstration"}

    @app.get("/items/{number}")
    async def item(number: int) -> dict[str, int]:
        return {"number": number}

    return app


def protected_app() -> Any:
    """Return the application as one would run it: native middleware, limits by path, unknown paths together."""
    endpoint = native.EndpointRateLimiter(*DEFAULT_LIMIT)
    for path, (requests_per_minute, burst) in LIMITS.items():
        endpoint.set_limit(path, requests_per_minute, burst)
    app = bare_app()
    app.add_middleware(native.RateLimitMiddleware, rate_limiter=endpoint, headers="both")
    return app


def measured_app(side: str, *limit: int) -> Any:
    """Return the application with the middleware of one `side` around it, set up in v1.2's way, alike on both sides."""
    app = bare_app()
    if side != BARE:
        module: ModuleType = native if side == NATIVE else baseline.find().load("rate_limiter")
        limiter = module.TokenBucketRateLimiter(module.RateLimitConfig(*limit))
        app.add_middleware(module.RateLimitMiddleware, rate_limiter=limiter)
    return app


@contextmanager
def running(stage: Stage, *measured: object) -> Iterator[tuple[Process, int]]:
    """Serve `protected_app`, or `measured_app` with these arguments, in a process; yields that and its port.

    The socket listens before the process starts, so there is neither a race for the port nor a wait for it."""
    with tcp_listener() as listener:
        fd = listener.fileno()
        hidden = replace(stage, cast={})
        with spawned(hidden, "server", "app", *map(str, (fd, *measured)), pass_fds=[fd]) as server:
            yield server, listener.getsockname()[1]


if __name__ == "__main__":
    _app = measured_app(sys.argv[2], *map(int, sys.argv[3:])) if sys.argv[2:] else protected_app()
    asyncio.run(serve(_app, socket.socket(fileno=int(sys.argv[1]))))
