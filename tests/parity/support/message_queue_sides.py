"""The in-memory queues that the parity tests run on, each in virtual time."""

from __future__ import annotations

import importlib
import time
from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import Any

from peercore.bench.baseline import load_file

BASELINE = "baseline"
NATIVE = "native"
NATIVE_V1_2 = "native, compat v1.2"
SIDES = (BASELINE, NATIVE, NATIVE_V1_2)

Clock = Callable[[], float]

_baseline = load_file(Path(__file__).parents[3] / "benchmarks" / "baseline" / "message_queue.py")


@dataclass(frozen=True)
class Side:
    """One implementation: its module, and how to make its objects."""

    name: str
    module: ModuleType

    @property
    def compat(self) -> dict[str, Any]:
        """Options that select the v1.2 side of the decisions, where this side is to behave so."""
        return {"compat": "v1.2"} if self.name == NATIVE_V1_2 else {}

    def queue(self, clock: Clock | None = None, **options: Any) -> Any:
        """Make a queue whose back-off has no jitter, on `clock` (epoch seconds) if there is one."""
        options.setdefault("backoff", self.backoff(jitter_percent=0.0))
        if self.name != BASELINE:
            return self.module.MessageQueue(**options, **({"clock": clock} if clock else {}), **self.compat)
        _set_baseline_clock(clock or time.time)
        return self.module.MessageQueue(**options)

    def backoff(self, **options: Any) -> Any:
        return self.module.ExponentialBackoff(**options, **self.compat)


def _set_baseline_clock(clock: Clock) -> None:
    vars(_baseline)["datetime"] = SimpleNamespace(now=lambda zone: datetime.fromtimestamp(clock(), zone))
    vars(_baseline)["time"] = SimpleNamespace(time=clock)


def side(name: str) -> Side:
    """Make the side called `name`. The baseline reads the clock of the queue made last."""
    _set_baseline_clock(time.time)
    return Side(name, _baseline if name == BASELINE else importlib.import_module("peercore.services.message_queue"))


class Peer:
    """A send function that notes its calls and answers as its payload or its script says."""

    def __init__(self, *script: Any, clock: Clock | None = None) -> None:
        self.script = list(script)
        self.calls: list[tuple[str, Any]] = []
        self.times: list[float] = []
        self._clock = clock

    async def __call__(self, target_id: str, message_type: str, payload: dict[str, Any]) -> Any:
        self.calls.append((target_id, payload["n"]))
        if self._clock is not None:
            self.times.append(self._clock())
        answer = self.script.pop(0) if self.script else True
        if isinstance(answer, Exception):
            raise answer
        return answer


def numbers(queue: Any) -> list[Any]:
    """What waits, by the numbers in the payloads."""
    return [message.payload["n"] for message in queue._queue]
