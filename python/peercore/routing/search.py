"""One job's search for an agent: the loop of its attempts, its waits, and what each failure means."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple, NoReturn, Protocol

from peercore import _core
from peercore._core import Send
from peercore.base import clock
from peercore.base.failures import unsent
from peercore.base.failures.unsent import Unsent
from peercore.outbox.errors import RetryLater
from peercore.routing.call_counts import CallCounts
from peercore.routing.delivery import describe
from peercore.routing.errors import NoAgentAvailable
from peercore.routing.fleets import Fleets, ListingRouter
from peercore.routing.http_service import Failure, HttpPeerService, count_stops
from peercore.routing.line import Line, Waiter, WaitingRouter
from peercore.routing.options import DEFAULT_PRIORITY, LEAST_BUSY

type Choice = Send | bool
"""The balancer's answer: a send, or else whether an agent will get room."""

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
_MAX_WASTED_OFFERS = 3
"""A job that is throttled so often in a slot that has just become free is over a quota. It then waits out its
``Retry-After``, or each success of another caller would cost the agents a further request."""


class SearchingRouter(ListingRouter, WaitingRouter, Protocol):
    """What a search and its attempts need of a `MessageRouter`."""

    _balancer: _core.Balancer
    _fleets: Fleets
    _line: Line

    def _way_to(self, agent: str, endpoint: Any) -> tuple[Any, str, dict[str, str]]: ...
    def _end_succeeded(self, send: Send) -> None: ...


class Rule(NamedTuple):
    """How a job finds its agent."""

    policy: int
    max_agents: int
    """The job gives up after so many agents that it could not reach."""
    wait: float = 0.0
    """The seconds for which it may wait, from the first time that it is refused or finds no agent with room."""
    key: str | None = None
    """Jobs with the same key prefer the same agents. It needs the policy `LEAST_BUSY`, for its limits and its line."""
    priority: int = DEFAULT_PRIORITY
    outlasts_outage: bool = False
    """It also waits while no agent is registered or reachable."""
    fails_over_after: type[Exception] | tuple[()] = Exception
    """Any other error ends the job, even if its agent certainly did not take it."""


async def first_choice(router: SearchingRouter, capability: str, rule: Rule) -> Choice:
    """Choose the agent for a job's first attempt. The native `call` and anycast do this themselves."""
    balancer = router._balancer
    if balancer.has_pending_offer:  # or a caller's next job would reach the agent before the job that has waited
        await asyncio.sleep(0)
    router._fleets.update(router, capability)
    return balancer.choose(capability, rule.policy, clock.monotonic(), rule.key, rule.outlasts_outage, None, None)


