"""Runs token bucket operations on Redis, for `RedisStore`.

Many hosts update the same buckets, so a Lua script makes each update atomically, on the server's clock. To save round
trips, the requests of one event loop iteration share a call of the script. After a failure, requests return None at
once until a background probe succeeds. docs/internals/formats/limiter_stores.md has the stored format.
"""

from __future__ import annotations

import asyncio
import hashlib
import itertools
import re
import struct
import threading
import time
import weakref
from collections import defaultdict
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Any

from peercore.base.fork import reset_after_fork
from peercore.base.logs import get_logger
from peercore.base.marked_lock import MarkedLock
from peercore.base.redis_url import Address, is_about_password, reason_of
from peercore.base.url import with_escaped_options, without_credentials
from peercore.ratelimit.redis_pipeline import Connections, ErrorResponse, Pipeline, node_address, pack, split_address

logger = get_logger("services.rate_limiter")

TAKE, GIVE_BACK, DELETE, PEEK = range(4)
REQUEST = struct.Struct("<B6d")
"""Operation, refill rate, burst, window, window limit, slack, cost."""
DELETION = REQUEST.pack(DELETE, *[0] * 6)
_PROBE = REQUEST.pack(TAKE, 1, 1, 1, 1, 0, 0), DELETION
"""Requests that run all of the script's commands. A server that is read-only, full or denies one stays unavailable."""
_DECISION = struct.Struct("<?4d")
Decision = tuple[bool, float, float, float, float]
"""Whether the request was allowed, then the bucket's tokens, last update, window start and request count."""

# The arithmetic is that of token_bucket.hpp, step by step; a test compares the two on random traces.
SCRIPT = b"""#!lua
local time = redis.call('TIME')
local now = time[1] + time[2] / 1e6
local call, pack, unpack, min, max = redis.call, struct.pack, struct.unpack, math.min, math.max
local requests, decisions = ARGV[1], {}
for i = 1, #KEYS do
  local key = KEYS[i]
  local operation, rate, burst, window, limit, slack, cost = unpack('<Bdddddd', requests, i * 49 - 48)
  local tokens, updated, start, count, admitted = burst, now, now, 0, false
  local stored = operation ~= 2 and call('GET', key)
  if stored and #stored == 32 then
    tokens, updated, start, count = unpack('<dddd', stored)
    if now < updated then -- the server's clock was set back
      start, updated = start + (now - updated), now
    end
  end
  if operation == 0 or operation == 3 then
    if now > updated then
      tokens, updated = tokens + (now - updated) * rate, now
    end
    tokens = min(tokens, burst)
    if now - start > window then
      start, count = now, 0
    end
    admitted = tokens + slack * rate >= cost and count + cost <= limit
    if admitted and operation == 0 then
      tokens, count = tokens - cost, count + cost
    end
  else
    tokens = max(tokens, min(tokens + cost, burst))
    count = max(count - cost, 0)
  end
  local bucket = pack('<dddd', tokens, updated, start, count)
  local life = max(tokens < burst and updated - now + (burst - tokens) / rate or 0, start + window - now, 0)
  if operation == 2 then
    call('DEL', key)
  elseif operation == 1 then -- the expiry stays, because the tokens may have been taken with a longer window
    call('SET', key, bucket, 'XX', 'KEEPTTL')
  elseif operation == 0 and life > 1e9 then
    call('SET', key, bucket)
  elseif operation == 0 then
    call('SET', key, bucket, 'PX', string.format('%d', life * 1000 + 2))
  end
  decisions[i] = (admitted and '\\1' or '\\0') .. bucket
end
return table.concat(decisions)
"""
_DIGEST = hashlib.sha1(SCRIPT, usedforsecurity=False).hexdigest().encode()

_MAX_BATCH = 256
"""Buckets in one call of the script, which keeps the server from its other clients for a millisecond."""
_MAX_REDIRECTS = 8
_RIGHTS = "~peercore:rl1:* +eval +evalsha +time +get +set +del +scan"
_PROBE_INTERVAL_S = 0.5

_Item = tuple[bytes, bytes, "asyncio.Future[Decision | None]"]


