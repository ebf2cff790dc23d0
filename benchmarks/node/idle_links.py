"""Memory of idle links: resident memory of a node's process while others link to it.

``python -m benchmarks.node.idle_links ADDRESS PEER_ID COUNT...`` is the process of the others: for each line of input
it links as many nodes as the next COUNT says, and prints a line when they are linked.
"""

from __future__ import annotations

import asyncio
import json
import resource
import subprocess
import sys
import time
from pathlib import Path

from benchmarks.memory import processor_s
from peercore import Identity, Node
from peercore.bench.child_environment import without_leak_check
from peercore.bench.node import serving
from peercore.bench.node_server import serve_node
from peercore.bench.report import Row
from peercore.bench.scale import Scale

_AT_ONCE = 100
_WATCH_S = 1.0
_OTHER_FILES = 100


def idle_row(scale: Scale) -> Row:
    """KB of resident memory that each idle link adds to a process, and what they cost it in processor time."""
    wanted = scale.pick(5_000, 50)
    warm = wanted // 10
    count = min(wanted, _files() - warm - _OTHER_FILES)
    with serving(serve_node) as where:
        command = [sys.executable, "-m", __name__, where["address"], where["peer_id"]]
        with subprocess.Popen(
            [*command, str(warm), str(count)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env=without_leak_check(),
        ) as others:
            assert others.stdin is not None
            assert others.stdout is not None

            def grow() -> int:
                """Let the next ones link; return the bytes of the node's process."""
                others.stdin.write(b"\n")  # type: ignore[union-attr]
                others.stdin.flush()  # type: ignore[union-attr]
                if not others.stdout.readline():  # type: ignore[union-attr]
                    raise RuntimeError("the nodes that were to link failed")
                return _resident(where["pid"])

            before = grow()
            grown = grow() - before
            busy = processor_s(where["pid"])
            time.sleep(_WATCH_S)
            busy = processor_s(where["pid"]) - busy
            others.stdin.close()
    row = Row("memory per idle link, Unix socket", "KB", ours=grown / count / 1024)
    row.note = f"{count:,} links in one process; {busy / _WATCH_S:.1%} of a processor while they are idle"
    return row


def _resident(pid: int) -> int:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * resource.getpagesize()


def _files() -> int:
    """Return how many files a process may open, once it has asked for all."""
    return resource.getrlimit(resource.RLIMIT_NOFILE)[1]


async def link(address: str, peer_id: str, counts: list[int]) -> None:
    """Make nodes and link each to the one at `address`."""
    nodes: list[Node] = []

    async def one() -> None:
        node = Node(Identity.create(), None)
        await node.start()
        nodes.append(node)
        await node.dial(address, peer_id)

    for count in counts:
        await asyncio.to_thread(sys.stdin.readline)
        for start in range(0, count, _AT_ONCE):
            await asyncio.gather(*(one() for _ in range(min(_AT_ONCE, count - start))))
        print(json.dumps(len(nodes)), flush=True)
    await asyncio.to_thread(sys.stdin.readline)


if __name__ == "__main__":
    max_files = _files()
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))
    asyncio.run(link(sys.argv[1], sys.argv[2], [int(count) for count in sys.argv[3:]]))
