"""The options of a Redis URL do for a limiter what they do for redis-py's own client."""

import asyncio
import threading
import time

import pytest
import redis
from limiter_stores import command, limiter_on, sentinel, wait_for
from stream_proxy import proxy_to
from waiting import until

from benchmarks import servers
from peercore.ratelimit.redis_client import GIVE_BACK

pytestmark = pytest.mark.integration


@pytest.fixture
def server():
    with servers.redis() as server:
        yield server


def calls(server, name):
    _, _, rest = command(server, "INFO", "commandstats").partition(f"cmdstat_{name}:calls=".encode())
    return int(rest.split(b",")[0] or 0)


def connections_named(server, name):
    lines = command(server, "CLIENT", "LIST").decode().splitlines()
    return [line.split()[0] for line in lines if f" name={name} " in line]


def own_client(url):
    """redis-py's client. Its older releases take the class of `retry_on_error` only as an argument."""
    url, _, name = url.partition("retry_on_error=")
    return redis.Redis.from_url(url, retry_on_error=[getattr(redis.exceptions, name)] if name else [])


async def succeeds(client):
    try:
        return await asyncio.to_thread(client.set, "key", "value")
    except redis.RedisError:
        return False


@pytest.mark.parametrize(
    ("options", "survives"),
    [
        ("", False),
        ("retry_on_timeout=no", False),
        ("retry_on_timeout=yes", True),
        ("retry_on_error=ReadOnlyError", True),
    ],
)
async def test_a_request_is_sent_again_only_if_the_url_asks_for_it(server, options, survives):
    async with proxy_to(server.url) as proxy:
        url = f"{proxy.address}?socket_timeout=1&{options}"
        limiter = limiter_on(url, on_store_error="deny")
        with own_client(url) as control:
            assert await asyncio.gather(succeeds(control), limiter.allow("a")) == [True, True]
            proxy.forget()
            assert await asyncio.gather(succeeds(control), limiter.allow("a")) == [survives, survives]


@pytest.mark.parametrize(("named", "attempts"), [("ReadOnlyError", 2), ("ResponseError", 2), ("NoScriptError", 1)])
async def test_a_refusal_is_tried_once_more_if_the_url_names_it(server, named, attempts):
    url = f"{server.url}?retry_on_error={named}"
    limiter = limiter_on(url, on_store_error="deny")
    await limiter.allow("a")
    command(server, "REPLICAOF", "127.0.0.1", servers.free_port())
    with own_client(url) as control:
        assert not await succeeds(control)
    assert f"READONLY:count={attempts}\r".encode() in command(server, "INFO", "errorstats")
    limiter._remote._client._probing = True  # a probe would be counted too
    assert not await limiter.allow("a")
    assert f"READONLY:count={2 * attempts}\r".encode() in command(server, "INFO", "errorstats")


async def test_tokens_are_never_given_back_twice(server):
    async with proxy_to(server.url) as proxy:
        limiter = limiter_on(f"{proxy.address}?socket_timeout=1&retry_on_timeout=yes")
        assert await limiter.allow("a", 5)
        proxy.forget()
        given_back = limiter._remote._submit("a", GIVE_BACK, limiter._remote_request("a", None, 5, True)[1])
        assert (await limiter.check_rate_limit("a"))[1]["remaining"] == 4
        assert await given_back is None


async def test_a_health_check_keeps_a_good_connection_and_replaces_a_forgotten_one(server):
    async with proxy_to(server.url) as proxy:
        url = f"{proxy.address}?socket_timeout=1&health_check_interval=1&client_name=ours"
        limiter = limiter_on(url, on_store_error="deny")
        assert await limiter.allow("a")
        first, pings = connections_named(server, "ours"), calls(server, "ping")
        await asyncio.sleep(1.1)
        assert await limiter.allow("a")
        assert (connections_named(server, "ours"), calls(server, "ping")) == (first, pings + 1)
        proxy.forget()
        await asyncio.sleep(1.1)
        assert (await limiter.check_rate_limit("a"))[1]["remaining"] == 7
        assert limiter._remote.fallbacks == 0


async def test_threads_take_turns_with_max_connections(server):
    limiter = limiter_on(f"{server.url}?max_connections=2&client_name=ours", 100, on_store_error="deny")
    results = []

    def work():
        results.extend(asyncio.run(limiter.allow("a")) for _ in range(20))

    command(server, "CLIENT", "PAUSE", 200, "WRITE")  # so that all threads want a connection at once
    threads = [threading.Thread(target=work) for _ in range(8)]
    for thread in threads:
        thread.start()
    await until(lambda: len(results) == 160)
    assert (sum(results), limiter._remote.fallbacks) == (100, 0)
    assert 1 <= len(connections_named(server, "ours")) <= 2


def test_the_wait_for_a_connection_ends_and_a_closed_loop_gives_up_its_own(server, caplog):
    limiter = limiter_on(f"{server.url}?max_connections=1&timeout=0.1", on_store_error="deny")
    assert asyncio.run(limiter.allow("a"))
    stopped = asyncio.new_event_loop()
    command(server, "CLIENT", "PAUSE", 60_000, "WRITE")
    with pytest.raises(asyncio.TimeoutError):
        stopped.run_until_complete(asyncio.wait_for(limiter.allow("a"), 0.1))
    command(server, "CLIENT", "UNPAUSE")
    assert not asyncio.run(limiter.allow("a"))
    assert "?max_connections= is 1" in caplog.text
    stopped.close()
    wait_for(lambda: limiter._remote.error is None)
    assert asyncio.run(limiter.allow("a"))


async def test_connecting_may_take_as_long_as_the_url_allows(server, monkeypatch):
    connect = redis.Connection._connect
    monkeypatch.setattr(redis.Connection, "_connect", lambda self: time.sleep(2.2) or connect(self))
    limiter = limiter_on(f"{server.url}?socket_connect_timeout=60", on_store_error="deny", store_timeout=1)
    assert await limiter.allow("a")


async def test_a_slow_sentinel_gets_its_own_timeout(server):
    with sentinel(server) as watcher:
        limiter = limiter_on(f"{watcher.url}?sentinel_socket_timeout=60", on_store_error="deny", store_timeout=0.5)
        watcher.freeze()
        asyncio.get_running_loop().call_later(2.2, watcher.thaw)
        assert await limiter.allow("a")
