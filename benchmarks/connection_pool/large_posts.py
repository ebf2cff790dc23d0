"""The CPU time of a POST with 50 kB of JSON, with a cookie, by `request_full` and with an `SSLContext`."""

from __future__ import annotations

import asyncio
import json
import ssl
import sys
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, closing
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import aiohttp

from benchmarks.run_scale import run_scale
from peercore.bench import baseline, nginx
from peercore.bench.certificates import Authority
from peercore.bench.connection_pool import UNIT, calls
from peercore.bench.harness import PEERCORE
from peercore.bench.http_bodies import JSON, MEDIUM, POSTED_JSON, SINK
from peercore.bench.report import Row, compared
from peercore.bench.report_page import rows_table
from peercore.bench.rounds import ResultsDiffer, Side, interleave, own_code
from peercore.bench.scale import Scale
from peercore.services import connection_pool

COOKIE, WHOLE, CONTEXT = (f"POST 50 kB JSON {how}" for how in ("with a cookie", "by request_full", "with ssl=context"))
FLOORS = {COOKIE: 2.2, WHOLE: 2.2, CONTEXT: 1.7}
_BODY = json.loads(json.dumps({"peers": MEDIUM["peers"] * 22}))
_LOCATIONS = f"""
location = /login {{ add_header Set-Cookie session=1; return 204; }}
location = /private {{
  default_type {JSON};
  if ($cookie_session) {{ return 200 '{POSTED_JSON.decode()}'; }}
  return 403;
}}
"""

Post = Callable[[], Awaitable[Any]]


async def _open(stack: AsyncExitStack, server: nginx.Nginx, ca_file: Path) -> dict[str, dict[str, Post]]:
    """Return each row's calls by the name of their side."""
    managers: dict[str, Any] = {
        PEERCORE: connection_pool.PooledConnectionManager(),
        "v1.2": baseline.find().load("connection_pool").PooledConnectionManager(),
    }
    for manager in managers.values():
        stack.push_async_callback(manager.stop)
        manager.register_peer("named", f"http://localhost:{server.port}")  # an IP address cannot set a cookie
        manager.register_peer("plain", server.url)
        manager.register_peer("tls", server.tls_url)
    await managers["v1.2"].get("named", "/login")  # its session keeps the cookie
    login = await managers[PEERCORE].request_full("named", "GET", "/login", allow_redirects=False)
    session = await stack.enter_async_context(aiohttp.ClientSession())
    context = ssl.create_default_context(cafile=ca_file)

    async def by_request_full() -> Any:
        return (await managers[PEERCORE].request_full("plain", "POST", SINK, json=_BODY)).json()

    async def by_aiohttp() -> Any:
        async with session.post(server.url + SINK, json=_BODY) as response:
            return await response.json()

    return {
        COOKIE: {
            PEERCORE: partial(managers[PEERCORE].post, "named", "/private", json=_BODY, cookies=login.cookies),
            "v1.2": partial(managers["v1.2"].post, "named", "/private", json=_BODY),
        },
        WHOLE: {PEERCORE: by_request_full, "aiohttp": by_aiohttp},
        CONTEXT: {name: partial(each.post, "tls", SINK, json=_BODY, ssl=context) for name, each in managers.items()},
    }


def _row(loop: asyncio.AbstractEventLoop, name: str, posts: dict[str, Post], scale: Scale) -> Row:
    count = scale.pick(200, 5)

    def sample(drive: Any, post: Post) -> float:
        begun = time.thread_time_ns()
        if (response := loop.run_until_complete(drive(post, (), count))) != json.loads(POSTED_JSON):
            raise ResultsDiffer(f"{name}: unexpected response {response!r:.200}")
        return (time.thread_time_ns() - begun) / count / 1000

    sides = [Side(side, partial(sample, own_code(calls), post)) for side, post in posts.items()]
    return compared(name, sides[-1].name, interleave(sides, scale.wall_rounds), unit=UNIT)


def measure(scale: Scale) -> list[Row]:
    """Return the rows; a ratio is how many times as long the other side took."""
    with TemporaryDirectory(prefix="peercore-nginx-") as folder, closing(asyncio.new_event_loop()) as loop:
        authority, stack = Authority(Path(folder)), AsyncExitStack()
        issued = authority.issue("server")
        tls = nginx.Tls(issued.certificate_file, issued.key_file)
        with nginx.running(Path(folder), tls, locations=_LOCATIONS) as server:
            try:
                rows = loop.run_until_complete(_open(stack, server, authority.ca_file))
                return [_row(loop, name, posts, scale) for name, posts in rows.items()]
            finally:
                loop.run_until_complete(stack.aclose())


def main(words: list[str]) -> str | None:
    """Print the rows, and return what is wrong. A quick run is not judged."""
    if words not in ([], ["--quick"]):
        return "usage: python -m benchmarks.connection_pool.large_posts [--quick]"
    print(rows_table(rows := measure(run_scale(is_quick=bool(words)))))
    slow = [row.name for row in rows if row.ratio and row.ratio.median < FLOORS[row.name]]
    return f"below the floor: {', '.join(slow)}" if slow and not words else None


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
