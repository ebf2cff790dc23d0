"""Memory per idle connection: resident memory of a process of its own for each figure."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

from peercore.bench.pool_clients import Target
from peercore.bench.pool_sides import EPOLL, NGINX, PoolBench
from peercore.bench.report import Goal, Row
from peercore.bench.rounds import middle

_UNIT = "KB"


def memory_rows(bench: PoolBench, opponent_file: Path) -> list[Row]:
    """KB per connection that is kept and idle: plain, and with TLS."""
    plain = bench.servers.get(EPOLL) or bench.servers.get(NGINX)
    return [
        _memory_row(bench, opponent_file, "memory per idle connection, plain", plain, 8),
        _memory_row(bench, opponent_file, "memory per idle connection, TLS", bench.tls, 40),
    ]


def _memory_row(bench: PoolBench, opponent_file: Path, name: str, target: Target | None, bound: float) -> Row:
    if target is None:
        return Row(
            name, _UNIT, None, bench.opponent_name, absent="not installed", note="; ".join(bench.missing.values())
        )
    count, probes = bench.scale.pool_idle, bench.scale.pool_probes
    ours, theirs = ([_probe(file, target, count) for _ in range(probes)] for file in ("", str(opponent_file)))
    note = f"{min(ours):.1f}–{max(ours):.1f} KB in {probes} processes with {count} connections"
    return Row(name, _UNIT, Goal("value", bound), bench.opponent_name, middle(ours), middle(theirs), note=note)


def _probe(file: str, target: Target, count: int) -> float:
    """Return the KB per connection that a fresh process measures."""
    command = [sys.executable, "-m", "peercore.bench.pool_memory_probe", file, target.url]
    done = subprocess.run(
        [*command, str(target.ca_file or ""), str(count)], capture_output=True, text=True, check=False
    )
    if done.returncode != 0:
        raise RuntimeError(f"the memory probe failed:\n{done.stderr}")
    return float(json.loads(done.stdout)["kb_per_connection"])
