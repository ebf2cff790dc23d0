"""`order_worker.py URL LEDGER`: delivers until its input ends, and appends each message's id to the ledger."""

import asyncio
import sys

from peercore.services.persistent_offline_queue import DeliveryWorker, PersistentOfflineQueue


async def main(url, ledger):
    async def send(message):
        await asyncio.sleep(0.003)
        return ledger.write(f"{message.message_id}\n".encode())

    async with PersistentOfflineQueue(url) as queue, DeliveryWorker(queue, send, lease_seconds=2):
        await asyncio.to_thread(sys.stdin.read)


with open(sys.argv[2], "ab", buffering=0) as file:
    asyncio.run(main(sys.argv[1], file))
