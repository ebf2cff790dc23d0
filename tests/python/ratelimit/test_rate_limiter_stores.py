"""One suite over all stores: each gives what the embedded one gives."""

# ruff: noqa: B023  # every function in a loop is called before the next round

import asyncio
import hashlib
import random
import re
import subprocess
import sys
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import httpx
import pytest
from limiter_stores import SLOW, cluster, command, limiter_on, shared_memory, wait_for
from manual_clock import ManualClock
from waiting import until

from benchmarks import servers
from peercore.bench.child_environment import without_leak_check
from peercore.ratelimit import redis_client, remote_queue, token_queue
from peercore.ratelimit.stores import store_url
from peercore.services.rate_limiter import (
    EndpointRateLimiter,
    RateLimitConfig,
    RateLimitExceeded,
    TokenBucketRateLimiter,
    rate_limit,
)

REDIS, CLUSTER = (pytest.param(each, marks=pytest.mark.integration) for each in ("redis", "cluster"))
DAY_S = 86_400
SHARED = ["shm", REDIS, CLUSTER]
KEYS = ["", "a", "A", "a\0", "\0a", "*", "?", "[a]", "{a}", "\r\n", "é", "\ud800", "😀", "ab", "\u6261", "1", "=1"]
KEYS += ["x" * 100_000, "x" * 100_000 + "y", 1, None, b"1", ("a", 1), ("a", "1"), "('a',1)"]


@pytest.fixture(scope="module")
def server():
    with servers.redis() as server:
        yield server


@pytest.fixture(scope="module")
def nodes():
    with cluster() as nodes:
        yield nodes


@pytest.fixture(params=["memory", *SHARED])
def store(request):
    if request.param == "shm":
        with shared_memory() as url:
            yield url
    elif request.param == "memory":
        yield "memory://"
    else:
        all_nodes = (
            request.getfixturevalue("nodes") if request.param == "cluster" else [request.getfixturevalue("server")]
        )
        for node in all_nodes:
            command(node, "FLUSHALL")
        yield all_nodes[0].url


shared = pytest.mark.parametrize("store", SHARED, indirect=True)
local = pytest.mark.parametrize("store", ["memory", "shm"], indirect=True)


def daily_quota(store, **options):
    """A limiter for 100 tokens a day, whose burst is too large to matter."""
    config = RateLimitConfig(100, 1000, DAY_S)
    return TokenBucketRateLimiter(config, store=store, store_timeout=30, enforce_window=True, **options)


async def remaining_after(limiter, cost, config=None):
    allowed, info = await limiter.check_rate_limit("a", config, cost=cost)
    assert allowed
    return info["remaining"]


@pytest.mark.integration
@pytest.mark.parametrize("options", [{}, {"enforce_window": True}, {"integer_retry_after": True}], ids=str)
@pytest.mark.parametrize("store", ["shm", REDIS], indirect=True)
async def test_a_random_trace_gives_what_the_embedded_store_gives(store, options, server, monkeypatch):
    # The script reads its time from a key, and its keys outlive the test.
    script = redis_client.SCRIPT.replace(b"redis.call('TIME')", b"{redis.call('GET', 'now'), 0}")
    script = script.replace(b"life * 1000 + 2", b"1e9")
    monkeypatch.setattr(redis_client, "SCRIPT", script)
    monkeypatch.setattr(redis_client, "_DIGEST", hashlib.sha1(script).hexdigest().encode())
    seed = random.randrange(2**32)
    print("seed", seed)
    chance, clock = random.Random(seed), ManualClock()
    command(server, "SET", "now", repr(clock.now))
    sides = [limiter_on(url, 5, 60, clock=clock, **options) for url in (store, "memory://")]
    for _ in range(800):
        key, cost = chance.choice(KEYS[:4]), chance.choice([1, 1, 1, 2, 3, 9])
        config = RateLimitConfig(chance.choice([1, 7.5, 600]), chance.choice([1, 2.5, 8]), chance.choice([1, 5, 60]))
        keys = chance.choices(KEYS[:4], k=chance.randrange(5))
        calls = [
            *[lambda side: side.check_rate_limit(key, cost=cost)] * 8,
            *[lambda side: side.check_rate_limit(key, config)] * 3,
            lambda side: side.allow(key, cost),
            *[lambda side: side.refund(key, cost)] * 2,
            lambda side: side.check_many(iter(keys), cost),
            lambda side: side.reset(keys[0] if keys else None),
            lambda side: side.get_stats(),
            *[lambda side: side.peek(key)] * 3,
        ]
        if chance.random() < 0.2:
            clock.advance(chance.expovariate(0.5))
            command(server, "SET", "now", repr(clock.now))
        if chance.random() < 0.02:
            for side in sides:
                side.set_config(key, config)
        call = chance.choice(calls)
        assert repr(await call(sides[0])) == repr(await call(sides[1]))