class Search:
    """Sends a job to one agent after the other, until one may have taken it.

    The job's waits are added to `counts`, which an anycast does not have.

    Attributes
    ----------
    failed_at
        The agent whose error has ended the search, if one has.
    """

    def __init__(self, router: SearchingRouter, capability: str, rule: Rule, counts: CallCounts | None = None) -> None:
        self.failed_at: str | None = None
        self._router = router
        self._balancer = router._balancer
        self._service = router._peer_service
        self._pool_stops: int | None = count_stops(self._service)
        self._capability = capability
        self._rule = rule
        self._counts = counts
        self._number = 0  # that of its first send or wait, which gives it its place among the waiting jobs
        self._waiting_since: float | None = None
        self._has_waited = False
        self._was_refused_late = False
        self._unreached: set[str] = set()
        self._throttlers: dict[str, tuple[object, float]] = {}  # each one's endpoint, and when its 429 ends
        self._wasted_offers = 0
        self._saturations = 0
        self._rejections = 0  # by open breakers
        self._last_unsent: tuple[str, Exception] | None = None

    async def run[Reply](
        self, attempt: Callable[[Send], Awaitable[Reply]], choice: Choice, error: BaseException | None = None
    ) -> Reply:
        """Return the result of the first `attempt` that succeeds, which has to end its send.

        `choice` is the job's first. With an `error`, that send has failed already. Raises the error of a send that
        its agent may have taken, or `NoAgentAvailable`.
        """
        try:
            if error is not None and isinstance(choice, Send):
                if not self._end_failed(choice, error):
                    raise error
                choice = await self._choose()
            while True:
                while not isinstance(choice, Send):
                    if not self._should_wait(choice):
                        self._give_up()
                    choice = await self._wait() or await self._choose()
                try:
                    return await attempt(choice)
                except BaseException as failure:
                    if not self._end_failed(choice, failure):
                        raise
                choice = await self._choose()
        finally:  # an error's traceback refers to this frame, so keeping the error would make a cycle
            self._last_unsent = error = None

    # -- choosing and waiting

    async def _choose(self) -> Choice:
        """Choose an agent that the job has not tried."""
        if self._rejections and self._rejections % _REJECTIONS_PER_TURN == 0:
            await asyncio.sleep(0)
        router, balancer, rule = self._router, self._balancer, self._rule
        router._fleets.update(router, self._capability)
        now = clock.monotonic()
        self._throttlers = {
            agent: (endpoint, until)
            for agent, (endpoint, until) in self._throttlers.items()
            if now < until and endpoint == balancer.endpoints.get(agent)
        }
        agents_left = rule.max_agents - len(self._unreached)
        if (
            agents_left <= 0
            or len(self._throttlers) >= _core.MAX_THROTTLERS
            or self._saturations >= _MAX_SATURATIONS
            or self._rejections > balancer.size(self._capability)  # the first blocks have expired meanwhile
            or self._was_refused_late
            or self._was_pool_stopped()
        ):
            return False
        tried = [*self._unreached, *self._throttlers]
        trusted = getattr(self._service, "peers", ()) if agents_left == 1 else None
        return balancer.choose(self._capability, rule.policy, now, rule.key, rule.outlasts_outage, tried, trusted)

    def _should_wait(self, will_get_room: bool) -> bool:
        is_throttled = self._throttlers and self._balancer.has_prospect(self._capability)
        has_hope = will_get_room or is_throttled or self._rule.outlasts_outage
        return has_hope and not self._was_pool_stopped() and self._time_left() > 0

    async def _wait(self) -> Send | None:
        """Wait for a send. Return None if the job has to choose again."""
        rule = self._rule
        self._number = self._number or self._balancer.next_number()
        takes_offers = self._wasted_offers < _MAX_WASTED_OFFERS
        waiter = Waiter(rule.priority, self._number, rule.key, rule.outlasts_outage, [*self._throttlers], takes_offers)
        began_at = clock.monotonic()
        retry_at = min((until for _, until in self._throttlers.values()), default=math.inf)
        timeout = min(self._time_left(), retry_at - began_at)
        counts = self._counts or CallCounts()
        counts.waiting += 1
        counts.waited += not self._has_waited
        self._has_waited = True
        try:
            send = await self._router._line.wait(self._router, self._capability, waiter, timeout)
        finally:
            counts.waiting -= 1
            counts.waited_s += clock.monotonic() - began_at
        if rule.outlasts_outage:  # any agent may be back
            self._unreached.clear()
            self._saturations = self._rejections = 0
        if send is None:
            self._wasted_offers = 0
            return None
        return self._unless_outdated(send)

    def _unless_outdated(self, send: Send) -> Send | None:
        """The balancer has granted the send by its latest listing, and the agent may have left since."""
        fleets = self._router._fleets
        is_usable = False
        try:
            fleets.update(self._router, self._capability)
            is_usable = fleets.is_listed(send) and not self._was_pool_stopped()
        finally:
            if not is_usable:
                send.end()
        return send if is_usable else None

    def _time_left(self) -> float:
        """Return the seconds for which the job may still wait. The first call starts its time limit."""
        if self._waiting_since is None:
            self._waiting_since = clock.monotonic()
        return self._waiting_since + self._rule.wait - clock.monotonic()

    def _was_pool_stopped(self) -> bool:
        """A stopped pool starts again at its next request, which would begin a job in a process that is ending."""
        return count_stops(self._service) != self._pool_stops

    def _give_up(self) -> NoReturn:
        capability, wait = self._capability, self._rule.wait
        waited = 0.0 if self._waiting_since is None else clock.monotonic() - self._waiting_since
        if self._was_pool_stopped():
            text = f"the pool was stopped before an agent with the capability {capability!r} took the message"
        elif self._waiting_since is not None and waited >= wait:
            has_outage = self._rule.outlasts_outage and not self._balancer.has_prospect(capability)
            lacked = "was registered and reachable" if has_outage else "had room"
            text = f"no agent with the capability {capability!r} {lacked} within {wait:g} s"
        elif self._last_unsent is not None:
            text = f"no agent with the capability {capability!r} took the message"
        elif self._balancer.size(capability):
            text = f"every agent with the capability {capability!r} has an open circuit breaker or is unreachable"
        else:
            text = f"no agent has the capability {capability!r}"
        agent, cause = self._last_unsent or (None, None)
        if cause is not None:
            text += f"; the last one tried was {agent!r} ({describe(cause)})"
        raise NoAgentAvailable(text, waited=waited) from cause

    # -- failures

    def _end_failed(self, send: Send, error: BaseException) -> bool:
        """Record what a failed send has shown, end it, and return whether the job may go to another agent."""
        may_go_on = False
        try:
            if isinstance(error, Exception):
                may_go_on = self._record_failure(send, error) and isinstance(error, self._rule.fails_over_after)
            elif isinstance(error, asyncio.CancelledError) and self._may_eject(send):
                self._router._fleets.ejections.record_cancellation(send)
        finally:
            send.end()  # last, because a waiting call may get the slot at once
            self._router._line.schedule()
        self.failed_at = None if may_go_on else send.agent
        return may_go_on

    def _record_failure(self, send: Send, error: Exception) -> bool:
        """Return whether the agent certainly did not take the job."""
        is_local = send.agent in self._router._agents
        reason = _declined(error) if is_local else _unsent_reason(error)
        failure = Failure()
        if isinstance(self._service, HttpPeerService) and not is_local:
            failure = self._service._judge(send.agent, error, reason)
        if self._rule.policy != LEAST_BUSY:  # the other policies wait for no busy agent
            failure = Failure(blocked_s=failure.blocked_s or failure.paused_s, was_stopped=failure.was_stopped)
        if failure.was_stopped:
            self._pool_stops = None
        is_bad_message = type(error) in (TypeError, ValueError) and not is_local  # it is not JSON
        if reason is not None:
            self._remember(send, error, reason, failure)
        elif self._may_eject(send) and not is_bad_message:
            self._router._fleets.ejections.record_error(send, error)
        if self._router._fleets.is_listed(send):  # a successor is not to blame
            self._tell_balancer(send, reason, failure)
        return reason is not None

    def _may_eject(self, send: Send) -> bool:
        return self._rule.policy == LEAST_BUSY and self._router._fleets.is_listed(send)

    def _remember(self, send: Send, error: Exception, reason: Unsent, failure: Failure) -> None:
        """Record what an agent that has not taken the job means for this job."""
        self._number = self._number or send.number
        self._last_unsent = send.agent, error
        if failure.throttled_s:
            self._remember_throttler(send, failure.throttled_s)
        if failure.throttled_s or failure.busy_s:
            self._was_refused_late = self._time_left() <= 0
        elif reason is Unsent.BREAKER_OPEN:
            self._rejections += 1
        else:
            self._unreached.add(send.agent)
            self._saturations += reason is Unsent.SATURATED and isinstance(error, TimeoutError)  # after a wait

    def _remember_throttler(self, send: Send, seconds: float) -> None:
        was_offered = self._throttlers.pop(send.agent, None) is not None
        self._wasted_offers += was_offered
        # A slot that became free during this send could not be offered to the job, so it takes that offer now.
        if self._wasted_offers < _MAX_WASTED_OFFERS and self._balancer.has_succeeded_since(send.agent, send.number):
            self._wasted_offers += not was_offered
        else:
            self._throttlers[send.agent] = send.endpoint, clock.monotonic() + seconds

    def _tell_balancer(self, send: Send, reason: Unsent | None, failure: Failure) -> None:
        """Record what a failure means for all jobs."""
        balancer, now = self._balancer, clock.monotonic()
        if failure.paused_s:
            balancer.pause(send.agent, now + failure.paused_s)
        elif failure.busy_s:
            balancer.refuse(send.agent, send.number, now + failure.busy_s)
        elif reason is Unsent.BREAKER_OPEN:
            balancer.block(send.agent, now + _MIN_BLOCK_S)
        elif reason is not None and not failure.throttled_s:
            balancer.suspect(send.agent, now + _SUSPECT_S + 2 * (now - send.began_at))
        if failure.blocked_s:
            balancer.block(send.agent, now + failure.blocked_s)


def _unsent_reason(error: Exception) -> Unsent | None:
    return Unsent.REFUSED if isinstance(error, RetryLater) else unsent.reason_of(error)


def _declined(error: Exception) -> Unsent | None:
    """As `_unsent_reason`, for a local handler. It may have done its work before a send of its own failed."""
    return Unsent.REFUSED if isinstance(error, RetryLater) and not isinstance(error, NoAgentAvailable) else None
