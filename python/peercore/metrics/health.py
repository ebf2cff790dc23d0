"""The rules that decide from a component's figures whether it is healthy, degraded or unhealthy.

Each rule is a function marked with `_rule`, which yields one sentence for each problem. Counters never decrease, so
rules use `Growth` to see only recent failures. A rule's docstring is its description in the manual.

`docs/reference/metrics.md` has them as a table, which a test compares with the rules here.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, NamedTuple

HEALTHY = "healthy"
DEGRADED = "degraded"
UNHEALTHY = "unhealthy"
STATES = (HEALTHY, DEGRADED, UNHEALTHY)
"""From good to bad."""

NEARLY_FULL = 0.8
"""Fraction of a limit at which a component counts as degraded."""

_SPAN_S = 60.0
_MAX_SENTENCES = 100


class Growth:
    """The increase of a component's counters in the last minute or two, or since the previous check."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._marks: list[tuple[float, Mapping[str, Any]]] = []

    def note(self, figures: Mapping[str, Any]) -> None:
        """Record the current figures, at most once a minute, as a baseline for later ones."""
        now = self._clock()
        if not self._marks or now - self._marks[-1][0] >= _SPAN_S:
            self._marks = [*self._marks[-1:], (now, figures)]

    def of(self, counter: str, figures: Mapping[str, Any]) -> int:
        """Return the increase of `counter`; of its sum, if it is a mapping."""
        grown = _total(figures.get(counter, 0)) - _total(self._marks[0][1].get(counter, 0))
        return max(grown, 0)  # a component that was restarted begins at 0

    @property
    def span(self) -> str:
        """The period covered, as a phrase."""
        return f"in the last {self._clock() - self._marks[0][0]:.0f} s"


def _total(count: Any) -> int:
    return sum(count.values()) if isinstance(count, Mapping) else count


Judge = Callable[[Mapping[str, Any], Growth], Iterator[str]]


class Rule(NamedTuple):
    """A health rule. A component of the kind `component` gets `status` if `judge` yields any sentence."""

    component: str
    status: str
    judge: Judge

    @property
    def text(self) -> str:
        """The rule's condition, as the manual shows it."""
        return (self.judge.__doc__ or "").strip()


RULES: list[Rule] = []


def _rule(status: str, *components: str) -> Callable[[Judge], Judge]:
    def add(judge: Judge) -> Judge:
        RULES.extend(Rule(component, status, judge) for component in components)
        return judge

    return add


def reasons(kind: str, figures: Mapping[str, Any], growth: Growth) -> Iterator[tuple[str, str]]:
    """Yield (status, sentence) for everything that is wrong with a component of this kind, and note its figures."""
    growth.note(figures)
    for rule in RULES:
        if rule.component == kind:
            sentences = list(rule.judge(figures, growth))
            if (more := len(sentences) - _MAX_SENTENCES) > 0:  # a pool's rules yield one for each peer
                sentences[_MAX_SENTENCES:] = [f"{rule.text} ({more} more peers)"]
            for sentence in sentences:
                yield rule.status, sentence


def _nearly_full(what: str, count: int, limit: int | None) -> Iterator[str]:
    if limit and count >= NEARLY_FULL * limit:
        yield f"{count} {what} (limit {limit})"


@_rule(DEGRADED, "rate_limiter")
def _many_callers(figures: Mapping[str, Any], growth: Growth) -> Iterator[str]:
    """callers waiting in `acquire()` reach 80 % of `max_waiters`"""
    yield from _nearly_full("callers are waiting", figures["waiting"], figures["max_waiters"])


@_rule(DEGRADED, "rate_limiter")
def _store_away(figures: Mapping[str, Any], growth: Growth) -> Iterator[str]:
    """the Redis store is unavailable"""
    if figures.get("store_error"):
        yield f"its store is unavailable: {figures['store_error']}"


@_rule(UNHEALTHY, "queue")
def _not_written(figures: Mapping[str, Any], growth: Growth) -> Iterator[str]:
    """the queue's database does not accept a transaction within 0.5 s"""
    if figures.get("write_error"):
        yield f"the database is not writable: {figures['write_error']}"


@_rule(DEGRADED, "queue")
def _long_backlog(figures: Mapping[str, Any], growth: Growth) -> Iterator[str]:
    """pending messages reach 80 % of `max_messages`"""
    scheduled = figures["messages"].get("scheduled", 0)
    what = "messages are pending or scheduled" if scheduled else "messages are pending"
    yield from _nearly_full(what, figures["messages"].get("pending", 0) + scheduled, figures["max_messages"])


