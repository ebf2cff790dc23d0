"""The connection pools that the parity tests run on, and what stands at the other end of them."""

from __future__ import annotations

import asyncio
import importlib
from contextlib import ExitStack
from dataclasses import dataclass, field
from types import ModuleType
from typing import Any
from unittest import mock

from baseline_modules import baseline

from peercore.pool import attempts

BASELINE = "baseline"
NATIVE = "native"
NATIVE_V1_2 = "native, compat v1.2"
SIDES = (BASELINE, NATIVE, NATIVE_V1_2)

PEER = "agent-4"


class _ShortDelays:
    """Stands for asyncio where attempts are made: notes the delays before retries, and waits a hundredth of each."""

    def __init__(self, noted: list[float]) -> None:
        self._noted = noted

    def __getattr__(self, name: str) -> Any:
        return getattr(asyncio, name)

    async def sleep(self, seconds: float) -> None:
        if 0 < seconds < 10:  # v1.2's cleanup sleeps here too, for longer
            self._noted.append(seconds)
            seconds /= 100
        await asyncio.sleep(seconds)


@dataclass
class Side:
    """One implementation: its module, and how to make its objects. `close` stops what `manager` and `sockets` made."""

    name: str
    module: ModuleType
    delays: list[float] = field(default_factory=list)
    _made: list[Any] = field(default_factory=list)
    _patches: ExitStack = field(default_factory=ExitStack)

    @property
    def compat(self) -> dict[str, Any]:
        """Options that select the v1.2 side of the decisions, where this side is to behave so."""
        return {"compat": "v1.2"} if self.name == NATIVE_V1_2 else {}

    def manager(self, url: str | None = None, **options: Any) -> Any:
        """Make a manager; url: of `PEER`, which is registered with one attempt per request unless told otherwise."""
        retrying = self.module if self.name == BASELINE else attempts
        self._patches.enter_context(mock.patch.object(retrying, "asyncio", _ShortDelays(self.delays)))
        made = self.module.PooledConnectionManager(**self.compat)
        self._made.append(made)
        if url is not None:
            made.register_peer(PEER, url, **{"max_retries": 1, **options})
        return made

    def sockets(self, *peer_ids: str, **options: Any) -> Any:
        """Make a socket pool where these peers are registered."""
        made = self.module.WebSocketConnectionPool(**self.compat)
        self._made.append(made)
        for peer_id in peer_ids:
            made.register_peer(peer_id, f"ws://{peer_id}", **options)
        return made

    def breaker(self, *arguments: Any, **options: Any) -> Any:
        return self.module.CircuitBreaker(*arguments, **options, **self.compat)

    async def close(self) -> None:
        """Stop everything that was made."""
        self._patches.close()
        for each in self._made:
            await each.stop()
        await asyncio.sleep(0)
        await asyncio.sleep(0)


def side(name: str) -> Side:
    """Make the side called `name`."""
    if name == BASELINE:
        return Side(name, baseline("connection_pool"))
    return Side(name, importlib.import_module("peercore.services.connection_pool"))


class Socket:
    """A websocket that notes what is done with it, and says what it is told to say.

    failing: names of the methods that raise. received: messages and exceptions that `receive_json` has in store."""

    def __init__(self, *received: Any, failing: tuple[str, ...] = ()) -> None:
        self.calls: list[str] = []
        self.sent: list[Any] = []
        self.received = list(received)
        self.failing = failing

    async def accept(self) -> None:
        self._do("accept")

    async def close(self, code: int = 1000, reason: str | None = None) -> None:
        self._do("close")

    async def send_json(self, data: Any, mode: str = "text") -> None:
        self._do("send_json")
        self.sent.append(data)

    async def receive_json(self, mode: str = "text") -> Any:
        self._do("receive_json")
        if not self.received:
            await asyncio.Event().wait()
        found = self.received.pop(0)
        if isinstance(found, BaseException):
            raise found
        return found

    def _do(self, name: str) -> None:
        self.calls.append(name)
        if name in self.failing:
            raise ConnectionResetError(f"{name} failed")


async def outcome(awaitable: Any) -> Any:
    """Return what it gives, or the name of the exception it raises."""
    try:
        return await awaitable
    except Exception as error:
        return type(error).__name__
