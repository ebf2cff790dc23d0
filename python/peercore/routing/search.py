"""One job's search for an agent, from the moment that it has to wait or that an agent has not taken it."""

from __future__ import annotations

import asyncio
import math
from functools import partial
from typing import TYPE_CHECKING

from peercore.base import clock
from peercore.outbox.errors import RetryLater
from peercore.pool import unsent
from peercore.pool.unsent import Unsent
from peercore.routing.delivery import Outcome, describe
from peercore.routing.errors import NoAgentAvailable
from peercore.routing.fleets import Send
from peercore.routing.http_service import HttpPeerService, refusal_delay
from peercore.routing.options import LEAST_BUSY

if TYPE_CHECKING:
    from peercore.routing.router import MessageRouter

_SUSPECT_S = 1.0
"""An agent that was not reached is the last choice for this long, plus twice the duration of the attempt. A silent host
is thus tried rarely."""
_MIN_BLOCK_S = 0.25
"""How long an agent is skipped if a breaker that the router cannot see has rejected a send."""
_MAX_SATURATIONS = 2
"""One agent without a free connection may be on a silent host. After two, the fleet is probably overloaded, and each
further agent would make the caller wait as long again."""
_REJECTIONS_PER_TURN = 32
"""An open breaker rejects a send without suspending, so the search lets the event loop run after so many."""


class Search:
    """The state of a job that its first choice has not settled. Most jobs need none.

    Parameters
    ----------
    max_agents
        The job gives up after so many agents that it could not reach.
    wait
        The seconds for which it may wait, from the first time that it is refused or finds all agents full.
    """

    def __init__(self, router: MessageRouter, capability: str, policy: int, max_agents: int, wait: float) -> None:
        self._router = router
        self._capability = capability
        self._policy = policy
        self._max_agents = max_agents
        self._wait = wait
        self._waiting_since: float | None = None
        self._place: int | None = None
        self._unreached: set[str] = set()
        self._refusers: set[str] = set()
        self._saturations = 0
        self._rejections = 0  # by open breakers
        self._last_failure: tuple[str, Outcome] | None = None

    async def next_send(self, choice: Send | bool | None) -> Send | None:
        """Return the next send, after waiting for room if necessary, or None to give up.

        `choice` is what `Fleets.choose` has just returned, or None to choose now.
        """
        router = self._router
        while True:
            if choice is None:
                if self._rejections and self._rejections % _REJECTIONS_PER_TURN == 0:
                    await asyncio.sleep(0)
                choice = self._choose()
            if not isinstance(choice, bool):
                return choice
            if not choice or (timeout := self._begin_waiting()) <= 0:
                return None
            self._place = self._place or router._balancer.next_number()
            refresh = partial(router._fleets.refresh, router)
            granted = await router._line.wait(self._capability, self._place, timeout, refresh)
            choice = granted and router._fleets.confirm(router, self._capability, granted)

    def record_failure(self, send: Send, outcome: Outcome, began_at: float) -> bool:
        """Record what a failed send has shown, and return whether the agent certainly did not take the job.

        Call this in the task that has sent, and before the send ends, which frees its slot.
        """
        agent, _, number = send
        router = self._router
        if reason := self._unsent_reason(agent, outcome):
            self._record_unsent(send, outcome, reason, began_at)
        elif self._policy == LEAST_BUSY:
            router._ejections.record(self._capability, agent, number, outcome)
        service = router.peer_service
        if isinstance(service, HttpPeerService) and (seconds := service._breaker_open_for(agent)):
            router._balancer.block(agent, clock.monotonic() + seconds)
        router._line.schedule()
        return reason is not None

    def _unsent_reason(self, agent: str, outcome: Outcome) -> Unsent | None:
        if isinstance(outcome, bool):
            return unsent.reported_reason(self._router.peer_service.send_message)
        if agent in self._router._agents:  # a handler may have done its work before a send of its own failed
            declined = isinstance(outcome, RetryLater) and not isinstance(outcome, NoAgentAvailable)
            return Unsent.REFUSED if declined else None
        return Unsent.REFUSED if isinstance(outcome, RetryLater) else unsent.reason_of(outcome)

    def _record_unsent(self, send: Send, outcome: Outcome, reason: Unsent, began_at: float) -> None:
        agent, _, number = send
        router = self._router
        now = clock.monotonic()
        self._place = self._place or number
        self._last_failure = agent, outcome
        if reason is Unsent.BREAKER_OPEN:
            self._rejections += 1
            router._balancer.block(agent, now + _MIN_BLOCK_S)
        elif reason is Unsent.REFUSED and self._waits_for(agent) and (delay := refusal_delay(outcome)) is not None:
            self._begin_waiting()
            self._refusers.add(agent)
            router._balancer.refuse(agent, number, now + delay)
        else:
            self._unreached.add(agent)
            self._saturations += reason is Unsent.SATURATED and isinstance(outcome, TimeoutError)  # after a wait
            router._balancer.suspect(agent, now + _SUSPECT_S + 2 * (now - began_at))

    def give_up(self, *, raises: bool) -> str:
        """Say why the search has ended without an agent: by raising `NoAgentAvailable`, or else by its text."""
        capability = self._capability
        waited = 0.0 if self._waiting_since is None else clock.monotonic() - self._waiting_since
        if self._waiting_since is not None and waited >= self._wait:
            text = f"no agent with the capability {capability!r} had room within {self._wait:g} s"
        elif self._last_failure is not None:
            text = f"no agent with the capability {capability!r} took the message"
        elif self._router._balancer.size(capability):
            text = f"every agent with the capability {capability!r} has an open circuit breaker or is unreachable"
        else:
            text = f"no agent has the capability {capability!r}"
        agent, outcome = self._last_failure or (None, False)
        cause = outcome if isinstance(outcome, Exception) else None
        if cause is not None:
            text += f"; the last one tried was {agent!r} ({describe(cause)})"
        if raises:
            raise NoAgentAvailable(text, waited=waited) from cause
        return text

    def _choose(self) -> Send | bool:
        router = self._router
        agents_left = self._max_agents - len(self._unreached)
        has_met_all_breakers = self._rejections > router._balancer.size(self._capability)
        if agents_left <= 0 or self._saturations >= _MAX_SATURATIONS or has_met_all_breakers:
            return False
        # Agents that are slow to refuse would otherwise keep a job going round after its time.
        tried = self._unreached if self._seconds_left() > 0 else self._unreached | self._refusers
        trusted = getattr(router.peer_service, "peers", ()) if agents_left == 1 else None
        return router._fleets.choose(router, self._capability, self._policy, clock.monotonic(), tried, trusted)

    def _waits_for(self, agent: str) -> bool:
        """Return whether a job waits in line while this agent is busy. All other agents always have room."""
        is_http = isinstance(self._router.peer_service, HttpPeerService) and agent not in self._router._agents
        return is_http and self._policy == LEAST_BUSY

    def _begin_waiting(self) -> float:
        """Start the time limit unless it runs, and return the seconds that are left."""
        if self._waiting_since is None:
            self._waiting_since = clock.monotonic()
        return self._seconds_left()

    def _seconds_left(self) -> float:
        return math.inf if self._waiting_since is None else self._waiting_since + self._wait - clock.monotonic()
