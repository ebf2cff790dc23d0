"""The rules for topics."""

from __future__ import annotations

import itertools
import math
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING

from tests.sim.mesh.judge.calm import Calm
from tests.sim.mesh.judge.faults import APART, RESET, STEP, STILL, hits
from tests.sim.mesh.judge.judge import Finding, Rules, has_counts, is_own_doing, judge_period
from tests.sim.mesh.judge.records import CANCELLED, RAISED, Operation, Script, now

if TYPE_CHECKING:
    from peercore.topics import Subscription
    from tests.sim.mesh.program.app import App, Step
    from tests.sim.mesh.program.program import Program

TOPICS = "doors", "doors/front", "doors/back", "doors/front/lock", "lights/front", "$own/front"
FILTERS = {
    "#": TOPICS[:5],
    "doors/#": TOPICS[:4],
    "doors/+": ("doors/front", "doors/back"),
    "doors/front": ("doors/front",),
    "+": ("doors",),
    "+/front": ("doors/front", "lights/front"),
    "+/+/lock": ("doors/front/lock",),
    "$own/#": ("$own/front",),
}
"""What each one matches, written out so that the judge shares no logic with the product."""
_MAX_WAIT_S = 5.0
_KEPT_S = 115.0
_TRAVEL_S = 1.0
_REPAIR_S = 8.0
_AT_ONCE_S = 0.05
_DEFAULT_GRACE_S = 1.0


class Publication(Operation):
    """actor: the life whose handler does the script's work. If all did, the work would grow without end."""

    def __init__(self, step: Step, topic: str, *, qos: int = 0, retain: bool = False, deletes: bool = False) -> None:
        kind = "retained message" if retain else "message"
        if deletes:
            kind = "deletion"
        super().__init__(step, f"{kind} on {topic} with qos {qos}", Script())
        self.topic = topic
        self.qos = qos
        self.retain = retain
        self.deletes = deletes
        self.result: bool | None = None
        self.actor: App | None = None
        self.meets_guest = False  # which may have confirmed it, and keeps no records


@dataclass
class Arrival:
    """One call of a handler. publication: None for a deletion, whose payload cannot name it."""

    topic: str
    publication: Publication | None
    retained: bool
    begun: float
    ended: float = math.inf

    def __str__(self) -> str:
        return f"at {self.begun:.3f}, retained={self.retained}: {self.publication or f'a deletion on {self.topic}'}"


class Listener(Operation):
    """A subscription. got: when each publication first came. values: by topic, the arrivals of retained messages."""

    subscription: Subscription

    def __init__(self, step: Step, filter: str, *, is_plain: bool = True) -> None:
        super().__init__(step, f"subscription to {filter}")
        self.filter = filter
        self.topics = FILTERS.get(filter, (filter,))
        self.is_plain = is_plain
        self.cancelled_at = math.inf
        self.arrivals: list[Arrival] = []
        self.got: dict[Publication, float] = {}
        self.values: defaultdict[str, list[Arrival]] = defaultdict(list)

    @property
    def until(self) -> float:
        return min(self.cancelled_at, end_of(self.app))

    def value(self, topic: str) -> Publication | None:
        return self.values[topic][-1].publication if self.values[topic] else None

    def idle_after(self, at: float) -> float:
        """Return when the handler has worked off what was waiting for it at that time."""
        spans = [*(() if self.is_plain else self.arrivals), *hits(self.app.host, STILL, at, math.inf)]
        for each in sorted(spans, key=lambda each: each.begun):
            if each.begun < at + _AT_ONCE_S:
                at = max(at, each.ended)
        return at + _AT_ONCE_S


def end_of(app: App) -> float:
    return min(app.stopping_at, app.ended_at, app.removed_at)


