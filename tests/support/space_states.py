"""Copies of a space's state without a mesh: the test carries the news, and decides who pulls from whom."""

from collections import Counter
from contextvars import Context

import pytest

from peercore import Identity, _core, cbor
from peercore.base.database import Database
from peercore.base.task_group import TaskGroup
from peercore.mesh.spaces.state import TABLES, State
from peercore.node.gate import Gate

SPACE_ID = bytes(range(32))


def identity_of(name):
    return Identity.from_seed(_core.sha256(name.encode()))


NAMES = {identity_of(name).public_key: name for name in ("ann", "ben", "cat", "dan")}


class Frame:
    space_id, number, name_of = SPACE_ID, 1, NAMES.get

    def __init__(self, name, database):
        self.identity, self.database, self.tasks = identity_of(name), database, TaskGroup()
        self.gate, self.handler_tasks, self.start_context = Gate(), TaskGroup(), Context()
        self.news, self.counts, self.size = [], Counter(), 0
        self.publish, self.spawn = self.news.append, self.tasks.spawn
        self.transact, self.read = database.transact, database.read

    def check_open(self):
        pass

    def check_write(self, growth):
        pass

    def set_size(self, size):
        self.size = size

    def count(self, counter, amount=1):
        self.counts[counter] += amount


class Source:
    """Counts the bytes of a pull. Each response passes through `on_response`."""

    is_for_sync = False

    def __init__(self, state, on_response=lambda response: response):
        self.state, self.on_response, self.bytes = state, on_response, 0

    async def request(self, request):
        response = cbor.encode(await self.state.respond(request))
        self.bytes += len(cbor.encode(request)) + len(response)
        return self.on_response(cbor.decode(response))

    async def learn_authors(self, keys):
        if not all(key in NAMES for key in keys):
            raise ValueError("an unknown author")


class Copy(State):
    def __init__(self, frame):
        super().__init__(frame)
        self.frame = frame

    def news(self):
        """Return what was published since the last call."""
        self.summary()
        news, self.frame.news[:] = self.frame.news[:], []
        return news

    def content(self):
        read = {
            "map": lambda name: dict(self.map(name)),
            "set": lambda name: set(self.set(name)),
            "counter": lambda name: self.counter(name).value,
        }
        return {name: read[kind](name) for name, kind in self.names().items()}

    async def pull_from(self, other, *on_response):
        """Return the bytes that it took."""
        await self.pull(source := Source(other, *on_response))
        return source.bytes

    async def kill(self):
        self.close()
        await self.frame.tasks.stop()


class Copies:
    def __init__(self):
        self.started = []

    async def start(self, name, database=None):
        if database is None:
            await (database := Database(None, 1, TABLES)).open()
        self.started.append(copy := Copy(Frame(name, database)))
        await copy.load()
        return copy

    async def restart(self, copy):
        """Start again from what is on disk, without a flush."""
        await copy.kill()
        return await self.start(NAMES[copy.frame.identity.public_key], copy.frame.database)


@pytest.fixture
async def copies():
    yield (made := Copies())
    for copy in made.started:
        await copy.kill()
        copy.frame.database.close()


@pytest.fixture
async def ann(copies):
    return await copies.start("ann")


@pytest.fixture
async def ben(copies):
    return await copies.start("ben")


@pytest.fixture
async def cat(copies):
    return await copies.start("cat")
