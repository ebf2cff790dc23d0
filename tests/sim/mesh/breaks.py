"""``python -m tests.sim.mesh.breaks [NAME …]`` shows that the simulator can fail.

It breaks one line in a copy of the package, and searches a few seeds for a run that fails there and passes without the
break. Exit code 1 if a break goes unnoticed.
"""

from __future__ import annotations

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

import peercore
from tests.sim.mesh.plan import POWER, ROLL, Plan
from tests.sim.mesh.runs import run_all
from tests.soak.faults import CUT, KILL
from tests.soak.mesh.team import REPLACE, RESTART

PACKAGE = Path(peercore.__file__).parent
_SEEDS = range(1, 9)
_SEATS = "ann", "hub2", "bea", "cal"


class Break(NamedTuple):
    """A text that occurs once in a file, what replaces it, and the faults under which that shows."""

    file: str
    old: str
    new: str
    faults: tuple[str, ...] = ()


BREAKS = {
    "commits-are-not-synced": Break("base/database.py", "synchronous = FULL", "synchronous = OFF", (POWER,)),
    "a-changed-record-is-not-newer": Break("members/driver.py", "self._version += 1", "self._version = 1"),
    "removals-do-not-spread": Break("mesh/roster_sync.py", "[0][:_BATCH])\n", "[0][:0])\n", (REPLACE,)),
    "allow-admits-everybody": Break("agents/access.py", "return bool(allowed)", "return True"),
    "a-lost-stream-just-ends": Break("agents/items.py", "    call.result()\n", "    return False\n", (KILL, RESTART)),
    "items-keep-no-order": Break("agents/items.py", "self._frames[sequence] = ", "self._frames[self._arrived + 1] = "),
    "mail-is-handled-again": Break("mesh/mail/store.py", "self._guard.has_seen(sender, serial)", "False", (CUT,)),
    "newest-mail-goes-first": Break(
        "mesh/mail/order.py",
        "self._backlog.waiting_from(sender)",
        "[*self._backlog.waiting_from(sender)][::-1]",
        (CUT,),
    ),
    "stored-mail-is-not-found": Break("mesh/mail/mail.py", "for entry in entries:", "for entry in ():", (ROLL,)),
    "topics-repair-nothing": Break("topics/broadcast.py", "if entry.batch.first >= fields[1]:", "if False:", (CUT,)),
    "older-retained-messages-win": Break("topics/retained.py", ".signature) > (last", ".signature) < (last"),
    "groups-forget-their-positions": Break(
        "groups/handling.py", "if self._store is not None:", "if False:", (KILL, RESTART, CUT)
    ),
    "groups-reverse-a-batch": Break("groups/handling.py", " in messages:\n", " in messages[::-1]:\n", (CUT,)),
    "spaces-compare-no-digests": Break("mesh/spaces/exchange.py", "if own != other:", "if False:", (CUT,)),
    "consumers-forget-their-place": Break("mesh/spaces/event_reader.py", "AND acked < ?3", "AND 0", (RESTART,)),
    "stored-jobs-are-not-resumed": Break("mesh/tasks/recovery.py", "self._adopted[job] = job.number", "pass", (KILL,)),
    "jobs-stay-with-a-lost-worker": Break(
        "mesh/tasks/dispatcher.py", "for job in self._submitter.running_at(peer_id):", "for job in ():", (REPLACE,)
    ),
}


def search(name: str) -> str | None:
    """Return how a break was noticed, or None."""
    each = BREAKS[name]
    with tempfile.TemporaryDirectory(prefix="break-") as folder:
        path = shutil.copytree(PACKAGE, Path(folder, "peercore")) / each.file
        path.write_text(path.read_text().replace(each.old, each.new))
        for seed in _SEEDS:
            if (problem := _problem_of(name, seed, folder)) and not _problem_of(name, seed, str(PACKAGE.parent)):
                return f"with seed {seed}: {problem}"
    return None


def _problem_of(name: str, seed: int, sources: str) -> str:
    command = [sys.executable, "-m", __spec__.name, name, "--seed", str(seed)]
    environment = os.environ | {"PYTHONPATH": sources, "PYTHONHASHSEED": "0"}
    return subprocess.run(command, env=environment, stdout=subprocess.PIPE, text=True, check=True).stdout.strip()


def main() -> int:
    """Search for each break."""
    parser = argparse.ArgumentParser(description="Shows that the simulator notices deliberate breaks.")
    parser.add_argument("names", nargs="*", default=list(BREAKS), metavar="NAME", help=", ".join(BREAKS))
    parser.add_argument("--seed", type=int, help="break nothing; run this seed of a break's plan, and print a problem")
    options = parser.parse_args()
    if options.seed is not None:
        plan = Plan(options.seed, _SEATS, 2.0, 1, 45.0, dict.fromkeys(BREAKS[options.names[0]].faults, 6.0))
        (outcome,) = run_all([plan], 1)
        print(*(problem[:150].partition("\n")[0] for problem in outcome.problems[:1]))
        return 0
    missed = 0
    with ThreadPoolExecutor(os.cpu_count()) as threads:
        for name, found in zip(options.names, threads.map(search, options.names), strict=True):
            print(f"{name}: noticed {found}" if found else f"{name}: NOT NOTICED", flush=True)
            missed += not found
    return bool(missed)


if __name__ == "__main__":
    sys.exit(main())
