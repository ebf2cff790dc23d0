"""``python -m tests.sim.mesh.breaks [NAME …]`` shows that the simulator can fail.

It breaks one line in a copy of the package, and searches a few seeds for a run that fails there and passes without the
break. Exit code 1 if a break goes unnoticed.
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

import peercore

PACKAGE = Path(peercore.__file__).parent
_SEEDS = range(1, 21)


class Break(NamedTuple):
    """A text that occurs once in a file, what replaces it, and the subject and faults with which that shows."""

    file: str
    old: str
    new: str
    only: tuple[str, ...]


BREAKS = {
    "allow-admits-everybody": Break("agents/access.py", "return bool(allowed)", "return True", ("calls",)),
    "a-lost-stream-just-ends": Break("agents/items.py", "    call.result()\n", "    return False\n", ("calls", "kill")),
    "items-keep-no-order": Break(
        "agents/items.py", "self._frames[sequence] = ", "self._frames[self._arrived + 1] = ", ("calls",)
    ),
    "a-call-that-may-have-run-is-repeated": Break(
        "agents/balancer.py", "except Refused as", "except Refused.__base__ as", ("calls", "kill")
    ),
    "calls-carry-no-depth": Break("agents/server.py", "depth = read_depth(depth)", "depth = 0", ("calls",)),
    "a-stop-waits-for-no-handler": Break(
        "mesh/mesh.py", "await self._gate.finish(kinds, deadline)", "pass", ("calls", "stop")
    ),
    "handlers-begin-during-the-start": Break(
        "node/gate.py", "while self.is_starting:", "while False:", ("mail", "stop")
    ),
}


def search(name: str) -> str | None:
    """Return how a break was noticed, or None."""
    each = BREAKS[name]
    with tempfile.TemporaryDirectory(prefix="break-") as folder:
        path = shutil.copytree(PACKAGE, Path(folder, "peercore")) / each.file
        path.write_text(path.read_text().replace(each.old, each.new))
        failure = _first_failure(Path(folder), _SEEDS, each.only)
    if failure and not _first_failure(PACKAGE.parent, [int(failure["seed"])], each.only):
        return f"with seed {failure['seed']}: {failure['problem']:.120}"
    return None


def _first_failure(sources: Path, seeds: Iterable[int], only: tuple[str, ...]) -> re.Match[str] | None:
    command = [sys.executable, "-m", __package__, *map(str, seeds), "--jobs", "1", "--fail-fast", "--only", *only]
    environment = os.environ | {"PYTHONPATH": str(sources)}
    report = subprocess.run(command, env=environment, stdout=subprocess.PIPE, text=True, check=False).stdout
    return re.search(r"(?ms)^  at [\d.]+, (?P<problem>.*?)$.*^Failed seeds: (?P<seed>\d+)", report)


def main() -> int:
    """Search for each break."""
    parser = argparse.ArgumentParser(description="Shows that the simulator notices deliberate breaks.")
    parser.add_argument("names", nargs="*", default=list(BREAKS), metavar="NAME", help=", ".join(BREAKS))
    options = parser.parse_args()
    missed = 0
    with ThreadPoolExecutor(os.cpu_count()) as threads:
        for name, found in zip(options.names, threads.map(search, options.names), strict=True):
            print(f"{name}: noticed {found}" if found else f"{name}: NOT NOTICED", flush=True)
            missed += not found
    return bool(missed)


if __name__ == "__main__":
    sys.exit(main())
