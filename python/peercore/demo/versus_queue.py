"""Compares the rate of durable enqueues in peercore and in plain Python, after the act `sleep`."""

from __future__ import annotations

import asyncio
from contextlib import closing
from dataclasses import replace
from functools import partial
from statistics import median_low
from typing import Any, NamedTuple

from peercore.bench.baseline import Opponent, find
from peercore.bench.queue_disk import Disk
from peercore.bench.queue_sides import DELETE, WAITING, QueueBench
from peercore.bench.rounds import WARM_UP_ROUNDS, Side, interleave, ratios
from peercore.bench.scale import FULL
from peercore.demo.app import BASELINE, NATIVE
from peercore.demo.stage import Stage
from peercore.demo.versus import so_far

_ROUNDS = 5
_QUICK = 2_000  # messages per sample for peercore, with concurrent callers
_SLOW = 100  # the same for plain Python
_ALONE = 50  # messages per sample for both, with one caller
_OURS = "peercore"
_THEIRS = "pure Python"
_SIDES = {NATIVE: _OURS, BASELINE: _THEIRS}


class QueueVersus(NamedTuple):
    """The results, keyed by the number of concurrent callers.

    `per_second` has each implementation's rate of durable enqueues. `ratio` is peercore's median speedup per round.
    """

    per_second: dict[int, dict[str, float]]
    ratio: dict[int, float]
    file_system: str

    def ratios(self) -> dict[str, float]:
        """Return how many times as good as plain Python the native side is, for the summary."""
        return {
            f"with_{waiting}_waiting" if waiting > 1 else "one_after_the_other": round(ratio, 1)
            for waiting, ratio in self.ratio.items()
        }

    def as_dict(self) -> dict[str, Any]:
        return self._asdict()


def _with_live_view(side: Side, stage: Stage) -> Side:
    """Return `side`, wrapped so that its rates appear in the live view."""
    rates: list[float] = []

    def sample() -> float:
        taken = side.sample()
        rates.append(1e9 / taken)
        return taken

    stage.cast[side.name] = partial(so_far, rates, WARM_UP_ROUNDS + _ROUNDS)
    return replace(side, sample=sample)


def measure(disk: Disk, stage: Stage) -> QueueVersus:
    """Measure both sides, interleaved, with files on `disk`. Raises NoBaseline, ResultsDiffer."""
    per_second = {}
    ratio = {}
    with closing(asyncio.new_event_loop()) as loop:
        bench = QueueBench(Opponent(find().folder, _THEIRS), FULL, loop, disk)
        for waiting, amounts in {WAITING: (_QUICK, _SLOW), 1: (_ALONE, _ALONE)}.items():
            stage.say(f"Measuring durable enqueues per second at concurrency {waiting} ...")
            pairs = zip((bench.native, bench.opponent), amounts, strict=True)
            sides = [bench.side(bench.service(module, DELETE, amount, waiting)) for module, amount in pairs]
            taken = interleave([_with_live_view(side, stage) for side in sides], _ROUNDS)
            speedups = ratios(taken[_THEIRS], taken[_OURS])
            ratio[waiting] = median_low(speedups)
            # Take the rates from the same round as the speedup, so that the table adds up.
            median_round = speedups.index(ratio[waiting])
            per_second[waiting] = {side: 1e9 / taken[name][median_round] for side, name in _SIDES.items()}
        loop.run_until_complete(loop.shutdown_default_executor())
    return QueueVersus(per_second, ratio, disk.file_system)
