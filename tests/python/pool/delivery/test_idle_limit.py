"""The idle connections of all pools together take at most half of the process's file descriptors."""

from __future__ import annotations

import asyncio
import os
import resource
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import pytest
from pool_managers import make_manager

from peercore.bench.http_bodies import SMALL
from peercore.services.connection_pool import PooledConnectionManager

if TYPE_CHECKING:
    from peercore.bench.nginx import Nginx

NATIVE: dict[str, Any] = {}
AIOHTTP: dict[str, Any] = {"max_line_size": 8190}


def open_files() -> int:
    return len(os.listdir("/proc/self/fd"))


@pytest.fixture
def limit(nginx_server: Nginx) -> Iterator[int]:
    """Lower the soft limit on open files, and return it."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    lowered = 4 * open_files() + 100
    resource.setrlimit(resource.RLIMIT_NOFILE, (lowered, hard))
    yield lowered
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


async def visit(pool: PooledConnectionManager, url: str, peers: range, options: dict[str, Any]) -> None:
    for peer in map(str, peers):
        pool.register_peer(peer, url, max_retries=1)
        assert await pool.get(peer, "/small", **options) == SMALL


@pytest.mark.parametrize(("first", "second"), [(NATIVE, NATIVE), (NATIVE, AIOHTTP), (AIOHTTP, NATIVE)])
async def test_two_pools_with_more_peers_than_descriptors(
    nginx_server: Nginx, limit: int, first: Any, second: Any
) -> None:
    before = open_files()
    async with make_manager() as one, make_manager() as other:
        await visit(one, nginx_server.url, range(limit), first)
        await visit(other, nginx_server.url, range(limit), second)
        assert abs(open_files() - before - limit // 2) < 10
        await visit(one, nginx_server.url, range(limit), first)  # their connections were closed


async def test_a_round_robin_just_above_the_limit_reuses_most_connections(nginx_server: Nginx, limit: int) -> None:
    peers = range(limit // 2 * 11 // 10)
    async with make_manager() as pool:
        for _ in range(5):
            await visit(pool, nginx_server.url, peers, NATIVE)
        counters = [each["connections"] for each in pool.snapshot().values()]
    opened = sum(each["opened"] for each in counters)
    assert opened - len(peers) < 4 * len(peers) / 2
    assert sum(each["evicted"]["idle_limit"] for each in counters) == opened - limit // 2


async def test_a_pool_on_another_loop_gives_up_its_connections(nginx_server: Nginx, limit: int) -> None:
    async def visit_in_turns(first_loop: asyncio.AbstractEventLoop) -> None:
        for peer in range(2 * limit):
            await visit(there, nginx_server.url, range(peer, peer + 1), NATIVE)
            # A loop keeps its connections while it does not run, and a busy machine may not schedule its thread.
            await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(asyncio.sleep(0), first_loop))

    async with make_manager() as here, make_manager() as there:
        await visit(here, nginx_server.url, range(limit), NATIVE)
        await asyncio.to_thread(asyncio.run, visit_in_turns(asyncio.get_running_loop()))
        # Each connection has survived these evictions with a probability of 2%.
        assert sum(each["connections"]["idle"] for each in here.snapshot().values()) < limit // 8
