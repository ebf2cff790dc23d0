"""A whole FastAPI server under uvicorn, before and after the switch, loaded over loopback by wrk."""

from __future__ import annotations

import http.client
import shutil
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path

from benchmarks.wrk import microseconds_per_request
from peercore.bench.child_environment import without_leak_check
from peercore.bench.harness import Bench, require
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Side, interleave

NAME = "whole FastAPI server: limiter and registry lookup, 50 connections over loopback"
_PATH = "/agent/agent-7"
_START_S = 120


def server_rows(bench: Bench) -> list[Row]:
    """Time per request of the same program, started by `python` and by `python -m peercore run`."""
    opponent = bench.services
    require("fastapi", "uvicorn")
    opponent.file("registry")
    if not shutil.which("wrk"):
        return [Row(NAME, "µs", absent="not installed", note="needs wrk: apt-get install wrk")]
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        (folder / "services").symlink_to(opponent.folder)
        shutil.copy(Path(__file__).with_name("app.py"), folder / "server.py")
        before = stack.enter_context(_serving(folder))
        after = stack.enter_context(_serving(folder, "-m", "peercore", "run"))
        if [b"peercore" in _get(port, "/health")[1] for port in (before, after)] != [False, True]:
            raise ResultsDiffer("server: only the side that `peercore run` starts is to have the native limiter")
        # Each has another route, because peercore's buckets are per route and the baseline's per path.
        for path in (_PATH, "/unknown"):
            if (ours := _get(after, path)) != (theirs := _get(before, path)):
                raise ResultsDiffer(f"server, {path}: {ours} here, {theirs} there")
        sides = [Side("peercore", partial(_load, after)), Side(opponent.name, partial(_load, before))]
        samples = interleave(sides, bench.scale.pick(bench.rounds, 1))
    return [compared(NAME, opponent.name, samples, unit="µs", note="one uvicorn worker, no access log")]


@contextmanager
def _serving(folder: Path, *switch: str) -> Iterator[int]:
    """Run the server and yield its port, which takes connections at once."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        # Inherited by connections. asyncio sets it only on those of a listener that it knows to be TCP.
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        port, fd = listener.getsockname()[1], listener.fileno()
        command = [sys.executable, *switch, "-m", "uvicorn", "server:app", "--fd", str(fd), "--log-level", "warning"]
        process = subprocess.Popen(command, cwd=folder, pass_fds=[fd], env=without_leak_check())
    with process:
        try:
            yield port
        finally:
            process.kill()


def _get(port: int, path: str) -> tuple[int, bytes, list[str | None]]:
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=_START_S)) as connection:
        try:
            connection.request("GET", path)
            response = connection.getresponse()
        except OSError as error:
            raise ResultsDiffer(f"server: it did not start ({error})") from None
        names = ("content-type", "x-ratelimit-limit", "x-ratelimit-remaining")
        return response.status, response.read(), [response.getheader(name) for name in names]


def _load(port: int) -> float:
    taken = microseconds_per_request(f"http://127.0.0.1:{port}{_PATH}", 50, 1)
    _get(port, _PATH)  # waits for the requests that wrk left behind, which would slow the other side down
    return taken
