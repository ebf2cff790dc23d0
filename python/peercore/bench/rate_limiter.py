"""The benchmark of the rate limiter: checks, and the middleware's cost per request.

Times are CPU times of the working thread, and include the loop over the keys and the attribute lookup on every side.
"""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable, Coroutine, MutableMapping, Sequence
from dataclasses import replace
from functools import partial
from time import thread_time_ns
from types import ModuleType
from typing import Any, NamedTuple

from peercore.bench.harness import PEERCORE, Bench, Parts
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Side, interleave, middle, own_code

AMPLE = 100_000_000
"""A burst that no run uses up."""
CHUNK = 1000
COLD_BYTES = 24 << 20  # how much memory is read to evict the limiter from the CPU caches
_CACHE_LINE = 64

CLIENTS = 1000
_RATE_HEADERS = (b"x-ratelimit-limit", b"x-ratelimit-remaining")
Message = MutableMapping[str, Any]
App = Callable[[Any, Any, Any], Awaitable[None]]

Driver = Callable[[Any, Sequence[Any]], Coroutine[Any, Any, int]]


class LimiterBench(Bench):
    """Makes limiters and the sides that drive them."""

    SERVICE = "rate_limiter"

    def limiter(self, module: ModuleType, requests_per_minute: int = 60, burst_size: int = AMPLE) -> Any:
        """Make a limiter of `module` whose every key has this configuration."""
        return module.TokenBucketRateLimiter(module.RateLimitConfig(requests_per_minute, burst_size))

    def side(self, name: str, driver: Driver, target: Any, work: Sequence[Any], operations: int) -> Side:
        """Make a side that runs `driver` on `target`; `operations` is what one sample counts as."""
        own = own_code(driver)
        return Side(name, lambda: self.loop.run_until_complete(own(target, work)) / operations)

    def workload(self) -> tuple[list[str], int]:
        """Return the keys, and how often a sample goes through them."""
        return shuffled_keys(self.scale.pick(10_000, 500)), self.scale.pick(5, 2)


def shuffled_keys(count: int) -> list[str]:
    """Return `count` distinct keys of the form "<client>:<path>" in a fixed random order."""
    keys = [f"10.{number >> 16}.{number >> 8 & 255}.{number & 255}:/api/v1/messages" for number in range(count)]
    random.Random(count).shuffle(keys)
    return keys


def known_before(keys: Sequence[str]) -> list[str]:
    """Return sorted copies of `keys`, for creating the buckets before a sample.

    A real request builds a new key, so lookups must not succeed by identity. The order differs from that of the checks,
    which would otherwise read memory sequentially.
    """
    return [key[:1] + key[1:] for key in sorted(keys)]


async def drive_check(limiter: Any, keys: Sequence[str]) -> int:
    """Return nanoseconds for one awaited `check_rate_limit` per key."""
    start = thread_time_ns()
    for key in keys:
        _ok, _info = await limiter.check_rate_limit(key)
    return thread_time_ns() - start


async def drive_allow(limiter: Any, keys: Sequence[str]) -> int:
    """Return nanoseconds for one awaited `allow` per key."""
    start = thread_time_ns()
    for key in keys:
        _ok = await limiter.allow(key)
    return thread_time_ns() - start


async def drive_check_many(limiter: Any, chunks: Sequence[Sequence[str]]) -> int:
    """Return nanoseconds for one awaited `check_many` per chunk."""
    start = thread_time_ns()
    for chunk in chunks:
        _admitted = await limiter.check_many(chunk)
    return thread_time_ns() - start


class Case(NamedTuple):
    """One way to check keys; the other side always calls `check_rate_limit`, the only call that v1.2 has.

    driver: of our side. denying: 90 % of the checks are denied. cold: other memory is touched before each sample."""

    name: str
    driver: Driver = drive_check
    denying: bool = False
    cold: bool = False


ADMITTED = Case("check_rate_limit, all admitted")
CASES = (
    ADMITTED,
    Case("check_rate_limit, 90 % denied", denying=True),
    Case("allow, warm cache", drive_allow),
    Case("allow, cold cache (24 MB touched)", drive_allow, cold=True),
    Case(f"check_many of {CHUNK} keys, per key", drive_check_many),
)


