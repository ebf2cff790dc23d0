"""``python -m benchmarks.mesh.mail RELEASE [--quick]`` measures what `mesh.send` costs.

Messages to a running receiver are compared with JetStream, and those through a hub with the release in the folder
RELEASE. A figure is the CPU time of all processes concerned, until each message is handled.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

import peercore
from benchmarks import servers
from benchmarks.run_scale import run_scale
from peercore.bench.child_environment import without_leak_check
from peercore.bench.harness import PEERCORE, require
from peercore.bench.queue_disk import on_disk
from peercore.bench.report import Row, compared
from peercore.bench.report_page import rows_table
from peercore.bench.rounds import Side, interleave
from peercore.bench.scale import Scale

_ROOT, _OWN = Path(__file__).parents[2], Path(peercore.__file__).parents[1]
_AT_ONCE = 100


class _Process:
    """A process of `mail_end`, which ends with the stack."""

    def __init__(self, stack: ExitStack, package: Path, *words: object) -> None:
        command = [sys.executable, "-m", "benchmarks.mesh.mail_end", *map(str, words)]
        variables = without_leak_check() | {"PYTHONPATH": os.pathsep.join([str(package), str(_ROOT)])}
        pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        self._process = stack.enter_context(subprocess.Popen(command, env=variables, **pipes))
        self.process_id = self._process.pid
        self.ask("expect", 0)

    def ask(self, *order: object) -> Any:
        assert self._process.stdout is not None
        print(json.dumps(order), file=self._process.stdin, flush=True)
        if not (line := self._process.stdout.readline()):
            raise RuntimeError(f"a process has ended with code {self._process.wait()} during {order[0]!r}")
        return json.loads(line)


def _cpu_ns(processes: Sequence[_Process | servers.Server], count: int, work: Callable[[], object]) -> float:
    def used() -> int:
        return sum(time.clock_gettime_ns(~each.process_id << 3 | 2) for each in processes)  # as clock_getcpuclockid

    before = used()
    work()
    return (used() - before) / count


def _direct(stack: ExitStack, folder: Path, scale: Scale) -> list[Row]:
    require("nats")
    server = stack.enter_context(servers.nats("--jetstream", "--store_dir", str(folder / "jetstream")))
    consumer, publisher = (_Process(stack, _OWN, "jetstream", server.url) for _ in range(2))
    consumer.ask("subscribe")
    receiver = _Process(stack, _OWN, "mesh", folder / "receiver")
    sender = _Process(stack, _OWN, "mesh", folder / "sender", receiver.ask("invite"))

    def sample(count: int, at_once: int, source: _Process, target: _Process, *others: servers.Server) -> float:
        def work() -> None:
            source.ask("send", count, at_once)
            target.ask("expect", count)

        return _cpu_ns([source, target, *others], count, work)

    rows = []
    ends: dict[str, tuple[Any, ...]] = {PEERCORE: (sender, receiver), "JetStream": (publisher, consumer, server)}
    for name, count, at_once in (("100 in flight", 10_000, _AT_ONCE), ("one at a time", 1500, 1)):
        sides = [Side(side, partial(sample, scale.pick(count, 100), at_once, *each)) for side, each in ends.items()]
        rows.append(compared(f"mesh.send of 200 B, {name}", "JetStream", interleave(sides, scale.pick(7, 1))))
    return rows


def _through_hub(stack: ExitStack, folder: Path, scale: Scale, release: Path) -> list[Row]:
    count = scale.pick(5000, 20)

    def side(name: str, package: Path) -> Side:
        hub = _Process(stack, package, "mesh", folder / name / "hub")
        receiver, sender = (
            _Process(stack, package, "mesh", folder / name / each, hub.ask("invite")) for each in ("receiver", "sender")
        )

        def work() -> None:
            receiver.ask("stop")
            sender.ask("send", count, _AT_ONCE)
            receiver.ask("start")
            receiver.ask("expect", count)
            for holder in (hub, sender):
                holder.ask("empty")

        return Side(name, partial(_cpu_ns, [hub, receiver, sender], count, work))

    samples = interleave([side(PEERCORE, _OWN), side(release.name, release.resolve())], scale.pick(3, 1))
    return [compared(f"{count:,} messages stored at a hub, then delivered", release.name, samples)]


def _rows(part: Callable[[ExitStack, Path, Scale], list[Row]], scale: Scale) -> list[Row]:
    with on_disk(memory_allowed=scale.quick) as disk, ExitStack() as stack:
        return part(stack, disk.folder, scale)


def direct_rows(scale: Scale) -> list[Row]:
    """Return the rows beside JetStream."""
    return _rows(_direct, scale)


def hub_rows(release: Path, scale: Scale) -> list[Row]:
    """Return the row beside a release."""
    return _rows(partial(_through_hub, release=release), scale)


if __name__ == "__main__":
    words = [word for word in sys.argv[1:] if word != "--quick"]
    amount = run_scale(is_quick="--quick" in sys.argv)
    if len(words) != 1:
        sys.exit("usage: python -m benchmarks.mesh.mail RELEASE [--quick]")
    print(rows_table(direct_rows(amount) + hub_rows(Path(words[0]), amount)))