@_rule(DEGRADED, "queue")
def _rejected_when_full(figures: Mapping[str, Any], growth: Growth) -> Iterator[str]:
    """messages were recently rejected or dropped because the queue was full"""
    lost = growth.of("refused_full", figures) + growth.of("dropped_oldest", figures)
    if lost:
        yield f"{lost} messages were rejected or dropped {growth.span}"


@_rule(DEGRADED, "queue")
def _given_up(figures: Mapping[str, Any], growth: Growth) -> Iterator[str]:
    """messages recently failed permanently"""
    if dead := growth.of("dead", figures):
        yield f"{dead} messages failed permanently {growth.span}"


@_rule(UNHEALTHY, "delivery")
def _not_delivering(figures: Mapping[str, Any], growth: Growth) -> Iterator[str]:
    """the delivery worker is not running"""
    if not figures["running"]:
        yield "the worker is not running"


@_rule(DEGRADED, "delivery")
def _failing_file(figures: Mapping[str, Any], growth: Growth) -> Iterator[str]:
    """queue database operations recently failed"""
    if errors := growth.of("queue_errors", figures):
        yield f"{errors} queue database operations failed {growth.span}"


@_rule(DEGRADED, "message_queue")
def _long_queue(figures: Mapping[str, Any], growth: Growth) -> Iterator[str]:
    """waiting messages reach 80 % of `max_queue_size`"""
    yield from _nearly_full("messages are waiting", figures["waiting"], figures["max_queue_size"])


@_rule(DEGRADED, "message_queue", "multi_hop")
def _not_started(figures: Mapping[str, Any], growth: Growth) -> Iterator[str]:
    """messages are queued, but the send loop is not running"""
    waiting = figures["waiting"] if "waiting" in figures else figures["queue_size"]
    if waiting and not figures["running"]:
        yield f"{waiting} messages are queued, but the send loop is not running"


@_rule(DEGRADED, "message_queue")
def _discarded(figures: Mapping[str, Any], growth: Growth) -> Iterator[str]:
    """messages recently failed permanently"""
    if discarded := growth.of("discarded", figures):
        yield f"{discarded} messages failed permanently {growth.span}"


@_rule(DEGRADED, "registry")
def _refuses(figures: Mapping[str, Any], growth: Growth) -> Iterator[str]:
    """entries from other nodes were recently rejected"""
    if refused := growth.of("rejected", figures):
        kinds = ", ".join(f"{reason} {count}" for reason, count in sorted(figures["rejected"].items()) if count)
        yield f"{refused} entries were rejected {growth.span} (since startup: {kinds})"


@_rule(DEGRADED, "registry")
def _silent(figures: Mapping[str, Any], growth: Growth) -> Iterator[str]:
    """other nodes are known, but gossip is not running"""
    if figures["known_nodes"] and not figures["running"]:
        yield f"gossip is not running, but {figures['known_nodes']} nodes are known"


@_rule(DEGRADED, "registry")
def _gossip_dropped(figures: Mapping[str, Any], growth: Growth) -> Iterator[str]:
    """gossip messages were recently dropped"""
    if dropped := growth.of("dropped_messages", figures):
        yield f"{dropped} messages to other nodes were dropped {growth.span}"


@_rule(DEGRADED, "service_registry")
def _not_saved(figures: Mapping[str, Any], growth: Growth) -> Iterator[str]:
    """the last save failed"""
    if figures["save_error"]:
        yield f"changes could not be saved: {figures['save_error']}"


@_rule(DEGRADED, "pool", "websocket")
def _open_breaker(figures: Mapping[str, Any], growth: Growth) -> Iterator[str]:
    """a peer's circuit breaker is open"""
    for peer_id, of_peer in figures.items():
        if of_peer["circuit_state"] == "open":
            yield f"the circuit breaker of peer {peer_id!r} is open; it has opened {of_peer['circuit_trips']} times"


@_rule(DEGRADED, "websocket")
def _disconnected(figures: Mapping[str, Any], growth: Growth) -> Iterator[str]:
    """messages are queued for a peer whose WebSocket is not open"""
    for peer_id, of_peer in figures.items():
        if of_peer["queued"] and not of_peer["connected"]:
            yield f"{of_peer['queued']} messages are queued for peer {peer_id!r}, which is {of_peer['state']}"


