"""HTTP load by wrk, a client in C that decodes nothing."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

from peercore.bench.child_environment import without_preload
from peercore.bench.rounds import ResultsDiffer


def microseconds_per_request(url: str, connections: int, seconds: int) -> float:
    """Send GET requests. Raises ResultsDiffer if one failed."""
    return 1e6 / _run(url, connections, seconds, r"Requests/sec:\s*([\d.]+)")


def count_posts(url: str, connections: int, seconds: int, body: Path, headers: dict[str, str]) -> float:
    """POST a file again and again, and return the number of responses. Raises ResultsDiffer if a request failed."""
    script = body.with_suffix(".lua")
    script.write_text(f'wrk.method = "POST"\nwrk.body = io.open("{body}", "rb"):read("*a")\n')
    options = [f"--script={script}", *(f"--header={name}: {value}" for name, value in headers.items())]
    return _run(url, connections, seconds, r"(\d+) requests in", *options)


def _run(url: str, connections: int, seconds: int, figure: str, *options: str) -> float:
    """Run wrk with one thread, and return the number that the pattern `figure` finds in its output."""
    command = ["wrk", "-t1", f"-c{connections}", f"-d{seconds}s", *options, url]
    output = subprocess.run(command, capture_output=True, text=True, check=True, env=without_preload()).stdout
    found = re.search(figure, output)
    if found is None or not float(found[1]) or "Non-2xx" in output or "Socket errors" in output:
        raise ResultsDiffer(f"wrk: {output}")
    return float(found[1])
