"""One job's search for an agent, from the moment that it has to wait or that an agent has not taken it."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import NamedTuple

from peercore.base import clock
from peercore.base.failures import unsent
from peercore.base.failures.unsent import Unsent
from peercore.outbox.errors import RetryLater
from peercore.routing.call_counts import CallCounts
from peercore.routing.delivery import Outcome, Send, describe
from peercore.routing.errors import NoAgentAvailable
from peercore.routing.fleets import Fleets, Router
from peercore.routing.http_service import HttpPeerService, refusal_delay
from peercore.routing.line import Line
from peercore.routing.options import LEAST_BUSY

_SUSPECT_S = 1.0
"""An agent that was not reached is the last choice for this long, plus twice the duration of the attempt. A silent host
is thus tried rarely."""
_MIN_BLOCK_S = 0.25
"""How long an agent is skipped after its breaker has rejected a send, unless the breaker says how long."""
_MAX_SATURATIONS = 2
"""One agent without a free connection may be on a silent host. After two, the fleet is probably overloaded, and each
further agent would make the caller wait as long again."""
_REJECTIONS_PER_TURN = 32
"""An open breaker rejects a send without suspending, so the search lets the event loop run after so many."""


class Rule(NamedTuple):
    """How a job finds its agent."""

    policy: int
    max_agents: int
    """The job gives up after so many agents that it could not reach."""
    wait: float
    """The seconds for which it may wait, from the first time that it is refused or finds all agents full."""
    key: str | None = None
    """Jobs with the same key prefer the same agents. It needs the policy `LEAST_BUSY`, for its limits and its line."""


class Search:
    """The state of a job that its first choice has not settled. Most jobs need none.

    The job's waits are added to `counts`, which an anycast does not have.
    """

    def __init__(
        self, router: Router, fleets: Fleets, line: Line, capability: str, rule: Rule, counts: CallCounts | None
    ) -> None:
        self._router = router
        self._fleets = fleets
        self._balancer = fleets.balancer
        self._line = line
        self._http = router.peer_service if isinstance(router.peer_service, HttpPeerService) else None
        self._pool_stops = self._http and self._http._pool._stops
        self._capability = capability
        self._policy, self._max_agents, self._wait, self._key = rule
        self._counts = counts or CallCounts()
        self._waiting_since: float | None = None
        self._has_waited = False
        self._place: int | None = None
        self._unreached: set[str] = set()
        self._was_refused_late = False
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
            granted = await self._wait_in_line(timeout)
            choice = granted and self._fleets.confirm(router, self._capability, granted)
            if choice and self._was_pool_stopped():
                self._balancer.end_send(choice[0], False)
                return None

    async def _wait_in_line(self, timeout: float) -> tuple[str, int, int] | None:
        self._place = self._place or self._balancer.next_number()
        refresh = partial(self._fleets.refresh, self._router)
        counts = self._counts
        counts.waiting += 1
        counts.waited += not self._has_waited
        self._has_waited = True
        began_at = clock.monotonic()
        try:
            return await self._line.wait(self._capability, self._place, self._key, timeout, refresh)
        finally:
            counts.waiting -= 1
            counts.waited_s += clock.monotonic() - began_at

    def record_failure(self, send: Send, outcome: Outcome, began_at: float) -> bool:
        """Record what a failed send has shown, and return whether the agent certainly did not take the job.

        Call this in the task that has sent, and before the send ends, which frees its slot.
        """
        agent = send[0]
        router = self._router
        is_bad_message = type(outcome) in (TypeError, ValueError) and agent not in router._agents  # it is not JSON
        if reason := self._unsent_reason(agent, outcome):
            self._record_unsent(send, outcome, reason, began_at)
        elif self._policy == LEAST_BUSY and not is_bad_message:
            self._fleets.ejections.record(self._capability, send, outcome)
        if self._http and (seconds := self._http._breaker_open_for(agent)):
            self._balancer.block(agent, clock.monotonic() + seconds)
        self._line.schedule()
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
        now = clock.monotonic()
        self._place = self._place or number
        self._last_failure = agent, outcome
        if (delay := self._busy_for(agent, outcome, reason)) is not None:
            self._was_refused_late = self._begin_waiting() <= 0
            self._balancer.refuse(agent, number, now + delay)
        elif reason is Unsent.BREAKER_OPEN:
            self._rejections += 1
            self._balancer.block(agent, now + _MIN_BLOCK_S)
        else:
            self._unreached.add(agent)
            self._saturations += reason is Unsent.SATURATED and isinstance(outcome, TimeoutError)  # after a wait
            self._balancer.suspect(agent, now + _SUSPECT_S + 2 * (now - began_at))

    def give_up(self, *, raises: bool) -> str:
        """Say why the search has ended without an agent: by raising `NoAgentAvailable`, or else by its text."""
        capability = self._capability
        waited = 0.0 if self._waiting_since is None else clock.monotonic() - self._waiting_since
        if self._was_pool_stopped():
            text = f"the pool was stopped before an agent with the capability {capability!r} took the message"
        elif self._waiting_since is not None and waited >= self._wait:
            text = f"no agent with the capability {capability!r} had room within {self._wait:g} s"
        elif self._last_failure is not None:
            text = f"no agent with the capability {capability!r} took the message"
        elif self._balancer.size(capability):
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
        if (
            agents_left <= 0
            or self._saturations >= _MAX_SATURATIONS
            or self._rejections > self._balancer.size(self._capability)  # the first blocks have expired meanwhile
            or self._was_refused_late
            or self._was_pool_stopped()
        ):
            return False
        trusted = getattr(router.peer_service, "peers", ()) if agents_left == 1 else None
        now = clock.monotonic()
        return self._fleets.choose(router, self._capability, self._policy, now, self._key, self._unreached, trusted)

    def _busy_for(self, agent: str, outcome: Outcome, reason: Unsent) -> float | None:
        """Return the seconds for which an agent that has not taken the job is busy, or None if no job waits for it."""
        if self._http is None or agent in self._router._agents or self._policy != LEAST_BUSY:
            return None
        if reason is Unsent.BREAKER_OPEN and not self._http._breaker_open_for(agent):  # it admits only a few probes
            return _MIN_BLOCK_S
        return refusal_delay(outcome) if reason is Unsent.REFUSED else None

    def _was_pool_stopped(self) -> bool:
        """A stopped pool starts again at its next request, which would begin a job in a process that is ending."""
        return self._http is not None and self._http._pool._stops != self._pool_stops

    def _begin_waiting(self) -> float:
        """Start the time limit unless it runs, and return the seconds that are left."""
        if self._waiting_since is None:
            self._waiting_since = clock.monotonic()
        return self._waiting_since + self._wait - clock.monotonic()
