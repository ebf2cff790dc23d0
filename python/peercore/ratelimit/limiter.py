"""`TokenBucketRateLimiter`, on which the middleware, the dependency and the decorators are built.

A check runs on every request, so the buckets and the synchronous checks (`check_now`, `allow_now`) are in the C++ base
class. This module adds the options, the choice of store, waiting, cleanup and pickling.
"""

from __future__ import annotations

import asyncio
import sys
import weakref
from collections.abc import Callable, Hashable, Iterable, Mapping
from typing import TYPE_CHECKING, Any

from peercore import _core
from peercore.base import life_cycle
from peercore.base.fork import reset_after_fork
from peercore.base.logs import get_logger
from peercore.base.monitored import monitored
from peercore.base.native import native
from peercore.base.options import check_choice, check_int, check_seconds
from peercore.base.waiting import end_task
from peercore.compat import V1_2, check_compat, v1_2_defaults
from peercore.ratelimit.config import RateLimitConfig
from peercore.ratelimit.remote_queue import wait_for_remote_tokens
from peercore.ratelimit.settings import flag, seconds
from peercore.ratelimit.stores import Kind, check_name, default_name, store_url, use_shared_memory
from peercore.ratelimit.token_queue import Waiting, take_or_join
from peercore.ratelimit.views import BucketsView, StatsView, attributes_of

if TYPE_CHECKING:
    from peercore.ratelimit.redis_store import RedisStore

logger = get_logger("services.rate_limiter")

DEFAULT_MAX_BUCKETS = 100_000
DEFAULT_MAX_WAITERS = 100_000
DEFAULT_STORE_TIMEOUT_S = 0.1

_SWEEP_SLICE = 4096
"""Buckets that a cleanup visits before it yields to the event loop: at most 0.5 ms of work."""
_NOT_COPIED = ("_cleanup_task", "_lock", "_loop_lock", "_owner", "_waiting")
"""The attributes that tie a limiter to its event loops, threads and owner. Copies and pickles omit them."""


