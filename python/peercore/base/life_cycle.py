"""``async with`` for everything that has `start` and `stop`."""

from __future__ import annotations

from typing import Protocol, TypeVar


class _Service(Protocol):
    async def start(self) -> object: ...

    async def stop(self) -> object: ...


_Self = TypeVar("_Self", bound=_Service)


# Functions and no base class, which would get in the way of a subclass's own bases, and of the native ones.
async def enter(self: _Self) -> _Self:
    """Start it. A class assigns this to `__aenter__`."""
    await self.start()
    return self


async def leave(self: _Service, *exception: object) -> None:
    """Stop it. A class assigns this to `__aexit__`."""
    await self.stop()
