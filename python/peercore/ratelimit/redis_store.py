"""Implements a limiter's async methods on Redis, including the `on_store_error` fallback.

The limits and counters stay in the native limiter. Its `_remote_request` validates a call, and returns the
configuration and the script's `numbers`: refill rate, burst, window, window limit, slack and cost. Its `_remote_result`
converts the server's decision to the caller's result. The last argument of both is True for `acquire`. A decision of
None means that Redis is unavailable.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, NamedTuple
from urllib.parse import quote

from peercore import _core
from peercore.ratelimit.keys import stored_key
from peercore.ratelimit.redis_client import DELETION, GIVE_BACK, PEEK, REQUEST, TAKE, Decision, client_for

Result = tuple[bool, dict[str, Any]]

_RETRY_AFTER_S = 1.0
"""What a caller is told to wait while "deny" applies."""


class Reply(NamedTuple):
    """The server's decision on the request of an `acquire`, with the limit that was sent."""

    config: Any
    numbers: tuple[float, ...]
    decision: Decision | None

    @property
    def granted(self) -> bool:
        """Whether the server has taken the tokens from the bucket."""
        return self.decision is not None and self.decision[0]

    @property
    def remaining(self) -> float:
        """The tokens that the bucket and an enforced window have left. Only for a reply that has a decision."""
        assert self.decision is not None
        _, tokens, _, _, count = self.decision
        _, _, _, window_limit, _, _ = self.numbers
        return min(tokens, window_limit - count)


class RedisStore:
    """The buckets of one limiter on Redis, whose keys share a prefix."""

    def __init__(self, url: str, name: str, on_error: str, timeout: float) -> None:
        self._client = client_for(url, timeout)
        self._prefix = f"peercore:rl1:{{{quote(name, safe='', errors='surrogatepass')}}}".encode()
        self._on_error = on_error
        self.shown_url = self._client.shown_url
        self.fallbacks = 0
        """Requests that `on_store_error` has decided."""

    @property
    def error(self) -> str | None:
        """The reason of the outage, while there is one."""
        return self._client.outages.get(self._prefix)

    async def check(self, limiter: _core.RateLimiter, key: Any, config: Any, cost: int) -> Result:
        """Implement the limiter's `check_rate_limit`."""
        config, numbers = limiter._remote_request(key, config, cost, False)
        decision = await self._submit(key, TAKE, numbers)
        return self._result(limiter, key, config, cost, numbers, decision)

    async def check_many(self, limiter: _core.RateLimiter, keys: Iterable[Any], cost: int) -> list[bool]:
        """Implement the limiter's `check_many`."""
        if isinstance(keys, str):
            raise TypeError("keys must be an iterable of keys, not one str")
        requests = [(key, *limiter._remote_request(key, None, cost, False)) for key in keys]
        if not requests:
            limiter._remote_request(None, limiter.default_config, cost, False)  # a bad cost is refused even so
        futures = [self._submit(key, TAKE, numbers) for key, _, numbers in requests]
        return [
            self._result(limiter, key, config, cost, numbers, await future)[0]
            for (key, config, numbers), future in zip(requests, futures, strict=True)
        ]

    async def peek(self, limiter: _core.RateLimiter, key: Any) -> dict[str, Any]:
        """Implement the limiter's `peek`."""
        config, numbers = limiter._remote_request(key, None, 1, False)
        decision = await self._submit(key, PEEK, numbers) or self._outage_decision(numbers, spends=False)
        return limiter._peek_local(key) if decision is None else limiter._remote_peek(config, decision)

    async def ask(self, limiter: _core.RateLimiter, key: Any, cost: int) -> Reply:
        """Ask for the tokens of an `acquire`. Pass the reply to `accept` or `give_back`. Cancelled, it takes none."""
        config, numbers = limiter._remote_request(key, None, cost, True)
        future = self._submit(key, TAKE, numbers)
        try:
            return Reply(config, numbers, await asyncio.shield(future))
        except asyncio.CancelledError:
            future.add_done_callback(lambda done: self.give_back(limiter, key, Reply(config, numbers, done.result())))
            raise

    def accept(self, limiter: _core.RateLimiter, key: Any, cost: int, reply: Reply) -> float:
        """Count the tokens as taken and return 0, or return the seconds until they are there."""
        decision = reply.decision
        if decision is None and (decision := self._without_server(reply.numbers)) is None:
            return limiter._take(key, cost)
        delay: float = limiter._remote_result(reply.config, cost, decision, True)
        return delay

    def give_back(self, limiter: _core.RateLimiter, key: Any, reply: Reply) -> None:
        """Return any tokens that `reply` has granted, and have the key's first waiter ask again."""
        if reply.granted:
            self._submit(key, GIVE_BACK, reply.numbers)
            if (queue := limiter._wait_queues.get(key)) is not None:
                queue.reschedule()

    async def refund(self, limiter: _core.RateLimiter, key: Any, cost: int) -> None:
        """Return tokens to the server's bucket, or to the local fallback bucket during an outage."""
        # The last number is the cost of a check, which is infinite while the key has waiters.
        _, (*limits, _) = limiter._remote_request(key, None, cost, False)
        if await self._submit(key, GIVE_BACK, (*limits, cost)) is None:
            limiter._refund_local(key, cost)

    async def reset(self, key: Any) -> None:
        """Drop the bucket of `key`, or all for None. Raises ConnectionError."""
        try:
            if key is not None:
                await self._delete([self._prefix + stored_key(key)])
            else:
                async for keys in self._client.scan(self._prefix):
                    await self._delete(keys)
        except ConnectionError as error:
            raise ConnectionError(f"cannot reset the buckets on {self.shown_url}: {error}") from None

    async def count(self) -> int | None:
        """Return the number of buckets; None in an outage."""
        with suppress(ConnectionError):
            return len({key async for keys in self._client.scan(self._prefix) for key in keys})
        return None

    async def _delete(self, keys: list[bytes]) -> None:
        if None in await asyncio.gather(*(self._client.submit(self._prefix, key, DELETION) for key in keys)):
            raise ConnectionError(self.error)

    def _submit(self, key: Any, operation: int, numbers: tuple[float, ...]) -> asyncio.Future[Decision | None]:
        return self._client.submit(self._prefix, self._prefix + stored_key(key), REQUEST.pack(operation, *numbers))

    def _result(
        self,
        limiter: _core.RateLimiter,
        key: Any,
        config: Any,
        cost: int,
        numbers: tuple[float, ...],
        decision: Decision | None,
    ) -> Result:
        if decision is None and (decision := self._without_server(numbers)) is None:
            return limiter._check_local(key, config, cost)
        result: Result = limiter._remote_result(config, cost, decision, False)
        return result

    def _without_server(self, numbers: tuple[float, ...]) -> Decision | None:
        """Count a request during an outage, and return its `_outage_decision`."""
        self.fallbacks += 1
        return self._outage_decision(numbers, spends=True)

    def _outage_decision(self, numbers: tuple[float, ...], spends: bool) -> Decision | None:
        """Return the decision during an outage, or None if the local buckets decide.

        "allow" simulates a full bucket. "deny" simulates one that has enough tokens after `_RETRY_AFTER_S`.
        """
        rate, burst, *_, cost = numbers
        if self._on_error == "local":
            return None
        now = time.time()
        if self._on_error == "allow":
            spent = cost if spends else 0.0
            return True, burst - spent, now, now, spent
        return False, min(cost, burst) - rate * _RETRY_AFTER_S, now, now, 0.0
