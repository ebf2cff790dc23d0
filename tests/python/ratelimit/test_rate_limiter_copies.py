"""Copies and pickles of limiters."""

import copy
import pickle

import pytest
from limiter_stores import SLOW, limiter_on, shared_memory

from benchmarks.baseline import rate_limiter as baseline
from peercore.ratelimit.target import Target
from peercore.services import rate_limiter as ours
from peercore.services.rate_limiter import (
    EndpointRateLimiter,
    RateLimitConfig,
    RateLimitMiddleware,
    TokenBucketRateLimiter,
)

DUPLICATES = {"deepcopy": copy.deepcopy} | {
    f"pickle {protocol}": lambda value, protocol=protocol: pickle.loads(pickle.dumps(value, protocol))
    for protocol in (0, pickle.HIGHEST_PROTOCOL)
}
each_way = pytest.mark.parametrize("duplicate", DUPLICATES.values(), ids=DUPLICATES)


class Labelled(TokenBucketRateLimiter):
    __slots__ = ("label",)

    def __init__(self, label, **options):
        super().__init__(RateLimitConfig(60, 1), 7, **options)
        self.label, self.itself = label, self


def stopped_clock():
    return 1000.0


async def application(scope, receive, send):
    pass


async def remaining(limiter, key):
    return (await limiter.check_rate_limit(key))[1]["remaining"]


@each_way
@pytest.mark.parametrize("module", [baseline, ours], ids=["baseline", "ours"])
async def test_a_copy_begins_with_the_buckets_and_goes_its_own_way(module, duplicate):
    limiter = module.TokenBucketRateLimiter(module.RateLimitConfig(SLOW, 10))
    limiter.set_config(("own", 1), module.RateLimitConfig(SLOW, 3))
    assert [await remaining(limiter, key) for key in ("a", ("own", 1), "a")] == [9, 2, 8]
    copied, buckets, counters = duplicate(limiter), duplicate(limiter._buckets), limiter._stats.copy()
    assert await copied.get_stats() == await limiter.get_stats()
    assert [await remaining(copied, key) for key in ("a", "a", ("own", 1))] == [7, 6, 1]
    copied.default_config.burst_size = 1
    assert await remaining(limiter, "a") == 7
    assert (type(buckets), list(buckets), int(buckets["a"].tokens)) == (dict, ["a", ("own", 1)], 8)
    assert counters["allowed"] == 3


@each_way
async def test_a_copy_keeps_its_class_and_options_but_is_not_started(duplicate, monkeypatch):
    options = {"max_buckets": 2, "max_waiters": 3, "integer_retry_after": True, "enforce_window": True}
    async with Labelled("logins", clock=stopped_clock, **options) as limiter:
        await limiter.allow("a")
        monkeypatch.setenv("PEERCORE_LIMITER_STORE", "redis://127.0.0.1:1")
        copied = duplicate(limiter)
        assert (type(copied), copied.label, copied._cleanup_task) == (Labelled, "logins", None)
        assert copied.itself is copied
        assert (copied.max_buckets, copied.max_waiters, copied._enforce_window) == (2, 3, True)
        assert copied._cleanup_interval == 7
        assert await duplicate(copied).check_rate_limit("a") == await limiter.check_rate_limit("a")


@each_way
async def test_a_copy_of_an_endpoint_limiter_has_its_own_limits_by_path(duplicate):
    limiter = EndpointRateLimiter()
    limiter.set_limit("/users/{id}", SLOW, 2)
    await limiter.check("client", "/users/1")
    copied, inner = duplicate(limiter), duplicate(limiter._rate_limiter)
    copied.set_limit("/new", 5)
    assert [(await copied.check("client", "/users/2"))[0] for _ in range(2)] == [True, False]
    assert (await limiter.check("client", "/users/2"))[0]
    assert copied._rate_limiter._owner() is copied
    assert list(Target(inner).paths) == list(Target(limiter._rate_limiter).paths) == ["/users/{id}"]


async def test_a_shallow_copy_shares_the_configurations():
    limiter = EndpointRateLimiter()
    assert copy.copy(limiter)._rate_limiter._owner() is limiter
    assert copy.copy(limiter._rate_limiter).default_config is limiter.default_config


def test_a_middleware_is_copied_with_its_limiter():
    middleware = RateLimitMiddleware(application, TokenBucketRateLimiter())
    for copied in (copy.deepcopy(middleware), pickle.loads(pickle.dumps(middleware))):
        assert copied._target.core is copied.rate_limiter is not middleware.rate_limiter


async def test_a_pickle_of_the_plain_python_limiter_loads(monkeypatch):
    old = baseline.EndpointRateLimiter()
    old.set_limit("/a", SLOW, 5)
    await old.check("client", "/a")
    written = pickle.dumps(old)
    for name in ("EndpointRateLimiter", "TokenBucketRateLimiter", "RateLimitConfig", "RateLimitState"):
        monkeypatch.setattr(baseline, name, getattr(ours, name))
    loaded = pickle.loads(written)
    loaded.set_limit("/b", 5)
    assert type(loaded) is EndpointRateLimiter
    assert (await loaded.check("client", "/a"))[1]["remaining"] == 3


@pytest.mark.parametrize("duplicate", [copy.copy, copy.deepcopy, pickle.dumps])
def test_a_limiter_with_a_shared_store_says_how_to_get_another(duplicate):
    with shared_memory() as url:
        for store in (url, "redis://:s3cret@127.0.0.1:1"):
            with pytest.raises(TypeError, match="same store and name='logins'") as caught:
                duplicate(limiter_on(store, name="logins"))
            assert "s3cret" not in str(caught.value)