@pytest.mark.parametrize("gigabytes", [5, 300])
async def test_a_quota_in_bytes_holds_beyond_32_bits(store, gigabytes):
    config = RateLimitConfig(gigabytes * 10**9, 10**15, DAY_S)
    limiter = TokenBucketRateLimiter(config, store=store, store_timeout=30, enforce_window=True)
    remaining = [await remaining_after(limiter, 10**9) for _ in range(gigabytes)]
    assert remaining == [each * 10**9 for each in reversed(range(gigabytes))]
    assert not await limiter.allow("a")
    await limiter.refund("a", 2 * 10**9)
    assert (await limiter.peek("a"))["remaining"] == 2 * 10**9


async def test_peek_reports_the_quota_and_spends_nothing(store):
    limiter = limiter_on(store, 3)
    for key in KEYS:
        assert (await limiter.peek(key))["remaining"] == 3
    assert await limiter.get_stats() == {"allowed": 0, "denied": 0, "cleaned": 0, "active_buckets": 0}
    for _ in range(2):
        _, info = await limiter.check_rate_limit("a")
        assert await limiter.peek("a") == await limiter.peek("a") == pytest.approx(info, rel=0, abs=0.01)
    assert await limiter.allow("a")
    empty = await limiter.peek("a")
    assert (empty["remaining"], empty["retry_after"]) == (0, pytest.approx(60 / SLOW, abs=60))
    assert empty.keys() == (await limiter.check_rate_limit("a"))[1].keys()
    assert await limiter.get_stats() == {"allowed": 3, "denied": 1, "cleaned": 0, "active_buckets": 1}
    with pytest.raises(TypeError, match="unhashable"):
        await limiter.peek([])


async def test_peek_follows_the_keys_own_limit_and_an_enforced_window(store):
    limiter = daily_quota(store)
    limiter.set_config("a", RateLimitConfig(5, 1000, DAY_S))
    assert await limiter.allow("a", 2)
    assert [(await limiter.peek(key))["remaining"] for key in "ab"] == [3, 100]
    assert await limiter.allow("a", 3)
    assert (await limiter.peek("a"))["retry_after"] == pytest.approx(DAY_S, abs=60)


async def test_peek_shows_no_tokens_that_a_waiter_has_a_claim_to(store):
    limiter = limiter_on(store, 3)
    assert await limiter.allow("a")
    waiter = asyncio.create_task(limiter.acquire("a", 3))
    await until(lambda: limiter._waiting.count)
    assert (await limiter.peek("a"))["remaining"] == 0
    waiter.cancel()
    await asyncio.wait([waiter])
    assert (await limiter.peek("a"))["remaining"] == 2


@local
async def test_peek_sees_the_refill_and_starts_no_window(store):
    clock = ManualClock()
    limiter = limiter_on(store, 2, 7, clock=clock)
    assert await limiter.allow("a", 2)
    clock.advance(60 / 7 - 1e-7)  # within the slack
    assert (await limiter.peek("a"))["remaining"] == 1
    clock.advance(100)
    assert await limiter.peek("a") == {"limit": 7, "remaining": 2, "reset_at": clock.now + 60, "window": 60}
    clock.advance(10)
    assert (await limiter.check_rate_limit("a"))[1]["reset_at"] == clock.now + 60


