"""The act `switch`: shows that an application runs on peercore without changes.

It starts ``stack.py`` on the plain-Python services and under ``peercore run``, and compares the responses of these two
*sides*. It then shows that several workers each allow the full login limit, unless they share a limiter store.
"""

from __future__ import annotations

import asyncio
import glob
import json
import os
import shutil
import socket
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import AsyncExitStack, ExitStack, contextmanager
from dataclasses import asdict, dataclass, replace
from importlib.util import find_spec
from pathlib import Path
from statistics import median
from typing import Any

from peercore.base import shared_memory
from peercore.bench import baseline
from peercore.bench.child_environment import without_leak_check
from peercore.bench.serving import tcp_listener
from peercore.demo.http import Connection
from peercore.demo.process import ProcessFailed, started
from peercore.demo.stage import Stage

PLAIN = "plain Python"
NATIVE = "peercore"
_LABELS = {PLAIN: "pure Python", NATIVE: "peercore"}
"""Display names. `PLAIN` and `NATIVE` are keys in the JSON output."""
WORKERS = 3
LIMIT = 10
"""The burst size of the application's login limit."""
_LOGINS = 2 * LIMIT  # at each worker
_NOTE = ("/send/translate", "/wake/agent-2")
_PATHS = (*(f"/agents/agent-{number}" for number in range(27)), "/agents/nobody", *_NOTE, *["/login"] * _LOGINS)
_AGENTS = ["agent-0", "agent-1", "agent-2"]
WORK = {"registry": _AGENTS, "router": _AGENTS, "pool": _AGENTS[:2], "queue": _AGENTS[2:], "limiter": LIMIT}
"""The expected result for each service: the agents that it finds or reaches, or the number of allowed logins."""
_NARRATION = {
    "registry": "finds the agents that can translate: {}",
    "router": "sends a message to {}",
    "pool": "posts it to the online agents: {}",
    "queue": "stores it on disk until {} comes online",
    "limiter": f"allows {{}} of {_LOGINS} logins",
}
_STATUSES = [200, 404, 429]
_ROUNDS = 10
_REQUESTS = 100
_TIMEOUT_S = 60.0
_RUN = "-m peercore run --compat v1.2"
_SERVE = "-m uvicorn server:app"
# The shell kills its own process group when the server or standard input ends, so no worker outlives the demonstration.
_TIED_TO_STDIN = ("sh", "-c", '("$@"; kill -9 0) & read line; kill -9 0', "sh")


@dataclass(frozen=True)
class Switch:
    """The outcome of the act.

    - `modules` has the module that each service came from, and `request_us` the median latency, both by side.
    - `statuses` has the distinct HTTP statuses of the responses.
    - `different` has the paths whose responses differ between the sides, or is None if only peercore ran.
    - `work` has peercore's results, in the form of `WORK`.
    - `admitted_apart` and `admitted_shared` count the logins that the workers allowed without and with a shared store.
    """

    modules: dict[str, dict[str, str]]
    request_us: dict[str, float]
    statuses: list[int]
    different: list[str] | None
    work: dict[str, Any]
    admitted_apart: int = 0
    admitted_shared: int = 0

    def problems(self) -> list[str]:
        found = [f"the responses to {path} differ" for path in self.different or ()]
        if self.statuses != _STATUSES:
            found.append(f"got status codes {self.statuses}, expected {_STATUSES}")
        for service, expected in WORK.items():
            if self.work.get(service) != expected:
                found.append(f"the {service} returned {self.work.get(service)}, expected {expected}")
            for side, modules in self.modules.items():
                if modules[service].startswith("peercore.") != (side == NATIVE):
                    found.append(f"on {_LABELS[side]}, the {service} was imported from {modules[service]}")
        if self.admitted_apart != WORKERS * LIMIT:
            found.append(f"per-worker limits allowed {self.admitted_apart} logins, expected {WORKERS * LIMIT}")
        if self.admitted_shared != LIMIT:
            found.append(f"the shared limit allowed {self.admitted_shared} logins, expected {LIMIT}")
        return found

    def success(self) -> str:
        same = "the app runs" if self.different is None else "identical responses"
        return f"{same} with no code changes, and all workers share one limit."

    def figures(self) -> Mapping[str, float]:
        figures: dict[str, float] = {"logins_over_the_limit": self.admitted_shared - LIMIT}
        if self.different is None:
            return figures
        ratio = round(self.request_us[PLAIN] / self.request_us[NATIVE], 1)
        return {"equal_responses": len(_PATHS) - len(self.different), "times_as_fast": ratio, **figures}

    def as_dict(self) -> dict[str, Any]:
        limiter = {side: modules["limiter"] for side, modules in self.modules.items()}
        return {**asdict(self), "limiter": limiter, "workers": WORKERS, "limit": LIMIT, "problems": self.problems()}


