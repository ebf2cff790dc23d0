"""``python -m benchmarks.spaces.ends space|jetstream [TICKET]``: one end of a measurement.

It prints a first line, and then responds to each ``[method, argument...]`` in JSON. Times are readings of
the monotonic clock, which all namespaces share.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path
from tempfile import TemporaryDirectory
from time import monotonic
from typing import Any

from benchmarks.namespaces import FAR
from peercore import Mesh

_IN_FLIGHT, _PAUSE_S = 100, 0.003
_VALUE_BYTES, _EVENT_BYTES = 16, 200


class End:
    """What both sides do in the same way. `open` begins a new space, or a new bucket and stream."""

    put: Callable[[str, bytes], Awaitable[Any]]
    append: Callable[[bytes], Awaitable[Any]]

    def __init__(self) -> None:
        self.times: list[float] = []
        self.tasks: list[asyncio.Task[None]] = []

    async def single(self, count: int) -> list[float]:
        """Write with pauses, and return when each write began."""
        times = []
        for number in range(count):
            await asyncio.sleep(_PAUSE_S)
            times.append(monotonic())
            await self.put(f"key-{number}", os.urandom(_VALUE_BYTES))
        return times

    async def writes(self, count: int, keys: int = 1 << 62, step: int = 1) -> float:
        """Write at full speed, and return when that began."""
        return await _in_flight(count, lambda n: self.put(f"key-{n * step % keys}", os.urandom(_VALUE_BYTES)))

    async def appends(self, count: int) -> float:
        """Append at full speed, and return when that began."""
        return await _in_flight(count, lambda _: self.append(os.urandom(_EVENT_BYTES)))

    async def received(self, count: int) -> list[float]:
        """Wait for so many changes or events, and return when each came."""
        end = monotonic() + 120
        while len(self.times) < count and monotonic() < end:  # noqa: ASYNC110
            await asyncio.sleep(0.1)
        times, self.times = self.times, []
        return times

    def note_each(self, items: Any) -> None:
        """Note when each item of an async iterator comes."""

        async def read() -> None:
            async for item in items:
                if item is not None:  # a watcher's mark for the end of the old values
                    self.times.append(monotonic())

        self.tasks.append(asyncio.create_task(read()))


class SpaceEnd(End):
    """A member with a folder."""

    def __init__(self, mesh: Mesh, folder: Path) -> None:
        super().__init__()
        self._folder, self._mesh, self.start, self.stop = folder, mesh, mesh.start, mesh.stop

    async def open(self, name: str, is_reader: bool) -> None:
        """As the class `End` says."""
        space = await self._mesh.space(name)
        shared, self.sync, self.flush = space.map("map"), space.sync, space.flush

        async def put(key: str, value: bytes) -> None:
            shared[key] = value

        self.put, self.append = put, lambda payload: space.append("event", payload)
        if is_reader:
            space.on_change(lambda _: self.times.append(monotonic()))
            self.note_each(space.events())

    async def disk(self) -> int:
        """Return the size of the spaces' files."""
        return sum(each.stat().st_size for each in (self._folder / "spaces").iterdir())


class JetStreamEnd(End):
    """A client of nats-py. Its consumer is an ordered one, which needs no acknowledgements."""

    def __init__(self, context: Any) -> None:
        super().__init__()
        self._context = context

    async def open(self, name: str, is_reader: bool) -> None:
        """As the class `End` says."""
        bucket = await self._context.create_key_value(bucket=name, storage="file")
        await self._context.add_stream(name=name, subjects=[name], storage="file")
        self.put, self.append = bucket.put, lambda payload: self._context.publish(name, payload)
        if is_reader:
            self.note_each(await bucket.watchall())
            self.note_each((await self._context.subscribe(name, ordered_consumer=True)).messages)


async def _in_flight(count: int, act: Callable[[int], Awaitable[Any]]) -> float:
    numbers, begun = iter(range(count)), monotonic()

    async def work() -> None:
        for number in numbers:
            await act(number)

    await asyncio.gather(*(work() for _ in range(_IN_FLIGHT)))
    return begun


async def _serve(end: End, first: object) -> None:
    print(json.dumps(first), flush=True)
    while line := await asyncio.to_thread(sys.stdin.readline):
        method, *arguments = json.loads(line)
        print(json.dumps(await getattr(end, method)(*arguments)), flush=True)
    for task in end.tasks:
        task.cancel()


async def _space(ticket: str | None = None) -> None:
    with TemporaryDirectory() as folder:
        async with Mesh(folder, create=not ticket, join=ticket, shared_memory=False) as mesh:
            await _serve(SpaceEnd(mesh, Path(folder)), None if ticket else await mesh.invite())


async def _jetstream() -> None:
    import nats

    async def ignore(error: Exception) -> None:
        """The server may still be starting."""

    async with await nats.connect(f"nats://{FAR}:4222", error_cb=ignore) as client:
        await _serve(JetStreamEnd(client.jetstream()), None)


if __name__ == "__main__":
    asyncio.run(_space(*sys.argv[2:]) if sys.argv[1] == "space" else _jetstream())
