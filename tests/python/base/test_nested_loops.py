"""Every service in a loop that is run from inside one of its own tasks or handlers, as notebooks do by nest_asyncio.

That package patches asyncio for good, so the scenarios run in a process of their own: this file, as a program.
"""

import asyncio
import faulthandler
import subprocess
import sys
from pathlib import Path

import pytest

from peercore import Identity, Node
from peercore.services.connection_pool import PooledConnectionManager, WebSocketConnectionPool
from peercore.services.persistent_offline_queue import PersistentOfflineQueue
from peercore.services.rate_limiter import RateLimitConfig, TokenBucketRateLimiter

pytestmark = pytest.mark.integration


def blocking(work):
    return asyncio.run(asyncio.wait_for(work, 20))


async def http_pool(url):
    pool = PooledConnectionManager()
    pool.register_peer("p", url)
    expected = await pool.get("p", "/json")
    assert blocking(pool.get("p", "/json")) == expected
    await pool.get("p", "/json")
    assert blocking(pool.submit("p", "GET", "/json")) == expected  # held back until the batch ends

    async def deeper(levels):
        await pool.get("p", "/json")
        return blocking(deeper(levels - 1)) if levels else expected

    assert await deeper(3) == expected

    await pool.get("p", "/json")
    other_loop = asyncio.new_event_loop()
    assert other_loop.run_until_complete(pool.get("p", "/json")) == expected
    other_loop.close()
    await pool.stop()


async def tasks_woken_together(url):
    pool = PooledConnectionManager()
    pool.register_peer("p", url)
    response = pool.submit("p", "GET", "/json")

    async def wait(then):
        await response
        then()

    second_ran = asyncio.Event()
    await asyncio.gather(wait(lambda: blocking(second_ran.wait())), wait(second_ran.set))
    await pool.stop()


async def nodes(**options):
    async with Node(Identity.create(), **options) as left, Node(Identity.create(), **options) as right:

        @right.on("async")
        async def ask_back(message):
            return blocking(right.request(left.peer_id, "echo", message.payload))

        left.on("echo", lambda message: message.payload)
        right.on("echo", lambda message: message.payload)
        right.on("plain", lambda message: blocking(right.request(left.peer_id, "echo", message.payload)))
        left.add_peer(right.peer_id, right.addresses[0])
        for kind in ("echo", "plain", "async") * 2:
            assert await left.request(right.peer_id, kind, 1) == 1
            assert blocking(left.request(right.peer_id, kind, 2)) == 2


async def websockets(url):
    pool = WebSocketConnectionPool()
    pool.register_peer("p", url)
    blocking(pool.connect("p"))
    for _ in range(2):
        await pool.send_message("p", {"n": 1})
        assert await pool.receive_message("p") == {"n": 1}
        assert blocking(pool.send_message("p", {"n": 2}))
        assert blocking(pool.receive_message("p")) == {"n": 2}
    blocking(pool.stop())


async def queue(folder):
    queue = PersistentOfflineQueue(str(Path(folder) / "queue.db"))
    await queue.initialize()
    await queue.enqueue("alice", "bob", "note", {"n": 1})
    blocking(queue.enqueue("alice", "bob", "note", {"n": 2}))
    assert blocking(queue.get_stats()).pending == 2
    await queue.close()


async def limiter():
    limiter = TokenBucketRateLimiter(RateLimitConfig(6000, 1))
    for _ in range(2):
        await limiter.acquire("k")
        waiting = asyncio.ensure_future(limiter.acquire("k"))
        blocking(limiter.acquire("k"))
        await waiting


async def main(url, ws_url, folder):
    complaints = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: complaints.append(context))
    await http_pool(url)
    await tasks_woken_together(url)
    await nodes()
    await nodes(spin_us=50)
    await websockets(ws_url)
    await queue(folder)
    await limiter()
    assert complaints == []


# In a notebook the cell's task is older than the patch, and so asyncio's native one; it is woken in another way.
@pytest.mark.parametrize("patched", ["before the loop", "in a cell"])
def test_every_service_works_in_a_nested_loop(patched, asgi_server, tmp_path):
    command = [sys.executable, __file__, patched, asgi_server.url, f"{asgi_server.ws_url}/ws", str(tmp_path)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr[-4000:]


if __name__ == "__main__":
    import nest_asyncio2

    async def cell():
        nest_asyncio2.apply()
        await main(*sys.argv[2:])

    faulthandler.dump_traceback_later(50, exit=True)
    asyncio.set_event_loop(loop := asyncio.new_event_loop())
    if sys.argv[1] == "before the loop":
        nest_asyncio2.apply()
    loop.run_until_complete(cell())
