"""The rules for calls and streams."""

from __future__ import annotations

import bisect
import itertools
import math
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from peercore.errors import RpcError
from tests.sim.mesh.judge.faults import APART, KILL, STILL, STOP, UNREACHABLE, between, hits, may_seem_dead
from tests.sim.mesh.judge.judge import SLACK_S, TIMER_SLACK_S, Finding, Rules, meets_own_stop
from tests.sim.mesh.judge.records import CANCELLED, KILLED, RAISED, Operation, Run, Script, text_of

if TYPE_CHECKING:
    from tests.sim.mesh.program.app import App, Step
    from tests.sim.mesh.program.program import Program

OWN_CODE = 7  # the error code with which the simulated agents refuse; the next three are JSON-RPC's
_NOT_ALLOWED = -32600
_NOT_FOUND = -32601
_INTERNAL = -32603
_DEFAULT_GRACE_S = 2.0
_AFTER_A_KILL_S = 3.0  # a call fails within this time after its provider was killed
_SURVIVED_S = 7.0  # a call must survive a partition of this length
_TRAVEL_S = 1.0
"""A message needs less on lines without a fault, even if it has to make a link first."""
_MAX_UNREAD_BYTES = 5 << 20
_LOW_SCORE = 0.6
_LAST_CHOICE_S = 15.0  # how long a caller may avoid a provider that it could not reach
_ERRORS_TO_EJECT = 5
_MAX_EJECTION_S = 60.0
_TIMEOUT_SLACK_S = 0.1


@dataclass
class Offer:
    """The time for which one life has offered an agent. allowed: names or peer ids."""

    since: float
    until: float = math.inf
    allowed: list[str] | None = None


class Call(Operation):
    """A call or a stream. to: a life of the named member, or None for any provider. yielded, read: the items' times.

    standing: by peer id, how the caller rated each living member then. beside: the caller's other running calls.
    """

    def __init__(self, step: Step, agent: str, to: App | None, script: Script) -> None:
        self.name = to and step.mesh.members.get(to.peer_id, to).name
        self.target = f"{self.name}:{agent}" if to else f"can-{agent}"
        super().__init__(step, f"call of {self.target}", script)
        self.agent = agent
        self.to = to
        self.is_stream = agent == "flow"
        self.method = "work" if self.is_stream else step.dice.choice(("work", "refuse"))
        self.timeout = self.prefer = self.leaves_after = self.result = None
        self.needs_gpu = False
        self.calls_back = 0
        self.calls_back_to = step.app
        self.item_lengths: list[int] = []
        self.yielded: list[float] = []
        self.read: list[float] = []
        self.standing: dict[str, tuple[bool, float]] = {}
        self.beside: list[Call] = []

    @property
    def options(self) -> dict[str, Any]:
        where = (lambda member: member.labels.get("gpu")) if self.needs_gpu else None
        return {"timeout": self.timeout, "where": where, "prefer": self.prefer}

    @property
    def depth(self) -> int:
        """A member's call to itself takes no slot, and so adds nothing to the depth unless it is the first."""
        if (run := self.step.run) is None or not isinstance(outer := run.operation, Call):
            return 0
        return max(outer.depth, 1) if outer.app is run.app else outer.depth + 1

    @property
    def is_callback(self) -> bool:
        """Whether an agent makes this call to another member, by that member's name."""
        return self.depth > 0 and self.to is not None and self.to is not self.app

    @property
    def has_timed_out(self) -> bool:
        return isinstance(self.error, TimeoutError)

    @property
    def was_given_up(self) -> bool:
        return self.outcome == CANCELLED or self.has_timed_out or len(self.read) == self.leaves_after

    @property
    def may_have_run(self) -> bool | None:
        """None unless the mesh itself has ended the call."""
        return (getattr(self.error, "data", None) or {}).get("may_have_run")

    def item(self, number: int) -> str | bytes:
        text = text_of(f"{self.id} {number}", self.item_lengths[number])
        return text.encode() if number % 2 else text