@monitored
class TokenBucketRateLimiter(_core.RateLimiter):
    """Limits requests with one token bucket for each key.

    The limiter is thread-safe, needs no running event loop, and works without `start`. Any hashable object can be a
    key. In a shared store, a key's `repr` must show its value.

    A limiter in memory can be copied and pickled. The copy has its own buckets, which begin as the original's are, and
    it is not started. With a shared store, copying raises TypeError.

    Parameters
    ----------
    default_config
        The limits for keys that have no configuration of their own. The default is ``RateLimitConfig()``.
    cleanup_interval
        The seconds between cleanups while the limiter is started. A cleanup drops each full bucket that has been idle
        for twice as long, unless it has requests in an enforced window that is still open.
    max_buckets
        How many buckets the limiter keeps. Beyond that it evicts full buckets first, and then the least recently used.
        None sets no limit.
    clock
        A function that returns seconds. It replaces the system clocks, but not the clock of a Redis server.
    integer_retry_after
        Report ``retry_after`` as v1.2 did, as a whole number that is up to one second too long.
    enforce_window
        Also deny more than ``requests_per_minute`` requests in one window of ``window_seconds``. A key's window
        begins with its first request.
    max_waiters
        How many callers may wait in `acquire`.
    compat
        ``"v1.2"`` selects v1.2's behaviour for the options that you do not pass.
    store
        Where the buckets are kept: ``"memory://"`` for this process, ``"shm://NAME"`` for the processes of one host, or
        a Redis URL for many hosts. The default is the variable ``PEERCORE_LIMITER_STORE``, or else this process.
    name
        Limiters with the same name and store share their buckets. The default name is derived from the class, from
        `default_config`, and from the order in which equal limiters were created.
    on_store_error
        What the limiter does while Redis is unreachable. ``"local"`` uses this process's own buckets, ``"allow"``
        allows every request, and ``"deny"`` denies every request.
    store_timeout
        The seconds for which Redis may stay silent before it counts as unreachable.

    Raises
    ------
    TypeError, ValueError
        An argument has the wrong type, or is out of range.
    OSError
        The file of an ``shm://`` store cannot be opened.
    ModuleNotFoundError
        The store is Redis, and redis-py is not installed.

    Examples
    --------
    .. code-block:: python

        from peercore.services.rate_limiter import RateLimitConfig, TokenBucketRateLimiter

        limiter = TokenBucketRateLimiter(RateLimitConfig(requests_per_minute=1, burst_size=1))
        print(limiter.allow_now("alice"))  # True
        print(limiter.allow_now("alice"))  # False
        print(limiter.allow_now("bob"))  # True
    """

    __slots__ = (
        "_cleanup_task",
        "_cleanup_interval",
        "_loop_lock",
        "_native_options",
        "_owner",
        "_path_limits",
        "_remote",
        "_store_name",
        "_store_url",
        "_v1_2",
        "_waiting",
        "max_waiters",
    )

    @v1_2_defaults(max_buckets=None, integer_retry_after=True)
    def __init__(
        self,
        default_config: RateLimitConfig | None = None,
        cleanup_interval: float = 300,
        *,
        max_buckets: int | None = DEFAULT_MAX_BUCKETS,
        clock: Callable[[], float] | None = None,
        integer_retry_after: bool = False,
        enforce_window: bool = False,
        max_waiters: int = DEFAULT_MAX_WAITERS,
        compat: str | None = None,
        store: str | None = None,
        name: str | None = None,
        on_store_error: str = "local",
        store_timeout: float = DEFAULT_STORE_TIMEOUT_S,
    ) -> None:
        v1_2 = check_compat(compat)
        _check_count("max_waiters", max_waiters, 0)
        if max_buckets is not None:
            max_buckets = _check_count("max_buckets", max_buckets, 1)
            if max_buckets > sys.maxsize:
                raise ValueError(f"max_buckets must be at most {sys.maxsize}, or None for no limit, got {max_buckets}")
        if clock is not None and not callable(clock):
            raise TypeError(f"clock must be callable, not {type(clock).__name__}: {clock!r}")
        integer_retry_after = flag("integer_retry_after", integer_retry_after)
        self._configure(max_buckets, clock, integer_retry_after, flag("enforce_window", enforce_window), v1_2)
        self._native_options = {"clock": clock, "integer_retry_after": integer_retry_after}  # for copies
        self.default_config = _checked(default_config or RateLimitConfig())
        self.max_waiters = max_waiters
        self._v1_2 = v1_2
        self._cleanup_interval = seconds("cleanup_interval", cleanup_interval)
        self._cleanup_task: asyncio.Task[None] | None = None
        self._owner: weakref.ref[object] | None = None  # the EndpointRateLimiter that made this one
        # The mapping of the EndpointRateLimiter that made this one, for the middleware once that object is gone.
        self._path_limits: Mapping[str, RateLimitConfig] = {}
        self._loop_lock: asyncio.Lock | None = None
        self._waiting = Waiting(self._wait_queues)
        reset_after_fork(self._waiting, Waiting.reset)
        self._open_store(store_url(store), name, on_store_error, store_timeout)

    def _open_store(self, url: str | None, name: str | None, on_error: str, timeout: float) -> None:
        check_name(name)
        check_choice("on_store_error", on_error, ("local", "allow", "deny"))
        timeout = check_seconds("store_timeout", seconds("store_timeout", timeout))
        self._remote: RedisStore | None = None
        self._store_url = "memory://"
        self._store_name = ""
        if url is None:
            return
        if name is None or isinstance(name, Kind):
            name = default_name(name or type(self).__qualname__, self.default_config, self._enforce_window)
        if url.startswith("shm:"):
            use_shared_memory(self, url, name, self.max_buckets or DEFAULT_MAX_BUCKETS)
        else:
            from peercore.ratelimit.redis_store import RedisStore

            self._remote = RedisStore(url, name, on_error, timeout)
            self._use_remote()
            url = self._remote.shown_url
        self._store_url = url
        self._store_name = name

    # -- configuration

    def set_config(self, key: str, config: RateLimitConfig) -> None:
        """Give `key` a configuration of its own, which replaces any earlier one.

        The configuration applies only to this limiter object, even with a shared store, which holds only the buckets.
        Make the same call in every process.

        Raises
        ------
        TypeError
            `config` is not a `RateLimitConfig`.
        """
        self._configs[key] = _checked(config)
        if (queue := self._wait_queues.get(key)) is not None:
            queue.reschedule()

    def get_config(self, key: str) -> RateLimitConfig:
        """Return the key's own configuration. If it has none, return the `default_config` object itself, not a copy."""
        config: RateLimitConfig = self._configs.get(key, self.default_config)
        return config

    # -- checks

    @native("rate_limiter.check_rate_limit")
    async def check_rate_limit(
        self, key: str, config: RateLimitConfig | None = None, *, cost: int = 1
    ) -> tuple[bool, dict[str, Any]]:
        """Check one request, and take its tokens if it is allowed.

        The call never waits for tokens, and a denial does not raise an exception.

        Parameters
        ----------
        key
            The key of the bucket, which may be any hashable object.
        config
            The limits for this check. The default is ``get_config(key)``.
        cost
            How many tokens the request takes. It must be at least 1.

        Returns
        -------
        tuple
            The pair ``(allowed, info)``. The dict ``info`` has the keys ``limit`` (requests per minute), ``remaining``
            (whole tokens), ``reset_at`` (seconds since the epoch) and ``window`` (seconds). After a denial it also has
            ``retry_after``, in seconds that are rounded up to a tenth. With ``enforce_window``, ``remaining`` is at
            most what the current window still allows.

        Raises
        ------
        TypeError, ValueError
            The key is not hashable, or the cost is below 1.
        """
        if self._remote is not None:
            return await self._remote.check(self, key, config, cost)
        return self.check_now(key, config, cost)

    @native("rate_limiter.allow")
    async def allow(self, key: Hashable, cost: int = 1) -> bool:
        """Take `cost` tokens from the key's bucket if it has enough, and return whether it had.

        The call never waits for tokens. It raises the same errors as `check_rate_limit`.
        """
        if self._remote is not None:
            return (await self._remote.check(self, key, None, cost))[0]
        return self.allow_now(key, cost)

    @native("rate_limiter.check_many")
    async def check_many(self, keys: Iterable[Hashable], cost: int = 1) -> list[bool]:
        """Do what `allow` does for each key, and return the results in the same order. The clock is read only once."""
        if self._remote is not None:
            return await self._remote.check_many(self, keys, cost)
        return self.check_many_now(keys, cost)

    async def peek(self, key: Hashable) -> dict[str, Any]:
        """Return the ``info`` of `check_rate_limit` for a key, without taking a token.

        ``remaining`` is the number of requests that the key may make now. If that is 0, ``retry_after`` has the seconds
        until it may make one. The call creates no bucket, starts no window and changes no counter. While Redis is
        unreachable, it reports what `on_store_error` would decide.

        Raises
        ------
        TypeError
            The key is not hashable.
        """
        if self._remote is not None:
            return await self._remote.peek(self, key)
        return self._peek_local(key)

    @native("rate_limiter.acquire")
    async def acquire(self, key: Hashable, cost: int = 1) -> None:
        """Wait until the key's bucket has `cost` tokens, and take them.

        Within one process, the callers of this limiter are served first come, first served, even on different event
        loops. While they wait for a key, its `allow` and `check_rate_limit` deny all requests for that key. A cancelled
        caller gives back any tokens that it was granted.

        There is no order between processes, or between limiter objects, that share a store. Their requests can overtake
        a waiting caller, so a steady stream of small costs can starve a large one.

        This limiter's `set_config`, `refund` and `reset` affect waiting callers at once. Any other change to a
        configuration object or a bucket affects them within a second. It can take longer if callers wait for more than
        1000 keys.

        Raises
        ------
        ValueError
            `cost` exceeds the burst size.
        RateLimitExceeded
            `max_waiters` callers are waiting already.
        """
        if self._remote is not None:
            await wait_for_remote_tokens(self, self._waiting, key, cost, self.max_waiters, self._remote)
        elif wait := take_or_join(self, self._waiting, key, cost, self.max_waiters, self.get_config):
            await wait

    async def refund(self, key: Hashable, cost: int) -> None:
        """Return unused tokens to the key's bucket, and wake the callers that wait for them in `acquire`.

        Use it when you take an estimated cost first and learn the real cost later. A refund fills the bucket up to the
        burst size of ``get_config(key)``, and no further. It also credits the current window, even if the tokens were
        taken in an earlier one. The counters of `get_stats` do not change.

        While Redis is unreachable, the call credits only this process's fallback bucket, and raises no error.

        Parameters
        ----------
        key
            The key of the bucket. A key without a bucket is ignored.
        cost
            How many tokens to return. With 0, the call does nothing.

        Raises
        ------
        TypeError, ValueError
            The key is not hashable, or the cost is not an integer from 0 to 2,147,483,647.
        """
        if check_int("cost", cost, minimum=0) == 0:
            return
        if self._remote is not None:
            await self._remote.refund(self, key, cost)
        else:
            self._refund_local(key, cost)
        with self._waiting.lock:  # another thread may have found the bucket empty, and be about to wait
            if (queue := self._wait_queues.get(key)) is not None:
                queue.reschedule()

    # -- housekeeping

    async def start(self) -> None:
        """Start the task that drops idle buckets. The call does nothing if the task already runs on any open loop."""
        task = self._cleanup_task
        if task is None or task.done() or task.get_loop().is_closed():
            self._cleanup_task = asyncio.get_running_loop().create_task(self._cleanup_loop())

    async def stop(self) -> None:
        """Cancel the cleanup task, and wait until it has ended. The call does nothing if the task is not running."""
        task, self._cleanup_task = self._cleanup_task, None
        if task is not None:
            await end_task(task)

    __aenter__ = life_cycle.enter
    __aexit__ = life_cycle.leave

    async def get_stats(self) -> dict[str, int]:
        """Return the limiter's counters.

        ``allowed`` and ``denied`` count requests, and ``cleaned`` counts the buckets that cleanups have dropped. These
        three count only what this limiter object has done. ``active_buckets`` is the number of buckets in the store,
        including those of other processes that share it.
        """
        count = None if self._remote is None else await self._remote.count()
        return {
            "allowed": self._allowed,
            "denied": self._denied,
            "cleaned": self._cleaned,
            "active_buckets": self._bucket_count() if count is None else count,
        }

    async def reset(self, key: str | None = None) -> None:
        """Drop the bucket of `key`, so that its next request finds a full bucket. With None, drop all buckets.

        An unknown key is ignored. The counters and the configurations do not change.

        Raises
        ------
        ConnectionError
            The store is Redis, and it is unreachable. This process's own buckets are dropped even then.
        """
        if key is None or (not key and self._v1_2):
            key = None
            self._bucket_clear()
            queues = list(self._wait_queues.values())
        else:
            self._bucket_delete(key)
            queues = [self._wait_queues[key]] if key in self._wait_queues else []
        if self._remote is not None:
            await self._remote.reset(key)
        for queue in queues:
            queue.reschedule()

    async def _cleanup_loop(self) -> None:
        """Every `_cleanup_interval` seconds: `_cleanup_old_buckets()`. Errors are logged and the loop goes on."""
        while True:
            await asyncio.sleep(self._cleanup_interval)
            try:
                await self._cleanup_old_buckets()
            except Exception:
                logger.exception("Rate limiter cleanup failed")

    async def _cleanup_old_buckets(self) -> int:
        """Remove buckets idle for more than twice `_cleanup_interval` that are full again; return how many."""
        before = self._cleaned
        position: int | None = 0
        while position is not None:
            position = self._sweep(position, _SWEEP_SLICE, 2.0 * self._cleanup_interval)
            if position is not None:
                await asyncio.sleep(0)
        return self._cleaned - before

    # -- state, under v1.2's private names

    @property
    def _buckets(self) -> BucketsView:
        """key -> RateLimitState over the live buckets."""
        return BucketsView(self, self.get_config)

    @_buckets.setter
    def _buckets(self, contents: Mapping[Any, Any]) -> None:
        buckets = list(contents.items())  # first, because `contents` may be a view of this limiter
        self._bucket_clear()
        BucketsView(self, self.get_config).update(buckets)

    @_buckets.deleter
    def _buckets(self) -> None:
        self._bucket_clear()

    @property
    def _stats(self) -> StatsView:
        """The counters, live."""
        return StatsView(self)

    @_stats.setter
    def _stats(self, contents: Mapping[str, int]) -> None:
        StatsView(self).update(contents)

    @property
    def _lock(self) -> asyncio.Lock:
        """v1.2's one lock for all keys. Kept for callers that take it; the native checks need none."""
        if self._loop_lock is None:
            self._loop_lock = asyncio.Lock()
        return self._loop_lock

    # -- copies

    def __reduce_ex__(self, protocol: Any) -> Any:
        # The default for protocols 0 and 1 refuses every class with a native base.
        return super().__reduce_ex__(max(2, protocol))

    def __getstate__(self) -> dict[str, Any]:
        """The instance dictionary that a v1.2 object has, and the options that it lacks."""
        if self._store_name:
            raise TypeError(
                f"cannot copy or pickle a limiter whose buckets are in {self._store_url}: "
                f"create another with the same store and name={self._store_name!r}, which shares them"
            )
        fixed = {"max_buckets": self.max_buckets, "enforce_window": self._enforce_window}
        return {name: value for name, value in attributes_of(self).items() if name not in _NOT_COPIED} | {
            "_native_options": self._native_options | fixed | {"compat": V1_2 if self._v1_2 else None},
            "default_config": self.default_config,
            "_configs": self._configs,
            "_stats": dict(StatsView(self)),
            "_buckets": BucketsView(self, self.get_config).copy(),
        }

    def __setstate__(self, state: dict[str, Any]) -> None:
        TokenBucketRateLimiter.__init__(self, store="memory://", **state.get("_native_options", {}))
        # The buckets are restored last, because each needs its configuration.
        for name in sorted(state, key="_buckets".__eq__):
            if name not in _NOT_COPIED:
                object.__setattr__(self, name, state[name])

    def __repr__(self) -> str:
        bound = "unbounded" if self.max_buckets is None else f"max_buckets={self.max_buckets}"
        store = self._store_name and f" store={self._store_url} name={self._store_name!r}"
        return (
            f"<{type(self).__name__} buckets={len(self._buckets)} {bound} allowed={self._allowed} denied={self._denied}"
            f"{' started' if self._cleanup_task is not None else ''}{store}"
            f" default={self.default_config!r}>"
        )


def _check_count(name: str, value: int, minimum: int) -> int:
    return check_int(name, int(value) if isinstance(value, bool) else value, minimum=minimum)  # bools were accepted


def _checked(config: RateLimitConfig) -> RateLimitConfig:
    """Return `config`. Any object with `requests_per_minute` will do. None passes, as in v1.2."""
    if config is not None and not hasattr(config, "requests_per_minute"):
        raise TypeError(f"a limit must be a RateLimitConfig, not {type(config).__name__}: {config!r}")
    return config


TokenBucketRateLimiter._bind()
