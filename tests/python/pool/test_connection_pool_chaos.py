"""Requests cancelled at random to a server that goes wrong at random: nothing leaks, nobody gets another's answer."""

from __future__ import annotations

import asyncio
import functools
import json
import os
import random
from collections import Counter
from collections.abc import AsyncIterator, Callable, Coroutine, Generator, Iterator
from itertools import count
from typing import Any

import aiohttp
import pytest
import uvloop
from resident_memory import resident_bytes

from peercore.pool import attempts
from peercore.services.connection_pool import PooledConnectionManager
from tests.servers import chaos

PEER = "peer"
CALLERS = 100
MAX_CONNECTIONS = 16
LOOPS = [asyncio.new_event_loop, uvloop.new_event_loop]
SOAK_REQUESTS = 1_000_000
"""The total for all four parts of the soak test."""
AWAITS = {"_pause", "send_with_upload", "attempt", "get", "post"}
"""Functions of the pool and of its callers that often have to wait; Tasks are cancelled in all of them."""


# -- the ways to ask; each returns what the answer says


async def get(pool: PooledConnectionManager, token: str) -> Any:
    return await pool.get(PEER, f"/{token}")


async def get_in_python(pool: PooledConnectionManager, token: str) -> Any:
    """The option keeps it off the fast path, which hides from `waiting_in` where a retry waits."""
    return await pool.get(PEER, f"/{token}", max_redirects=5)


async def submit(pool: PooledConnectionManager, token: str) -> Any:
    return await pool.submit(PEER, "GET", f"/{token}")


async def post(pool: PooledConnectionManager, token: str) -> Any:
    return await pool.post(PEER, f"/{token}", json={"token": token})


async def whole(pool: PooledConnectionManager, token: str) -> Any:
    return (await pool.request_full(PEER, "GET", f"/{token}")).json()


async def stream(pool: PooledConnectionManager, token: str) -> Any:
    async with await pool.request(PEER, "GET", f"/{token}", read_response=False) as response:
        return await response.json()


async def upload(pool: PooledConnectionManager, token: str) -> Any:
    async def source() -> AsyncIterator[bytes]:
        for piece in (b"first", token.encode(), b"last"):
            await asyncio.sleep(0)
            yield piece

    return await pool.post(PEER, f"/{token}", data=source())


WAYS = (get, get, get_in_python, submit, submit, post, post, whole, stream, upload)


class Interrupted(Coroutine[Any, Any, None]):
    """A coroutine that calls `interrupt` at the await of this number: its Task is about to wait for something."""

    def __init__(self, work: Coroutine[Any, Any, None], number: int, interrupt: Callable[[], None]) -> None:
        self.work = work
        self.left = number
        self.interrupt = interrupt

    def send(self, value: Any) -> Any:
        awaited = self.work.send(value)
        self.left -= 1
        if self.left == 0:
            self.interrupt()
        return awaited

    def throw(self, *error: Any) -> Any:
        return self.work.throw(*error)

    def close(self) -> None:
        self.work.close()

    def __await__(self) -> Generator[Any, Any]:
        return self.work.__await__()


def waiting_in(work: Any) -> Iterator[str]:
    """Names of the functions that a coroutine waits in, the outermost first."""
    while hasattr(work, "cr_await"):
        yield work.__name__
        work = work.cr_await


class Storm:
    """Callers that ask, cancel what they asked at random, and compare every answer with what they asked for."""

    def __init__(self, pool: PooledConnectionManager, seed: int) -> None:
        self.pool = pool
        self.dice = random.Random(seed)
        self.tokens = count()
        self.seen: Counter[str] = Counter()
        self.cancelled_in: set[str] = set()

    async def rage(self, requests: int) -> None:
        """Send so many requests, from many callers at once."""
        end = next(self.tokens) + 1 + requests
        await asyncio.gather(*(self._call_until(end) for _ in range(CALLERS)))

    async def _call_until(self, end: int) -> None:
        while (number := next(self.tokens)) < end:
            work: Coroutine[Any, Any, None] = self._call(f"t{number:09}", number)
            if self.dice.random() < 0.5:
                at = self.dice.choice((1, 1, 2, 2, 3, 4, 5, 6))  # many have no more than one await
                work = Interrupted(work, at, functools.partial(self._cancel, work))
            task = asyncio.ensure_future(work)
            await asyncio.wait([task])
            self._count(task)

    def _cancel(self, work: Coroutine[Any, Any, None]) -> None:
        """Cancel the current Task: before it waits, in the next turn of the loop, when its answer may be there, or
        later."""
        self.cancelled_in.update(waiting_in(work))
        task, loop = asyncio.current_task(), asyncio.get_running_loop()
        assert task is not None
        when = self.dice.randrange(3)
        if when == 0:
            task.cancel()
        elif when == 1:
            loop.call_soon(task.cancel)
        else:
            loop.call_later(self.dice.uniform(0, 0.02), task.cancel)

    async def _call(self, token: str, number: int) -> None:
        assert await WAYS[number % len(WAYS)](self.pool, token) == {"token": token}

    def _count(self, task: asyncio.Future[None]) -> None:
        if task.cancelled():
            self.seen["cancelled"] += 1
        elif isinstance(error := task.exception(), (aiohttp.ClientError, asyncio.TimeoutError, json.JSONDecodeError)):
            self.seen["failed"] += 1
        elif error is not None:
            raise error
        else:
            self.seen["answered"] += 1


