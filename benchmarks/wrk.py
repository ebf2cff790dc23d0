"""HTTP load by wrk, a client in C that decodes nothing."""

from __future__ import annotations

import re
import subprocess

from peercore.bench.child_environment import without_preload
from peercore.bench.rounds import ResultsDiffer


def microseconds_per_request(url: str, connections: int, seconds: int) -> float:
    """Run wrk with one thread. Raises ResultsDiffer if a request failed."""
    command = ["wrk", "-t1", f"-c{connections}", f"-d{seconds}s", url]
    output = subprocess.run(command, capture_output=True, text=True, check=True, env=without_preload()).stdout
    found = re.search(r"Requests/sec:\s*([\d.]+)", output)
    if found is None or not float(found[1]) or "Non-2xx" in output or "Socket errors" in output:
        raise ResultsDiffer(f"wrk: {output}")
    return 1e6 / float(found[1])