class RedisClient:
    """What the limiters of one URL share. Thread-safe, on any event loop.

    A limiter is known by the prefix of its keys. That holds a hash tag, so in a cluster one node has all of a limiter's
    buckets, and one call of the script serves many. While a limiter has an outage its requests fail at once, and a
    thread probes the server.
    """

    def __init__(self, url: str, timeout: float) -> None:
        self.connections = Connections(url, timeout)
        self.shown_url = without_credentials(with_escaped_options(url))
        self.homes: dict[bytes, Address] = {}
        self._start_afresh()
        reset_after_fork(self, RedisClient._start_afresh)

    def _start_afresh(self) -> None:
        self.connections.start_afresh()
        self.outages: dict[bytes, str] = {}
        """The reason for each current outage, by key prefix."""
        self._lock = MarkedLock()
        self._probing = False
        self._local = threading.local()

    def submit(self, prefix: bytes, key: bytes, request: bytes) -> asyncio.Future[Decision | None]:
        """Send a request with the others of this loop iteration. The result is None in an outage."""
        sender = self._sender()
        future = sender.loop.create_future()
        if prefix in self.outages:
            future.set_result(None)
        else:
            sender.batches[prefix].append((key, request, future))
            sender.flush_soon()
        return future

    async def scan(self, prefix: bytes) -> AsyncIterator[list[bytes]]:
        """Yield a limiter's keys in pages; some may repeat. Raises ConnectionError."""
        if await self.submit(prefix, prefix, DELETION) is None:  # a no-op that finds the limiter's cluster node
            raise ConnectionError(self.outages.get(prefix))
        sender = self._sender()
        home = self.home(prefix)
        try:
            nodes = [home]
            if self.connections.nodes:  # a slot that is moving has keys on its next node too
                table = (await sender.call(home, b"CLUSTER", b"NODES")).decode()
                targets = re.findall(r"->-(\w+)]", table)
                nodes += [node_address(line, home) for line in table.splitlines() if line.split()[0] in targets]
            for node in nodes:
                cursor = None
                while cursor != b"0":
                    cursor, keys = await sender.call(
                        node, b"SCAN", cursor or b"0", b"MATCH", prefix + b"*", b"COUNT", b"1000"
                    )
                    yield keys
        except Exception as error:
            raise ConnectionError(reason_of(error)) from None

    def home(self, prefix: bytes) -> Address:
        """Return the node that is thought to have a limiter's buckets."""
        return self.homes.get(prefix, self.connections.first)

    def report(self, prefix: bytes, error: Exception) -> None:
        """Record an outage for a limiter, start the probe thread, and log the cause if it is new."""
        reason = reason_of(error)
        refused = is_about_password(error)
        if refused:
            reason = f"authentication failed, check the user and password in the URL ({reason})"
        elif re.search("unknown command .EVAL|Error compiling script", reason):
            reason = f"it must be Redis 7 or Valkey with scripts, and a sentinel needs redis+sentinel:// ({reason})"
        elif re.search("NOPERM|no permissions|user executing the script", reason):
            reason = f"a permission is missing; a user needs at least {_RIGHTS} ({reason})"
        with self._lock:
            is_news = not self.outages or (refused and reason not in self.outages.values())
            self.outages[prefix] = reason
            if not self._probing:
                with suppress(RuntimeError):  # the interpreter is ending
                    arguments = (weakref.ref(self),)
                    threading.Thread(target=_probe, args=arguments, name="peercore-redis-probe", daemon=True).start()
                    self._probing = True
        if is_news:
            if refused:
                log = logger.error
                state = "refused the login"
            else:
                log = logger.warning
                state = "is unavailable"
            log("Rate limiter store %s %s, on_store_error applies: %s", self.shown_url, state, reason)

    async def probe(self, attempt: int) -> bool:
        """Try every limiter that has an outage, each time through another node. Return whether any outage is left."""
        sender = self._sender()
        nodes = [self.connections.first, *self.connections.nodes]
        probes = {prefix: sender.loop.create_future() for prefix in list(self.outages)}
        for prefix, future in probes.items():
            sender.send(prefix, [(prefix, request, future) for request in _PROBE], nodes[attempt % len(nodes)])
        for prefix, future in probes.items():
            if await future is not None:
                del self.outages[prefix]
        with self._lock:
            left = self._probing = bool(self.outages)
        if not left:
            logger.info("Rate limiter store %s is back", self.shown_url)
        return left

    def _sender(self) -> _Sender:
        loop = asyncio.get_running_loop()
        sender: _Sender | None = getattr(self._local, "sender", None)
        if sender is None or sender.loop is not loop:
            sender = self._local.sender = _Sender(self, loop)
        return sender


def _probe(weak: weakref.ref[RedisClient]) -> None:
    """Probe the server until all outages are over, or the client is garbage collected."""
    for attempt in itertools.count():
        time.sleep(_PROBE_INTERVAL_S)
        client = weak()
        with suppress(OSError):  # no file descriptors for a loop
            if client is None or not _probe_once(client, attempt):
                return
        del client


def _probe_once(client: RedisClient, attempt: int) -> bool:
    if (loop := asyncio._get_running_loop()) is None:
        return asyncio.run(client.probe(attempt))
    # Under gevent this thread is a greenlet, and a second loop cannot run beside the application's.
    probing = asyncio.run_coroutine_threadsafe(client.probe(attempt), loop)
    while not probing.done() and loop.is_running():
        time.sleep(_PROBE_INTERVAL_S / 10)
    return probing.cancel() or probing.result()


