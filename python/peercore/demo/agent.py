"""The agent that sleeps: ``python -m peercore.demo.agent FILE``, a process of its own.

It goes offline and waits for a line on standard input. It then comes online, reads its messages
in the queue's order, marks each message delivered and writes it to standard output as a line of JSON.
"""

from __future__ import annotations

import asyncio
import json
import sys
from typing import Any

from peercore.demo.sender import RECIPIENT
from peercore.services.persistent_offline_queue import PersistentOfflineQueue

ASLEEP = "offline"
_PAGE = 100


async def run(path: str) -> None:
    """Sleep until the line comes; then receive everything."""
    queue = PersistentOfflineQueue(path)
    await queue.mark_peer_offline(RECIPIENT)
    print(ASLEEP, flush=True)
    if not await asyncio.to_thread(sys.stdin.readline):
        await queue.close()
        return
    await queue.mark_peer_online(RECIPIENT)
    page: list[Any] = []
    async for message in queue.iter_pending(RECIPIENT, batch=_PAGE):
        page.append(message)
        if len(page) == _PAGE:
            await _receive(queue, page)
            page = []
    await _receive(queue, page)
    await queue.close()


async def _receive(queue: PersistentOfflineQueue, page: list[Any]) -> None:
    for message in page:
        line = {
            "id": message.message_id,
            "from": message.sender_id,
            "priority": message.priority,
            "created_at": message.created_at.isoformat(),
            "number": message.payload["number"],
        }
        print(json.dumps(line))
    sys.stdout.flush()
    await asyncio.gather(*(queue.mark_delivered(message.message_id) for message in page))


if __name__ == "__main__":
    asyncio.run(run(sys.argv[1]))