def play(stage: Stage) -> Switch:
    """Play the act. Raises ProcessFailed, OSError, EOFError."""
    shutil.copy(Path(__file__).with_name("stack.py"), stage.folder / "server.py")
    stage.say("server.py is a FastAPI app that uses the five v1.2 services.")
    sides = {NATIVE: f"{_RUN} {_SERVE}"}
    if not stage.compare:
        stage.say("Running it on peercore only (--no-compare):")
    elif baseline.checkout() is None:
        stage.say("Running it on peercore only (the comparison requires a source checkout):")
    elif find_spec("aiohttp") is None:
        stage.say("Running it on peercore only (the comparison requires aiohttp, from peercore\\[demo]):")
    else:
        shutil.copytree(baseline.find().folder, stage.folder / "services")
        stage.say("Running it on the pure-Python services, then unchanged on peercore:")
        sides = {PLAIN: _SERVE, **sides}
    with ExitStack() as stack:
        ports = {side: stack.enter_context(_serving(stage, arguments)) for side, arguments in sides.items()}
        result = asyncio.run(_compare(ports))
    for service, done in result.work.items():
        whom = ", ".join(done) if isinstance(done, list) else done
        stage.say(f"  [cyan]{service:9}[/]{_NARRATION[service].format(whom)}")
    if result.different is not None:
        same = len(_PATHS) - len(result.different)
        stage.say(f"{same} of {len(_PATHS)} responses are identical (HTTP {', '.join(map(str, result.statuses))}).")
    latencies = ", ".join(f"{us:,.0f} µs on {_LABELS[side]}" for side, us in result.request_us.items())
    stage.say(f"Median request latency: {latencies}.")

    stage.say(f"\nThe rate limit is {LIMIT} logins, but each of {WORKERS} workers enforces it separately:")
    apart = _admitted(stage, _RUN)
    stage.say("With --limiter-store, the workers share one limit through shared memory:")
    store = f"demo-{os.urandom(3).hex()}"
    try:
        shared = _admitted(stage, f"{_RUN} --limiter-store shm://{store}")
    finally:
        for file in glob.glob(shared_memory.path_of(f"{store}.*")):
            os.unlink(file)
    return replace(result, admitted_apart=apart, admitted_shared=shared)


