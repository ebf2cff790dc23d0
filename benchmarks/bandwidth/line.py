"""A slow line: two hosts with CUBIC, and between them a router whose queue neither host's kernel sees."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from benchmarks.namespaces import Host, connect, hosts
from peercore.bench.child_environment import without_leak_check

RATE = 10_000_000 / 8
"""Bytes a second, headers included."""
DEVICE = "near"
_AGENTS = [sys.executable, str(Path(__file__).with_name("agents.py"))]


@dataclass(frozen=True)
class Line:
    """The hosts of `slow_line`."""

    near: Host
    router: Host
    far: Host

    def shaping(self, megabits: int) -> list[str]:
        """Return the command that sets the rate from near to far."""
        words = f"tc qdisc replace dev far root tbf rate {megabits}mbit burst 16kb latency 100ms".split()
        return self.router.command(*words)


@contextmanager
def slow_line() -> Iterator[Line]:
    """Give a line of 10 Mbit/s. Raises NoNamespaces."""
    with hosts(3) as (near, router, far):
        for device, host, network in ((DEVICE, near, "192.0.2"), ("far", far, "198.51.100")):
            connect(device, host, f"{network}.1", router, f"{network}.254")
            host.run(f"ip route add default via {network}.254 congctl cubic")
            host.run(f"ip link set dev {device} gso_max_segs 1")  # so that every packet's headers are counted
        router.run("tee /proc/sys/net/ipv4/ip_forward", stdin="1")
        line = Line(near, router, far)
        subprocess.run(line.shaping(10), check=True, env=without_leak_check())
        yield line


@contextmanager
def serving(line: Line | None, site: Path | None = None) -> Iterator[str]:
    """Run the far end of `agents`, or one on loopback, and give what it prints. `site`: where it finds peercore."""
    serve = line.far.command(*_AGENTS, "serve", "198.51.100.1") if line else [*_AGENTS, "serve", "127.0.0.1"]
    with subprocess.Popen(serve, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=_environment(site)) as server:
        assert server.stdout is not None
        yield server.stdout.readline().decode()


def play(line: Line | None, scenario: str, site: Path | None = None, **options: Any) -> Any:
    """Run a scenario of `agents` against such an end, and return its result."""
    with serving(line, site) as peer:
        client = [*_AGENTS, scenario, peer, json.dumps(options)]
        client = line.near.command(*client) if line else client
        return json.loads(subprocess.run(client, stdout=subprocess.PIPE, env=_environment(site), check=True).stdout)


def _environment(site: Path | None) -> dict[str, str]:
    return without_leak_check() | ({"PYTHONPATH": str(site)} if site else {})
