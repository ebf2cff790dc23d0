"""``ledger_member.py ROLE FOLDER TICKET [URL]``: a worker or a submitter that notes all it does in the file `ledger`.

A submitter goes on until the file `enough` exists. Every fifth job follows the one before it.
"""

import asyncio
import itertools
import os
import sys
from pathlib import Path

from peercore import Mesh
from peercore.tasks import Task


def note(*words):
    with open("ledger", "ab", buffering=0) as ledger:
        ledger.write(f"{' '.join(map(str, words))}\n".encode())


class Pay(Task):
    amount: int

    async def process(self):
        note("ran", self.id, os.getpid())
        await asyncio.sleep(self.amount % 7 / 50)
        return self.amount + sum(amount for amount, _ in self.inputs), os.urandom(4).hex()

    async def success(self, result):
        note("ended", self.id, *result)

    async def failure(self, error):
        note("ended", self.id, "failed", error.type)


async def submit(mesh):
    job = None
    for number in itertools.takewhile(lambda _: not Path("enough").exists(), itertools.count()):
        options = {"id": f"{mesh.name}-{number}", "after": [job] if number % 5 == 4 else []}
        try:
            job = await mesh.tasks.submit(Pay(number), **options)
        except OSError:  # if the connection is lost at the commit, the server may or may not have taken the job
            job = await mesh.tasks.submit(Pay(number), **options)
        note("accepted", job.id)
        if job.status != "done":  # a restarted submitter hurries through the ids that it has used
            await asyncio.sleep(0.01)


async def main(role, folder, ticket, url=None):
    async with Mesh(folder, join=ticket, listen="tcp://127.0.0.1:0", tasks_url=url) as mesh:
        note("started", os.getpid())
        if role == "worker":
            mesh.tasks.serve(Pay, concurrency=10)
        else:
            await submit(mesh)
        await asyncio.to_thread(sys.stdin.read)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
