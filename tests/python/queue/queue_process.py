"""A process with a queue of its own that does what it is told, line by line: v1.2 in plain Python, or ours.

Run as a program it is that process: `queue_process.py SIDE FILE`. A command is one line of JSON, so is its answer.
"""

import asyncio
import dataclasses
import importlib
import json
import os
import subprocess
import sys
import time
from pathlib import Path

BASELINE, NATIVE = "baseline", "native"
SIDES = (BASELINE, NATIVE)


class QueueProcess:
    """The other end of such a process: `start` a call and take its `result`, or do both with `call`."""

    def __init__(self, side, path):
        command = [sys.executable, "-W", "error", __file__, side, str(path)]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def start(self, method, *arguments, **options):
        """Let it call a method of its queue; it goes on meanwhile."""
        self.process.stdin.write(json.dumps([method, arguments, options]) + "\n")
        self.process.stdin.flush()

    def result(self):
        """What the call gave. Raises what it raised, as text."""
        line = self.process.stdout.readline()
        assert line, "the process ended"
        kind, value = json.loads(line)
        if kind == "error":
            raise RuntimeError(value)
        return value

    def call(self, method, *arguments, **options):
        self.start(method, *arguments, **options)
        return self.result()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.stdin.close()
        self.process.stdout.close()
        assert self.process.wait(60) == 0


class Commands:
    """What can be asked for beside the queue's own methods."""

    def __init__(self, queue):
        self.queue = queue

    async def put_many(self, recipient, count, tag):
        """Enqueue messages one after the other; their ids in order."""
        return [
            await self.queue.enqueue(f"{tag} {os.getpid()}", recipient, "note", {"tag": tag, "n": number})
            for number in range(count)
        ]

    async def deliver_until(self, recipient, count):
        """Mark delivered whatever appears for the recipient until it is `count`; their ids in the order seen."""
        seen, give_up = [], time.monotonic() + 60
        while len(seen) < count and time.monotonic() < give_up:
            for message in await self.queue.mark_peer_online(recipient):
                await self.queue.mark_delivered(message.message_id)
                seen.append(message.message_id)
        return seen

    async def fail_many(self, message_id, count):
        """Let a message fail again and again; what each call said."""
        return [await self.queue.mark_failed(message_id, "busy") for _ in range(count)]


def module_of(side):
    """The module of the persistent queue of one side."""
    if side == NATIVE:
        return importlib.import_module("peercore.services.persistent_offline_queue")
    sys.path.insert(0, str(Path(__file__).resolve().parents[3] / "benchmarks" / "baseline"))
    return importlib.import_module("persistent_offline_queue")


def plain(value):
    """The value as JSON can hold it."""
    if dataclasses.is_dataclass(value):
        return plain({field.name: getattr(value, field.name) for field in dataclasses.fields(value)})
    if isinstance(value, dict):
        return {key: plain(each) for key, each in value.items()}
    if isinstance(value, (list, tuple)):
        return [plain(each) for each in value]
    return value if isinstance(value, (str, int, float, bool, type(None))) else str(value)


async def serve(queue):
    """Answer the commands on standard input until it ends."""
    commands = Commands(queue)
    for line in iter(sys.stdin.readline, ""):
        method, arguments, options = json.loads(line)
        try:
            call = getattr(commands, method, None) or getattr(queue, method)
            answer = ["result", plain(await call(*arguments, **options))]
        except Exception as error:
            answer = ["error", f"{type(error).__name__}: {error}"]
        print(json.dumps(answer), flush=True)
    await queue.close()


if __name__ == "__main__":
    asyncio.run(serve(module_of(sys.argv[1]).PersistentOfflineQueue(sys.argv[2])))
