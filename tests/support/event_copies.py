"""Copies of a space's events without a mesh: the test carries their news and starts their pulls."""

import asyncio
import contextlib
from collections import Counter

import pytest

from peercore import cbor
from peercore.base.database import Database
from peercore.base.task_group import TaskGroup
from peercore.errors import NodeClosed
from peercore.identity import Identity
from peercore.mesh.spaces.events import TABLES, Events
from peercore.mesh.spaces.part import MAX_MESSAGE_BYTES

SPACE_ID = bytes(range(32))


class Frame:
    space_id, number = SPACE_ID, 1

    def __init__(self, identity, names, path):
        self.identity, self.name_of = identity, names.get
        self.database, self.tasks = Database(path, 1, TABLES), TaskGroup()
        self.read_now, self.spawn = self.database.read_now, self.tasks.spawn
        self.news, self.counts = [], Counter()
        self.publish = self.news.append
        self.is_open, self.is_disk_full, self.size = True, False, 0

    def transact(self, work):
        def run(db):
            before, result = db.total_changes, work(db)
            if self.is_disk_full and db.total_changes > before:
                raise OSError("the disk is full")
            return result

        return self.database.transact(run)

    def use_reserve(self):
        return contextlib.nullcontext()

    def check_loop(self):
        pass

    def check_open(self):
        if not self.is_open:
            raise NodeClosed("stopped")

    def check_member(self):
        self.check_open()

    def check_write(self, growth):
        self.check_open()

    def set_size(self, size):
        self.size = size

    def count(self, counter, amount=1):
        self.counts[counter] += amount

    def fall_behind(self):
        self.count("behind")


class Source:
    """Passes each response through `alter`, and counts the bytes both ways."""

    def __init__(self, copy, alter=lambda request, response: response):
        self.copy, self.alter, self.bytes = copy, alter, 0

    async def request(self, request):
        return self.alter(request, self._carry(await self.copy.respond(self._carry(request))))

    async def learn_authors(self, keys):
        pass

    async def let_others_go_first(self, missing):
        pass

    def _carry(self, value):
        message = cbor.encode(value)
        assert len(message) <= MAX_MESSAGE_BYTES
        self.bytes += len(message)
        return cbor.decode(message)


class Copy(Events):
    @property
    def frame(self):
        return self._frame

    async def fetch(self, other):
        """Pull, and return the bytes that it took."""
        source = Source(other)
        await self.pull(source)
        return source.bytes

    async def write(self, *payloads):
        """Append one batch."""
        return await asyncio.gather(*(self.append("note", each) for each in payloads))

    async def settle(self):
        await asyncio.gather(*self.frame.tasks)

    async def prune_all(self):
        while await self._prune_piece(0):
            pass

    async def in_order(self):
        """Return what a new reader gets."""
        events, after = [], 0
        while True:
            page, after = await self.page(after, 7)
            if not page:
                return events
            events += page

    async def stop(self):
        self.frame.is_open = False
        self.close()
        await self.frame.tasks.stop()
        self.frame.database.close()


class Copies:
    def __init__(self):
        self.identities, self.names, self.started = {}, {}, []

    async def start(self, name, path=None, backup_of=None):
        """Start a member. One name always has one key."""
        identity = self.identities.setdefault(name, Identity.create())
        self.names[identity.public_key] = name
        copy = Copy(Frame(identity, self.names, path))
        self.started.append(copy)
        await copy.frame.database.open()
        if backup_of:
            await backup_of.frame.transact(lambda db: None)
            await backup_of.frame.transact(lambda db: db.backup(copy.frame.database._db))
        await copy.load()
        return copy

    async def some(self, *names):
        return [await self.start(name) for name in names]


@pytest.fixture
async def copies():
    made = Copies()
    yield made
    for copy in made.started:
        await copy.stop()


def payloads(events):
    return [each.payload for each in events]


async def read(reader, count):
    return [await asyncio.wait_for(anext(reader), 60) for _ in range(count)]
