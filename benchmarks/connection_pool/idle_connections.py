"""The CPU time of a lone GET beside 1,000 idle connections, compared with one beside none.

It counts all threads of the process, because the poller of the POSIX build has a thread of its own.
"""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.run_scale import run_scale
from peercore.base.open_files import raise_limit
from peercore.bench import nginx
from peercore.bench.connection_pool import UNIT, calls
from peercore.bench.http_bodies import SMALL
from peercore.bench.report import Row, compared
from peercore.bench.report_page import rows_table
from peercore.bench.rounds import ResultsDiffer, Side, interleave, own_code
from peercore.bench.scale import Scale
from peercore.services.connection_pool import PooledConnectionManager

IDLE = 1000
ROW = f"GET beside {IDLE:,} idle connections"
FLOOR = 1 / 1.5
"""The idle connections may make a GET take 1.5 times as long."""
_KEEP_S = 600


@contextmanager
def _side(name: str, url: str, idle: int, count: int) -> Iterator[Side]:
    """Open a pool on a loop of its own, since all pools of one loop share a poller."""
    drive = own_code(calls)

    async def connect() -> PooledConnectionManager:
        pool = PooledConnectionManager()
        for number in range(1 + idle):
            pool.register_peer(str(number), url, keepalive_timeout=_KEEP_S)
            await pool.get(str(number), "/small")
        return pool

    def sample() -> float:
        begun = time.process_time_ns()
        if (response := loop.run_until_complete(drive(pool.get, ("0", "/small"), count))) != SMALL:
            raise ResultsDiffer(f"{name}: unexpected response {response!r:.200}")
        return (time.process_time_ns() - begun) / count / 1000

    def verify() -> None:
        found = sum(peer["connections"]["idle"] for peer in pool.snapshot().values())
        if found != 1 + idle:
            raise ResultsDiffer(f"{name}: {found} connections are open, not {1 + idle}")

    with closing(asyncio.new_event_loop()) as loop:
        pool = loop.run_until_complete(connect())
        try:
            yield Side(name, sample, verify=verify)
        finally:
            loop.run_until_complete(pool.stop())


def measure(scale: Scale) -> Row:
    """Return the row; its ratio is the time without idle connections divided by the time with them."""
    raise_limit()
    count = scale.pick(1000, 5)
    with (
        TemporaryDirectory(prefix="peercore-nginx-") as folder,
        nginx.running(Path(folder)) as server,
        _side("beside them", server.url, IDLE, count) as crowded,
        _side("alone", server.url, 0, count) as alone,
    ):
        return compared(ROW, alone.name, interleave([crowded, alone], scale.wall_rounds), crowded.name, UNIT)


def main(words: list[str]) -> str | None:
    """Print the row, and return what is wrong. A quick run is not judged."""
    if words not in ([], ["--quick"]):
        return "usage: python -m benchmarks.connection_pool.idle_connections [--quick]"
    print(rows_table([row := measure(run_scale(is_quick=bool(words)))]))
    return f"below the floor: {ROW}" if row.ratio and row.ratio.median < FLOOR and not words else None


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