class CallRules(Rules):
    """searches: who has looked for which agent, from when until when, and what it has found."""

    def __init__(self, program: Program) -> None:
        super().__init__(program)
        self.max_calls = program.world.dice("max_calls").choice((100, 12, 12, 12))
        self.calls: list[Call] = []
        self.offers: defaultdict[tuple[App, str], list[Offer]] = defaultdict(list)
        self.searches: list[tuple[App, str, float, float, list[str]]] = []

    def enter(self, call: Call) -> None:
        """Enter a call that is about to be made."""
        call.app.check_alive()
        self.calls.append(call)
        if call.to is None and (mesh := call.app.mesh).running:
            call.beside = [each for each in call.app.under_way if isinstance(each, Call)]
            for name, member in mesh.members.items():
                call.standing[member.peer_id] = member.score < _LOW_SCORE, mesh.coupling(name) if call.prefer else 0

    def in_hindsight(self) -> Iterator[Finding]:
        for call in self.calls:
            yield Finding("call-once", len(call.runs) <= 1, [call])
            if call.may_have_run is False:
                yield Finding("call-refused", not call.runs, [call])
            if call.is_callback:
                yield from self._judge_callback(call)
            if call.timeout:
                yield from self._judge_timeout(call)
            if call.runs:
                yield from self._judge_run(call, call.runs[0])
            if call.has_succeeded or (call.error and call.may_have_run is None):
                yield from self._judge_response(call)
            elif call.error and not meets_own_stop(call) and call.ended < call.app.removed_at:
                if call.runs:
                    yield from self._judge_loss(call, call.runs[0])
                else:
                    yield from self._judge_refusal(call)
        yield from self._judge_choices()
        yield from self._judge_slots()
        yield from self._judge_searches()

    def _judge_response(self, call: Call) -> Iterator[Finding]:
        error = call.error
        run = call.runs[0] if call.runs else None
        if call.is_stream and not call.was_given_up:
            yield Finding("stream-complete", len(call.read) == len(call.item_lengths), [call])
        if error is None:
            is_right = call.was_given_up or not call.script.raises
            yield Finding("call-result", run and is_right and (call.is_stream or call.result == call.payload), [call])
        elif not (run and run.outcome == RAISED and isinstance(error, RpcError)):
            yield Finding("call-error", False, [call])
        elif call.method == "refuse":
            is_intact = (error.code, error.message, error.data) == (OWN_CODE, call.id, {"of": call.id})
            yield Finding("call-error", is_intact, [call])
        else:
            yield Finding("call-error", error.code == _INTERNAL and f"Provoked: {call.id}" in error.message, [call])

    def _judge_callback(self, call: Call) -> Iterator[Finding]:
        """A stopping member must accept a callback while it waits for a call from before its stop."""
        app = call.to
        grace = _DEFAULT_GRACE_S if app.host.seat.grace is None else app.host.seat.grace
        if not app.stopping_at < call.begun < call.ended < app.stopping_at + grace:
            return
        runs = (run for each in self.calls if each.agent == "echo" for run in each.runs if run.app is app)
        if any(run.begun < app.stopping_at and call.ended < run.ended for run in runs):
            is_refused = str(call.error).endswith((f"{call.name} is stopping", f"{call.name} is not running"))
            yield Finding("call-at-stop", not is_refused, [call])

    def _judge_timeout(self, call: Call) -> Iterator[Finding]:
        waits = [later - earlier for earlier, later in itertools.pairwise([call.begun, *call.read, call.ended])]
        if not hits(call.app.host, STILL, call.begun, call.ended):
            yield Finding("call-timeout", max(waits) < call.timeout + _TIMEOUT_SLACK_S, [call])
        if call.has_timed_out:
            has_waited = waits[-1] > call.timeout - TIMER_SLACK_S
            yield Finding("call-timeout", isinstance(call.error, RpcError) and has_waited, [call])

    def _judge_run(self, call: Call, run: Run) -> Iterator[Finding]:
        host = run.app.host
        offer = self._offer_at(run.app, call.agent, run.begun)
        is_meant = not call.to or host is call.to.host or run.app.name == call.name
        yield Finding("call-target", is_meant and host.seat.gpus >= call.needs_gpu and offer, [call])
        if offer and offer.allowed is not None:
            yield Finding("call-allow", self._is_allowed(call, run.app), [call])
        if host.seat.grace is not None and run.app is not call.app and run.app.stopping_at < call.ended:
            began_before_stop = run.begun < run.app.stopping_at + SLACK_S
            yield Finding("call-at-stop", began_before_stop or self._may_call_back(call), [call])

        if sum(call.item_lengths) > _MAX_UNREAD_BYTES:
            ahead = max(number - bisect.bisect(call.read, at) for number, at in enumerate(call.yielded or [0]))
            yield Finding("stream-pauses", ahead * call.item_lengths[0] < _MAX_UNREAD_BYTES, [call])
        if call.was_given_up and call.ended < run.ended and not between(call.app.host, host, call.begun, run.ended):
            yield Finding("call-cancels", run.ended < call.ended + _TRAVEL_S, [call])

        refuses = host.seat.listens and not host.seat.advertises  # its inner address gives no response
        is_gone = run.outcome == KILLED and run.app.ended_by == KILL and refuses and not call.is_stream
        if is_gone and not between(call.app.host, host, call.begun, call.ended, APART):
            yield Finding("call-notices-kill", call.ended < run.ended + _AFTER_A_KILL_S + _TRAVEL_S, [call])

    def _may_call_back(self, call: Call) -> bool:
        """Return whether a stopping member may serve a call: an agent has made it, and had no other provider."""
        if call.to is not None or call.depth == 0:
            return call.is_callback
        run = call.runs[0]
        hosts = [host for host in self.program.hosts if host.seat.gpus >= call.needs_gpu]
        others = [app for host in hosts for app in host.lives if app is not run.app]
        return not any(self._offers_all_along(call.app, app, call.agent, call.begun, run.begun) for app in others)

    def _judge_loss(self, call: Call, run: Run) -> Iterator[Finding]:
        """Judge the failure of a call that has reached its agent."""
        app = run.app
        offer = self._offer_at(run.app, call.agent, run.begun)
        faults = between(call.app.host, app.host, call.begun, call.ended, APART)
        if app.removed_at < call.ended or (app.is_killed and app.ended_at < call.ended):
            return
        if call.has_timed_out:
            if not faults and not call.is_stream:
                yield Finding("call-succeeds", run.ended > call.ended - _TRAVEL_S, [call])
        elif (leaves_at := min(app.stopping_at, offer.until if offer else 0)) < call.ended:
            grace = _DEFAULT_GRACE_S if app.host.seat.grace is None else app.host.seat.grace
            end = min(app.stopping_at + grace, offer.until + _DEFAULT_GRACE_S) if offer else leaves_at
            if not faults:  # a stream lasts until its last item has arrived
                yield Finding("call-grace", run.ended > end - (_TRAVEL_S if call.is_stream else SLACK_S), [call])
        elif not may_seem_dead(call.app.host, app.host, run.begun, call.ended, UNREACHABLE, _SURVIVED_S):
            yield Finding("call-succeeds", False, [call])

    def _judge_refusal(self, call: Call) -> Iterator[Finding]:
        """Judge the failure of a call that has reached no agent."""
        hosts = [call.to.host] if call.to else self.program.hosts
        hosts = [each for each in hosts if each.seat.gpus >= call.needs_gpu]
        apps = [app for host in hosts for app in host.lives if not call.to or app.name == call.name]
        states = {app: self._offers_all_along(call.app, app, call.agent, call.begun, call.ended) for app in apps}
        providers = [app for app, state in states.items() if state]
        if call.may_have_run:  # it has gone to one provider, and was lost on the way or has waited for a slot
            if None not in states.values() and not call.has_timed_out:
                yield Finding("call-succeeds", False, [call])
        elif providers and not self._is_allowed(call, providers[0]):
            yield Finding("call-allow", call.error.code == _NOT_ALLOWED, [call])
        elif providers:
            yield Finding("call-succeeds", False, [call])
        elif None not in states.values() and not call.to:
            yield Finding("call-target", call.error.code == _NOT_FOUND, [call])

    def _judge_choices(self) -> Iterator[Finding]:
        last: dict[tuple[App, str], tuple[list[App], App] | None] = {}
        for call in (each for each in self.calls if each.to is None):
            before = last.get((call.app, call.agent))
            last[call.app, call.agent] = None
            if call.runs and (best := self._best_providers(call)):
                choice = best, call.runs[0].app
                last[call.app, call.agent] = None if call.prefer else choice
                yield Finding("call-choice", call.runs[0].app in best, [call, *best, *call.beside])
                if len(best) > 1 and not call.prefer and before and before[0] == best:
                    yield Finding("call-turns", choice != before, [call])

    def _best_providers(self, call: Call) -> list[App]:
        """Return the providers that the manual's rules leave, or none if a fault blurs the caller's view."""

        def rank(app: App) -> tuple[object, ...]:
            has_low_score, coupling = call.standing[app.peer_id]
            load = sum(each.runs[0].app is app for each in call.beside)
            return has_low_score, app.host.seat.region != call.app.host.seat.region, load, -round(coupling, 3)

        apps = [app for host in self.program.hosts for app in host.lives if host.seat.gpus >= call.needs_gpu]
        states = {
            app: self._offers_all_along(call.app, app, call.agent, call.begun, call.runs[0].begun) for app in apps
        }
        # A stream is a running call only from its first read until its last item has arrived.
        is_load_known = not any(each.is_stream for each in (call, *call.beside))
        is_load_known &= all(each.runs and each.runs[0].begun < call.begun for each in call.beside)
        providers = [app for app, state in states.items() if state]
        if None in states.values() or not is_load_known or any(app.peer_id not in call.standing for app in providers):
            return []
        if any(between(call.app.host, app.host, call.begun - _LAST_CHOICE_S, call.begun, APART) for app in providers):
            return []
        if any(self._may_be_ejected(app, call) for app in providers):
            return []
        return [app for app in providers if rank(app) == min(map(rank, providers))]

    def _may_be_ejected(self, provider: App, call: Call) -> bool:
        """Return whether the caller has had enough internal errors from a provider to be avoiding it."""
        similar = (each for each in self.calls if each.app is call.app and each.target == call.target)
        served = (each for each in similar if each.runs and each.runs[0].app.host is provider.host)
        error_times = [
            each.ended for each in served if each.ended < call.begun and getattr(each.error, "code", None) == _INTERNAL
        ]
        return len(error_times) >= _ERRORS_TO_EJECT and call.begun < max(error_times) + _MAX_EJECTION_S

    def _judge_slots(self) -> Iterator[Finding]:
        """Judge the peak of concurrent calls for each caller, provider, kind of call and depth."""
        changes: defaultdict[tuple[object, ...], list[tuple[float, int]]] = defaultdict(list)
        for call in self.calls:
            for run in call.runs:
                if run.app is not call.app:
                    changes[call.app, run.app, call.is_stream, call.depth] += (
                        (run.begun, 1),
                        (min(run.ended, call.ended), -1),
                    )
        for key, steps in changes.items():
            if (most := max(itertools.accumulate(step for _, step in sorted(steps)))) >= self.max_calls:
                yield Finding("call-slots", most == self.max_calls, [f"{most} calls at once", *key[:2]])

    def _judge_searches(self) -> Iterator[Finding]:
        for seeker, agent, begun, ended, found in self.searches:
            for host in self.program.hosts:
                states = [self._offers_all_along(seeker, app, agent, begun, ended) for app in host.lives]
                is_shared = any(
                    each.host is not host and each.name == host.app.name for each in self.program.latest.values()
                )
                if None not in states and not is_shared:
                    is_found = any(f"{app.name}:{agent}" in found for app in host.lives)
                    yield Finding(
                        "agents-listed", is_found == any(states), [f"{seeker} finds {found} at {ended:.3f}", host]
                    )

    def _offers_all_along(self, caller: App, app: App, agent: str, since: float, until: float) -> bool | None:
        """Return whether a caller must have seen an offer all that time, or never. None if either may be so."""
        if until < app.begun_at:
            return False
        faults = between(caller.host, app.host, since, until)
        # A member that stops can still call others, and itself.
        faults = [
            each
            for each in faults
            if not (each.kind == STOP and each.host is caller.host and each.begun > caller.started_at)
        ]
        if faults or min(caller.removed_at, app.removed_at) < until:
            return None
        offers = self.offers[app, agent] if until < app.ended_at else []
        if any(since - _TRAVEL_S < at < until for each in offers for at in (each.since, each.until)):
            return None
        return any(each.since < since < each.until for each in offers)

    def _offer_at(self, app: App, agent: str, at: float) -> Offer | None:
        """An agent begins a few turns of the loop after its call was admitted."""
        return next((each for each in self.offers[app, agent] if each.since < at < each.until + SLACK_S), None)

    def _is_allowed(self, call: Call, app: App) -> bool:
        allowed = self.offers[app, call.agent][0].allowed
        return allowed is None or app is call.app or call.app.name in allowed or call.app.peer_id in allowed
