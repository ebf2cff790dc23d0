"""Messages over a relay: three processes, and the CPU time of the one in the middle.

``python -m benchmarks.node.relayed PEER_ID ADDRESS`` is the relay's process.
"""

from __future__ import annotations

import json
import subprocess
import sys

from benchmarks.memory import processor_s
from peercore.bench.baseline import V1_2
from peercore.bench.child_environment import without_leak_check
from peercore.bench.harness import PEERCORE
from peercore.bench.node import BYTES, NodeBench, NodeSender, serving, time_one_way
from peercore.bench.node_server import serve_node
from peercore.bench.report import Row, compared
from peercore.bench.rounds import WARM_UP_ROUNDS, Side, middle


def relay_rows(bench: NodeBench) -> list[Row]:
    """Time per message from end to end, beside one hop over HTTP, and processor time of the relay per message."""
    run, count = bench.loop.run_until_complete, bench.scale.pick(100_000, 1_000)
    relay_ns = []
    with serving(serve_node) as where:
        command = [sys.executable, "-m", __name__, where["peer_id"], where["address"]]
        with subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=without_leak_check()
        ) as relay:
            assert relay.stdout is not None
            client = NodeSender()
            run(client.open({**where, "address": json.loads(relay.stdout.readline())}))

            def sample() -> float:
                busy = processor_s(relay.pid)
                taken = run(time_one_way(client, count))
                relay_ns.append((processor_s(relay.pid) - busy) * 1e9 / count)
                return taken

            samples = bench.one_way([Side(PEERCORE, sample), bench.one_way_side(V1_2, bench.clients[V1_2])])
            run(client.close())
            relay.communicate()
    name = f"over a relay, {BYTES} B, shared memory, one batch, three processes"
    return [
        compared(name, V1_2, samples, note="theirs: one hop"),
        Row(f"{name}: CPU time of the relay", "ns", ours=middle(relay_ns[WARM_UP_ROUNDS:])),
    ]


def main() -> None:
    """Be the relay until standard input ends."""
    from peercore import Relay

    with Relay(peers={sys.argv[1]: sys.argv[2]}) as relay:
        print(json.dumps(relay.addresses[0]), flush=True)
        sys.stdin.read()


if __name__ == "__main__":
    main()