@shared
async def test_set_config_applies_only_to_the_limiter_on_which_it_is_called(store):
    told, other = (limiter_on(store, 3, name="both") for _ in range(2))
    told.set_config("a", RateLimitConfig(SLOW, 100))
    assert await told.allow("a", 10)
    assert [(await each.peek("a"))["remaining"] for each in (other, told)] == [3, 90]
    assert await other.allow("a")
    assert (await told.peek("a"))["remaining"] == 2


async def test_different_keys_have_different_buckets_and_equal_ones_the_same(store):
    limiter = limiter_on(store, 1)
    assert await limiter.check_many(KEYS) == [True] * len(KEYS)
    assert await limiter.check_many([*KEYS, 1.0, True]) == [False] * (len(KEYS) + 2)
    await limiter.reset("*")
    assert await limiter.check_many(KEYS) == [key == "*" for key in KEYS]
    assert (await limiter.get_stats())["active_buckets"] == len(KEYS)


async def test_the_info_has_epoch_times(store):
    before = time.time()
    _, info = await limiter_on(store).check_rate_limit("a")
    assert before + 59.9 <= info.pop("reset_at") <= time.time() + 60.1
    assert info == {"limit": SLOW, "remaining": 9, "window": 60}


async def test_bad_arguments_are_refused_and_take_nothing(store):
    limiter = limiter_on(store)
    for error, call in [
        (TypeError, lambda: limiter.allow([])),
        (TypeError, lambda: limiter.allow("a", 1.5)),
        (ValueError, lambda: limiter.check_rate_limit("a", cost=0)),
        (ValueError, lambda: limiter.check_many([], cost=0)),
        (TypeError, lambda: limiter.check_many("abc")),
        (ValueError, lambda: limiter.acquire("a", 11)),
        (TypeError, lambda: limiter.refund([], 1)),
        (TypeError, lambda: limiter.refund("a", 0.0)),
        (ValueError, lambda: limiter.refund("a", -1)),
        (ValueError, lambda: limiter.refund("a", 2**31)),
    ]:
        with pytest.raises(error):
            await call()
    assert await limiter.get_stats() == {"allowed": 0, "denied": 0, "cleaned": 0, "active_buckets": 0}


async def test_waiters_are_served_in_order_and_nobody_overtakes_them(store):
    limiter, served = limiter_on(store, 3, max_waiters=3), []

    async def wait(number, cost):
        await limiter.acquire("a", cost)
        served.append(number)

    tasks = [asyncio.create_task(wait(number, cost)) for number, cost in enumerate([2, 3, 1, 1, 1])]
    with pytest.raises(RateLimitExceeded):
        await tasks.pop()
    assert served == [0]
    assert not await limiter.allow("a")
    limiter.set_config("a", RateLimitConfig(6000, 3))
    await asyncio.gather(*tasks)
    assert served == [0, 1, 2, 3]
    assert (limiter._waiting.count, limiter._wait_queues) == (0, {})


async def test_a_cancelled_waiter_lets_the_next_one_go_and_reset_wakes_the_rest(store):
    limiter = limiter_on(store, 2)
    await limiter.acquire("a")
    large, small, last = (asyncio.create_task(limiter.acquire("a", cost)) for cost in (2, 1, 2))
    await until(lambda: limiter._waiting.count == 3)
    large.cancel()
    await small
    assert not last.done()
    await limiter.reset()
    await last


@local
@pytest.mark.parametrize("last_write", ["check", "refund", "assignment"])
async def test_cleanup_keeps_a_refilled_bucket_until_its_enforced_window_ends(store, last_write):
    clock = ManualClock()
    limiter = daily_quota(store, clock=clock)
    assert await limiter.allow("a", 100)
    if last_write == "refund":
        await limiter.refund("a", 1)
    elif last_write == "assignment":
        limiter._buckets["a"].tokens = 1000
    clock.advance(DAY_S)
    assert await limiter._cleanup_old_buckets() == 0
    clock.advance(1)
    assert await limiter._cleanup_old_buckets() == 1


@local
async def test_a_window_that_is_not_enforced_affects_neither_remaining_nor_cleanup(store):
    clock = ManualClock()
    limiter = limiter_on(store, clock=clock)
    assert await remaining_after(limiter, 100, RateLimitConfig(100, 1000, DAY_S)) == 900
    clock.advance(1200)
    assert await limiter._cleanup_old_buckets() == 1


