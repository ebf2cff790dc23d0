"""A tool call between two network namespaces, beside the MCP SDK's own transports."""

from __future__ import annotations

import json
import subprocess
import sys

from benchmarks.namespaces import NoNamespaces, pair
from peercore.bench.child_environment import without_leak_check
from peercore.bench.harness import Bench, Parts, installed
from peercore.bench.report import Row, compared

CLIENT, SERVER, FUNCTION = "mcp.Client over a link", "call_agent to an MCPServer", "call_agent to a plain function"
HTTP, STDIO = "Streamable HTTP", "MCP over stdio"
_ROWS = {
    f"tools/call, {ours}, TCP between network namespaces, p50": (ours, theirs)
    for ours, theirs in ((CLIENT, HTTP), (SERVER, STDIO), (FUNCTION, STDIO))
}


def call_rows(bench: Bench) -> list[Row]:
    """One call at a time, to the same tool in a process of its own for each transport."""
    if installed("mcp") is None:
        return [Row(name, "µs", theirs, absent="not installed") for name, (_, theirs) in _ROWS.items()]
    try:
        with pair() as (near, far):
            task = [far.namespace, str(bench.scale.pick(200, 5)), str(bench.scale.wall_rounds)]
            command = near.command(sys.executable, "-m", "benchmarks.agents.client", *task)
            done = subprocess.run(command, stdout=subprocess.PIPE, env=without_leak_check(), check=True)
    except NoNamespaces as error:
        note = f"no network namespaces: {error}"
        return [Row(name, "µs", theirs, absent="not measured", note=note) for name, (_, theirs) in _ROWS.items()]
    samples = json.loads(done.stdout)
    return [compared(name, theirs, samples, ours, "µs") for name, (ours, theirs) in _ROWS.items()]


BENCH = Bench
PARTS: Parts = {"tool calls": call_rows}