class TopicRules(Rules):
    """floods: they hold up all publishers, and push older messages out of what the members keep for each other."""

    def __init__(self, program: Program) -> None:
        super().__init__(program)
        self.publications: defaultdict[str, list[Publication]] = defaultdict(list)
        self.listeners: list[Listener] = []
        self.floods: list[Operation] = []

    def at_rest(self) -> Iterator[Finding]:
        present = self.program.present()
        listeners = [each for each in self.listeners if each.has_succeeded and each.until == math.inf]
        for topic in TOPICS:
            if readers := [each for each in listeners if topic in each.topics]:
                value = readers[0].value(topic)
                for each in readers[1:]:
                    last = readers[0], *readers[0].values[topic][-3:], each, *each.values[topic][-3:]
                    yield Finding("retained-agrees", each.value(topic) is value, last)
                yield from self._judge_current(topic, value, present)
        for app in present:
            stats = app.mesh.topics.get_stats()
            own = [each for each in self.listeners if each.app is app]
            arrivals = [arrival for each in own for arrival in each.arrivals]
            made = [each for each in itertools.chain(*self.publications.values()) if each.app is app]
            expected = {
                "subscriptions": sum(each.app is app for each in listeners),
                "published": sum(each.has_succeeded for each in made),
                "unconfirmed": sum(each.result is False for each in made),
                "delivered": len(arrivals),
                "handlers_failed": sum(each.publication.script.raises for each in arrivals if each.publication),
                "queued": 0,
                "invalid": 0,
            }
            if Calm(self.program.hosts).lasts(app.started_at + _REPAIR_S, now()) and not self.floods:
                expected["lost"] = 0
            cancelled = [each.qos for each in made if each.outcome == CANCELLED]
            is_right = has_counts(stats, expected, published=len(cancelled), unconfirmed=sum(cancelled))
            yield Finding("topic-stats", is_right, [app, expected, stats])

    def _judge_current(self, topic: str, value: Publication | None, present: list[App]) -> Iterator[Finding]:
        """Nothing that a running member has seen may be later than the value on which all have ended."""
        retained = [each for each in self.publications[topic] if each.retain and not each.error]
        known = [each for each in retained if any(span.app in present for span in (each, *each.runs))]
        if known:
            sources = [value] if value else [each for each in retained if each.deletes]
            is_current = any(not any(self._replaces(each, source) for each in known) for source in sources)
            yield Finding("retained-current", is_current, [value or f"nothing on {topic}", known[-1]])

    def _replaces(self, later: Publication, earlier: Publication) -> bool:
        if later.begun <= earlier.begun or later.app is earlier.app:
            return later.begun > earlier.begun
        if any(hits(each.app.host, [STEP], each.begun, each.begun) for each in self.publications[later.topic]):
            is_calm = Calm(self.program.hosts).lasts(earlier.begun - _TRAVEL_S, later.begun + _TRAVEL_S)
            return is_calm and later.begun > earlier.ended + 2 * _TRAVEL_S and not self._meets_flood(earlier)
        # Until a member's first message is confirmed, its own count as later than all that it hears of.
        own = (each for each in itertools.chain(*self.publications.values()) if each.app is earlier.app)
        is_heard = any(each.result and each.ended < later.begun for each in own)
        return is_heard or later.begun > earlier.begun + _MAX_WAIT_S

    def in_hindsight(self) -> Iterator[Finding]:
        calm = Calm(self.program.hosts)
        for publication in itertools.chain(*self.publications.values()):
            yield from self._judge_call(publication, calm)
        for listener in self.listeners:
            yield Finding("topic-succeeds", not listener.error or is_own_doing(listener), [listener])
            if listener.has_succeeded:
                yield from self._judge_arrivals(listener)
                for topic in (each for each in listener.topics if each in TOPICS):
                    yield from self._judge_first_value(listener, topic, calm)
                    for each in self.publications[topic]:
                        if each.has_succeeded and listener.ended < each.begun < listener.until and not each.deletes:
                            yield from self._judge_delivery(each, listener, calm)

    def _judge_call(self, publication: Publication, calm: Calm) -> Iterator[Finding]:
        app = publication.app
        begun = publication.begun
        ended = publication.ended
        for run in publication.runs:
            yield from judge_period("topic-grace", run, _DEFAULT_GRACE_S)
            if run.outcome == RAISED and run.ended + _AT_ONCE_S < end_of(run.app):
                yield Finding("topic-error-logged", run.app.has_logged("The handler of TopicMessage"), [run])
        yield Finding("topic-succeeds", not publication.error or is_own_doing(publication), [publication])
        if not publication.has_succeeded:
            return
        yield Finding("topic-confirmed", (publication.result is None) == (publication.qos == 0), [publication])
        if publication.result and not publication.meets_guest:
            others = (each for host in self.program.hosts for each in host.lives if each is not app)
            yield Finding("topic-confirmed", any(self._may_have(each, publication) for each in others), [publication])
        if self._meets_flood(publication) or hits(app.host, STILL, begun, ended):
            return
        # A member without a neighbour first waits for one.
        yield Finding("topic-returns", ended - begun < _MAX_WAIT_S * (1 + publication.qos) + _TRAVEL_S, [publication])
        if calm.lasts(begun, ended) and ended < app.removed_at:
            resets = (each for each in self.program.faults if each.kind == RESET)
            is_redialling = any(begun - _TRAVEL_S < each.begun < ended for each in resets)
            yield Finding("topic-confirmed", publication.result is not False or is_redialling, [publication])
            is_prompt = ended - begun < (_TRAVEL_S if publication.qos else _AT_ONCE_S)
            yield Finding("topic-returns", is_prompt, [publication])

    def _may_have(self, app: App, publication: Publication) -> bool:
        """Return whether a life may have had a message when the publisher got its confirmation."""
        if app.ended_at < publication.begun or publication.ended < app.begun_at:
            return False
        return publication.deletes or all(
            each.got.get(publication, each.until) < each.idle_after(publication.ended)
            for each in self.listeners
            if each.app is app and each.is_plain and each.ended < publication.begun and publication.topic in each.topics
        )

    def _judge_arrivals(self, listener: Listener) -> Iterator[Finding]:
        last: dict[App, Publication] = {}
        lines = Calm(self.program.hosts, APART)
        for arrival in listener.arrivals:
            if (publication := arrival.publication) is None:
                continue
            is_calm = lines.lasts(publication.begun, arrival.begun) and not self._meets_flood(publication)
            if arrival.retained:
                yield Finding("retained-flag", publication.retain, [listener, arrival])
                continue
            if before := last.get(publication.app):
                yield Finding("topic-once-in-order", before.begun < publication.begun, [listener, before, arrival])
            last[publication.app] = publication
            if is_calm:  # a message seems younger by the time that it has spent on lines
                slack = 0 if publication.app is listener.app else _TRAVEL_S
                yield Finding("topic-from-now", listener.begun < publication.ended + slack, [listener, arrival])
        for arrivals in listener.values.values():
            for one, other in itertools.pairwise(arrivals):
                if one.publication:
                    yield Finding("retained-once", one.publication is not other.publication, [listener, one, other])

    def _judge_first_value(self, listener: Listener, topic: str, calm: Calm) -> Iterator[Finding]:
        due = listener.idle_after(listener.ended + 2 * _TRAVEL_S)
        retained = [each for each in self.publications[topic] if each.retain and each.begun < due]
        if not retained or (last := retained[-1]).ended + _TRAVEL_S > listener.begun or last.error:
            return
        others = Calm(host for host in self.program.hosts if host is not listener.app.host)
        is_in_reach = others.lasts(listener.begun, due) and Calm([listener.app.host], APART).lasts(listener.begun, due)
        is_spread = calm.lasts(last.begun, last.ended + _TRAVEL_S) and not self._meets_flood(last, due)
        is_last = all(self._replaces(last, each) for each in retained[-4:-1])
        if is_in_reach and is_spread and is_last and due < min(listener.until, end_of(last.app)):
            got = [(each.publication, each.retained) for each in listener.values[topic] if each.begun < due]
            is_right = got == ([] if last.deletes else [(last, True)])
            yield Finding("retained-first", is_right, [listener, last, *listener.values[topic][:3]])

    def _judge_delivery(self, publication: Publication, listener: Listener, calm: Calm) -> Iterator[Finding]:
        app = publication.app
        ended = publication.ended
        if app is listener.app:
            rule = "topic-arrives"
            due = ended
        elif self._spreads_calmly(publication, calm):
            rule = "topic-arrives"
            due = ended + _TRAVEL_S
        else:
            rule = "topic-repaired"
            due = math.inf
            for holder, since in ((app, ended), *((run.app, run.begun) for run in publication.runs)):
                met = Calm([holder.host, listener.app.host]).after(since, _REPAIR_S)
                if met < min(due, end_of(holder), publication.begun + _KEPT_S):
                    due = met
        if not self._meets_flood(publication, due) and (due := listener.idle_after(due)) < listener.until:
            yield Finding(
                rule, listener.got.get(publication, math.inf) < due, [f"due at {due:.3f}", listener, publication]
            )

    def _spreads_calmly(self, publication: Publication, calm: Calm) -> bool:
        """A clean stop of the publisher is no excuse, since it hands its last messages over."""
        app = publication.app
        begun = publication.begun
        until = publication.ended + _TRAVEL_S
        if app.removed_at < until or not calm.lasts(begun, publication.ended):
            return False
        if until < app.stopping_at or app.is_killed:
            return calm.lasts(begun, until)
        others = Calm(host for host in self.program.hosts if host is not app.host)
        return others.lasts(begun, until) and not hits(app.host, APART, begun, until)

    def _meets_flood(self, publication: Publication, until: float = 0.0) -> bool:
        until = max(until, publication.ended + _TRAVEL_S)
        return any(each.begun < until and publication.begun < each.ended + _REPAIR_S for each in self.floods)
