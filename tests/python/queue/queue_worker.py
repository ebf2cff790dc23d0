"""A process that delivers what a queue holds, and writes down when it sends what, until it is killed or told to end.

`queue_worker.py FILE LOG NAME LEASE_SECONDS`. Ends when standard input does. Lines of the log:
`start ID NAME TIME OWNER UNTIL` with the lease as the file has it then, and `end ID NAME TIME RESULT`. OWNER and
UNTIL are `unknown` when the look into the file took so long that it may have been too late.
"""

import asyncio
import contextlib
import logging
import os
import random
import sqlite3
import sys
import time

from peercore.services.persistent_offline_queue import DeliveryWorker, PersistentOfflineQueue

SLOW_LOOK_S = 0.1
LEASE = """
    SELECT owner, until FROM peercore_leases WHERE message = (SELECT id FROM messages WHERE message_id = ?)
"""


class Sender:
    """Sends nowhere; takes a while and now and then fails."""

    def __init__(self, path, log, name):
        self.path, self.name, self.chance = path, name, random.Random(name)
        self.log = os.open(log, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)

    def say(self, *words):
        os.write(self.log, (" ".join(map(str, words)) + "\n").encode())

    def lease_of(self, message_id):
        with contextlib.closing(sqlite3.connect(self.path, timeout=60)) as connection:
            return connection.execute(LEASE, (message_id,)).fetchone() or ("nobody", "0001-01-01 00:00:00+00:00")

    async def __call__(self, message):
        began = time.time()
        owner, until = await asyncio.to_thread(self.lease_of, message.message_id)
        if time.time() - began > SLOW_LOOK_S:
            owner, until = "unknown", "unknown"
        self.say("start", message.message_id, self.name, began, owner, until.replace(" ", "T"))
        await asyncio.sleep(self.chance.random() * 0.02)
        sent = self.chance.random() > 0.05
        self.say("end", message.message_id, self.name, time.time(), sent)
        return sent


async def main(path, log, name, lease_seconds):
    loop = asyncio.get_running_loop()
    told_to_end = loop.run_in_executor(None, sys.stdin.read)
    sender = Sender(path, log, name)
    async with PersistentOfflineQueue(path, busy_timeout=60.0) as queue:
        options = {"lease_seconds": float(lease_seconds), "concurrency": 4, "per_recipient": 4, "poll_interval": 0.05}
        async with DeliveryWorker(queue, sender, name=name, **options):
            await told_to_end
    os.close(sender.log)


if __name__ == "__main__":
    logging.getLogger().addHandler(logging.NullHandler())  # what fails for good is no news here
    asyncio.run(main(*sys.argv[1:]))