def case_rows(bench: LimiterBench, case: Case) -> list[Row]:
    """Measure one case on both sides."""
    samples = interleave(case_sides(bench, case, *bench.workload()), bench.rounds)
    note = "" if case.driver is drive_check else "theirs: check_rate_limit"
    return [compared(case.name, bench.services.name, samples, note=note)]


def case_sides(bench: LimiterBench, case: Case, keys: list[str], passes: int) -> list[Side]:
    """Return both sides of a case, ours first. Every sample must admit and deny exactly what is expected."""
    work = keys * (10 if case.denying else 1 if case.cold else passes)
    # Denying: two tokens, one of them taken by the warm-up; the next one comes after a minute.
    config = (1, 2) if case.denying else (60, AMPLE)
    admitted = len(keys) if case.denying else len(work)
    expected = (admitted, len(work) - admitted)
    other_memory = bytearray(COLD_BYTES if case.cold else 0)
    run = bench.loop.run_until_complete
    run(same_results(bench, *config, work))

    def side(name: str, driver: Driver) -> Side:
        limiter = bench.limiter(bench.modules[name], *config)
        before: dict[str, int] = {}

        async def prepare() -> None:
            if case.denying:
                await limiter.reset()
            for key in known_before(keys):
                await limiter.check_rate_limit(key)
            before.update(await limiter.get_stats())
            sum(other_memory[::_CACHE_LINE])

        def verify() -> None:
            after = run(limiter.get_stats())
            counts = (after["allowed"] - before["allowed"], after["denied"] - before["denied"])
            if counts != expected:
                raise ResultsDiffer(f"{name} admitted and denied {counts}, not {expected}")

        chunks = [work[start : start + CHUNK] for start in range(0, len(work), CHUNK)]
        timed = bench.side(name, driver, limiter, chunks if driver is drive_check_many else work, len(work))
        return replace(timed, prepare=lambda: run(prepare()), verify=verify)

    return [side(PEERCORE, case.driver), side(bench.services.name, drive_check)]


async def same_results(bench: LimiterBench, requests_per_minute: int, burst_size: int, keys: Sequence[str]) -> None:
    """Run `keys` through new limiters of both sides; raises ResultsDiffer at the first result that is not the same."""
    ours, allow, many, theirs = (
        bench.limiter(module, requests_per_minute, burst_size)
        for module in (bench.native, bench.native, bench.native, bench.opponent)
    )
    results = []
    for key in keys:
        mine = await ours.check_rate_limit(key)
        yours = await theirs.check_rate_limit(key)
        if not same_result(mine, yours):
            raise ResultsDiffer(f"check_rate_limit({key!r}): {mine} here, {yours} there")
        if await allow.allow(key) != yours[0]:
            raise ResultsDiffer(f"allow({key!r}) differs from check_rate_limit, which gave {yours[0]}")
        results.append(yours[0])
    if await many.check_many(keys) != results:
        raise ResultsDiffer("check_many differs from check_rate_limit")
    for name in ("allowed", "denied", "active_buckets"):
        mine = (await ours.get_stats())[name]
        yours = (await theirs.get_stats())[name]
        if mine != yours:
            raise ResultsDiffer(f"get_stats()[{name!r}]: {mine} here, {yours} there")


def same_result(ours: tuple[bool, dict[str, Any]], theirs: tuple[bool, dict[str, Any]]) -> bool:
    """Compare two results taken moments apart on clocks of their own.

    `retry_after` is rounded up to 0.1 s here and to more than the next second in v1.2.
    """
    (ok, info) = ours
    (other_ok, other) = theirs
    return (
        ok == other_ok
        and info.keys() == other.keys()
        and all(info[name] == other[name] for name in ("limit", "remaining", "window"))
        and abs(info["reset_at"] - other["reset_at"]) < 1.0
        and (ok or -0.2 < other["retry_after"] - info["retry_after"] < 1.2)
    )


