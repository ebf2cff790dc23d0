"""Which provider of a capability gets a call."""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable
from time import monotonic
from typing import Any

from peercore.agents.rpc import Refused

_PROBE_S = 1.0
_SUSPECT_S = 15.0
"""A node that did not respond within `_PROBE_S` is the last choice for so long, or until it links again."""
_MAX_CAPABILITIES = 10_000


class Balancer:
    """Round robin, with failover while the call cannot have run.

    `responds(node_id, timeout)` is asked first, since a call that was sent to a dead node may not be sent again.
    """

    def __init__(self, responds: Callable[[str, float], Awaitable[bool]]) -> None:
        self._responds = responds
        self._turns: dict[str, int] = {}
        self._suspects: dict[str, float] = {}  # until when

    def on_link(self, node_id: str, up: bool) -> None:
        """For `Node.on_link`."""
        if up:
            self._suspects.pop(node_id, None)

    async def call(
        self, capability: str, providers: list[tuple[str, str]], call: Callable[[str, str], Awaitable[Any]]
    ) -> Any:
        """Return the outcome of ``call(node_id, name)`` for the first provider that does not refuse it."""
        now = monotonic()
        self._suspects = {node_id: until for node_id, until in self._suspects.items() if until > now}
        first = [provider for provider in providers if provider[0] not in self._suspects]
        last = [provider for provider in providers if provider[0] in self._suspects]
        turn = self._next_turn(capability) % (len(first) or 1)
        refusals: list[Refused] = []
        for choices in (first[turn:] + first[:turn], last):
            for node_id, name in choices:
                if choices is not last and len(providers) > 1 and not await self._responds(node_id, _PROBE_S):
                    self._suspects[node_id] = monotonic() + _SUSPECT_S
                    last.append((node_id, name))
                    continue
                try:
                    return await call(node_id, name)
                except Refused as refusal:
                    refusals.append(refusal)
        raise Refused(refusals[0].code, f"no agent with the capability {capability!r} took the call: {refusals[0]}")

    def _next_turn(self, capability: str) -> int:
        if len(self._turns) > _MAX_CAPABILITIES:
            self._turns.clear()
        # From a random start, or all short-lived callers would choose the same.
        turn = self._turns[capability] = self._turns.get(capability, random.getrandbits(30)) + 1
        return turn
