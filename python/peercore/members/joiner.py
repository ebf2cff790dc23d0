"""Chooses the peers to greet, so that a node joins the others and partitions heal.

The decider finds neighbours among the members that it knows to be alive. That does not help a new or partitioned node.
The joiner therefore also greets seeds, peers that the application has named, suggested peers and absent members, with
exponential backoff. A node that is alone tries several at once. One with neighbours makes at most one retry a second,
since thousands of members may be absent. The driver calls `tick` and the `on_` methods.
"""

from __future__ import annotations

import asyncio
import heapq
import itertools
import math
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, field

from peercore.base import clock, randomness
from peercore.base.attempts import Attempts
from peercore.base.backoff import backoff_delay
from peercore.members.links import LINK_FAILURES, Links, logger
from peercore.members.records import Entry
from peercore.members.view import View
from peercore.node.protocol import Protocol
from peercore.pool.error_import import import_errors
from peercore.transports.addresses import public_form

_JOIN_TIMEOUT_S = 10.0
_RESPONSE_S = 2.0
"""A linked peer that stays silent for so long probably has no membership, and is no longer waited for."""
_FIRST_RETRY_S = 0.25
_MAX_RETRY_ALONE_S = 1.5
_MAX_RETRY_S = 15.0
_MAX_SEED_RETRY_S = 4.0
_RETRY_SPACING_S = 1.0
"""The minimum interval between retries on a node that has neighbours, however many members are absent."""
_CROWD = 16
"""With this many living members, each retries an absent one at a random time within `_MAX_RETRY_S`."""

# Once `_MANY_LEFT` members have left, most are gone for good. After the first `_FIRST_SEARCH_S` of a run they are no
# longer retried in turn. Instead, one is drawn at random every `_DRAW_SPACING_S`.
_MANY_LEFT = 64
_FIRST_SEARCH_S = 30.0
_DRAW_SPACING_S = 15.0

_MAX_FIRST_GREETINGS = 8  # in one tick
_MAX_HASTY_GREETINGS = 16
"""After this many greetings, only the timer greets absent members, and polling `has_first_attempts` no longer does."""
_TAKEOVER_ATTEMPTS = 3  # failures of a seed that go unreported while another run has this node's key
_MAX_HINTS = 16  # the limit of suggested candidates, and of lost ones
_SUGGESTION_ATTEMPTS = 4


@dataclass
class _Candidate:
    """A peer that is greeted now and then, for as long as the decider finds that worthwhile."""

    attempts: int = 0
    tried_at: float = -math.inf
    max_attempts: float = math.inf
    addresses: list[str] = field(default_factory=list)
    has_left: bool = False
    first_retry_s: float = _FIRST_RETRY_S


class _Absent:
    """The members that are listed but not living. They wait in queues, so that a tick need not look at them all."""

    def __init__(self) -> None:
        self.candidates: dict[str, _Candidate] = {}
        # By whether they have left, and whether they have been tried. Each is in the order of the last attempts.
        self._queues: dict[tuple[bool, bool], dict[str, _Candidate]] = {
            (has_left, was_tried): {} for has_left in (False, True) for was_tried in (False, True)
        }

    def put(self, peer_id: str, candidate: _Candidate) -> None:
        """Put a member that is not here at the end of its queue."""
        self.candidates[peer_id] = self._queues[candidate.has_left, candidate.attempts > 0][peer_id] = candidate

    def pop(self, peer_id: str) -> _Candidate | None:
        if candidate := self.candidates.pop(peer_id, None):
            for queue in self._queues.values():
                queue.pop(peer_id, None)
        return candidate

    def first(
        self, count: int, is_due: Callable[[str, _Candidate], bool], *, also_tried: bool, also_left: bool
    ) -> dict[str, _Candidate]:
        """Return the first `count` of each queue that are due."""
        queues = [
            queue
            for (has_left, was_tried), queue in self._queues.items()
            if (also_tried or not was_tried) and (also_left or not has_left)
        ]
        due = ((each for each in queue.items() if is_due(*each)) for queue in queues if queue)
        return {peer_id: candidate for each in due for peer_id, candidate in itertools.islice(each, count)}


