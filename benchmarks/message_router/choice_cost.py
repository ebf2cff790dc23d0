"""``python -m benchmarks.message_router.choice_cost RELEASE [--quick]``: the CPU time of sending to one agent.

RELEASE is a directory with the package, such as build/released/0.14.0. The rows are those of `dispatch`, and the
anycasts among ten agents of `peercore.bench.message_router`. The run fails if a row's median is below the floor.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import peercore
from benchmarks.beside_release import ROOT, compare, member_process
from benchmarks.message_router.dispatch import _AGENTS, _CAPABILITIES, _IN_FLIGHT, _LOCATION, _dispatch, _peercore
from benchmarks.run_scale import run_scale
from peercore.bench import nginx
from peercore.bench.child_environment import without_leak_check
from peercore.bench.message_router import Messages, PeerStub, _filled, by_capability
from peercore.bench.report_page import rows_table
from peercore.bench.rounds import quiet_gc
from peercore.bench.scale import FULL, QUICK, Scale
from peercore.services import message_router, registry

_MODULE = "benchmarks.message_router.choice_cost"
_ANYCAST_AGENTS = 10
_MATCHES = {f"ANYCAST: {_ANYCAST_AGENTS} agents, {matches} match": matches for matches in (2, 10)}
ROWS = [*_IN_FLIGHT, *_MATCHES]
FLOOR = 0.9


async def _sample_dispatch(url: str, in_flight: int, scale: Scale) -> float:
    agents = [(f"agent-{n}", f"{url}/agents/{n}", f"skill-{n % _CAPABILITIES}") for n in range(_AGENTS)]
    async with _peercore(agents) as handle:
        await _dispatch(handle, scale.pick(2 * _AGENTS, 50), in_flight)  # opens the connections
        return await _dispatch(handle, scale.pick(5000, 50), in_flight)


async def _sample_anycast(matches: int, scale: Scale) -> float:
    drive, messages = by_capability("ANYCAST", 1), Messages()
    batches, size = scale.pick((10, 500), (1, 50))  # small batches stay in the processor's caches
    with TemporaryDirectory() as folder:
        router = message_router.MessageRouter(PeerStub([f"agent-{number}" for number in range(_ANYCAST_AGENTS)]))
        router.registry = _filled(registry, folder, _ANYCAST_AGENTS, matches)
        taken = [await drive(router, message_router, messages.take(size)) for _ in range(batches)]
    return sum(taken) / (batches * size)


def _be_side(url: str) -> None:
    """Respond to each line, which is JSON of a row's name and whether the run is quick, with a sample."""
    print(json.dumps([peercore.__file__, ""]), flush=True)
    for line in sys.stdin:
        row, is_quick = json.loads(line)
        scale = QUICK if is_quick else FULL
        work = (
            _sample_anycast(_MATCHES[row], scale) if row in _MATCHES else _sample_dispatch(url, _IN_FLIGHT[row], scale)
        )
        with quiet_gc():
            print(asyncio.run(work), flush=True)


@contextmanager
def _side(url: str, package: Path, scale: Scale) -> Iterator[Callable[[str], float]]:
    variables = without_leak_check() | {"PYTHONPATH": os.pathsep.join([str(package), str(ROOT)])}
    with member_process(_MODULE, package, variables, url) as (_, ask):
        yield lambda row: ask(row, scale.quick)


def main(words: list[str]) -> str | None:
    """Print the rows, and return what is wrong. A quick run is not judged."""
    folders = [word for word in words if word != "--quick"]
    if len(folders) != 1:
        return f"usage: python -m {_MODULE} RELEASE [--quick]"
    scale = run_scale(is_quick="--quick" in words)
    with (
        TemporaryDirectory(prefix="peercore-nginx-") as folder,
        nginx.running(Path(folder), locations=_LOCATION) as server,
    ):
        try:
            rows = compare(ROWS, partial(_side, server.url), Path(folders[0]), scale)
        except ValueError as error:
            return f"{_MODULE}: {error}"
    print(rows_table(rows))
    slow = [row.name for row in rows if row.ratio is None or row.ratio.median < FLOOR]
    return f"below {FLOOR} of the release's speed: {'; '.join(slow)}" if slow and not scale.quick else None


if __name__ == "__main__":
    if sys.argv[1:2] == ["--member"]:
        _be_side(sys.argv[2])
    else:
        sys.exit(main(sys.argv[1:]))
