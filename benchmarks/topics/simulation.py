"""The overlay of topics in virtual time: real deciders, signatures and frames, on links with a latency.

The membership is a model: all on one side of the network learn of a change at the same moment, after a fixed delay.
"""

from __future__ import annotations

import heapq
import itertools
from bisect import bisect
from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Any, cast

from peercore import Identity, cbor
from peercore.topics.overlay import BUSY_TICK_S, TICK_S, Overlay
from peercore.topics.retained import Retained
from peercore.topics.wire import SECTION, VERSION, Frame, encode_message

_NEWS_S, _DETECTION_S = 0.2, 7.0


@dataclass
class Entry:
    """What the members on one side know of a member."""

    peer_id: str
    addresses: list[str]
    sections: dict[str, Any]
    status: str
    is_gone: bool
    is_living: bool
    is_forgotten: bool = False
    is_refusing: bool = False


class View:
    """Stands for one node's `Members`."""

    def __init__(self, own_id: str) -> None:
        self.own_id, self.is_joining = own_id, False
        self.entries: dict[str, Entry] = {}
        self.ring: list[str] = []  # the living that listen
        self.neighbours: set[str] = set()

    def get(self, peer_id: str) -> Entry | None:
        """Return a member's entry."""
        return self.entries.get(peer_id)

    def all(self) -> list[Entry]:
        """Return all entries."""
        return list(self.entries.values())

    def is_disconnected(self, peer_id: str) -> bool:
        """Return False."""
        return False

    def successors(self, section: str | None, count: int) -> list[Entry]:
        """Return the next members in the ring that have a section, or any."""
        at = bisect(self.ring, self.own_id)
        entries = (self.entries[each] for each in self.ring[at:] + self.ring[:at] if each != self.own_id)
        return list(itertools.islice((each for each in entries if not section or section in each.sections), count))


class Member:
    """A simulated node. `received`: each (sender, topic, payload). `copies`: how often it sent each batch."""

    def __init__(self, network: Network, listens: bool, will: tuple[str, Any] | None) -> None:
        self.identity = Identity.from_seed(network.random.randbytes(32))
        self.id, self.listens = self.identity.peer_id, listens
        self.counts: Counter[str] = Counter()
        self.retained = Retained(lambda: network.now, self.counts)
        self.view = View(self.id)
        self.overlay = Overlay(
            self.identity,
            cast(Any, self.view),
            encode_message(*will) if will else None,
            self.retained,
            self.counts,
            Random(network.random.random()),
            network.now,
        )
        self.received: list[tuple[Any, ...]] = []
        self.copies: Counter[tuple[bytes, int]] = Counter()
        self.links: dict[Member, float] = {}  # -> latency
        self.alive, self.side, self.has_busy_tick = True, 0, False
        self.status, self.is_gone, self.place = "alive", False, network.random.random()
        self.sections = {SECTION: [VERSION, self.overlay.session]}


