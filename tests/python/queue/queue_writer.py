"""A process that uses a queue as fast as it can and says on standard output what was acknowledged, until it is killed.

`queue_writer.py FILE JOURNAL_MODE TAG`. Lines: `put ID`, `delivered ID`, `retried ID COUNT`, `dead ID`; each is written
in one piece, after the call returned.
"""

import asyncio
import itertools
import logging
import os
import sys

from peercore.services.persistent_offline_queue import PersistentOfflineQueue

WRITERS = 24


def say(line):
    """Write a line with one system call: what is written is not lost when this process is."""
    os.write(1, f"{line}\n".encode())


async def write(queue, tag, number):
    """Put messages in one after the other; deliver, retry or fail some of them."""
    for count in itertools.count():
        message_id = f"{tag}-{number}-{count}"
        payload = {"id": message_id, "text": "x" * (count * 37 % 500)}
        await queue.enqueue("writer", f"peer {number % 5}", "note", payload, max_retries=2, message_id=message_id)
        say(f"put {message_id}")
        if count % 3 == 0:
            await queue.mark_delivered(message_id)
            say(f"delivered {message_id}")
        elif count % 3 == 1:
            await queue.mark_failed(message_id, "busy")
            say(f"retried {message_id}")
            if count % 2:
                await queue.mark_failed(message_id, "gone")
                say(f"dead {message_id}")


async def main(path, journal_mode, tag):
    queue = PersistentOfflineQueue(path, journal_mode=journal_mode, busy_timeout=60.0)
    await asyncio.gather(*(write(queue, tag, number) for number in range(WRITERS)))


if __name__ == "__main__":
    logging.getLogger().addHandler(logging.NullHandler())  # what fails for good is no news here
    asyncio.run(main(*sys.argv[1:]))
