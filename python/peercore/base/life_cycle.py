"""``async with`` for everything that has `start` and `stop`."""

from __future__ import annotations

from typing import Protocol


class _Service(Protocol):
    async def start(self) -> object: ...

    async def stop(self) -> object: ...


# These are functions, because a mixin class could conflict with users' base classes and with the native ones.
async def enter[Service: _Service](self: Service) -> Service:
    """Start the service and return it. A class assigns this function to `__aenter__`."""
    await self.start()
    return self


async def leave(self: _Service, *exception: object) -> None:
    """Stop the service. A class assigns this function to `__aexit__`."""
    await self.stop()
