"""Relays messages between a client's session and its dedicated server process.

The process has only this client, so ids and protocol versions need no translation, and the original bytes are
forwarded where possible. `StdioAgent.serve` starts the process and calls `relay`.
"""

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
                    if not roots.passes:  # `screen` may have changed the message
                        data = as_json(message)
                    if not process.write(message, data):
                        return
                    await process.drain()
        finally:
            process.stop()

    feeding = asyncio.create_task(feed())
    try:
        async for message, line, _ in process.messages():
            response_to = message.get("id") if is_response(message) else None
            try:
                await session.send(line or as_json(message), response_to)
            except ValueError as error:  # repairing the message has pushed it over the size limit
                logger.warning("Cannot forward a message from a server: %s", error)
    finally:
        process.close()
        await end_task(feeding)


def as_json(message: dict[str, Any]) -> bytes:
    """Return a message's JSON. Unlike `rpc.encode`, this keeps NaN, as the other end would get it directly."""
    return json.dumps(message, ensure_ascii=False).encode(errors="backslashreplace")
