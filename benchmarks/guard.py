"""``python -m benchmarks.guard RELEASE`` compares the main rows with a release, and fails if one has fallen below 0.8.

RELEASE is a folder with the package, such as build/released/0.14.0. Each side is a process that runs the same code on
its own peercore: ``python -m benchmarks.guard`` responds to each name of a row with the nanoseconds of one sample.
"""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path

import peercore
from benchmarks.beside_release import compare, verdict
from benchmarks.connection_pool import broadcast, everyday, new_peers
from benchmarks.distributed_registry import gossip
from benchmarks.mesh import pair
from benchmarks.message_router import compat
from benchmarks.methods.calls import CALLS
from benchmarks.methods.parts import Caller, MethodsBench
from benchmarks.rate_limiter import fastapi_requests
from benchmarks.run_scale import run_scale
from benchmarks.webhooks import release as webhooks
from peercore.bench import baseline
from peercore.bench.child_environment import without_leak_check
from peercore.bench.harness import PEERCORE
from peercore.bench.node import NodeSender, connected, request_side, time_one_way
from peercore.bench.queue_disk import on_disk
from peercore.bench.report import Row
from peercore.bench.report_page import rows_table
from peercore.bench.rounds import Side, interleave, nothing_logged
from peercore.bench.scale import Scale

_ROOT = Path(__file__).parents[1]
_METHODS = (
    "TokenBucketRateLimiter: check_rate_limit",
    "PersistentOfflineQueue: enqueue",
    "PersistentOfflineQueue: enqueue, 100 at once",
    "DistributedRegistry: find_by_capability",
    "DistributedRegistry: on_gossip",
    "ServiceRegistry: load",
    "ServiceRegistry: heartbeat",
    "ServiceRegistry: find_by_capability, 1 in 50 match",
    "PooledConnectionManager: get",
    "PooledConnectionManager: get, 50 at once",
    "MessageRouter: route_message, DIRECT",
    "MessageRouter: route_message, MULTICAST",
    "MultiHopRouter: send_message",
)
_REQUEST, _POST = "Node: request over TCP on loopback", "Node: post over TCP on loopback"
_MESH = {
    "Mesh: call, 64 at once": (pair.call, 10_000, 64),
    "Mesh: send, 64 at once": (pair.mail, 5000, 64),
    "Mesh: task, 64 at once": (pair.task, 1000, 64),
    "Mesh: a single task": (pair.task, 200, 1),
}
_TOPIC, _WRITES = "Mesh: a topic's message", "Mesh: bulk writes to a space"
_MODULES = (everyday, new_peers, broadcast, compat, fastapi_requests, gossip, webhooks)
"""Benchmarks that name their rows in `GUARDED`, and yield peercore's side of each from `guarded_sides`."""
_OF_MODULES = tuple(name for module in _MODULES for name in module.GUARDED)
ROWS = (*_METHODS, *_OF_MODULES, _REQUEST, _POST, *_MESH, _TOPIC, _WRITES)


def _serve(scale: Scale) -> None:
    """Be one side."""
    with ExitStack() as stack:
        loop = stack.enter_context(closing(asyncio.new_event_loop()))
        disk = stack.enter_context(on_disk(memory_allowed=scale.quick))
        bench = MethodsBench(baseline.find(), scale, loop, disk)
        node = NodeSender(shared_memory=False)
        for context in (nothing_logged(), connected(loop, {PEERCORE: node}), bench.running()):
            stack.enter_context(context)
        writes = scale.pick(50_000, 100)
        sides = {
            _REQUEST: Side(_REQUEST, lambda: 1000 * request_side(loop, PEERCORE, node, scale.pick(500, 10)).sample()),
            _POST: Side(_POST, lambda: loop.run_until_complete(time_one_way(node, scale.pick(20_000, 100), burst=100))),
            _TOPIC: Side(_TOPIC, lambda: loop.run_until_complete(pair.time_topic(scale.pick(50_000, 100)))),
            _WRITES: Side(_WRITES, lambda: loop.run_until_complete(pair.time_writes(writes, disk.folder))),
        }

        def time_mesh(work: pair.Work, count: int, at_once: int) -> float:
            return loop.run_until_complete(pair.time_each(work, scale.pick(count, 1), disk.folder, at_once))

        sides |= {name: Side(name, partial(time_mesh, *how)) for name, how in _MESH.items()}
        for module in _MODULES:
            sides |= stack.enter_context(module.guarded_sides(scale, loop))
        for name in _METHODS:
            subject, call = CALLS[name]
            if call.waits:  # a sample of a few milliseconds would follow the scheduler more than the code
                call = call._replace(times=call.times * scale.pick(10, 1))
            caller = Caller(bench, subject, call, bench.sides[subject.module][PEERCORE], call.code)
            stack.callback(lambda each: loop.run_until_complete(each.close()), caller)
            sides[name] = caller.side(name)
        print(json.dumps(peercore.__file__), flush=True)
        for line in sys.stdin:
            side = sides[line.strip()]
            print(*interleave([side], rounds=1)[side.name], flush=True)


@contextmanager
def _side(package: Path, scale: Scale) -> Iterator[Callable[[str], float]]:
    """Run a side on the peercore in the folder `package`, and yield what takes a sample of a row."""
    command = [sys.executable, "-m", "benchmarks.guard", *scale.pick([], ["--quick"])]
    variables = without_leak_check() | {"PYTHONPATH": os.pathsep.join([str(package), str(_ROOT)])}
    pipe = subprocess.PIPE
    with subprocess.Popen(command, cwd=_ROOT, env=variables, stdin=pipe, stdout=pipe, text=True) as process:

        def read() -> str:
            assert process.stdout is not None
            if not (line := process.stdout.readline()):
                raise ValueError(f"the process that measures {package} has ended with code {process.wait()}")
            return line

        def sample(row: str) -> float:
            print(row, file=process.stdin, flush=True)
            return float(read())

        if not (imported := Path(json.loads(read()))).is_relative_to(package):
            raise ValueError(f"expected peercore from {package}, but {imported} was imported")
        yield sample


def measure(release: Path, scale: Scale) -> list[Row]:
    """Return the rows; a ratio is how many times as long the release took. Raises ValueError if it does not run."""
    return compare(ROWS, _side, release, scale)


if __name__ == "__main__":
    folders = [word for word in sys.argv[1:] if word != "--quick"]
    amount = run_scale(is_quick="--quick" in sys.argv)
    if not folders:
        _serve(amount)
        sys.exit()
    try:
        measured = measure(Path(folders[0]), amount)
    except ValueError as error:
        sys.exit(f"benchmarks.guard: {error}")
    print(rows_table(measured))
    sys.exit(verdict(measured))