_clients: weakref.WeakValueDictionary[tuple[str, float], RedisClient] = weakref.WeakValueDictionary()


def client_for(url: str, timeout: float) -> RedisClient:
    """Return the process's client of a URL. Raises ValueError for a bad one."""
    return _clients.get((url, timeout)) or _clients.setdefault((url, timeout), RedisClient(url, timeout))


class _Sender:
    """A client's requests on one event loop: gathers those of an iteration, and follows a cluster's redirects."""

    def __init__(self, client: RedisClient, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self._client = client
        self.batches: defaultdict[bytes, list[_Item]] = defaultdict(list)
        self._pipelines: dict[Address, Pipeline] = {}
        self._flush_due = False

    async def call(self, address: Address, *command: bytes, retried: bool = False) -> Any:
        future = self.loop.create_future()
        self._pipeline(address).add(pack(*command), lambda response: _resolve(future, response))
        if isinstance(response := await future, Exception):
            if retried or not self._client.connections.should_retry(response):
                raise response
            return await self.call(address, *command, retried=True)
        return response

    def send(
        self,
        prefix: bytes,
        items: list[_Item],
        address: Address,
        redirects: int = 0,
        *,
        asking: bool = False,
        load: bool = False,
        retried: bool = False,
    ) -> None:
        """Call the script for `items`, and resolve their futures.

        `asking` follows an ASK redirect. `load` sends the script's source instead of its digest. `retried` marks the
        second attempt after an error.
        """

        def on_response(response: Any) -> None:
            if type(response) is bytes and len(response) == len(items) * _DECISION.size:
                if not asking:
                    self._client.homes[prefix] = address
                for (_, _, future), decision in zip(items, _DECISION.iter_unpack(response), strict=True):
                    if not future.done():
                        future.set_result(decision)
                return
            # These errors mean that the script did not run, so sending it again cannot take a token twice.
            text = str(response) if isinstance(response, ErrorResponse) and redirects < _MAX_REDIRECTS else ""
            if text.startswith("NOSCRIPT"):
                self.send(prefix, items, address, redirects + 1, asking=asking, load=True, retried=retried)
            elif redirect := re.fullmatch(r"(MOVED|ASK) \d+ (\S*:\d{1,5})", text):
                target = split_address(redirect[2], address)
                self.send(prefix, items, target, redirects + 1, asking=redirect[1] == "ASK", retried=retried)
            elif text.startswith("TRYAGAIN"):  # the slot is moving, and these keys are not on one node
                for item in items:
                    self.send(prefix, [item], self._client.home(prefix), redirects + 1, retried=retried)
            elif not retried and self._client.connections.should_retry(response):
                self._client.connections.retire(address)
                # The server may have run the script. A token that is taken twice admits nobody, but one that is given
                # back twice would.
                for _, request, future in items:
                    if request[0] == GIVE_BACK:
                        _resolve(future, None)
                if again := [item for item in items if item[1][0] != GIVE_BACK]:
                    self.send(prefix, again, address, redirects, asking=asking, load=load, retried=True)
            else:
                error = (
                    response
                    if isinstance(response, Exception)
                    else ValueError("unexpected response to the rate limit script")
                )
                self._client.connections.retire(address)
                self._client.report(prefix, error)
                for _, _, future in items:
                    _resolve(future, None)

        pipeline = self._pipeline(address)
        if asking:
            pipeline.add(pack(b"ASKING"), lambda _: None)
        keys, requests, _ = zip(*items, strict=True)
        script = (b"EVAL", SCRIPT) if load else (b"EVALSHA", _DIGEST)
        pipeline.add(pack(*script, b"%d" % len(keys), *keys, b"".join(requests)), on_response)

    def _pipeline(self, address: Address) -> Pipeline:
        self.flush_soon()
        if address not in self._pipelines:
            self._pipelines[address] = Pipeline(self._client.connections, address, self.loop)
        return self._pipelines[address]

    def flush_soon(self) -> None:
        if not self._flush_due:
            self._flush_due = True
            self.loop.call_soon(self._flush)

    def _flush(self) -> None:
        batches, self.batches = self.batches, defaultdict(list)
        for prefix, items in batches.items():
            for start in range(0, len(items), _MAX_BATCH):
                self.send(prefix, items[start : start + _MAX_BATCH], self._client.home(prefix))
        self._flush_due = False
        for pipeline in list(self._pipelines.values()):
            pipeline.flush()


def _resolve(future: asyncio.Future[Any], result: Any) -> None:
    if not future.done():
        future.set_result(result)
