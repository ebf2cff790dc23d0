"""A client's session with a process of its own."""

from __future__ import annotations

import asyncio
import json
from contextlib import suppress
from typing import Any

from peercore.agents.access import logger
from peercore.agents.connection import Connection
from peercore.agents.lines import is_response
from peercore.agents.roots import Roots
from peercore.agents.session import Session
from peercore.agents.stream import StreamClosed
from peercore.base.waiting import end_task


async def relay(session: Session, process: Connection, roots: Roots) -> None:
    """Pass messages both ways until the process has ended. Raises StreamClosed."""

    async def feed() -> None:
        try:
            with suppress(StreamClosed):
                while True:
                    message, data = await session.receive()
                    roots.screen(message)
                    if not process.write(message, as_json(message) if roots.passes is False else data):
                        return
                    await process.drain()
        finally:
            process.stop()

    feeding = asyncio.create_task(feed())
    try:
        async for message, line, _ in process.messages():
            try:
                await session.send(line or as_json(message), message.get("id") if is_response(message) else None)
            except ValueError as error:  # it has grown beyond the limit by its repair
                logger.warning("A message of a server cannot be passed on: %s", error)
    finally:
        process.close()
        await end_task(feeding)


def as_json(message: dict[str, Any]) -> bytes:
    """Return a message's JSON. Unlike `rpc.encode`, this keeps NaN, as the other end would get it directly."""
    return json.dumps(message, ensure_ascii=False).encode(errors="backslashreplace")
