"""``python -m benchmarks.distributed_registry.heartbeat_writes RELEASE [--quick]``: bytes written for heartbeats.

RELEASE is a folder with the package, such as build/released/0.14.0. Each side is a process with a `ServiceRegistry` of
1,000 agents, each of which sends a heartbeat every 30 s. The sides run at the same time, for five minutes. The run
fails if this checkout writes so much more that the ratio is below `FLOOR`.
"""

from __future__ import annotations

import json
import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import TemporaryDirectory

import peercore
from benchmarks.beside_release import FLOOR, ROOT, member_process
from peercore.bench.child_environment import without_leak_check
from peercore.services.registry import ServiceRegistry

_MODULE = "benchmarks.distributed_registry.heartbeat_writes"
_AGENTS = 1000
_INTERVAL_S = 30
_FULL_S = 300.0
_QUICK_S = 0.1


def _bytes_written() -> int:
    return int(Path("/proc/self/io").read_text().split("wchar:")[1].split()[0])


def _be_side(folder: str) -> None:
    """Read a duration, send heartbeats for that long, and print the bytes written, including those of a last flush."""
    registry = ServiceRegistry(folder, auto_save=False)
    for number in range(_AGENTS):
        registry.register(f"agent-{number}", f"Agent {number}", f"http://10.0.0.1:{8000 + number}", ["sum", "chat"])
    registry.force_save_sync()
    registry.auto_save = True
    print(json.dumps([peercore.__file__, ""]), flush=True)
    (seconds,) = json.loads(sys.stdin.readline())

    before, start = _bytes_written(), time.monotonic()
    for number in range(int(seconds * _AGENTS / _INTERVAL_S)):
        time.sleep(max(0.0, start + number * _INTERVAL_S / _AGENTS - time.monotonic()))
        registry.heartbeat(f"agent-{number % _AGENTS}")
    registry.flush()
    if json.loads(registry.data_file.read_bytes())["services"] != [each.to_dict() for each in registry.list_all()]:
        raise SystemExit("the file does not hold the registry's heartbeats")
    print(_bytes_written() - before, flush=True)


def _measure(package: Path, seconds: float) -> float:
    """Return the bytes that the peercore in the folder `package` writes. Raises ValueError if it does not run."""
    variables = without_leak_check() | {"PYTHONPATH": os.pathsep.join([str(package), str(ROOT)])}
    with TemporaryDirectory() as folder, member_process(_MODULE, package, variables, folder) as (_, ask):
        return ask(seconds)


def main(words: list[str]) -> str | None:
    """Print the result, and return what is wrong. A quick run is not judged."""
    folders, quick = [word for word in words if word != "--quick"], "--quick" in words
    if len(folders) != 1:
        return f"usage: python -m {_MODULE} RELEASE [--quick]"
    release, seconds = Path(folders[0]).resolve(), _QUICK_S if quick else _FULL_S
    try:
        with ThreadPoolExecutor(2) as threads:
            ours, theirs = threads.map(_measure, [Path(peercore.__file__).parents[1], release], [seconds] * 2)
    except ValueError as error:
        return f"{_MODULE}: {error}"
    print(f"In {seconds:g} s, peercore wrote {ours / 1e6:.1f} MB and {release.name} wrote {theirs / 1e6:.1f} MB.")
    print(f"Ratio: {theirs / ours:.1f}")
    return f"below the floor of {FLOOR:g}" if theirs / ours < FLOOR and not quick else None


if __name__ == "__main__":
    if sys.argv[1:2] == ["--member"]:
        _be_side(sys.argv[2])
    else:
        sys.exit(main(sys.argv[1:]))
