"""A member in a process of its own: `group_process.py NUMBER DIRECTORY [FIRST]`.

It prints its address, then each payload that it gets. With FIRST it sends numbers from there on to its group, and
prints each when `send` has returned.
"""

import asyncio
import itertools
import sys

from node_pairs import identity

from peercore import Node
from peercore.groups import Groups


async def main(number, directory, first=None):
    async with Node(identity(int(number))) as node, Groups(node, directory) as groups:
        print(node.addresses[0], flush=True)
        groups.on_message(lambda message: print(message.payload, flush=True))
        while first is None or not groups.all():
            await asyncio.sleep(0.01)
        for payload in itertools.count(int(first)):
            await groups.all()[0].send(payload)
            print(payload, flush=True)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
