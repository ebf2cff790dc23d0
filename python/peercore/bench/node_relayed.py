"""Messages over a relay: three processes, and what the one in the middle takes for a message.

``python -m peercore.bench.node_relayed PEER_ID ADDRESS`` is the relay's process.
"""

from __future__ import annotations

import asyncio
import json
import statistics
import subprocess
import sys

from peercore.bench.child_environment import without_leak_check
from peercore.bench.node_asking import NodeTalker, answering, time_one_way
from peercore.bench.node_kinds import BYTES, NODE
from peercore.bench.node_memory import processor_s
from peercore.bench.report import Row, always, bounded, compared
from peercore.bench.rounds import WARM_UP_ROUNDS, Side, interleave
from peercore.bench.scale import Scale


def relay_rows(loop: asyncio.AbstractEventLoop, scale: Scale, http: Side) -> list[Row]:
    """Time per message from end to end, beside one hop of `http`, and processor time of the relay per message."""
    run, count = loop.run_until_complete, scale.node_messages
    middle = []
    with answering(NODE) as where:
        command = [sys.executable, "-m", "peercore.bench.node_relayed", where["peer_id"], where["address"]]
        with subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=without_leak_check()
        ) as relay:
            assert relay.stdout is not None
            talker = NodeTalker()
            run(talker.open({**where, "address": json.loads(relay.stdout.readline())}))

            def sample() -> float:
                busy = processor_s(relay.pid)
                taken = run(time_one_way(talker, count))
                middle.append((processor_s(relay.pid) - busy) * 1e9 / count)
                return taken

            samples = interleave([Side(NODE, sample), http], scale.node_rounds)
            run(talker.close())
            relay.communicate()
    rate = f"{1e9 / statistics.median(samples[NODE]):,.0f} messages/s"
    return [
        bounded(f"over a relay, {BYTES} B, shared memory, one batch, three processes", "ns", 500, samples[NODE], rate),
        compared("the same, beside one hop over HTTP", always(50), http.name, samples),
        bounded("the same, processor time of the relay", "ns", 300, middle[WARM_UP_ROUNDS:]),
    ]


def main() -> None:
    """Be the relay until standard input ends."""
    from peercore import Relay

    with Relay(peers={sys.argv[1]: sys.argv[2]}) as relay:
        print(json.dumps(relay.addresses[0]), flush=True)
        sys.stdin.read()


if __name__ == "__main__":
    main()