@contextmanager
def _serving(stage: Stage, arguments: str) -> Iterator[int]:
    """Show and run ``python ARGUMENTS`` in the act's folder; yield the server's port."""
    shown = arguments if len(arguments) < 70 else arguments.replace(_SERVE, f"\\\n      {_SERVE}")
    stage.say(f"  [cyan]$ python {shown}[/]")
    # The user's own settings could name a real store, or other numbers of workers.
    settings = ("PEERCORE_", "UVICORN_", "WEB_CONCURRENCY")
    env = {name: value for name, value in without_leak_check().items() if not name.startswith(settings)}
    with tcp_listener() as listener:
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # uvicorn does not, on an inherited socket
        fd = listener.fileno()
        port = listener.getsockname()[1]
        env |= {"UVICORN_FD": str(fd), "UVICORN_LOG_LEVEL": "warning", "UVICORN_TIMEOUT_KEEP_ALIVE": "600"}
        env["AGENTS_URL"] = f"http://127.0.0.1:{port}"
        # v1.2's services import each other by their bare names.
        env["PYTHONPATH"] = os.pathsep.join(filter(None, [env.get("PYTHONPATH"), str(stage.folder / "services")]))
        command = [*_TIED_TO_STDIN, sys.executable, *arguments.split()]
        with started(stage.folder / f"server-{port}.out", command, pass_fds=[fd], cwd=stage.folder, env=env) as server:
            listener.close()  # or this process would keep the port of a dead server open
            server.wait_for("loaded", _TIMEOUT_S)
            try:
                yield port
            except OSError, EOFError:
                server.check()  # its log says more
                raise


async def _connect(stack: AsyncExitStack, port: int) -> tuple[Connection, dict[str, Any]]:
    """Return a new connection, and the health of the worker that took it."""
    connection = Connection("127.0.0.1", port)
    stack.push_async_callback(connection.close)
    return connection, json.loads((await connection.get("/health")).body)


async def _compare(ports: dict[str, int]) -> Switch:
    """Return the outcome without the workers' logins. peercore's port is the last."""
    connections = {}
    modules = {}
    statuses = set()
    different = []
    work: dict[str, Any] = {}
    taken: dict[str, list[float]] = {side: [] for side in ports}
    async with AsyncExitStack() as stack:
        for side, port in ports.items():
            connections[side], health = await _connect(stack, port)
            modules[side] = health["modules"]
        for path in _PATHS:
            responses = [await connection.get(path) for connection in connections.values()]
            statuses |= {each.status for each in responses}
            if len({(each.status, each.body, each.headers.get("x-ratelimit-limit")) for each in responses}) > 1:
                different.append(path)
            if path == "/login":
                work["limiter"] = work.get("limiter", 0) + (responses[-1].status == 200)
            elif path in _NOTE and responses[-1].status == 200:
                work |= json.loads(responses[-1].body)
        for _ in range(_ROUNDS):  # in turn, so that a busy moment slows both sides
            for side, connection in connections.items():
                for _ in range(_REQUESTS):
                    start = time.perf_counter()
                    await connection.get(_PATHS[0])
                    taken[side].append(time.perf_counter() - start)
    request_us = {side: 1e6 * median(each) for side, each in taken.items()}
    return Switch(modules, request_us, sorted(statuses), different if PLAIN in ports else None, work)


def _admitted(stage: Stage, run: str) -> int:
    """Start the workers, and return how many logins they admit together."""
    with _serving(stage, f"{run} {_SERVE} --workers {WORKERS}") as port:
        admitted = asyncio.run(_log_in(port))
    color = "green" if admitted == LIMIT else "yellow"
    stage.say(f"  [{color}]{admitted}[/] of {WORKERS * _LOGINS} logins are allowed.")
    return admitted


async def _log_in(port: int) -> int:
    """Connect to every worker, attempt `_LOGINS` logins at each, and return how many succeeded."""
    workers: dict[int, Connection] = {}
    deadline = time.monotonic() + _TIMEOUT_S
    async with AsyncExitStack() as stack:
        while len(workers) < WORKERS:  # the kernel chooses which worker takes a connection
            if time.monotonic() > deadline:
                raise ProcessFailed(f"only {len(workers)} of {WORKERS} workers responded within {_TIMEOUT_S:g} s")
            connection, health = await _connect(stack, port)
            if workers.setdefault(health["worker"], connection) is not connection:
                await connection.close()
                await asyncio.sleep(0.01)
        return sum([(await each.get("/login")).status == 200 for each in workers.values() for _ in range(_LOGINS)])
