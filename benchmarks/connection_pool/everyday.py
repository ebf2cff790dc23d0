"""The CPU time of the requests that the guide shows: with `compat`, with keywords, through a proxy, and with a form.

The requests are sequential, and the server is nginx. The proxy is Squid, whose own CPU time does not count.
"""

from __future__ import annotations

import asyncio
import json
import ssl
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, ExitStack, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import aiohttp

from benchmarks import servers
from benchmarks.floors import run_with_floors
from peercore.bench import nginx
from peercore.bench.certificates import Authority
from peercore.bench.connection_pool import calls
from peercore.bench.harness import PEERCORE
from peercore.bench.http_bodies import POSTED_JSON, SINK
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Side, interleave, own_code
from peercore.bench.scale import Scale
from peercore.services.connection_pool import PooledConnectionManager

COMPAT = "Pool: get with compat"
PROXIED_HTTP = "Pool: post through a proxy, http"
PROXIED_HTTPS = "Pool: post through a proxy, https"
RAISING = "Pool: post with raise_for_status="
DEADLINE = "Pool: post with deadline="
NO_REDIRECTS = "Pool: post with allow_redirects="
BYTES = "Pool: request with data=bytes"
FULL = "Pool: request_full"
FORM = "Pool: a multipart form of 10 kB, in memory"
FLOORS = {
    COMPAT: 0.9,
    PROXIED_HTTP: 2.0,
    PROXIED_HTTPS: 2.0,
    RAISING: 0.8,
    DEADLINE: 0.8,
    NO_REDIRECTS: 0.8,
    BYTES: 0.8,
    FULL: 0.5,
    FORM: 1.3,
}
GUARDED = tuple(FLOORS)

_ORDER = {"item": "tea", "count": 2}
_ORDER_BYTES = json.dumps(_ORDER).encode()
_FILE = b"x" * 10_000

Request = Callable[[], Awaitable[Any]]


class _Comparison(NamedTuple):
    ours: Request
    other_name: str
    other: Request


def _form() -> aiohttp.FormData:
    form = aiohttp.FormData({"title": "report"})
    form.add_field("file", _FILE, filename="report.bin")
    return form


async def _open(stack: AsyncExitStack, server: nginx.Nginx, proxy: str, ca_file: Path) -> dict[str, _Comparison]:
    """Return each row's two requests."""
    pool = await stack.enter_async_context(PooledConnectionManager())
    compatible = await stack.enter_async_context(PooledConnectionManager(compat="v1.2"))
    session = await stack.enter_async_context(aiohttp.ClientSession())
    compatible.register_peer("bob", server.url)
    pool.register_peer("bob", server.url)
    pool.register_peer("http", server.url, proxy=proxy)
    pool.register_peer("https", server.tls_url, proxy=proxy, ca_file=ca_file)
    context = ssl.create_default_context(cafile=ca_file)

    async def by_aiohttp(origin: str, **options: Any) -> Any:
        async with session.post(origin + SINK, **options) as response:
            return await response.json()

    def beside_plain_post(ours: Request) -> _Comparison:
        return _Comparison(ours, "a plain post", lambda: pool.post("bob", SINK, json=_ORDER))

    return {
        COMPAT: _Comparison(lambda: compatible.get("bob", SINK), "without compat", lambda: pool.get("bob", SINK)),
        PROXIED_HTTP: _Comparison(
            lambda: pool.post("http", SINK, json=_ORDER),
            "aiohttp",
            lambda: by_aiohttp(server.url, json=_ORDER, proxy=proxy),
        ),
        PROXIED_HTTPS: _Comparison(
            lambda: pool.post("https", SINK, json=_ORDER),
            "aiohttp",
            lambda: by_aiohttp(server.tls_url, json=_ORDER, proxy=proxy, ssl=context),
        ),
        RAISING: beside_plain_post(lambda: pool.post("bob", SINK, json=_ORDER, raise_for_status=True)),
        DEADLINE: beside_plain_post(lambda: pool.post("bob", SINK, json=_ORDER, deadline=5)),
        NO_REDIRECTS: beside_plain_post(lambda: pool.post("bob", SINK, json=_ORDER, allow_redirects=False)),
        BYTES: beside_plain_post(lambda: pool.request("bob", "POST", SINK, data=_ORDER_BYTES)),
        FULL: beside_plain_post(lambda: pool.request_full("bob", "POST", SINK, json=_ORDER)),
        FORM: _Comparison(
            lambda: pool.post("bob", SINK, data=_form()), "aiohttp", lambda: by_aiohttp(server.url, data=_form())
        ),
    }


@contextmanager
def _comparisons(loop: asyncio.AbstractEventLoop) -> Iterator[dict[str, _Comparison]]:
    """Run the servers and the clients while the context lasts."""
    with ExitStack() as stack:
        folder = stack.enter_context(servers.temporary_folder())
        authority = Authority(folder)
        issued = authority.issue("server")
        server = stack.enter_context(nginx.running(folder, nginx.Tls(issued.certificate_file, issued.key_file)))
        proxy = stack.enter_context(servers.squid())
        clients = AsyncExitStack()
        stack.callback(lambda: loop.run_until_complete(clients.aclose()))
        yield loop.run_until_complete(_open(clients, server, proxy.url, authority.ca_file))


def _side(name: str, request: Request, scale: Scale, loop: asyncio.AbstractEventLoop) -> Side:
    count = scale.pick(500, 5)
    drive = own_code(calls)

    def sample() -> float:
        begun = time.thread_time_ns()
        response = loop.run_until_complete(drive(request, (), count))
        took = time.thread_time_ns() - begun
        if getattr(response, "body", response) != json.loads(POSTED_JSON):
            raise ResultsDiffer(f"{name}: unexpected response {response!r:.200}")
        return took / count

    return Side(name, sample)


@contextmanager
def guarded_sides(scale: Scale, loop: asyncio.AbstractEventLoop) -> Iterator[dict[str, Side]]:
    """Yield the measured side of each row."""
    with _comparisons(loop) as rows:
        yield {name: _side(name, row.ours, scale, loop) for name, row in rows.items()}


def measure(scale: Scale, loop: asyncio.AbstractEventLoop) -> list[Row]:
    """Return the rows; a ratio is how many times as long the other side took."""
    rows = []
    with _comparisons(loop) as comparisons:
        for name, (ours, other_name, other) in comparisons.items():
            sides = [_side(PEERCORE, ours, scale, loop), _side(other_name, other, scale, loop)]
            rows.append(compared(name, other_name, interleave(sides, scale.wall_rounds)))
    return rows


def main(words: list[str]) -> str | None:
    """Print the rows, and return what is wrong."""
    return run_with_floors("benchmarks.connection_pool.everyday", measure, FLOORS, words)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
