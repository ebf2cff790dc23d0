"""What the benchmarks of all components share."""

from __future__ import annotations

import asyncio
import importlib
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from functools import cached_property
from types import ModuleType
from typing import Any, ClassVar

from peercore.bench.baseline import Opponent
from peercore.bench.queue_disk import Disk
from peercore.bench.report import Result
from peercore.bench.scale import Scale

PEERCORE = "peercore"
"""The name of our side in every comparison."""


@dataclass
class Bench:
    """The state that the parts of one component's benchmark share. Subclasses name the service module."""

    SERVICE: ClassVar[str] = ""

    services: Opponent
    scale: Scale
    loop: asyncio.AbstractEventLoop
    disk: Disk | None = None

    @cached_property
    def native(self) -> ModuleType:
        """Our service module."""
        return importlib.import_module(f"peercore.services.{self.SERVICE}")

    @cached_property
    def opponent(self) -> ModuleType:
        """The plain-Python service module. Raises NoBaseline."""
        return self.services.load(self.SERVICE)

    @property
    def modules(self) -> dict[str, ModuleType]:
        """Both modules by the name of their side, ours first."""
        return {PEERCORE: self.native, self.services.name: self.opponent}

    @property
    def rounds(self) -> int:
        """Interleaved rounds of a comparison."""
        return self.scale.rounds

    def running(self) -> AbstractContextManager[object]:
        """Return the context that the parts run in: servers, working folder."""
        return nullcontext()


Parts = dict[str, Callable[[Any], Sequence[Result]]]
"""The parts of a benchmark by name. Each takes the component's `Bench`."""


def require(*modules: str) -> None:
    """Raise ModuleNotFoundError, which skips the rows, before a child process dies for lack of one of these."""
    for module in modules:
        importlib.import_module(module)


def installed(module: str) -> ModuleType | None:
    """Return an optional package, or None where it is not installed."""
    try:
        return importlib.import_module(module)
    except ImportError:
        return None
