"""A host that enqueues numbered messages and delivers everybody's, until its input ends. It writes a ledger."""

import asyncio
import itertools
import sqlite3
import sys
import time

from peercore.services.persistent_offline_queue import DeliveryWorker, PersistentOfflineQueue


async def main(url, name, ledger):
    async def produce(recipient):
        for number in itertools.count():
            while True:
                began = time.monotonic()
                try:
                    await queue.enqueue(name, recipient, "note", number, message_id=f"{recipient}/{number}")
                    break
                except sqlite3.OperationalError:
                    ledger.write(f"raised {time.monotonic() - began:.1f} -\n".encode())
                    await asyncio.sleep(0.05)
            ledger.write(f"stored {recipient} {number}\n".encode())
            await asyncio.sleep(0.01)
            if stopping.done():
                return

    async def send(message):
        await asyncio.sleep(0.002)
        return ledger.write(f"sent {message.recipient_id} {message.payload}\n".encode())

    stopping = asyncio.ensure_future(asyncio.to_thread(sys.stdin.read))
    async with PersistentOfflineQueue(url) as queue, DeliveryWorker(queue, send, lease_seconds=5, concurrency=4):
        await asyncio.gather(*(produce(f"{name}-{number}") for number in range(4)))
        while (await queue.get_stats()).pending:
            await asyncio.sleep(0.1)


with open(sys.argv[3], "ab", buffering=0) as file:
    asyncio.run(main(sys.argv[1], sys.argv[2], file))
