"""Measures the overhead of the rate limit middleware, after the act `abuse`.

The same application runs in three variants, or *sides*: with peercore's middleware, with plain Python's, and bare.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from statistics import median, median_low
from typing import Any, NamedTuple

from peercore.bench.rate_limiter import Message, discard, scope_of
from peercore.bench.rounds import Side, interleave
from peercore.demo.app import BARE, BASELINE, NATIVE, UNREACHABLE_LIMIT, measured_app, running
from peercore.demo.http import Connection, Response
from peercore.demo.process import Process
from peercore.demo.stage import Figures, Stage

PATH = "/message"
SIDES = {BARE: "no limiter", NATIVE: "peercore", BASELINE: "pure Python"}
"""Display names."""
_CONNECTIONS = 8
_ROUNDS = 5
_ROUND_S = 0.8
_CALLS = 300


class Versus(NamedTuple):
    """What was measured, by side.

    cpu_us: processor microseconds per request in process, the bare application's included. per_second: requests per
    second over HTTP. ratio: how much more the plain Python middleware adds to the bare application's cost than the
    native one. refusals: what a client over its limit gets on the wire.
    """

    cpu_us: dict[str, float]
    per_second: dict[str, float]
    ratio: float
    refusals: dict[str, Response]

    def ratios(self) -> dict[str, float]:
        """Return how many times as good as plain Python the native side is, for the summary."""
        rate = self.per_second[NATIVE] / self.per_second[BASELINE]
        return {"in_the_limiter": round(self.ratio, 1), "in_requests_per_second": round(rate, 1)}

    def as_dict(self) -> dict[str, Any]:
        refusals = {
            side: {"status": response.status, "retry_after": response.headers.get("retry-after")}
            for side, response in self.refusals.items()
        }
        return {**self._asdict(), "refusals": refusals}


def measure(stage: Stage) -> Versus:
    """Measure all sides, interleaved. Raises what the servers raise."""
    stage.say("Checking the response to a client that exceeds its limit ...")
    refusals = {side: asyncio.run(_refusal(stage, side)) for side in (NATIVE, BASELINE)}
    stage.say("Measuring CPU time per request, in-process ...")
    samples = _cpu_time()
    # Per round, so that a disturbed moment disturbs one ratio and not the figure quoted.
    ratios = [
        (theirs - bare) / max(ours - bare, 1.0)
        for bare, ours, theirs in zip(*(samples[side] for side in SIDES), strict=True)
    ]
    # Take the times from the same round as the speedup, so that the table adds up.
    median_round = ratios.index(median_low(ratios))
    cpu_us = {side: values[median_round] / 1000.0 for side, values in samples.items()}
    stage.say("Measuring requests per second over HTTP ...")
    return Versus(cpu_us, asyncio.run(_throughput(stage)), ratios[median_round], refusals)


def so_far(rates: Sequence[float], rounds: int) -> Figures:
    """Return a side's figures for the live view: its rounds so far and their median rate."""
    return {"rounds": f"{len(rates)} of {rounds}", "per second": round(median(rates)) if rates else ""}


async def _refusal(stage: Stage, side: str) -> Response:
    with running(stage, side, 60, 1) as (_, port):
        connection = Connection("127.0.0.1", port)
        try:
            await connection.get(PATH)
            return await connection.get(PATH)
        finally:
            await connection.close()


def _cpu_time() -> dict[str, list[float]]:
    """Return nanoseconds per request and round, by side."""
    loop = asyncio.new_event_loop()
    scopes = [{**scope_of(number), "path": PATH, "raw_path": PATH.encode()} for number in range(_CALLS)]

    def side(name: str) -> Side:
        app = measured_app(name, *UNREACHABLE_LIMIT)
        return Side(name, lambda: loop.run_until_complete(_calls(app, scopes)) / len(scopes))

    try:
        return interleave([side(name) for name in SIDES], 2 * _ROUNDS + 1)
    finally:
        loop.close()


async def _calls(app: Any, scopes: list[dict[str, Any]]) -> int:
    start = time.thread_time_ns()
    for scope in scopes:
        await app(scope.copy(), _empty_body(), discard)
    return time.thread_time_ns() - start


def _empty_body() -> Callable[[], Awaitable[Message]]:
    """Return the receive() of one request: no body, and a client that stays on."""
    received = False

    async def receive() -> Message:
        nonlocal received
        if received:
            await asyncio.get_running_loop().create_future()
        received = True
        return {"type": "http.request", "body": b"", "more_body": False}

    return receive


async def _throughput(stage: Stage) -> dict[str, float]:
    samples: dict[str, list[float]] = {side: [] for side in SIDES}
    stage.cast.update({name: partial(so_far, samples[side], _ROUNDS) for side, name in SIDES.items()})
    with contextlib.ExitStack() as stack:
        servers = {side: stack.enter_context(running(stage, side, *UNREACHABLE_LIMIT)) for side in SIDES}
        for side in SIDES:
            await _requests_per_second(*servers[side])
        for number in range(_ROUNDS):
            for side in SIDES if number % 2 == 0 else reversed(SIDES):
                samples[side].append(await _requests_per_second(*servers[side]))
    return {side: median(values) for side, values in samples.items()}


async def _requests_per_second(server: Process, port: int) -> float:
    start = time.monotonic()
    counts = await asyncio.gather(*(_hammer(port, start + _ROUND_S) for _ in range(_CONNECTIONS)))
    server.check()
    return sum(counts) / (time.monotonic() - start)


async def _hammer(port: int, until: float) -> int:
    connection = Connection("127.0.0.1", port)
    count = 0
    try:
        while time.monotonic() < until:
            response = await connection.get(PATH)
            if response.status != 200:
                raise ConnectionError(f"expected status 200, got {response.status}")
            count += 1
    finally:
        await connection.close()
    return count