class Network:
    """Members and the links between them. Members on different sides cannot reach each other."""

    def __init__(self, seed: int) -> None:
        self.now = 0.0
        self.random = Random(seed)
        self.members: dict[str, Member] = {}
        self.tamper: Callable[[Member, Frame], Frame] = lambda _, frame: frame
        self._events: list[tuple[float, int, Member | None, Callable[[float], object]]] = []
        self._order = itertools.count()
        self._has_news = False

    def add(self, *, listens: bool = True, will: tuple[str, Any] | None = None) -> Member:
        """Start a member."""
        member = Member(self, listens, will)
        self.members[member.id] = member
        self._spread_news()
        self._at(self.random.random(), member, partial(self._tick, member))
        return member

    def publish(self, member: Member, topic: str, payload: Any) -> None:
        """Publish a batch of one message."""
        self._at(0, member, partial(member.overlay.publish, [encode_message(topic, payload)]))

    def kill(self, member: Member, *, silently: bool = False) -> None:
        """End a member as ``kill -9`` does, or else as a power cut."""
        member.alive = False
        for other in [] if silently else list(member.links):
            self.cut(member, other)
        member.is_gone = member.listens and not silently
        if not silently:
            self.declare(member, "suspect")
        self._at(0 if member.is_gone else _DETECTION_S, None, lambda _: self.declare(member, "dead"))

    def declare(self, member: Member, status: str) -> None:
        """Let the membership find a member's status."""
        member.status = status
        self._spread_news()

    def partition(self, members: list[Member]) -> None:
        """Part these members from all others. An empty list heals the network."""
        for member in self.members.values():
            member.side = int(member in members)
        for member in members:
            for other in [each for each in member.links if not each.side]:
                self.cut(member, other)
        self._spread_news()

    def cut(self, one: Member, other: Member) -> None:
        """Close a link. What is on its way is lost."""
        for near, far in ((one, other), (other, one)):
            del near.links[far]
            self._at(0, near, partial(near.overlay.neighbours.on_link, far.id, False))

    def run(self, seconds: float) -> None:
        """Let time pass."""
        end = self.now + seconds
        while self._events and self._events[0][0] <= end:
            self.now, _, member, event = heapq.heappop(self._events)
            if member is None:
                event(self.now)
            elif member.alive:
                event(self.now)
                self._carry_out(member)
        self.now = end

    def _at(self, delay: float, member: Member | None, event: Callable[[float], object]) -> None:
        heapq.heappush(self._events, (self.now + delay, next(self._order), member, event))

    def _spread_news(self) -> None:
        if not self._has_news:
            self._has_news = True
            self._at(_NEWS_S, None, self._update_views)

    def _update_views(self, now: float) -> None:
        self._has_news = False
        for side in (0, 1):
            entries = {}
            for each in self.members.values():
                status = each.status if each.side == side else "dead"
                about = ["sim://"] * each.listens, each.sections, status, each.is_gone and status == "dead"
                entries[each.id] = Entry(each.id, *about, status != "dead")
            living = [each for each in self.members.values() if entries[each.id].is_living]
            ring = sorted(each.id for each in living if each.listens)
            for member in living:
                before, member.view.entries, member.view.ring = member.view.entries, entries, ring
                for entry in entries.values():
                    if entry.peer_id not in before or before[entry.peer_id].status != entry.status:
                        member.overlay.neighbours.on_member(cast(Any, entry), now)
            self._link_neighbours(living)

    def _link_neighbours(self, living: list[Member]) -> None:
        """Give each two successors in the ring of ids, and one at a random place."""
        neighbours: defaultdict[str, set[str]] = defaultdict(set)
        second = sorted((each.place, each.id) for each in living if each.listens)
        for member in living if second else []:
            chosen = {each.peer_id for each in member.view.successors(None, 2)}
            chosen.add(second[bisect(second, (member.place, member.id)) % len(second)][1])
            for peer_id in sorted(chosen - {member.id}):
                neighbours[member.id].add(peer_id)
                neighbours[peer_id].add(member.id)
                self._dial(member, self.members[peer_id])
        for member in living:
            member.view.neighbours = neighbours[member.id]
            self._at(0, member, member.overlay.neighbours.update)

    def _tick(self, member: Member, now: float) -> None:
        member.overlay.tick(now)
        self._at(TICK_S, member, partial(self._tick, member))

    def _busy_tick(self, member: Member, now: float) -> None:
        member.has_busy_tick = False
        member.overlay.tick(now)

    def _arrive(self, sender: Member, member: Member, data: bytes, now: float) -> None:
        try:
            if sender in member.links:
                member.overlay.on_frame(sender.id, cbor.decode(data), now)
        except ValueError:
            member.counts["invalid"] += 1

    def _carry_out(self, member: Member) -> None:
        if not member.sections:  # it has no topics
            return
        overlay = member.overlay
        overlay.flush(self.now)
        for peer_id in overlay.neighbours.dials:
            self._dial(member, self.members[peer_id])
        for peer_id, frame in overlay.neighbours.frames:
            if (latency := member.links.get(peer := self.members[peer_id])) is not None:
                if frame[0] == "batch":
                    member.copies[frame[3][0], frame[3][1]] += 1
                self._at(latency, peer, partial(self._arrive, member, peer, cbor.encode(self.tamper(member, frame))))
        for delivery in overlay.deliveries:
            member.received += [(delivery.sender, *each) for each in delivery.messages if not delivery.retained]
        overlay.neighbours.dials, overlay.neighbours.frames, overlay.deliveries = [], [], []
        if overlay.is_busy and not member.has_busy_tick:
            member.has_busy_tick = True
            self._at(BUSY_TICK_S, member, partial(self._busy_tick, member))

    def _dial(self, member: Member, peer: Member) -> None:
        if peer in member.links:
            return
        if not (member.alive and peer.alive and peer.listens and peer.side == member.side):
            self._at(0.05, member, partial(member.overlay.neighbours.on_failure, peer.id))
            return
        member.links[peer] = peer.links[member] = self.random.uniform(0.002, 0.05)
        for near, far in ((member, peer), (peer, member)):
            self._at(0, near, partial(near.overlay.neighbours.on_link, far.id, True))


def survivors_of_a_failure(
    nodes: int, messages: int, seed: int, settle_s: float = 2.0
) -> tuple[list[Member], list[tuple[str, str, int]]]:
    """Publish while a fifth of the nodes die, half of them silently.

    All start at once, and every tenth does not listen. Returns those that are left, and what each should have got.
    """
    network = Network(seed)
    members = [network.add(listens=number % 10 > 0) for number in range(nodes)]
    network.run(settle_s)
    network.random.shuffle(members)
    dying, surviving = members[: nodes // 5], members[nodes // 5 :]
    published = []
    for number in range(messages):
        publisher = surviving[number % 3]
        network.publish(publisher, "news", number)
        published.append((publisher.id, "news", number))
        network.run(0.03)
        if number == messages // 2:
            for index, member in enumerate(dying):
                network.kill(member, silently=index % 2 == 1)
    for _ in range(60):
        network.run(1)
        if all(len(member.received) >= messages for member in surviving):
            break
    return surviving, published
