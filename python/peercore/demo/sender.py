"""A sender of the demonstration: ``python -m peercore.demo.sender FILE NAME PRIORITY``, a process of its own.

It enqueues messages for the sleeping agent and writes "ID NUMBER" to standard output for each one acknowledged, that
is, on disk. It ends when its standard input does, after the messages in flight; or at any moment, by SIGKILL.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import sys

from peercore.bench.serving import stdin_closed
from peercore.services.persistent_offline_queue import PersistentOfflineQueue

RECIPIENT = "sleeper"
CALLERS = 8
_PAUSE_S = 0.02


async def send(path: str, name: str, priority: int) -> None:
    """Enqueue messages from several callers at once until standard input ends."""
    stop = asyncio.create_task(stdin_closed())
    numbers = itertools.count()
    queue = PersistentOfflineQueue(path)

    async def keep_sending() -> None:
        while not stop.done():
            number = next(numbers)
            payload = {"from": name, "number": number}
            message_id = await queue.enqueue(name, RECIPIENT, "note", payload, priority=priority)
            # One write, unbuffered: what has left this process has been acknowledged.
            os.write(1, f"{message_id} {number}\n".encode())
            await asyncio.sleep(_PAUSE_S)

    try:
        await asyncio.gather(*(keep_sending() for _ in range(CALLERS)))
    finally:
        await queue.close()


if __name__ == "__main__":
    asyncio.run(send(sys.argv[1], sys.argv[2], int(sys.argv[3])))
