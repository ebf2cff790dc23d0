"""The obvious program that sends webhooks, for the ledger test. It prints the id of each message that it has accepted.

For a message that a full disk rejects, it prints "rejected" and the customer instead.

Its only argument is JSON: the queue's location, the customers' URLs, the seconds between orders (null for no orders),
the options for peers and the worker, with which a short test shortens their timeouts, and the payloads' sizes.
"""

import asyncio
import itertools
import json
import sqlite3
import sys

from peercore.services.connection_pool import PooledConnectionManager
from peercore.services.persistent_offline_queue import HttpDeliveryWorker, PersistentOfflineQueue


def order(customer, size):
    """Return a payload with about `size` bytes of text, which a receiver can compute again."""
    line = f'Заказ для {customer}: 订单 🙂 "NaN"\n'
    return {"for": customer, "size": size, "text": line * (size // len(line.encode()))}


async def main(location, urls, interval_s, peer_options, worker_options, sizes):
    next_size = itertools.cycle(sizes).__next__
    async with PersistentOfflineQueue(location) as queue, PooledConnectionManager() as pool:
        for customer, url in urls.items():
            pool.register_peer(customer, url, **peer_options)
        async with HttpDeliveryWorker(queue, pool, **worker_options):
            while interval_s is not None:
                for customer in urls:
                    payload = order(customer, next_size())
                    try:
                        print(customer, await queue.enqueue("shop", customer, "order", payload), flush=True)
                    except sqlite3.OperationalError as error:
                        if "disk is full" not in str(error):
                            raise
                        print("rejected", customer, flush=True)
                await asyncio.sleep(interval_s)
            await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(main(**json.loads(sys.argv[1])))
