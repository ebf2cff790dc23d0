"""Who is a neighbour: a small symmetric active view, refilled from a larger passive one, after HyParView.

Unlike there, a full node refers a newcomer to its neighbours and evicts none of them, which keeps the overlay connected
when many join at once. Neighbours also hold each other's wills.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import IntEnum
from random import Random
from typing import Any, Protocol

from peercore.base.backoff import backoff_delay
from peercore.identity import check_peer_id
from peercore.topics.wire import SESSION_BYTES, Batch, Frame, InvalidFrame, check_fields

MAX_NEIGHBOURS = 12
_USUAL_NEIGHBOURS = 10  # the rest is kept for bridges
HELLO_TIMEOUT_S = 3.0
# A node's degree counts only neighbours that listen: the others cannot hold the overlay together.
_MIN_DEGREE, _MIN_DEGREE_UNLISTENING, _MAX_DEGREE = 4, 2, 7
_MAX_STRANDED = 500  # neighbours, with those that found no room anywhere
_MAX_REFUSALS = 30  # after which a node without neighbours counts as stranded
_MAX_PLEAS = 3  # greetings of a stranded node between two ticks
_MAX_HINTS, _SAMPLE, _MAX_ADDRESSES, _MAX_ADDRESS_LENGTH = 64, 8, 4, 300
_WANTED_FAILURES, _MAX_FAILURES = 5, 12  # the first span a will's grace period
_MAX_FIRST_GREETINGS = 64  # at a time, while there is no neighbour: most of a node's peers may have no topics
_MAX_WILLS = 1000
_PING_S, _SILENCE_S, _WILL_GRACE_S, _REFUSED_S, _SHUFFLE_S, _MAX_RETRY_S = 4.0, 20.0, 10.0, 5.0, 15.0, 60.0
_BRIDGE_S = 5.0  # until both parts have found other ways to each other
_QUIET_S = 6.0  # a ping is overdue


class Observer(Protocol):
    """What membership acts on."""

    def send(self, peer_id: str, frame: Frame) -> None:
        """Send a frame."""

    def dial(self, peer_id: str, addresses: list[str]) -> None:
        """Have a link opened, if there is none."""

    def neighbour_up(self, peer_id: str, started: float, now: float) -> None:
        """A peer that has run since `started` has become a neighbour."""

    def neighbour_down(self, peer_id: str, now: float) -> None:
        """It is one no longer."""

    def publish_will(self, will: Batch, now: float) -> None:
        """A neighbour was lost, and has not come back."""


@dataclass(slots=True)
class _Neighbour:
    session: bytes
    addresses: list[str]
    degree: int
    will: Batch | None
    heard: float
    bridge_until: float = -math.inf


class _Want(IntEnum):
    """When a candidate is greeted."""

    IF_LACKING = 0
    IF_ROOM = 1
    BRIDGE = 2  # a seed, or a node that one referred us to: it may be the only way to another part of the overlay


@dataclass(slots=True)
class _Candidate:
    addresses: list[str] = field(default_factory=list)
    is_seed: bool = False  # the application knows its address
    want: _Want = _Want.IF_LACKING
    refused: bool = False
    failures: int = 0
    due: float = -math.inf

    def greet_soon(self, now: float) -> None:
        self.want, self.due = max(self.want, _Want.IF_ROOM), now


class Membership:
    """One node's views. `addresses` returns where it listens."""

    def __init__(
        self,
        observer: Observer,
        own_id: str,
        session: bytes,
        addresses: Callable[[], list[str]],
        will: Batch | None,
        random: Random,
        now: float,
    ) -> None:
        self.neighbours: dict[str, _Neighbour] = {}
        self._observer, self._own_id, self._session, self._addresses = observer, own_id, session, addresses
        self._will, self._random, self._started = will, random, now
        self._candidates: dict[str, _Candidate] = {}
        self._hints: dict[str, None] = {}  # the candidates that others told of, oldest first
        self._greeted: dict[str, float] = {}  # -> when its response is overdue
        self.linked: set[str] = set()
        self._wills: dict[tuple[str, bytes], tuple[float, Batch]] = {}  # of lost neighbours, with when they are due
        self._refusals = self._announced_degree = self._shuffles = self._stuck = 0
        self._ping_due = self._shuffle_due = now
        self._pleas_left = _MAX_PLEAS

    def expects_response(self, now: float) -> bool:
        """Whether a greeting is likely to be answered. Who dials a running node and has topics greets by itself."""
        greeted = [self._candidates[each] for each in self._greeted if each in self._candidates]
        is_new = now < self._started + HELLO_TIMEOUT_S
        return any(not each.failures and (is_new or each.is_seed or each.addresses) for each in greeted)

    # -- events

    def add_seeds(self, peer_ids: list[str], now: float) -> None:
        """Take peers whose addresses the application has given to the node."""
        for peer_id in peer_ids:
            candidate = self._candidates.setdefault(peer_id, _Candidate())
            candidate.is_seed = True
            if peer_id not in self.neighbours:
                candidate.want = _Want.BRIDGE
        self._seek(now)

    def on_link(self, peer_id: str, up: bool, now: float) -> None:
        """A link has opened or closed."""
        if up:
            self.linked.add(peer_id)
            self._candidates.setdefault(peer_id, _Candidate()).greet_soon(now)
            self._candidates[peer_id].failures = 0
        else:
            self.linked.discard(peer_id)
            if peer_id in self.neighbours:
                self._lose(peer_id, now)
                self._shuffles, self._shuffle_due = 0, now  # it may have been the only way to some
            elif peer_id in self._greeted:
                self.on_unreachable(peer_id, now)
            elif candidate := self._candidates.get(peer_id):
                candidate.due = now + (_REFUSED_S if candidate.is_seed else _MAX_RETRY_S)
                if candidate.is_seed and not candidate.failures:  # it may come back knowing nobody
                    candidate.greet_soon(now)
            self._forget_if_unused(peer_id)
        self._seek(now)

    def on_unreachable(self, peer_id: str, now: float) -> None:
        """A greeting has failed."""
        if self._greeted.pop(peer_id, None) is None or (candidate := self._candidates.get(peer_id)) is None:
            return
        max_delay = _MAX_RETRY_S if not candidate.is_seed else _SHUFFLE_S if self.neighbours else _REFUSED_S
        delay = backoff_delay(candidate.failures, 0.5, max_delay, jitter=0.2, random=self._random.random)
        # A linked peer that does not respond has no topics. It will greet us when that changes.
        candidate.due = math.inf if peer_id in self.linked else now + delay
        candidate.failures += 1
        candidate.refused = False
        if peer_id in self.linked or (candidate.failures >= _WANTED_FAILURES and not candidate.is_seed):
            candidate.want = _Want.IF_LACKING
        if candidate.failures > _MAX_FAILURES:
            self._hints.pop(peer_id, None)
        self._forget_if_unused(peer_id)
        self._seek(now)

    def set_stuck(self, stuck: set[str], now: float) -> None:
        """These acknowledge nothing. Others are sought for them and for quiet ones, long before they count as lost."""
        count = sum(each.heard + _QUIET_S < now or peer_id in stuck for peer_id, each in self.neighbours.items())
        if count != self._stuck:
            self._stuck = count
            self._seek(now)

    def on_heard(self, peer_id: str, now: float) -> None:
        """The peer has sent something, if only a piece of a frame."""
        if neighbour := self.neighbours.get(peer_id):
            neighbour.heard = now

    def on_frame(self, peer_id: str, kind: Any, fields: list[Any], now: float) -> bool:
        """Act on a frame; False if it is of another kind. Raises ValueError."""
        self.on_heard(peer_id, now)
        if kind in ("hello", "welcome"):
            self._on_greeting(peer_id, kind == "hello", fields, now)
        elif kind == "bye":
            self._on_bye(peer_id, fields, now)
        elif kind == "ping":
            check_fields(fields, int, list)
            if neighbour := self.neighbours.get(peer_id):
                neighbour.degree = fields[0]
                self._learn(fields[1])
            elif peer_id not in self._greeted:
                self._say_bye(peer_id)
        else:
            return False
        self._seek(now)
        return True

    def tick(self, now: float) -> None:
        """Do what is due; about once a second."""
        self._pleas_left = _MAX_PLEAS
        for peer_id in [each for each, due in self._greeted.items() if due <= now]:
            self.on_unreachable(peer_id, now)
        for peer_id in [each for each, neighbour in self.neighbours.items() if neighbour.heard + _SILENCE_S <= now]:
            self._say_bye(peer_id)
            self._lose(peer_id, now)
            self._shuffles, self._shuffle_due = 0, now
        for key in [each for each, (due, _) in self._wills.items() if due <= now]:
            self._observer.publish_will(self._wills.pop(key)[1], now)
        self._trim(now)
        if (degree := self._degree()) != self._announced_degree or self._ping_due <= now:
            self._announced_degree, self._ping_due = degree, now + _PING_S
            ping = ["ping", degree, self._sample(2, hints=2)]
            for peer_id in self.neighbours:
                self._observer.send(peer_id, ping)
        if self._shuffle_due <= now:  # mixes the overlay, and joins its parts after a partition
            self._shuffle_due = now + backoff_delay(self._shuffles, 0.5, _SHUFFLE_S)
            self._shuffles += 1
            if self._addresses() and (due := self._due(now)):
                self._candidates[self._random.choice(due)].greet_soon(now)
        self._seek(now)

    def leave(self) -> None:
        """Tell all who may take this node for a neighbour."""
        for peer_id in [*self.neighbours, *(each for each in self._greeted if each in self.linked)]:
            self._say_bye(peer_id, leaving=True)

    # -- becoming and ceasing to be neighbours

    def _on_greeting(self, peer_id: str, is_hello: bool, fields: list[Any], now: float) -> None:
        check_fields(fields, bytes, float, int, bool, list, list, list)
        session, uptime, degree, is_stranded, addresses, sample, will = fields
        if len(session) != SESSION_BYTES:
            raise InvalidFrame(f"a session of {len(session)} bytes")
        neighbour = _Neighbour(session, _addresses_in(addresses), degree, Batch.read(will) if will else None, now)
        self._learn(sample)
        self._add_hint(peer_id, neighbour.addresses)
        if peer_id in self.neighbours:  # it has begun anew
            self._lose(peer_id, now)
        self._wills.pop((peer_id, session), None)
        self._greeted.pop(peer_id, None)
        candidate = self._candidates.setdefault(peer_id, _Candidate())
        is_bridge = candidate.want is _Want.BRIDGE
        candidate.want, candidate.refused, candidate.failures = _Want.IF_LACKING, False, 0
        candidate.due = now + _REFUSED_S
        is_needed = is_stranded or (neighbour.addresses and self._degree() < _MIN_DEGREE)
        if len(self.neighbours) >= (_MAX_STRANDED if is_needed else MAX_NEIGHBOURS if is_bridge else _USUAL_NEIGHBOURS):
            if is_bridge:
                candidate.want, candidate.due = _Want.BRIDGE, now + 1.0
            self._say_bye(peer_id)
            return
        if is_hello:
            self._observer.send(peer_id, self._greeting("welcome", False, now))
        if is_bridge:
            neighbour.bridge_until = now + _BRIDGE_S
        self.neighbours[peer_id], self._refusals = neighbour, 0
        self._observer.neighbour_up(peer_id, now - uptime, now)

    def _on_bye(self, peer_id: str, fields: list[Any], now: float) -> None:
        check_fields(fields, bytes, bool, list)
        session, is_leaving, sample = fields
        referrals = self._learn(sample)
        if is_leaving:  # it waits for this, after which nothing more comes
            self._say_bye(peer_id)
        candidate = self._candidates.get(peer_id, _Candidate())
        if peer_id in self.neighbours:
            self._lose(peer_id, now)
        is_bridge = candidate.want is _Want.BRIDGE
        self._wills.pop((peer_id, session), None)
        self._refusals += self._greeted.pop(peer_id, None) is not None
        # Its part of the overlay may be apart from ours, so we go on to one of its neighbours.
        if (is_bridge or is_leaving) and self.neighbours.keys().isdisjoint(referrals):
            bridges = sum(each.want is _Want.BRIDGE and not each.is_seed for each in self._candidates.values())
            if referrals and referrals[0] in self._candidates and bridges < _MAX_HINTS:
                self._candidates[referrals[0]].want = _Want.BRIDGE
        candidate.want, candidate.failures = _Want.IF_LACKING, 0
        candidate.refused = not is_leaving
        candidate.due = math.inf if is_leaving else now + _REFUSED_S

    def _lose(self, peer_id: str, now: float) -> None:
        """Drop a neighbour, try it again, and publish its will unless it responds."""
        neighbour = self._drop(peer_id, now)
        if candidate := self._candidates.get(peer_id):
            candidate.greet_soon(now)
            if neighbour.bridge_until > now:
                candidate.want = _Want.BRIDGE
        if neighbour.will is not None and len(self._wills) < _MAX_WILLS:
            self._wills[peer_id, neighbour.session] = now + _WILL_GRACE_S, neighbour.will

    def _drop(self, peer_id: str, now: float) -> _Neighbour:
        neighbour = self.neighbours.pop(peer_id)
        self._add_hint(peer_id, neighbour.addresses)
        self._observer.neighbour_down(peer_id, now)
        return neighbour

    def _trim(self, now: float) -> None:
        """Make room for newcomers: let the oldest neighbour go that has enough others."""
        too_many_listen, too_many = self._degree() > _MAX_DEGREE, len(self.neighbours) > _USUAL_NEIGHBOURS
        for peer_id, each in self.neighbours.items():
            is_spare = too_many_listen and each.degree > _MIN_DEGREE if each.addresses else too_many and each.degree > 1
            if is_spare and each.bridge_until <= now:
                self._drop(peer_id, now)
                self._say_bye(peer_id)
                return

    def _seek(self, now: float) -> None:
        """Greet candidates while neighbours are lacking."""
        min_degree = _MIN_DEGREE if self._addresses() else _MIN_DEGREE_UNLISTENING
        lacking = min_degree + min(self._stuck, min_degree) - self._degree() - len(self._greeted)
        taken = len(self.neighbours) + len(self._greeted)
        room = max(lacking, (_USUAL_NEIGHBOURS if self.neighbours else _MAX_FIRST_GREETINGS) - taken, 0)
        due: dict[_Want, list[str]] = {want: [] for want in _Want}
        for peer_id in self._due(now):
            due[self._candidates[peer_id].want].append(peer_id)
        chosen = self._choose(due[_Want.BRIDGE], max(room, MAX_NEIGHBOURS - taken))
        chosen += self._choose(due[_Want.IF_ROOM], room - len(chosen))
        chosen += self._choose(due[_Want.IF_LACKING], lacking - len(chosen))
        is_stranded = False
        if not self.neighbours and not self._greeted and (not chosen or self._refusals > _MAX_REFUSALS):
            full = [peer_id for peer_id, each in self._candidates.items() if each.refused]
            if full and self._pleas_left:
                chosen, is_stranded, self._pleas_left = self._choose(full, 1), True, self._pleas_left - 1
        for peer_id in chosen:
            self._greeted[peer_id] = now + HELLO_TIMEOUT_S
            self._observer.dial(peer_id, self._candidates[peer_id].addresses)
            self._observer.send(peer_id, self._greeting("hello", is_stranded, now))

    def _greeting(self, kind: str, is_stranded: bool, now: float) -> Frame:
        about = [self._session, now - self._started, self._degree(), is_stranded, self._addresses()[:_MAX_ADDRESSES]]
        return [kind, *about, self._sample(_SAMPLE // 2, hints=_SAMPLE // 2), list(self._will or ())]

    def _say_bye(self, peer_id: str, leaving: bool = False) -> None:
        self._observer.send(peer_id, ["bye", self._session, leaving, self._sample(_SAMPLE)])

    def _degree(self) -> int:
        return sum(1 for each in self.neighbours.values() if each.addresses)

    # -- the passive view

    def _due(self, now: float) -> list[str]:
        busy = self.neighbours.keys() | self._greeted.keys()
        return [peer_id for peer_id, each in self._candidates.items() if each.due <= now and peer_id not in busy]

    def _sample(self, neighbours: int, hints: int = 0) -> list[list[Any]]:
        """Return some peers that listen. Hints that are passed on bring word of distant parts of the overlay."""
        near = [[peer_id, each.addresses] for peer_id, each in self.neighbours.items() if each.addresses]
        far = [[each, self._candidates[each].addresses] for each in self._hints if not self._candidates[each].failures]
        return self._choose(near, neighbours) + self._choose(far, hints)

    def _choose(self, among: list[Any], count: int) -> list[Any]:
        return self._random.sample(among, max(min(count, len(among)), 0))

    def _learn(self, sample: list[Any]) -> list[str]:
        """Take another node's sample as candidates, and return their ids."""
        for entry in sample[:_SAMPLE]:
            check_fields(entry, str, list)
            check_peer_id(entry[0])
            if entry[0] != self._own_id:
                self._add_hint(entry[0], _addresses_in(entry[1]))
        return [peer_id for peer_id, _ in sample[:_SAMPLE] if peer_id != self._own_id]

    def _add_hint(self, peer_id: str, addresses: list[str]) -> None:
        if addresses:
            self._candidates.setdefault(peer_id, _Candidate()).addresses = addresses
            self._hints[peer_id] = None
        if len(self._hints) > _MAX_HINTS:
            del self._hints[oldest := next(iter(self._hints))]
            self._forget_if_unused(oldest)

    def _forget_if_unused(self, peer_id: str) -> None:
        candidate, is_listed = self._candidates.get(peer_id), peer_id in self._hints or peer_id in self.linked
        if candidate and not (is_listed or candidate.is_seed or candidate.want is _Want.BRIDGE):
            del self._candidates[peer_id]


def _addresses_in(values: list[Any]) -> list[str]:
    return [each for each in values[:_MAX_ADDRESSES] if type(each) is str and len(each) <= _MAX_ADDRESS_LENGTH]
