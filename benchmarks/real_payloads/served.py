"""The CPU time of a whole gateway on uvicorn, from the bytes of a 50 kB chat to those of its reply.

Each gateway is a process of `served_apps`. wrk keeps 50 chats in flight, and nginx plays ten agents.
"""

from __future__ import annotations

import asyncio
import shutil
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from benchmarks.floors import run_with_floors
from benchmarks.real_payloads.dispatch import FASTEST, RAW_CHAT, running_agents
from benchmarks.servers import Server, free_port, temporary_folder
from benchmarks.wrk import count_posts
from peercore.bench.harness import PEERCORE, require
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Side, divided, interleave
from peercore.bench.scale import Scale

FASTAPI = "a gateway on FastAPI, with a 50 kB chat"
ASGI = "a gateway on bare ASGI, with a 50 kB chat"
EXAMPLE = "the example gateway, with a 50 kB chat"
FLOORS = {FASTAPI: 1.05, ASGI: 1.1, EXAMPLE: 0.0}  # the example does much more than the Python beside it
_APPS = {
    FASTAPI: ("fastapi-peercore", "fastapi-python"),
    ASGI: ("asgi-peercore", "asgi-python"),
    EXAMPLE: ("example", "fastapi-python-with-models"),
}
_HEADERS = {"Content-Type": "application/json", "X-Tenant": "acme"}
_IN_FLIGHT = 50


@contextmanager
def _gateway(app: str, agents_url: str, chat: bytes) -> Iterator[Server]:
    """Run a gateway, and check its reply."""
    port = free_port()
    command = [sys.executable, "-m", "benchmarks.real_payloads.served_apps", app, str(port), agents_url]
    url, environment = f"http://127.0.0.1:{port}/v1/chat/completions", {"PYTHONPATH": str(Path(__file__).parents[2])}
    with temporary_folder() as folder, Server(command, folder, port, url, environment=environment) as server:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(urllib.request.Request(url, chat, _HEADERS)) as response:
            if (reply := response.read()) != RAW_CHAT.reply.text():
                raise ResultsDiffer(f"{app} replied {reply!r:.200}")
        yield server


def measure(scale: Scale, _loop: asyncio.AbstractEventLoop) -> list[Row]:
    """Return the rows; a ratio is how many times as long the gateway without peercore took."""
    require("uvloop", "httptools", "orjson", "pyreqwest", "fastapi", "uvicorn", "prometheus_client")
    if shutil.which("wrk") is None:
        print("wrk is not installed: run `make deps-bench`", file=sys.stderr)
        return [compared(name, FASTEST, {}) for name in FLOORS]
    chat = RAW_CHAT.job.text()
    rows = []
    with running_agents(RAW_CHAT) as url, temporary_folder() as folder:
        (body := folder / "chat.json").write_bytes(chat)

        def side(name: str, server: Server) -> Side:
            def sample() -> float:
                start = server.cpu_time_ns()
                chats = count_posts(server.url, _IN_FLIGHT, scale.pick(2, 1), body, _HEADERS)
                return (server.cpu_time_ns() - start) / chats

            return Side(name, sample)

        for name, (our_app, their_app) in _APPS.items():
            with _gateway(our_app, url, chat) as ours, _gateway(their_app, url, chat) as theirs:
                samples = interleave([side(PEERCORE, ours), side(FASTEST, theirs)], scale.pick(5, 1))
            rows.append(compared(name, FASTEST, divided(samples, 1000), unit="µs CPU"))
    return rows


def main(words: list[str]) -> str | None:
    """Print the rows, and return what is wrong."""
    return run_with_floors("benchmarks.real_payloads.served", measure, FLOORS, words)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