@local
async def test_eviction_prefers_a_bucket_whose_enforced_window_has_ended(store):
    clock = ManualClock()
    limiter = daily_quota(store, clock=clock, max_buckets=2)
    assert await limiter.allow("a", 100)
    await limiter.check_rate_limit("short window", RateLimitConfig())
    clock.advance(1200)
    assert await limiter.allow("new")
    assert not await limiter.allow("a")


async def test_remaining_is_the_smaller_of_the_tokens_and_the_rest_of_the_window(store):
    limiter = daily_quota(store)
    assert await remaining_after(limiter, 1) == 99
    assert await remaining_after(limiter, 90) == 9
    assert await remaining_after(limiter, 1, RateLimitConfig(100, 3, DAY_S)) == 2


async def test_a_refund_returns_tokens_up_to_the_burst_and_changes_no_counter(store):
    limiter = limiter_on(store, 10)
    await limiter.acquire("a", 8)
    await limiter.refund("a", 3)
    await limiter.refund("a", 0)
    assert await remaining_after(limiter, 1) == 4
    await limiter.refund("a", 500)
    assert await remaining_after(limiter, 1, RateLimitConfig(SLOW, 1000)) == 9
    await limiter.refund("unknown", 5)
    assert await limiter.get_stats() == {"allowed": 3, "denied": 0, "cleaned": 0, "active_buckets": 1}


async def test_a_refund_credits_the_window_up_to_its_quota(store):
    limiter = daily_quota(store)
    await limiter.acquire("a", 100)
    await limiter.refund("a", 30)
    assert await remaining_after(limiter, 1) == 29
    await limiter.refund("a", 500)
    assert await remaining_after(limiter, 1) == 99


async def test_a_refund_wakes_only_the_waiters_that_it_pays_for(store, monkeypatch):
    for module in (token_queue, remote_queue):
        monkeypatch.setattr(module, "POLL_S", DAY_S)
    limiter = limiter_on(store, 10)
    await limiter.acquire("a", 10)
    first, second = (asyncio.create_task(limiter.acquire("a", 4)) for _ in range(2))
    await until(lambda: limiter._waiting.count == 2)
    await limiter.refund("a", 5)
    await until(first.done)
    assert not second.done()
    await asyncio.to_thread(asyncio.run, limiter.refund("a", 4))
    await until(second.done)
    assert await remaining_after(limiter, 1) == 0


async def test_a_refund_does_not_shrink_a_bucket_that_is_checked_with_a_larger_config(store):
    clock = ManualClock()
    limiter = limiter_on(store, 10, 60, clock=clock, enforce_window=True)
    daily = RateLimitConfig(100, 1000, DAY_S)
    assert await remaining_after(limiter, 50, daily) == 50
    await limiter.refund("a", 20)
    assert await remaining_after(limiter, 1, daily) == 69
    await limiter.refund("a", 1)
    clock.advance(1200)
    assert await limiter._cleanup_old_buckets() == 0


@shared
async def test_a_refund_reaches_the_other_limiters_of_a_store(store):
    first, second = (limiter_on(store, 10, name="budget") for _ in range(2))
    await first.acquire("a", 10)
    await second.refund("a", 3)
    assert await remaining_after(first, 1) == 2


@shared
async def test_one_name_shares_buckets_but_no_counters_and_reset_spares_other_names(store):
    first, second = (limiter_on(store, 1, name="a*") for _ in range(2))
    others = [limiter_on(store, 1, name=name) for name in ("a", "ab", "a*}:", "{a*}", "../\0é")]
    assert [await each.allow("k") for each in (first, second, *others)] == [True, False, *[True] * 5]
    assert await second.get_stats() == {"allowed": 0, "denied": 1, "cleaned": 0, "active_buckets": 1}
    await second.reset()
    assert [await each.allow("k") for each in (first, *others)] == [True, *[False] * 5]


@shared
async def test_limiters_without_a_name_stay_apart(store):
    limiters = [limiter_on(store, 1) for _ in range(3)]
    assert [await each.allow("k") for each in limiters] == [True] * 3