@_rule(UNHEALTHY, "router")
def _no_service(figures: Mapping[str, Any], growth: Growth) -> Iterator[str]:
    """the router has no peer service"""
    if not figures["has_peer_service"]:
        yield "no peer service is configured"


@_rule(DEGRADED, "router")
def _capability_fails(figures: Mapping[str, Any], growth: Growth) -> Iterator[str]:
    """a capability's calls in the last minute, or the last five of them, have all failed or found no agent"""
    for capability, calls in figures["failing"].items():
        yield f"the last {calls} calls for {capability!r} failed or found no agent"


@_rule(DEGRADED, "multi_hop")
def _many_hops_wait(figures: Mapping[str, Any], growth: Growth) -> Iterator[str]:
    """queued messages reach 80 % of `max_queue_size`"""
    yield from _nearly_full("messages are queued", figures["queue_size"], figures["max_queue_size"])


@_rule(DEGRADED, "node")
def _no_link(figures: Mapping[str, Any], growth: Growth) -> Iterator[str]:
    """data is queued and some peers have no live link"""
    missing = figures["peers"] - figures["linked"]
    if missing and figures["waiting_bytes"]:
        yield f"{missing} of {figures['peers']} peers have no live link; {figures['waiting_bytes']} bytes are queued"


@_rule(DEGRADED, "node")
def _gave_up(figures: Mapping[str, Any], growth: Growth) -> Iterator[str]:
    """messages queued for an unreachable peer were recently dropped"""
    if times := growth.of("peers_given_up", figures):
        yield f"messages queued for an unreachable peer were dropped {times} times {growth.span}"


@_rule(DEGRADED, "node")
def _busy(figures: Mapping[str, Any], growth: Growth) -> Iterator[str]:
    """running handlers reach 80 % of `max_handlers`"""
    yield from _nearly_full("handlers are running", figures["handlers_running"], figures["max_handlers"])


@_rule(DEGRADED, "onion")
def _crowded(figures: Mapping[str, Any], growth: Growth) -> Iterator[str]:
    """packets were recently dropped because a queue was full"""
    if crowded := growth.of("crowded_out", figures):
        yield f"{crowded} packets were dropped from a full queue {growth.span}"


@_rule(DEGRADED, "relay")
def _unreachable(figures: Mapping[str, Any], growth: Growth) -> Iterator[str]:
    """target peers were recently unreachable"""
    if unreachable := growth.of("unreachable", figures):
        yield f"{unreachable} connections could not reach their target peer {growth.span}"


@_rule(DEGRADED, "groups")
def _group_messages_fail(figures: Mapping[str, Any], growth: Growth) -> Iterator[str]:
    """a message recently could not be delivered to a member, or the handler raised an exception"""
    if failed := growth.of("failed", figures):
        yield f"{failed} deliveries to members failed {growth.span}"
    if raised := growth.of("handlers_failed", figures):
        yield f"the handler raised {raised} exceptions {growth.span}"


@_rule(DEGRADED, "topics")
def _topics_lose(figures: Mapping[str, Any], growth: Growth) -> Iterator[str]:
    """messages were recently dropped or lost"""
    if lost := growth.of("dropped", figures) + growth.of("lost", figures):
        yield f"{lost} messages were dropped or lost {growth.span}"


@_rule(DEGRADED, "mailbox")
def _mail_undelivered(figures: Mapping[str, Any], growth: Growth) -> Iterator[str]:
    """messages recently expired or became dead letters"""
    if ended := growth.of("expired", figures) + growth.of("dead", figures):
        yield f"{ended} messages expired or became dead letters {growth.span}"


@_rule(DEGRADED, "mailbox_client")
def _mail_unhandled(figures: Mapping[str, Any], growth: Growth) -> Iterator[str]:
    """a handler recently failed or was missing"""
    if unhandled := growth.of("unhandled", figures):
        yield f"{unhandled} deliveries had a missing or failing handler {growth.span}"


@_rule(DEGRADED, "agents")
def _calls_fail(figures: Mapping[str, Any], growth: Growth) -> Iterator[str]:
    """more calls to this node's agents recently failed than succeeded"""
    if (failed := growth.of("calls_failed", figures)) > (succeeded := growth.of("calls_succeeded", figures)):
        yield f"{failed} of {failed + succeeded} calls to its agents failed {growth.span}"


@_rule(UNHEALTHY, "mesh")
def _removed(figures: Mapping[str, Any], growth: Growth) -> Iterator[str]:
    """this member was removed"""
    if figures["removed"]:
        yield "this member was removed from the mesh"


