"""Load balancing and failover among the providers of a capability.

A call that may have run must not be retried, so a call that is sent to a dead node is lost. If there is a choice, the
balancer therefore probes a node before it sends the call. It fails over only after `Refused`. `P2PNode` and
`MeshAgents` use it for calls by capability.
"""

from __future__ import annotations

import itertools
from collections.abc import Awaitable, Callable, Collection

from peercore.agents.outliers import Outliers, Provider
from peercore.agents.rpc import Refused, RpcError
from peercore.base import clock, randomness

_PROBE_S = 1.0
_SUSPECT_S = 15.0
"""How long a node that missed a probe stays the last choice, unless `trust` is called for it earlier."""
_MAX_CAPABILITIES = 10_000


class Balancer:
    """Picks the best provider for each call, and uses round robin among equally good ones.

    `responds(node_id, timeout)` probes a node. `loads` holds the number of running calls to each node that has any,
    and is shared with `Client`. `name_of` names a node in the log.
    """

    def __init__(
        self,
        responds: Callable[[str, float], Awaitable[bool]],
        loads: dict[str, int] | None = None,
        name_of: Callable[[str], str] = str,
    ) -> None:
        self.outliers = Outliers(name_of)
        self._responds = responds
        self._call_numbers = itertools.count()
        self._turns: dict[str, int] = {}  # the round-robin counter of each capability
        self._suspects: dict[str, float] = {}  # node id -> the time until which it is the last choice
        self._loads = {} if loads is None else loads

    def trust(self, node_id: str) -> None:
        """Stop treating a node as the last choice."""
        self._suspects.pop(node_id, None)

    def add_load(self, node_id: str, calls: int) -> None:
        """Adjust a node's number of running calls. `calls` is negative for calls that have ended."""
        if load := self._loads.pop(node_id, 0) + calls:
            self._loads[node_id] = load

    async def call[Result](
        self,
        capability: str,
        providers: list[Provider],
        call: Callable[[str, str], Awaitable[Result]],
        rank: Callable[[str], tuple[bool, ...]] | None = None,
        weight: Callable[[str], float] = lambda node_id: 0.0,
        find_others: Callable[[Collection[Provider]], Awaitable[list[Provider]]] | None = None,
        operation: str = "",
    ) -> Result:
        """Return the outcome of ``call(node_id, name)`` for the first provider that does not refuse it.

        With `rank`, the nodes of the lowest rank go first, and of those the ones with the least load. Among those,
        the greatest `weight` decides. Ejected providers come after all those, and silent nodes last.

        After a refusal, `find_others` gets the providers that have refused, and returns those that are left to try.
        `operation` is from `outliers.operation_of`, and is empty when a session is opened.
        """
        now = clock.monotonic()
        turn = self._next_turn(capability)
        self._suspects = {node_id: until for node_id, until in self._suspects.items() if until > now}
        remaining = list(providers)
        unresponsive = set(self._suspects)
        refusals: dict[Provider, Refused] = {}
        has_choice = len(providers) > 1

        while remaining:
            # Providers that have refused are included, or one refusal could end the ejections of all the others.
            ejected = self.outliers.ejected(capability, operation, [*remaining, *refusals]) if has_choice else []
            ranks = {
                node_id: (rank(node_id), self._loads.get(node_id, 0), -weight(node_id)) if rank else ()
                for node_id, _ in remaining
            }
            # The lowest key wins, and False sorts before True.
            keys = [(each[0] in unresponsive, each in ejected, ranks[each[0]]) for each in remaining]
            lowest = min(keys)
            best = [provider for provider, key in zip(remaining, keys, strict=True) if key == lowest]
            provider = best[turn % len(best)]
            node_id, name = provider

            needs_probe = has_choice and node_id not in unresponsive
            if needs_probe and not await self._probe(node_id):
                self._suspects[node_id] = clock.monotonic() + _SUSPECT_S
                unresponsive.add(node_id)
                continue

            number = next(self._call_numbers)
            try:
                result = await call(node_id, name)
            except Refused as refusal:
                refusals[provider] = refusal
            except RpcError as error:
                if has_choice:
                    self.outliers.on_error(capability, operation, provider, number, error)
                raise
            else:
                self.outliers.on_success(capability, operation, provider, number)
                return result

            remaining.remove(provider)
            if find_others:
                remaining = await find_others(refusals)
                has_choice = True

        first = next(iter(refusals.values()))
        raise Refused(first.code, f"no agent with the capability {capability!r} accepted the call: {first}")

    async def _probe(self, node_id: str) -> bool:
        self.add_load(node_id, 1)  # or calls that begin together would all choose the same node
        try:
            return await self._responds(node_id, _PROBE_S)
        finally:
            self.add_load(node_id, -1)

    def _next_turn(self, capability: str) -> int:
        if len(self._turns) > _MAX_CAPABILITIES:
            self._turns.clear()
        # The counter starts at random. Otherwise all short-lived callers would choose the same provider.
        turn = self._turns[capability] = self._turns.get(capability, randomness.source.getrandbits(30)) + 1
        return turn