@shared
async def test_endpoint_limiters_and_decorated_functions_share_by_name(store):
    options = {"store": store, "store_timeout": 30, "on_store_error": "deny"}
    endpoints = [EndpointRateLimiter(SLOW, 1, name="paths", **options) for _ in range(2)]
    assert [(await each.check("c", "/p"))[0] for each in endpoints] == [True, False]
    functions = (asyncio.sleep, asyncio.to_thread)
    first, second = (rate_limit(SLOW, 1, name="calls", **options)(function) for function in functions)
    assert await first(0, "done") == "done"
    with pytest.raises(Exception, match="429"):
        await second(int)


@shared
async def test_a_key_that_other_processes_cannot_spell_is_refused(store):
    limiter = limiter_on(store, 1)
    with pytest.raises(TypeError, match="type object cannot be shared between processes"):
        await limiter.allow(("a", object()))
    assert await limiter.check_many([uuid.UUID(int=1), uuid.UUID(int=1)]) == [True, False]


@pytest.mark.parametrize("store", ["memory", "shm", REDIS], indirect=True)
def test_threads_with_loops_that_come_and_go_admit_exactly_the_limit(store):
    limiter = limiter_on(store, 150)
    with ThreadPoolExecutor(4) as threads:
        assert sum(threads.map(lambda _: asyncio.run(limiter.allow("a")), range(200))) == 150


FORKS = """
import asyncio, os, sys, warnings
from peercore.services.rate_limiter import *
warnings.filterwarnings("ignore", ".*multi-threaded")  # a thread that helped to connect may not have ended yet
limiter = TokenBucketRateLimiter(RateLimitConfig(0.001, 5001), store_timeout=30)
async def ask(): return sum(await asyncio.gather(*(limiter.allow("a") for _ in range(2000))))
loop = asyncio.new_event_loop()
assert loop.run_until_complete(limiter.allow("a"))
for _ in range(4):
    if os.fork() == 0:
        os.write(1, b"%d " % asyncio.run(ask()))
        sys.exit()
for _ in range(4): os.wait()
assert not loop.run_until_complete(limiter.allow("a"))
assert limiter._remote is None or limiter._remote.fallbacks == 0
loop.close()
"""


@shared
def test_forked_processes_admit_exactly_the_limit(store):
    program = [sys.executable, "-m", "peercore", "run", "--limiter-store", store, "-c", FORKS]
    environment = without_leak_check()  # CPython leaks its locks in a fork
    result = subprocess.run(program, capture_output=True, text=True, timeout=120, check=False, env=environment)
    assert (result.returncode, result.stderr) == (0, "")
    assert sum(map(int, result.stdout.split())) == 5000


