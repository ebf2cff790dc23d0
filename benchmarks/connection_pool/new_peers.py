"""The CPU time of registering a peer and sending its first HTTPS request, with a large `ca_file`.

Another peer has loaded that file before. It is compared with a peer that has no `ca_file`, and so uses the system's
store. A process loads that store once, from ``SSL_CERT_FILE``, so this benchmark needs a process of its own.
"""

from __future__ import annotations

import asyncio
import os
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

from benchmarks.floors import run_with_floors
from peercore.bench import nginx
from peercore.bench.certificates import Authority
from peercore.bench.harness import PEERCORE
from peercore.bench.http_bodies import SMALL
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Side, interleave
from peercore.bench.scale import Scale
from peercore.services.connection_pool import PooledConnectionManager

_AUTHORITIES = 150  # about as many as a distribution's bundle has
FIRST_REQUEST = f"first request to a new peer, with a ca_file of {_AUTHORITIES} certificates"
FLOORS = {FIRST_REQUEST: 0.7}
GUARDED = (FIRST_REQUEST,)
_SYSTEM = "the system's store"


@contextmanager
def _server() -> Iterator[tuple[str, Path]]:
    """Yield the URL of an HTTPS server, and a bundle that has its authority among many others."""
    with TemporaryDirectory(prefix="peercore-nginx-") as name:
        folder = Path(name)
        authorities = [Authority(folder, f"CA {number}") for number in range(_AUTHORITIES)]
        bundle = folder / "bundle.pem"
        bundle.write_bytes(b"".join(authority.ca_file.read_bytes() for authority in authorities))
        issued = authorities[-1].issue("server")
        with nginx.running(folder, nginx.Tls(issued.certificate_file, issued.key_file)) as server:
            yield server.tls_url, bundle


def _side(name: str, url: str, ca_file: Path | None, scale: Scale, loop: asyncio.AbstractEventLoop) -> Side:
    count = scale.pick(20, 2)

    async def first_request(pool: PooledConnectionManager, peer: str) -> None:
        pool.register_peer(peer, url, ca_file=ca_file)
        if (response := await pool.get(peer, "/small")) != SMALL:
            raise ResultsDiffer(f"{name}: unexpected response {response!r:.200}")

    async def sample() -> float:
        async with PooledConnectionManager() as pool:
            await first_request(pool, "another")
            start = time.thread_time_ns()
            for number in range(count):
                await first_request(pool, f"peer-{number}")
            return (time.thread_time_ns() - start) / count

    return Side(name, lambda: loop.run_until_complete(sample()))


@contextmanager
def guarded_sides(scale: Scale, loop: asyncio.AbstractEventLoop) -> Iterator[dict[str, Side]]:
    """Yield the side that has a `ca_file`."""
    with _server() as (url, bundle):
        yield {FIRST_REQUEST: _side(PEERCORE, url, bundle, scale, loop)}


def measure(scale: Scale, loop: asyncio.AbstractEventLoop) -> list[Row]:
    """Return the row; its ratio is how many times as long the request took with the system's store."""
    with _server() as (url, bundle), patch.dict(os.environ, SSL_CERT_FILE=str(bundle)):
        sides = [_side(PEERCORE, url, bundle, scale, loop), _side(_SYSTEM, url, None, scale, loop)]
        return [compared(FIRST_REQUEST, _SYSTEM, interleave(sides, scale.wall_rounds))]


def main(words: list[str]) -> str | None:
    """Print the row, and return what is wrong."""
    return run_with_floors("benchmarks.connection_pool.new_peers", measure, FLOORS, words)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
