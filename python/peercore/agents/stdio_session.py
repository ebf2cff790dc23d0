"""A client's session with a process of its own."""

from __future__ import annotations

import asyncio
import json
from contextlib import suppress
from typing import Any

from peercore.agents import rpc
from peercore.agents.access import logger
from peercore.agents.lines import is_response
from peercore.agents.process import Process
from peercore.agents.roots import Roots
from peercore.agents.rpc import Interrupted, Refused
from peercore.agents.session import Session
from peercore.agents.stream import StreamClosed
from peercore.base.waiting import end_task, wait_for

_FIRST_REQUESTS_S = 1.0


async def relay(session: Session, process: Process, roots: Roots) -> dict[str, Any]:
    """Pass messages both ways until the process has ended. Return the one that it has missed. Raises StreamClosed."""
    unsent: dict[str, Any] = {}

    async def feed() -> None:
        try:
            with suppress(StreamClosed):
                while not unsent:
                    message, data = await session.receive()
                    roots.screen(message)
                    if not process.write(message, _json(message) if roots.passes is False else data):
                        unsent.update(message)
                    await process.drain()
        finally:
            process.stop()

    feeding = asyncio.create_task(feed())
    try:
        async for message, line, _ in process.messages():
            try:
                await session.send(line or _json(message), message.get("id") if is_response(message) else None)
            except ValueError as error:  # it has grown beyond the limit by its repair
                logger.warning("A message of a server cannot be passed on: %s", error)
    finally:
        process.close()
        await end_task(feeding)
    return unsent


async def fail_requests(session: Session, process: Process, unsent: dict[str, Any], reason: str) -> None:
    """Respond to the requests that a process has left. A client shows their errors, but not why a session ends."""
    for request_id in process.pending.ids:
        await session.send_error(request_id, Interrupted(reason))
    await _refuse(session, unsent, reason)


async def refuse_first_requests(session: Session, reason: str) -> None:
    """Keep a session whose server has not started open for a moment, as its first requests may be on their way."""

    async def refuse_all() -> None:
        while True:
            await _refuse(session, (await session.receive())[0], reason)

    with suppress(asyncio.TimeoutError):
        await wait_for(refuse_all(), _FIRST_REQUESTS_S)


async def _refuse(session: Session, message: dict[str, Any], reason: str) -> None:
    if not is_response(message) and "id" in message:
        await session.send_error(message["id"], Refused(rpc.INTERNAL_ERROR, reason))


def _json(message: dict[str, Any]) -> bytes:
    """Return a message's JSON. Unlike `rpc.encode`, this keeps NaN, as the other end would get it directly."""
    return json.dumps(message, ensure_ascii=False).encode(errors="backslashreplace")
