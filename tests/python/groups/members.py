"""A node with groups, as the tests use it."""

import contextlib

from node_pairs import identity
from waiting import SAFETY_S, until

from peercore import Node, cbor
from peercore.groups import Groups


class Member:
    def __init__(self, number, directory=None, listen="tcp://127.0.0.1:0", allow=None, **options):
        self.node = Node(identity(number), listen, allow=allow)
        self.id, self.got, self._stack = self.node.peer_id, [], contextlib.AsyncExitStack()
        self.groups = Groups(self.node, directory, **options)
        self.groups.on_message(lambda message: self.got.append(message.payload))

    async def start(self):
        await self._stack.enter_async_context(self.node)
        await self._stack.enter_async_context(self.groups)
        return self

    async def stop(self):
        await self._stack.aclose()

    @property
    def team(self):
        return self.groups.all()[0]

    @property
    def has_located_all(self):
        return all(map(self.groups._presence.runs_groups, self.team.members.keys() - {self.id}))

    async def create(self, *others):
        for other in others:
            self.node.add_peer(other.id, other.node.addresses[0])
        team = await self.groups.create("team", members=[other.id for other in others])
        await until(lambda: all(other.groups.get(team.id) for other in others))
        return team


def sign(author, kind, *content, version=2):
    """Return a record as docs/internals/formats/groups.md describes it, with any content."""
    body = cbor.encode([version, author.public_key, list(content)])
    return body + author.sign(b"peercore group %b\0%b" % (kind.encode(), body))


async def delivered(receipt):
    return {peer for peer, status in (await receipt.wait(SAFETY_S)).items() if status == "delivered"}