@_rule(DEGRADED, "mesh")
def _cut_off(figures: Mapping[str, Any], growth: Growth) -> Iterator[str]:
    """no other member is reachable, and at least one is marked dead"""
    if figures["members_dead"] and figures["members_alive"] + figures["members_suspect"] <= 1:
        yield f"no other member is reachable ({figures['members_dead']} marked dead)"


@_rule(DEGRADED, "mesh")
def _no_hub(figures: Mapping[str, Any], growth: Growth) -> Iterator[str]:
    """all remote hubs are offline"""
    if figures["hubs_known"] and not figures["hubs_living"]:
        yield f"all {figures['hubs_known']} remote hubs are offline"


@_rule(DEGRADED, "mesh")
def _spaces_fail(figures: Mapping[str, Any], growth: Growth) -> Iterator[str]:
    """this member's spaces use over 90 % of their quota, or recently could not be saved"""
    if figures["spaces_bytes"] > 0.9 * figures["spaces_quota"]:
        yield f"spaces use {figures['spaces_bytes']} bytes (quota {figures['spaces_quota']})"
    if failed := growth.of("spaces_saves_failed", figures):
        yield f"{failed} attempts to save spaces failed {growth.span}"


@_rule(DEGRADED, "mesh")
def _invalid_data(figures: Mapping[str, Any], growth: Growth) -> Iterator[str]:
    """members recently sent malformed or forged data"""
    if invalid := sum(growth.of(f"{part}_invalid", figures) for part in ("members", "mail", "spaces", "tasks")):
        yield f"{invalid} messages were malformed or forged {growth.span}"


@_rule(DEGRADED, "mesh")
def _member_messages_fail(figures: Mapping[str, Any], growth: Growth) -> Iterator[str]:
    """messages were recently dropped, expired, corrupted or purged, or their handler failed or was missing"""
    if lost := sum(growth.of(f"mail_{end}", figures) for end in ("dropped", "expired", "dead", "purged")):
        yield f"{lost} messages were dropped, expired, corrupted or purged {growth.span}"
    if unhandled := growth.of("mail_unhandled", figures) + growth.of("mail_handlers_failed", figures):
        yield f"{unhandled} deliveries had a missing or failing handler {growth.span}"


@_rule(DEGRADED, "mesh")
def _messages_stuck(figures: Mapping[str, Any], growth: Growth) -> Iterator[str]:
    """a message has been retrying or postponed for over a minute"""
    if stuck := figures["mail_stuck"]:
        yield f"{stuck} messages have been retrying or postponed for over a minute"


@_rule(DEGRADED, "mesh")
def _dead_letters_unavailable(figures: Mapping[str, Any], growth: Growth) -> Iterator[str]:
    """the dead letter store is full or damaged"""
    if figures["mail_dead_letters_full"]:
        yield "the dead letter store is full"
    if figures["mail_dead_letters_damaged"]:
        yield "the dead letter store is damaged"


@_rule(DEGRADED, "mesh")
def _schedules_stuck(figures: Mapping[str, Any], growth: Growth) -> Iterator[str]:
    """a schedule's last run failed, or it is skipping runs"""
    if failing := figures["tasks_schedules_failing"]:
        yield f"the last run of {failing} schedules failed"
    if skipping := figures["tasks_schedules_skipping"]:
        yield f"{skipping} schedules are skipping runs, because an earlier run has not finished"


@_rule(DEGRADED, "mesh")
def _tasks_hung(figures: Mapping[str, Any], growth: Growth) -> Iterator[str]:
    """a synchronous task is still running after its timeout"""
    if hung := figures["tasks_hung"]:
        yield f"{hung} synchronous tasks are still running after their timeout"


def worst(states: Iterable[str]) -> str:
    """Return the worst of some states; healthy for none."""
    return max(states, key=STATES.index, default=HEALTHY)


def state_named(status: object) -> str | None:
    """Return the state that another service means by its `status`; None for a word that is not known."""
    return _STATES_BY_NAME.get(str(status).strip().lower())


_STATES_BY_NAME = {
    **dict.fromkeys((HEALTHY, "ok", "up", "pass", "alive", "ready", "running", "true"), HEALTHY),
    **dict.fromkeys((DEGRADED, "warn"), DEGRADED),
    **dict.fromkeys((UNHEALTHY, "down", "fail", "error", "false"), UNHEALTHY),
}