APP = """
import os
from fastapi import Depends, FastAPI
from services.rate_limiter import *

app = FastAPI()
limiter = TokenBucketRateLimiter(RateLimitConfig(0.001, 10))
app.add_middleware(RateLimitMiddleware, rate_limiter=limiter, exclude_paths=["/pid", "/dependency", "/decorator"])
def default():
    get_rate_limiter().default_config = RateLimitConfig(0.001, 7)
@app.get("/pid")
async def pid(): return os.getpid()
@app.get("/middleware")
async def middleware(): pass
@app.get("/dependency", dependencies=[Depends(default), Depends(check_rate_limit)])
async def dependency(): pass
@app.get("/decorator")
@rate_limit(0.001, 5)
def decorator(): pass
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    "program",
    ["uvicorn --no-access-log --port {}", "gunicorn --preload -k uvicorn.workers.UvicornWorker -b 127.0.0.1:{}"],
    ids=["uvicorn", "gunicorn"],
)
@pytest.mark.parametrize("store", ["shm", REDIS], indirect=True)
def test_four_workers_of_an_unchanged_stack_admit_exactly_the_limit(store, program, tmp_path):
    (tmp_path / "services").mkdir()
    for name, text in {"app.py": APP, "services/__init__.py": "", "services/rate_limiter.py": ""}.items():
        (tmp_path / name).write_text(text)
    port = servers.free_port()
    store += "?socket_timeout=30" if store.startswith("redis") else ""
    run = [sys.executable, "-m", "peercore", "run", "--limiter-store", store, "-m", *program.format(port).split()]
    run += ["--keep-alive" if "gunicorn" in program else "--timeout-keep-alive", "120", "--workers", "4", "app:app"]
    home = {"HOME": str(tmp_path), "XDG_RUNTIME_DIR": str(tmp_path)}
    with servers.Server(run, tmp_path, port, f"http://127.0.0.1:{port}", environment=home) as app, ExitStack() as stack:
        clients = {}

        def reach_a_worker():
            client = httpx.Client(base_url=app.url, timeout=60, verify=False, limits=httpx.Limits(keepalive_expiry=120))
            if clients.setdefault(client.get("/pid").text, client) is client:
                stack.callback(client.close)
            else:
                client.close()
            return len(clients) == 4

        with ThreadPoolExecutor(8) as threads:
            wait_for(lambda: any(list(threads.map(lambda _: reach_a_worker(), range(8)))))
            for path, limit in {"/middleware": 10, "/dependency": 7, "/decorator": 5}.items():
                codes = threads.map(lambda client: [client.get(path).status_code for _ in range(15)], clients.values())
                assert sorted(code for some in codes for code in some) == [200] * limit + [429] * (60 - limit)


@pytest.mark.parametrize(
    ("options", "error", "text"),
    [
        ({"store": "memcached://:s3cret@localhost"}, ValueError, "got the scheme 'memcached'"),
        ({"store": ":s3cret@localhost"}, ValueError, "got no scheme"),
        ({"store": b"redis://:s3cret@localhost"}, TypeError, "not bytes"),
        ({"store": "shm://"}, ValueError, "the NAME in shm://NAME"),
        ({"store": "shm://../a"}, ValueError, "got '../a'"),
        ({"store": "shm://:s3cret@a"}, ValueError, "the NAME in shm://NAME"),
        ({"store": "redis://:s3cret/x@localhost"}, ValueError, "percent-encoded"),
        ({"store": "redis://localhost:1#s3cret@localhost"}, ValueError, "percent-encoded"),
        ({"store": "redis://:s3cret@localhost:port"}, ValueError, "[:PORT]"),
        ({"store": "redis://:s3cret@localhost/one"}, ValueError, "[/DB]"),
        ({"store": "redis://:s3cret@localhost?colour=red"}, ValueError, "colour"),
        ({"name": ""}, ValueError, "name must not be empty"),
        ({"name": 1}, TypeError, "name must be a string"),
        ({"on_store_error": "open"}, ValueError, "'local', 'allow', 'deny'"),
        ({"store_timeout": 0}, ValueError, "store_timeout must be more than 0"),
    ],
)
def test_bad_options_are_refused_without_the_password(options, error, text):
    with pytest.raises(error, match=re.escape(text)) as caught:
        TokenBucketRateLimiter(**options)
    assert "s3cret" not in f"{caught.value} {caught.value.__context__}"


def test_the_variable_applies_only_where_no_store_is_named(monkeypatch):
    monkeypatch.setenv("PEERCORE_LIMITER_STORE", "nonsense://")
    assert TokenBucketRateLimiter(store="memory://").allow_now("a")
    with pytest.raises(ValueError, match="PEERCORE_LIMITER_STORE must be"):
        TokenBucketRateLimiter()


@pytest.mark.parametrize(
    ("value", "url"), [('"shm://a"', "shm://a"), (" redis://h/0\r\n", "redis://h/0"), ("''", None)]
)
def test_blanks_and_quotes_around_the_variable_are_ignored(monkeypatch, value, url):
    monkeypatch.setenv("PEERCORE_LIMITER_STORE", value)
    assert store_url(None) == url


def test_a_line_end_after_a_url_is_ignored():
    assert store_url("redis://h/0\n") == "redis://h/0"


def test_the_decorator_refuses_store_options_beside_a_limiter():
    with pytest.raises(ValueError, match="combined with limiter="):
        rate_limit(limiter=TokenBucketRateLimiter(), store="shm://a")
