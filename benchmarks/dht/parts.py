"""The DHT beside the `kademlia` package, on loopback; and the simulation of large networks."""

from __future__ import annotations

import asyncio
import json
import os
import select
import socket
import subprocess
from contextlib import AsyncExitStack, ExitStack
from functools import partial
from time import perf_counter_ns, process_time_ns
from typing import Any

from benchmarks.google_benchmark import BUILD_FOLDERS
from peercore.bench.harness import PEERCORE, Bench, Parts, installed
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Side, interleave
from peercore.dht import Dht

KADEMLIA = "kademlia"
_NODES, _ASKERS = 32, 40
_COSTS = (
    ("hops", "hops to a value", "hops"),
    ("joining", "sent by a node while the network forms", "B"),
    ("memory", "memory of a node", "B"),
)


async def _start(stack: AsyncExitStack, side: str, count: int) -> tuple[list[Any], int]:
    """Return nodes that have joined through the first, and its port."""
    nodes: list[Any] = []
    port = 0
    for _ in range(count):
        if side == PEERCORE:
            node: Any = await stack.enter_async_context(Dht("127.0.0.1:0", [f"127.0.0.1:{port}"] if port else []))
            port = port or int(node.address.rpartition(":")[2])
        else:
            node = installed("kademlia.network").Server()  # type: ignore[union-attr]
            await node.listen(0, "127.0.0.1")
            stack.callback(node.stop)
            await node.bootstrap([("127.0.0.1", port)] if port else [])
            port = port or node.transport.get_extra_info("sockname")[1]
        nodes.append(node)
    return nodes, port


def _compare(bench: Bench, name: str, count: int, sample: Any) -> list[Row]:
    stack, run = AsyncExitStack(), bench.loop.run_until_complete
    try:
        sides = []
        for side in (PEERCORE, KADEMLIA) if installed(KADEMLIA) else (PEERCORE,):
            work = partial(sample, *run(_start(stack, side, count)))
            sides.append(Side(side, lambda work=work: run(work())))  # type: ignore[misc]
        return [compared(name, KADEMLIA, interleave(sides, bench.rounds), unit="µs")]
    finally:
        run(stack.aclose())


def set_get_rows(bench: Bench) -> list[Row]:
    """Time a `set`, and a `get` at a node that has no copy."""

    def held(node: Any) -> int:
        return node.get_stats()["values"] if isinstance(node, Dht) else len(node.storage.data)

    async def sample(nodes: list[Any], _: int) -> float:
        taken, count = 0, bench.scale.pick(_NODES, 2)
        for writer in nodes[:count]:
            key, value, before = os.urandom(8), os.urandom(100), [held(node) for node in nodes]
            taken -= perf_counter_ns()
            stored = await writer.set(key, value)
            taken += perf_counter_ns()
            reader = next(node for node, had in zip(nodes, before, strict=True) if held(node) == had)
            taken -= perf_counter_ns()
            found = await reader.get(key)
            taken += perf_counter_ns()
            if not stored or found != value:
                raise ResultsDiffer("a value was not found")
        return taken / count / 1000

    return _compare(bench, f"set, then get from a node without a copy, {_NODES} nodes", _NODES, sample)


def _ask(port: int, ids: list[bytes], sockets: list[socket.socket], rounds: int) -> None:
    """Have every socket ask once a round, and answer pings. Ends the process."""
    short = 0
    for _ in range(rounds):
        waiting = dict(zip(sockets, ids, strict=True))
        for asker, own in waiting.items():
            request = b"\x92\xa9find_node\x92\xc4\x14%b\xc4\x14%b" % (own, os.urandom(20))
            asker.sendto(b"\0" + os.urandom(20) + request, ("127.0.0.1", port))
        while waiting:
            for asker in select.select(list(waiting), [], [], 10)[0] or os._exit(1):
                if (datagram := asker.recv(2048))[0] == 0:
                    asker.sendto(b"\1" + datagram[1:21] + b"\xc4\x14" + waiting[asker], ("127.0.0.1", port))
                else:
                    short += datagram.count(b"127.0.0.1") != 20
                    del waiting[asker]
    os._exit(short > _ASKERS)  # the first round finds an empty table


def find_node_rows(bench: Bench) -> list[Row]:
    """Take the CPU time of a process whose one node is asked by another process."""
    ids, rounds = [os.urandom(20) for _ in range(_ASKERS)], bench.scale.pick(50, 3)

    async def sample(_: list[Any], port: int) -> float:
        if (child := os.fork()) == 0:
            _ask(port, ids, sockets, rounds)
        start = process_time_ns()
        if (await asyncio.to_thread(os.waitpid, child, 0))[1]:
            raise ResultsDiffer("a response was missing, or had fewer than 20 contacts")
        return (process_time_ns() - start) / (rounds * _ASKERS) / 1000

    with ExitStack() as stack:
        sockets = [stack.enter_context(socket.socket(type=socket.SOCK_DGRAM)) for _ in ids]
        for asker in sockets:
            asker.bind(("127.0.0.1", 0))
        return _compare(bench, f"CPU for each find_node answered, {_ASKERS} askers", 1, sample)


def simulation_rows(bench: Bench) -> list[Row]:
    """Run the real node's logic in virtual time."""
    program = next((path for folder in BUILD_FOLDERS if (path := folder / "dht_simulation").is_file()), None)
    if program is None:
        return [Row("simulation", "", absent="not built", note="make bench builds it")]
    rows, runs = [], {}
    for nodes in (100,) if bench.scale.quick else (100, 1_000, 10_000):
        command = [str(program.resolve()), str(nodes), str(bench.scale.pick(5_000, 100))]
        run = runs[nodes] = json.loads(subprocess.run(command, capture_output=True, check=True).stdout)
        rows.append(Row(f"simulation, {nodes:,} nodes, 30 % gone at once: values found", "%", ours=100 * run["found"]))
        rows += [Row(f"simulation, {nodes:,} nodes: {text}", unit, ours=run[key]) for key, text, unit in _COSTS]
    for key, text, unit in _COSTS if 10_000 in runs else ():
        # Each grows with the logarithm of the size, and a million is as far from 10,000 as that is from 100.
        rows.append(Row(f"a million nodes, extrapolated: {text}", unit, ours=2 * runs[10_000][key] - runs[100][key]))
    return rows


BENCH = Bench
PARTS: Parts = {"set_get": set_get_rows, "find_node": find_node_rows, "simulation": simulation_rows}