def sockets() -> int:
    """Open descriptors of this process that are sockets."""
    found = 0
    for descriptor in os.listdir("/proc/self/fd"):
        try:
            found += os.readlink(f"/proc/self/fd/{descriptor}").startswith("socket:")
        except FileNotFoundError:
            continue  # the folder's own
    return found


async def weather(url: str, seed: int, rounds: int, requests: int, after: Callable[[], Any]) -> Counter[str]:
    """Storm after storm; between them no slot is taken and no Task is left, and `after` is called."""
    pool = PooledConnectionManager()
    options = {"total_timeout": 0.3, "connect_timeout": 0.1, "max_retries": 2, "failure_threshold": 1 << 30}
    pool.register_peer(PEER, url, max_connections=MAX_CONNECTIONS, **options)
    before = sockets()
    storm = Storm(pool, seed)
    for done in range(rounds + 20):
        if done >= rounds and storm.cancelled_in >= AWAITS:  # chance may need a few more
            break
        await storm.rage(requests)
        await asyncio.sleep(0.02)
        connections = pool.snapshot()[PEER]["connections"]
        assert (connections["in_use"], connections["waiting"]) == (0, 0)
        assert pool._circuit_breakers[PEER]._in_flight == 0
        assert sockets() - before <= MAX_CONNECTIONS
        assert asyncio.all_tasks() == {asyncio.current_task()}
        after()
    await pool.stop()
    await asyncio.sleep(0.02)
    assert sockets() <= before
    assert storm.cancelled_in >= AWAITS
    return storm.seen


@pytest.fixture(autouse=True)
def hasty(monkeypatch: pytest.MonkeyPatch) -> None:
    """The next attempt follows after hundredths of a second, and a body that is sent in pieces has to wait."""
    pause = attempts._pause
    monkeypatch.setattr(attempts, "_pause", lambda peer, seconds: pause(peer, seconds / 100))
    monkeypatch.setattr("peercore.pool.upload.UPLOAD_BUFFER", 0)


@pytest.mark.integration
@pytest.mark.parametrize("make_loop", LOOPS, ids=["asyncio", "uvloop"])
def test_storms(make_loop: Callable[[], asyncio.AbstractEventLoop]) -> None:
    loop = make_loop()
    try:
        with chaos.running(1, 0.3) as url:
            seen = loop.run_until_complete(weather(url, 1, 1, 1000, lambda: None))
    finally:
        loop.close()
    assert min(seen["answered"], seen["failed"], seen["cancelled"]) > 20


async def test_settings_that_change_under_waiting_requests_leave_no_connections() -> None:
    """Who waits still gets a connection of the old settings; it ends when they change the next time."""
    pool, before = PooledConnectionManager(), sockets()
    with chaos.running(1, 0.0) as url:
        for _ in range(20):
            pool.register_peer(PEER, url, max_connections=2)
            asked = [asyncio.ensure_future(get(pool, "t")) for _ in range(6)]
            await asyncio.sleep(0)
            pool.register_peer(PEER, url, max_connections=2)
            assert await asyncio.gather(*asked) == [{"token": "t"}] * 6
        assert sockets() - before <= 2
        await pool.stop()


@pytest.mark.soak
@pytest.mark.rss
@pytest.mark.parametrize("make_loop", LOOPS, ids=["asyncio", "uvloop"])
def test_a_million_requests(make_loop: Callable[[], asyncio.AbstractEventLoop]) -> None:
    """Resident memory may not grow once the first tenth is over."""
    rounds = 20
    each = SOAK_REQUESTS // 2 // rounds
    memory: list[int] = []

    def measure() -> None:
        memory.append(resident_bytes())

    loop = make_loop()
    try:
        with chaos.running(3, 0.05) as url:
            seen = loop.run_until_complete(weather(url, 3, rounds, each, measure))
    finally:
        loop.close()
    assert sum(seen.values()) == rounds * each
    assert memory[-1] - memory[1] < 4 << 20
