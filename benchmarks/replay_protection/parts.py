"""v1.2's `ReplayProtector` with the graft `replay_protection`, and without it."""

from __future__ import annotations

from datetime import UTC, datetime
from random import Random
from time import thread_time_ns
from types import SimpleNamespace
from typing import Any

from peercore.bench.harness import PEERCORE, Bench, Parts
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Side, interleave, own_code
from peercore.overlay.replay import replacement

NONCES = 30_000
WINDOW_S = 60  # as in v1.2's API server
START = 1_800_000_000.0
Message = tuple[float, str, str]  # the time of its arrival, its nonce and its timestamp


def receive(protector: Any, clock: SimpleNamespace, messages: list[Message]) -> float:
    """Return the CPU time for one message. Raises ResultsDiffer if one is refused."""
    start = thread_time_ns()
    for now, nonce, timestamp in messages:
        clock.time = now.__float__  # as cheap to call as the real clock
        if not protector.is_valid(nonce, timestamp)[0]:
            raise ResultsDiffer(f"the new nonce {nonce} was refused")
    return (thread_time_ns() - start) / len(messages)


class Server:
    """A protector in its steady state: for each nonce that it records, an old one expires."""

    def __init__(self, crypto: Any, protector: Any, calls: int) -> None:
        self.protector, self._crypto, self._calls = protector, crypto, calls
        self._random, self._count, self._receive = Random(1), 0, own_code(receive)
        for _, nonce, timestamp in self._next(NONCES):  # recording them one by one would take v1.2 half a minute
            protector._seen_nonces.add(nonce)
            protector._nonce_timestamps[nonce] = datetime.fromisoformat(timestamp).timestamp()

    def _next(self, count: int) -> list[Message]:
        messages = []
        for number in range(self._count, self._count + count):
            now = START + number * WINDOW_S / NONCES
            sent = datetime.fromtimestamp(now + self._random.uniform(-1, 1), UTC)  # senders' clocks differ
            messages.append((now, self._random.randbytes(16).hex(), sent.isoformat()))
        self._count += count
        return messages

    def sample(self) -> float:
        """Receive the next messages."""
        real, self._crypto.time = self._crypto.time, SimpleNamespace()
        try:
            return self._receive(self.protector, self._crypto.time, self._next(self._calls))
        finally:
            self._crypto.time = real


def is_valid_rows(bench: Bench) -> list[Row]:
    """Measure `is_valid`. Raises ResultsDiffer unless both sides remember the same nonces in the end."""
    crypto, theirs = bench.services.load("crypto"), bench.services.name
    plain = crypto.ReplayProtector
    if (cleanup := replacement(plain)) is None:
        raise ResultsDiffer("replay_protection leaves this ReplayProtector unchanged")
    kinds = {PEERCORE: type("Grafted", (plain,), {"_cleanup_old_nonces": cleanup}), theirs: plain}
    servers = {name: Server(crypto, kind(WINDOW_S), bench.scale.pick(300, 10)) for name, kind in kinds.items()}
    samples = interleave([Side(name, server.sample) for name, server in servers.items()], bench.rounds)
    if vars(servers[PEERCORE].protector) != vars(servers[theirs].protector):
        raise ResultsDiffer("the two protectors remember different nonces")
    return [compared(f"ReplayProtector.is_valid with {NONCES:,} remembered nonces", theirs, samples)]


BENCH = Bench
PARTS: Parts = {"is_valid": is_valid_rows}