class Joiner:
    """Greets the peers through which one run may join. ``keeps(peer_id)`` says whether an absent one is wanted.

    A seed has a task of its own. Any other peer is a candidate in one or more of these states:

    =========  ==========================================  ===================================================
    State      Begins when                                 Ends when
    =========  ==========================================  ===================================================
    named      the application adds it, or the node dials  it is neither added nor linked
    suggested  `suggest` names it                          its entry changes, or 16 newer ones displace it
    absent     it is listed as dead or left                it lives again, or is forgotten
    lost       it is forgotten after falling silent        it is listed again, or 16 newer ones displace it
    =========  ==========================================  ===================================================

    A greeting is `_unanswered` until the peer's first frame or the end of its link, and is not repeated meanwhile.
    """

    def __init__(self, protocol: Protocol, view: View, links: Links, keeps: Callable[[str], bool]) -> None:
        self._protocol = protocol
        self._view = view
        self._links = links
        self._keeps = keeps
        self._seeds: dict[str, tuple[asyncio.Task[None], asyncio.Future[bool]]] = {}
        self._outcomes: dict[str, asyncio.Future[bool]] = {}  # whether each greeted seed has become a neighbour
        self._peers: dict[str, _Candidate] = {}  # the named candidates
        self._living: set[str] = set()
        self._absent = _Absent()
        self._left: OrderedDict[str, _Candidate] = OrderedDict()  # the absent that have left, the most recent first
        self._lost: dict[str, _Candidate] = {}  # the last that were forgotten after falling silent
        self._suggested: dict[str, _Candidate] = {}
        # Linked peers to greet; those that dial this node from now on greet it themselves.
        self._linked = set(self._protocol.node.links)
        self._unanswered: dict[str, float] = {}  # greeted on their present link, and when
        self._first_greetings: set[str] = set()  # the peers whose first greeting has no outcome yet
        self._retried_at = -math.inf
        self._drawn_at = -math.inf
        self._left_must_wait = True  # whether the next retry prefers a candidate that has not left
        self._greetings = 0
        self._started_at = clock.monotonic()
        self._expected: set[str] = set()  # linked peers whose greeting may yet come, mostly since they have dialled

    # -- seeds

    def add_seed(self, address: str, peer_id: str | None) -> asyncio.Future[bool]:
        """See `Members.add_seed`."""
        first: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self.remove_seed(peer_id or address)
        task = self._protocol.spawn(self._keep_seed(address, peer_id, first))
        task.add_done_callback(lambda _: None if first.done() else first.set_result(False))
        self._seeds[peer_id or address] = task, first
        return first

    def remove_seed(self, key: str) -> None:
        """See `Members.remove_seed`."""
        if seed := self._seeds.pop(key, None):
            task, _ = seed
            task.cancel()

    async def _keep_seed(self, address: str, peer_id: str | None, first: asyncio.Future[bool]) -> None:
        """Join through a seed whenever that is needed. `first` gets the outcome of the first attempt."""
        seed_id = ""  # empty until the first successful attempt
        has_failed = False
        async for attempt in Attempts(_FIRST_RETRY_S, _MAX_SEED_RETRY_S):
            try:
                if self._needs_seed(seed_id):
                    seed_id = await self._join(address, peer_id, seed_id)
                attempt.succeeded()
                has_failed = False
            except LINK_FAILURES as error:
                core = self._view.core
                if (core.predecessor() or core.newer_run()) and attempt.failures < _TAKEOVER_ATTEMPTS:
                    continue  # two runs with one key take the link from each other until the older knows
                if not has_failed:
                    logger.warning("Cannot join through %s: %s", public_form(address), str(error) or "timeout")
                has_failed = True
            except Exception as error:  # a bad address, or a transport that does not load
                if first.done():
                    raise
                return first.set_exception(error)
            if not first.done():
                first.set_result(not has_failed)

    def _needs_seed(self, seed_id: str) -> bool:
        core = self._view.core
        own = self._view.own
        if core.newer_run() or not own.is_living or (seed_id and core.is_disconnected(seed_id)):
            return False
        if (entry := self._view.entries.get(seed_id)) and entry.status == "suspect":
            return False  # `Links` is redialling it
        # A node that does not listen stays linked, so that its seed can call it.
        return not seed_id or core.is_worth_greeting(seed_id) or not (own.addresses or seed_id in self._links.linked)

    async def _join(self, address: str, peer_id: str | None, seed_id: str) -> str:
        """Dial and greet a seed, wait until it is a neighbour, and return its peer id."""
        links = self._links
        force = not seed_id  # a newly added seed overrides an earlier `disconnect`
        if seed_id and not ((entry := self._view.entries.get(seed_id)) and entry.is_living):
            await import_errors()  # or the failing dial would import them on the loop

        linked = set(links.linked)
        if seed_id not in linked:
            seed_id = await self._protocol.node.dial(address, peer_id)
            if self._view.own.addresses and seed_id not in linked:
                links.opened.add(seed_id)

        self._view.decider().greet(seed_id, force)
        if seed_id not in self._view.neighbours and self._view.core.is_in_contact(seed_id):
            outcome = self._outcomes.setdefault(seed_id, asyncio.get_running_loop().create_future())
            if not await asyncio.wait_for(asyncio.shield(outcome), _JOIN_TIMEOUT_S):
                raise ConnectionRefusedError(f"the node {seed_id} has disconnected from this one")
        return seed_id

    # -- events

    def suggest(self, peer_id: str, addresses: list[str]) -> None:
        """See `Members.suggest`."""
        entry = self._view.entries.get(peer_id)
        if self._view.core.is_worth_greeting(peer_id) or not (entry and entry.is_living):
            candidate = _Candidate(max_attempts=_SUGGESTION_ATTEMPTS, addresses=addresses)
            _put(self._suggested, peer_id, candidate)
            self._greet(peer_id, candidate)

    def forget(self, peer_id: str) -> None:
        """Stop trying a peer, unless the application has named it."""
        self._absent.pop(peer_id)
        self._left.pop(peer_id, None)
        self._lost.pop(peer_id, None)
        self._suggested.pop(peer_id, None)

    def on_entry(self, entry: Entry) -> None:
        """Schedule retries for a member that is absent, or end them for one that lives.

        A dead member may only be partitioned, and one that has left may be unable to dial when it is back.
        """
        candidate = self._absent.pop(entry.peer_id) or _Candidate()
        self.forget(entry.peer_id)
        if entry.is_living:
            self._living.add(entry.peer_id)
            return
        self._living.discard(entry.peer_id)
        if not entry.addresses:
            return

        if entry.is_gone or entry.is_refusing:  # it has only just left or refused, so an attempt now would be wasted
            candidate.attempts += 1
            candidate.tried_at = clock.monotonic()
        if len(self._living) >= _CROWD:
            # Without jitter, all would greet a member that restarts, and each would send it every record.
            candidate.attempts += 1
            candidate.first_retry_s = _MAX_RETRY_S
            candidate.tried_at = clock.monotonic() - randomness.source.uniform(0, _MAX_RETRY_S)

        candidate.has_left = entry.status == "left"
        if not entry.is_forgotten:
            self._absent.put(entry.peer_id, candidate)
            if candidate.has_left:
                self._left[entry.peer_id] = candidate
                # One that has just left goes to the front. Saved records are loaded newest first, so they go last.
                self._left.move_to_end(entry.peer_id, last=not entry.is_gone)
        elif entry.status == "dead" and not entry.is_gone:
            candidate.addresses = entry.addresses
            _put(self._lost, entry.peer_id, candidate)

    def on_link(self, peer_id: str, up: bool) -> None:
        """Greet a peer that this node has dialled, or expect a greeting from one that has dialled this node."""
        self._unanswered.pop(peer_id, None)
        entry = self._view.entries.get(peer_id)
        # Both sides redial a broken link, and then each may see the other's connection first.
        is_back = entry is not None and entry.status in ("suspect", "dead")
        if not up:
            self._linked.discard(peer_id)
            self._expected.discard(peer_id)
        elif is_back or self._protocol.address_in_use(peer_id):
            self._linked.add(peer_id)
            if self._view.core.is_in_contact(peer_id):
                self._unanswered[peer_id] = clock.monotonic()
            elif not self._view.core.newer_run():
                self._peers.pop(peer_id, None)
                self._protocol.call_later(0, self.tick)
        else:
            self._expected.add(peer_id)

    def on_response(self, peer_id: str) -> None:
        """Record that a peer has sent a frame, which shows that it runs a membership."""
        self._unanswered.pop(peer_id, None)

    def on_outcome(self, peer_id: str, is_neighbour: bool) -> None:
        """Record that a peer has become a neighbour, has failed to become one, or has stopped being one."""
        if is_neighbour or peer_id not in self._links.linked:
            self._expected.discard(peer_id)
        elif peer_id in self._first_greetings:  # the link may have delivered a `bye` meant for this node's last run
            self._expected.add(peer_id)
        self._first_greetings.discard(peer_id)
        if is_neighbour and peer_id in self._peers:
            self._peers[peer_id].attempts = 1
        if outcome := self._outcomes.pop(peer_id, None):
            assert not outcome.done(), "a seed that stops waiting must not cancel what other seeds wait for"
            outcome.set_result(is_neighbour)

    # -- greeting

    def has_first_attempts(self) -> bool:
        """Greet the candidates that are due, and return whether any first attempt to join may still succeed."""
        self.tick(with_absent=self._greetings < _MAX_HASTY_GREETINGS)
        now = clock.monotonic()
        if self._expected and now < self._started_at + _RESPONSE_S:  # their dials may have returned before the start
            return True
        is_awaited = (now < self._unanswered.get(peer_id, now) + _RESPONSE_S for peer_id in self._first_greetings)
        return any(is_awaited) or not all(first.done() for _, first in self._seeds.values())

    def tick(self, *, with_absent: bool = True) -> None:
        """Greet some new candidates, and one of those that have failed."""
        named = self._protocol.added_peers() | self._linked
        self._peers = {peer_id: self._peers.get(peer_id) or _Candidate() for peer_id in named}
        now = clock.monotonic()
        is_alone = not self._view.neighbours
        may_retry = now >= self._retried_at + (_FIRST_RETRY_S / 2 if is_alone else _RETRY_SPACING_S)

        is_sampling = not is_alone and len(self._left) >= _MANY_LEFT and now >= self._started_at + _FIRST_SEARCH_S
        if is_sampling and now >= self._drawn_at + _DRAW_SPACING_S:
            self._drawn_at = now
            self._greet_one_that_left()

        absent = {}
        if with_absent:
            may_greet_absent = not self._is_getting_records() if is_alone else may_retry
            if may_greet_absent:
                count = _MAX_FIRST_GREETINGS if is_alone else 1
                absent = self._absent.first(count, self._is_absent_due, also_tried=may_retry, also_left=not is_sampling)

        # A peer in several states gets the schedule of the last, which has the strongest reason to try it.
        candidates = self._lost | absent | self._suggested | self._peers
        due = [key for key, each in candidates.items() if (may_retry or not each.attempts) and self._is_due(key, each)]
        # Those that have left get every other retry at most, or thousands of them would delay the end of a partition.
        order = {key: (self._left_must_wait and candidates[key].has_left, candidates[key].tried_at) for key in due}
        for peer_id in heapq.nsmallest(_MAX_FIRST_GREETINGS, due, key=order.__getitem__):
            candidate = candidates[peer_id]
            if not candidate.attempts and (is_alone or peer_id in named):
                self._greet(peer_id, candidate)
            elif may_retry:
                may_retry = False
                self._retried_at = now
                self._left_must_wait = candidate.has_left
                self._greet(peer_id, candidate)

    def _is_getting_records(self) -> bool:
        """Return whether several greeted peers are responding. Each further one would send all records again."""
        responding = filter(self._view.core.is_in_contact, self._links.linked - self._unanswered.keys())
        return len(list(responding)) >= _MAX_FIRST_GREETINGS // 2

    def _greet_one_that_left(self) -> None:
        """Greet a random member that has left. Recent ones are likelier to be back, so the nth has the weight 1/n."""
        place = int((len(self._left) + 1) ** randomness.source.random())
        for peer_id, candidate in list(itertools.islice(self._left.items(), place - 1, place)):
            if self._is_absent_due(peer_id, candidate):
                self._greet(peer_id, candidate)

    def _is_absent_due(self, peer_id: str, candidate: _Candidate) -> bool:
        return peer_id not in self._suggested and peer_id not in self._peers and self._is_due(peer_id, candidate)

    def _is_due(self, peer_id: str, candidate: _Candidate) -> bool:
        if peer_id in self._unanswered or not self._view.core.is_worth_greeting(peer_id):
            return False
        entry = self._view.entries.get(peer_id)
        if entry and entry.status == "left" and peer_id not in self._suggested:
            is_wanted = peer_id in self._peers or self._keeps(peer_id)
            if not is_wanted or (peer_id in self._links.linked and candidate.attempts):
                return False
        max_delay = _MAX_RETRY_S if self._view.neighbours or peer_id in self._lost else _MAX_RETRY_ALONE_S
        due = candidate.tried_at + backoff_delay(candidate.attempts - 1, candidate.first_retry_s, max_delay)
        return candidate.attempts < candidate.max_attempts and clock.monotonic() >= due

    def _greet(self, peer_id: str, candidate: _Candidate) -> None:
        self._protocol.learn_addresses(peer_id, candidate.addresses)
        self._view.decider().greet(peer_id, False)
        self._greetings += 1
        if not candidate.attempts and self._view.core.is_in_contact(peer_id):
            self._first_greetings.add(peer_id)
        if peer_id in self._links.linked:
            self._unanswered[peer_id] = clock.monotonic()

        candidate.attempts += 1
        candidate.tried_at = clock.monotonic()
        if self._absent.candidates.get(peer_id) is candidate:  # move it to the end of its queue
            self._absent.pop(peer_id)
            self._absent.put(peer_id, candidate)


def _put(candidates: dict[str, _Candidate], peer_id: str, candidate: _Candidate) -> None:
    """Add a candidate, and evict the oldest beyond `_MAX_HINTS`."""
    candidates[peer_id] = candidate
    if len(candidates) > _MAX_HINTS:
        del candidates[next(iter(candidates))]
    assert len(candidates) <= _MAX_HINTS
