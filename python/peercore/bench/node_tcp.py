"""Nodes over real TCP: two network namespaces with a veth pair between them, and one call for each message.

``python -m peercore.bench.node_tcp`` prints just these rows. Making namespaces needs root and iproute2.
"""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

from peercore.bench import baseline
from peercore.bench.child_environment import without_leak_check
from peercore.bench.node_asking import HttpTalker, NodeTalker, Talker, answering, one_way_side, request_samples
from peercore.bench.node_kinds import BYTES, NODE, QUERY, SINGLE, TOTAL, V1_2, ZENOH
from peercore.bench.node_rivals import ZenohTalker, rivals, row_beside
from peercore.bench.report import Row
from peercore.bench.rounds import ResultsDiffer, interleave, nothing_logged
from peercore.bench.scale import FULL, QUICK, Scale

_HOSTS = ("192.0.2.1", "192.0.2.2")
"""Of the asking end and of the other one. Reserved for examples (RFC 5737), and known to these namespaces alone."""
_POST = f"post, {BYTES} B, TCP between network namespaces, one call for each message"
_REQUEST = f"request and reply, {BYTES} B, TCP between network namespaces, one in flight, p50"
_ROWS = ((_POST, "ns", "zenoh: put"), (_REQUEST, "µs", "zenoh: get"))


class NoNamespaces(Exception):
    """Network namespaces cannot be made here. The text says why."""


class _NodeOneByOne(NodeTalker):
    """One `post` for each message, and one call of the peer's handler."""

    async def tell(self, payloads: Sequence[bytes], burst: int) -> None:
        post, peer = self._node.post, self._peer
        for payload in payloads:
            post(peer, SINGLE, payload)


class _ZenohOneByOne(ZenohTalker):
    """`get` from a queryable, and `put` to a subscriber that only counts."""

    async def ask(self, payload: bytes) -> bytes:
        return bytes(self._session.get(QUERY, payload=payload).recv().ok.payload)

    async def tell(self, payloads: Sequence[bytes], burst: int) -> None:
        put, self._told = self._publishers[SINGLE].put, len(payloads)
        for payload in payloads:
            put(payload)

    async def count(self) -> int:
        return int(bytes(self._session.get(TOTAL, payload=str(self._told), timeout=60).recv().ok.payload))


def tcp_rows(services: Path, scale: Scale) -> list[Row]:
    """Measure `post` and `request` beside zenoh and beside v1.2's pool, which is in the folder `services`.

    Raises ResultsDiffer when a side does not do its work.
    """
    try:
        with namespaces() as (near, far):
            task = [far, str(services), "quick" if scale == QUICK else "full"]
            command = ["ip", "netns", "exec", near, sys.executable, "-m", "peercore.bench.node_tcp", *task]
            done = subprocess.run(command, stdout=subprocess.PIPE, env=without_leak_check(), check=True)
    except NoNamespaces as error:
        note = f"no network namespaces: {error}"
        return [
            Row(name, unit, None, kind, absent="not measured", note=note)
            for name, unit, _ in _ROWS
            for kind in (ZENOH, V1_2)
        ]
    samples, missing = json.loads(done.stdout), rivals()
    if isinstance(samples, str):
        raise ResultsDiffer(samples)
    rows = []
    for name, unit, call in _ROWS:
        zenoh, http = (row_beside(missing, name, None, kind, samples[name], unit=unit) for kind in (ZENOH, V1_2))
        zenoh.note = zenoh.note or call
        rows += [zenoh, http]
    return rows


@contextmanager
def namespaces() -> Iterator[list[str]]:
    """Give the names of two new namespaces that reach only each other, and remove them. Raises NoNamespaces."""
    names = [f"peercore-bench-{os.getpid()}-{end}" for end in ("near", "far")]
    with ExitStack() as stack:
        for name in names:
            _ip(f"netns add {name}")
            stack.callback(_ip, f"netns delete {name}")  # the veth pair goes with it
        _ip(f"-n {names[0]} link add veth0 type veth peer name veth0 netns {names[1]}")
        for name, host in zip(names, _HOSTS, strict=True):
            _ip(f"-n {name} address add {host}/24 dev veth0")
            _ip(f"-n {name} link set veth0 up")
        yield names


def _ip(arguments: str) -> None:
    try:
        subprocess.run(["ip", *arguments.split()], capture_output=True, text=True, check=True)
    except FileNotFoundError:
        raise NoNamespaces("apt-get install iproute2") from None
    except subprocess.CalledProcessError as error:
        raise NoNamespaces(f"ip {arguments}: {error.stderr.strip()}") from None


def _samples(far: str, services: Path, scale: Scale) -> dict[str, dict[str, list[float]]]:
    """Be the asking end; return row -> side -> samples."""
    talkers: dict[str, Talker] = {
        NODE: _NodeOneByOne(),
        V1_2: HttpTalker(baseline.find(services).load("connection_pool")),
    }
    if not rivals()[ZENOH]:
        talkers[ZENOH] = _ZenohOneByOne()
    with nothing_logged(), closing(asyncio.new_event_loop()) as loop, ExitStack() as stack:
        for kind, talker in talkers.items():
            where = stack.enter_context(answering(kind, namespace=far, host=_HOSTS[1]))
            loop.run_until_complete(talker.open(where))
            stack.callback(lambda each: loop.run_until_complete(each.close()), talker)
        sides = [one_way_side(loop, scale, kind, talker, 0) for kind, talker in talkers.items()]
        return {_POST: interleave(sides, scale.node_rounds), _REQUEST: request_samples(loop, scale, talkers)}


def main(arguments: Sequence[str]) -> None:
    """Print the rows; with the arguments that `tcp_rows` gives, the samples as JSON."""
    if not arguments:
        for row in tcp_rows(baseline.find().folder, FULL):
            figures = (
                f"{row.ours:,.1f} against {row.theirs:,.1f} {row.unit}, {row.ratio.median:.2f}×"
                if row.ratio
                else f"{row.absent}, {row.note}"
            )
            print(f"{row.name}, beside {row.opponent}: {figures}")
        return
    far, services, scale = arguments
    try:
        result: Any = _samples(far, Path(services), QUICK if scale == "quick" else FULL)
    except ResultsDiffer as error:
        result = str(error)
    print(json.dumps(result))


if __name__ == "__main__":
    main(sys.argv[1:])
