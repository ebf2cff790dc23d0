"""Connects to whichever address of a host responds first, by Happy Eyeballs (RFC 8305).

Staggered parallel attempts keep one dead address, often an IPv6 one, from delaying the connection. asyncio's
`create_connection` can do this, but uvloop's cannot. The native HTTP client has its own implementation.
"""

from __future__ import annotations

import asyncio
import socket
from itertools import chain, zip_longest
from typing import Any

ATTEMPT_DELAY_S = 0.25
"""How long an address may take before the next one is tried beside it: what RFC 8305, section 8, recommends."""


async def connect(host: str, port: int) -> socket.socket:
    """Return a connected socket. Raises OSError: the host has no address, or what each of them failed with."""
    loop = asyncio.get_running_loop()
    waiting = _alternating(await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM))
    running: set[asyncio.Task[socket.socket]] = set()
    errors: list[BaseException] = []
    try:
        while waiting or running:
            if waiting:
                running.add(loop.create_task(_attempt(waiting.pop(0))))
            done, running = await asyncio.wait(
                running, timeout=ATTEMPT_DELAY_S if waiting else None, return_when=asyncio.FIRST_COMPLETED
            )
            connected = [each.result() for each in done if each.exception() is None]
            for late in connected[1:]:
                late.close()
            if connected:
                return connected[0]
            errors += [error for each in done if (error := each.exception())]
    finally:
        for each in running:
            if not (each.cancel() or each.cancelled() or each.exception()):  # connected as the caller gave up
                each.result().close()
    raise errors[0] if len(errors) == 1 else OSError("; ".join(map(str, errors)))


async def _attempt(address: Any) -> socket.socket:
    family, kind, protocol, _, where = address
    made = socket.socket(family, kind, protocol)
    try:
        made.setblocking(False)
        await asyncio.get_running_loop().sock_connect(made, where)
    except BaseException:
        made.close()
        raise
    return made


def _alternating(addresses: list[Any]) -> list[Any]:
    """Interleave the address families, beginning with that of the first (RFC 8305, section 4)."""
    first = [each for each in addresses if each[0] == addresses[0][0]]
    others = [each for each in addresses if each[0] != addresses[0][0]]
    return [each for each in chain(*zip_longest(first, others)) if each is not None]