async def bare_app(scope: Any, receive: Any, send: Any) -> None:
    """The application behind the middleware: responds at once."""
    await send({"type": "http.response.start", "status": 200, "headers": [(b"content-type", b"text/plain")]})
    await send({"type": "http.response.body", "body": b"ok"})


async def no_body() -> Message:
    """ASGI receive() of a request without a body."""
    return {"type": "http.request", "body": b"", "more_body": False}


async def discard(message: Message) -> None:
    """ASGI send() of a server that costs nothing."""


def scope_of(number: int) -> dict[str, Any]:
    """Make the ASGI scope of a request by client `number`, as uvicorn would."""
    return {
        "type": "http",
        "asgi": {"version": "3.0", "spec_version": "2.3"},
        "http_version": "1.1",
        "server": ("127.0.0.1", 8000),
        "client": (f"10.0.{number >> 8}.{number & 255}", 40000 + number),
        "scheme": "http",
        "method": "GET",
        "root_path": "",
        "path": "/api/v1/messages",
        "raw_path": b"/api/v1/messages",
        "query_string": b"",
        "headers": [
            (b"host", b"127.0.0.1:8000"),
            (b"user-agent", b"agent/1.2"),
            (b"accept", b"application/json"),
            (b"accept-encoding", b"gzip, deflate"),
            (b"connection", b"keep-alive"),
        ],
        "state": {},
    }


async def drive_requests(app: App, scopes: Sequence[dict[str, Any]]) -> int:
    """Return nanoseconds for one request per scope; each gets a scope of its own, as from a server."""
    start = thread_time_ns()
    for scope in scopes:
        await app(scope.copy(), no_body, discard)
    return thread_time_ns() - start


async def response_of(app: App, scope: dict[str, Any]) -> tuple[int, dict[bytes, bytes], bytes]:
    """Return status, headers and body of one request."""
    messages: list[Message] = []

    async def collect(message: Message) -> None:
        messages.append(message)

    await app(scope.copy(), no_body, collect)
    start = messages[0]
    body = b"".join(message.get("body", b"") for message in messages[1:])
    return start["status"], {name.lower(): value for name, value in start["headers"]}, body


async def same_responses(ours: App, theirs: App, scopes: Sequence[dict[str, Any]]) -> None:
    """Raises ResultsDiffer unless both apps respond to every request alike, rate limit headers included."""
    for scope in scopes:
        mine = await response_of(ours, scope)
        yours = await response_of(theirs, scope)
        same = mine[0] == yours[0] and mine[2] == yours[2]
        same = same and all(mine[1][name] == yours[1][name] for name in _RATE_HEADERS)
        same = same and abs(int(mine[1][b"x-ratelimit-reset"]) - int(yours[1][b"x-ratelimit-reset"])) <= 1
        if not same:
            raise ResultsDiffer(f"middleware: {mine} here, {yours} there")


def middleware_rows(bench: LimiterBench) -> list[Row]:
    """ASGI calls in process, without a socket; the bare application's time is subtracted from both sides."""
    scopes = [scope_of(number % CLIENTS) for number in range(bench.scale.pick(2_000, 100))]
    apps = {
        name: module.RateLimitMiddleware(bare_app, rate_limiter=bench.limiter(module))
        for name, module in bench.modules.items()
    }
    bench.loop.run_until_complete(same_responses(apps[PEERCORE], apps[bench.services.name], scopes))
    sides = [
        bench.side(name, drive_requests, app, scopes, len(scopes)) for name, app in {"bare": bare_app, **apps}.items()
    ]
    samples = interleave(sides, bench.rounds)
    above = {name: [a - b for a, b in zip(samples[name], samples["bare"], strict=True)] for name in apps}
    note = f"the bare application takes {middle(samples['bare']):.0f} ns on both sides, not counted"
    return [compared("middleware, cost per request", bench.services.name, above, note=note)]


BENCH = LimiterBench
PARTS: Parts = {case.name: partial(case_rows, case=case) for case in CASES}
PARTS["middleware"] = middleware_rows
