"""The CPU time of a request to a FastAPI application with a limiter. It is called directly, so no server dilutes it."""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import Awaitable, Callable, Iterator, MutableMapping
from contextlib import contextmanager
from functools import partial
from typing import Any

from fastapi import APIRouter, Depends, FastAPI, HTTPException, Request

from benchmarks.floors import run_with_floors
from peercore.bench.harness import PEERCORE
from peercore.bench.rate_limiter import AMPLE
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Side, divided, interleave
from peercore.bench.scale import Scale
from peercore.services.rate_limiter import (
    EndpointRateLimiter,
    RateLimitConfig,
    RateLimitMiddleware,
    check_rate_limit,
    get_rate_limiter,
)

BY_ROUTE = 'FastAPI, 100 routes: key_by="route"'
BY_ROUTE_INCLUDED = 'FastAPI, 100 routes in 10 routers: key_by="route"'
TEMPLATE = "FastAPI, 100 routes: a limit on a template"
DEPENDENCY = "FastAPI: Depends(check_rate_limit)"
FLOORS = dict.fromkeys((BY_ROUTE, BY_ROUTE_INCLUDED, TEMPLATE, DEPENDENCY), 0.6)
GUARDED: tuple[str, ...] = tuple(FLOORS)

_NO_LIMITER, _BY_HAND = "no limiter", "a hand-written async dependency"
_TEMPLATES = [f"/api/group{group}/items{number}/{{item_id}}" for group in range(10) for number in range(10)]
_PATHS = [template.format(item_id=7) for template in _TEMPLATES]
"""Every route is requested equally often."""


async def _item(item_id: int) -> dict[str, int]:
    return {"id": item_id}


async def _limit_by_hand(request: Request) -> None:
    assert request.client is not None
    allowed, _ = await get_rate_limiter().check_rate_limit(f"{request.client.host}:{request.scope['path']}")
    if not allowed:
        raise HTTPException(429)


def _with_routes(routers: int = 0) -> FastAPI:
    """Return an application with all templates, which are spread over included routers if there are any."""
    app = FastAPI()
    included = [APIRouter() for _ in range(routers)]
    targets = included or [app.router]
    for number, template in enumerate(_TEMPLATES):
        targets[number * len(targets) // len(_TEMPLATES)].add_api_route(template, _item)
    for router in included:
        app.include_router(router)
    return app


def _limited(app: FastAPI, key_by: str, template: str | None = None) -> FastAPI:
    limits = EndpointRateLimiter(60, AMPLE)
    if template is not None:
        limits.set_limit(template, 60, AMPLE)
    app.add_middleware(RateLimitMiddleware, rate_limiter=limits, key_by=key_by)
    return app


def _with_dependency(dependency: Callable[..., Awaitable[None]]) -> FastAPI:
    app = FastAPI()
    app.add_api_route(_TEMPLATES[0], _item, dependencies=[Depends(dependency)])
    return app


async def _time_requests(app: FastAPI, paths: list[str]) -> float:
    """Return the nanoseconds of CPU time for one request. They include those of FastAPI's threads."""
    statuses = []

    async def receive() -> dict[str, Any]:
        return {"type": "http.request"}

    async def send(message: MutableMapping[str, Any]) -> None:
        if message["type"] == "http.response.start":
            statuses.append(message["status"])

    scope = {"type": "http", "method": "GET", "root_path": "", "query_string": b"", "client": ("127.0.0.1", 50000)}
    begun = time.process_time_ns()
    for path in paths:
        await app({**scope, "path": path, "headers": [(b"host", b"localhost")]}, receive, send)
    spent = time.process_time_ns() - begun
    if statuses != [200] * len(paths):
        raise ResultsDiffer(f"expected status 200 for every request, got {set(statuses)}")
    return spent / len(paths)


@contextmanager
def _sides(scale: Scale, loop: asyncio.AbstractEventLoop) -> Iterator[dict[str, tuple[Side, Side]]]:
    """Yield peercore's side and the other side of each row."""

    def sample(app: FastAPI, paths: list[str]) -> float:
        return loop.run_until_complete(_time_requests(app, paths))

    def pair(ours: FastAPI, opponent: str, theirs: FastAPI, paths: list[str]) -> tuple[Side, Side]:
        return Side(PEERCORE, partial(sample, ours, paths)), Side(opponent, partial(sample, theirs, paths))

    to_all = _PATHS * scale.pick(5, 1)
    middle = len(_PATHS) // 2
    to_first, to_middle = ([path] * len(to_all) for path in (_PATHS[0], _PATHS[middle]))
    limiter = get_rate_limiter()
    config, limiter.default_config = limiter.default_config, RateLimitConfig(60, AMPLE)
    try:
        yield {
            BY_ROUTE: pair(_limited(_with_routes(), "route"), _NO_LIMITER, _with_routes(), to_all),
            BY_ROUTE_INCLUDED: pair(_limited(_with_routes(10), "route"), _NO_LIMITER, _with_routes(10), to_all),
            TEMPLATE: pair(
                _limited(_with_routes(), "path", _TEMPLATES[middle]), _NO_LIMITER, _with_routes(), to_middle
            ),
            DEPENDENCY: pair(_with_dependency(check_rate_limit), _BY_HAND, _with_dependency(_limit_by_hand), to_first),
        }
    finally:
        limiter.default_config = config


@contextmanager
def guarded_sides(scale: Scale, loop: asyncio.AbstractEventLoop) -> Iterator[dict[str, Side]]:
    """Yield peercore's side of each row of `GUARDED`, under the row's name. A sample is in nanoseconds."""
    with _sides(scale, loop) as rows:
        yield {name: Side(name, ours.sample) for name, (ours, _) in rows.items()}


def measure(scale: Scale, loop: asyncio.AbstractEventLoop) -> list[Row]:
    """Return the rows; a ratio is how many times as long the other side took."""
    with _sides(scale, loop) as rows:
        return [
            compared(name, sides[1].name, divided(interleave(sides, scale.wall_rounds), 1000), unit="µs CPU")
            for name, sides in rows.items()
        ]


def main(words: list[str]) -> str | None:
    """Print the rows, and return what is wrong."""
    return run_with_floors("benchmarks.rate_limiter.fastapi_requests", measure, FLOORS, words)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
