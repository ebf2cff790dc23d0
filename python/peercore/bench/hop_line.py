"""Starts and controls a network of multi-hop routers, for benchmarks, tests and the demo.

Each router runs in a `hop_node` process, so that it can be killed and restarted. Commands reach it over HTTP.
"""

from __future__ import annotations

import json
import subprocess
import sys
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from peercore.bench.child_environment import without_leak_check
from peercore.bench.serving import tcp_listener

_STOP_S = 10.0
_TIMEOUT_S = 60.0


class HopNode:
    """A process with one router. It listens on the same port for as long as this object lives, across restarts."""

    def __init__(self, name: str, file: str = "", storage: Path | None = None) -> None:
        self.name = name
        self._file = file
        self._storage = storage
        self._port = 0
        self._process: subprocess.Popen[bytes] | None = None
        self.start()

    @property
    def url(self) -> str:
        """Where other nodes find it."""
        return f"http://127.0.0.1:{self._port}"

    def start(self) -> None:
        """Start the process, on the port that it had before."""
        with tcp_listener(self._port) as listening:
            self._port = listening.getsockname()[1]
            command = [sys.executable, "-m", "peercore.bench.hop_node", str(listening.fileno())]
            self._process = subprocess.Popen(
                [*command, self.name, self._file, str(self._storage or "")],
                stdin=subprocess.PIPE,
                pass_fds=[listening.fileno()],
                env=without_leak_check(),
                start_new_session=True,
            )

    def kill(self) -> None:
        """End the process as a crash would."""
        assert self._process is not None
        self._process.kill()
        self._process.communicate()

    def stop(self) -> None:
        """End the process; kill it when it does not."""
        if self._process is None or self._process.poll() is not None:
            return
        assert self._process.stdin is not None
        self._process.stdin.close()
        try:
            self._process.wait(_STOP_S)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()

    def ask(self, **command: Any) -> Any:
        """Send a command (`hop_node.Node.control`) and return the response. Raises OSError, ValueError."""
        connection = HTTPConnection("127.0.0.1", self._port, timeout=_TIMEOUT_S)
        try:
            connection.request("POST", "/control", json.dumps(command), {"Content-Type": "application/json"})
            return json.loads(connection.getresponse().read())
        finally:
            connection.close()

    def wait_for(self, numbers: Iterable[int], timeout_s: float = _TIMEOUT_S) -> dict[str, Any]:
        """Wait until these messages have arrived, and return the node's status. Raises TimeoutError."""
        wanted = set(numbers)
        end = time.monotonic() + timeout_s
        while True:
            status: dict[str, Any] = self.ask()
            if wanted <= set(status["received"]):
                return status
            if time.monotonic() > end:
                raise TimeoutError(
                    f"{self.name} lacks {len(wanted - set(status['received']))} of {len(wanted)} messages"
                )
            time.sleep(0.002)


@contextmanager
def running(files: Mapping[str, str], folder: Path | None = None) -> Iterator[dict[str, HopNode]]:
    """Run a node for each name in `files`, and give each the addresses of the others.

    The values of `files` are the path of the opponent's module, or "" for peercore. The queues are saved in `folder`.
    """
    nodes: dict[str, HopNode] = {}
    try:
        for name, file in files.items():
            nodes[name] = HopNode(name, file, None if folder is None else folder / f"{name}.json")
        introduce(nodes)
        yield nodes
    finally:
        for node in nodes.values():
            node.stop()


def introduce(nodes: Mapping[str, HopNode]) -> None:
    """Let each node know where all others are."""
    urls = {name: node.url for name, node in nodes.items()}
    for node in nodes.values():
        node.ask(peers=urls)


def connect(nodes: Mapping[str, HopNode], links: Iterable[tuple[str, str]]) -> None:
    """Give each node the shortest route to every other over these links, replacing its routes."""
    neighbours: dict[str, list[str]] = {name: [] for name in nodes}
    for one, other in links:
        neighbours[one].append(other)
        neighbours[other].append(one)
    for name, node in nodes.items():
        node.ask(forget=list(nodes), routes=routes_from(name, neighbours))


def routes_from(start: str, neighbours: Mapping[str, list[str]]) -> list[tuple[str, str, int, list[str], bool]]:
    """Return the arguments of `add_route` for every other node, as a breadth-first search finds them."""
    paths = {start: [start]}
    reached = [start]
    for name in reached:
        for neighbour in neighbours[name]:
            if neighbour not in paths:
                paths[neighbour] = [*paths[name], neighbour]
                reached.append(neighbour)
    return [(to, path[1], len(path) - 1, path, len(path) == 2) for to, path in paths.items() if to != start]
