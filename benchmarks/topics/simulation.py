"""The overlay of topics in virtual time: real deciders, signatures and frames, on links with a latency."""

from __future__ import annotations

import heapq
import itertools
from collections import Counter
from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any

from peercore import Identity, cbor
from peercore.topics.overlay import BUSY_TICK_S, TICK_S, Overlay
from peercore.topics.retained import Retained
from peercore.topics.wire import Frame, encode_message


class Member:
    """A simulated node. `received`: each (sender, topic, payload). `copies`: how often it sent each batch."""

    def __init__(self, network: Network, listens: bool, will: tuple[str, Any] | None) -> None:
        self.identity = Identity.from_seed(network.random.randbytes(32))
        self.id, self.listens = self.identity.peer_id, listens
        self.counts: Counter[str] = Counter()
        self.retained = Retained(lambda: network.now, self.counts)
        self.overlay = Overlay(
            self.identity,
            lambda: ["sim://"] * listens,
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


class Network:
    """Members and the links between them. Members on different sides cannot reach each other."""

    def __init__(self, seed: int) -> None:
        self.now = 0.0
        self.random = Random(seed)
        self.members: dict[str, Member] = {}
        self.tamper: Callable[[Member, Frame], Frame] = lambda _, frame: frame
        self._events: list[tuple[float, int, Member, Callable[[float], object]]] = []
        self._order = itertools.count()

    def add(self, seed: Member | None = None, *, listens: bool = True, will: tuple[str, Any] | None = None) -> Member:
        """Start a member that knows only `seed`."""
        member = Member(self, listens, will)
        self.members[member.id] = member
        if seed is not None:
            self._at(0, member, partial(member.overlay.membership.add_seeds, [seed.id]))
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

    def cut(self, one: Member, other: Member) -> None:
        """Close a link. What is on its way is lost."""
        for near, far in ((one, other), (other, one)):
            del near.links[far]
            self._at(0, near, partial(near.overlay.membership.on_link, far.id, False))

    def run(self, seconds: float) -> None:
        """Let time pass."""
        end = self.now + seconds
        while self._events and self._events[0][0] <= end:
            self.now, _, member, event = heapq.heappop(self._events)
            if member.alive:
                event(self.now)
                self._carry_out(member)
        self.now = end

    def _at(self, delay: float, member: Member, event: Callable[[float], object]) -> None:
        heapq.heappush(self._events, (self.now + delay, next(self._order), member, event))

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
        overlay = member.overlay
        overlay.flush(self.now)
        for peer_id, _ in overlay.dials:
            self._dial(member, self.members[peer_id])
        for peer_id, frame in overlay.frames:
            if (latency := member.links.get(peer := self.members[peer_id])) is not None:
                if frame[0] == "batch":
                    member.copies[frame[3][0], frame[3][1]] += 1
                self._at(latency, peer, partial(self._arrive, member, peer, cbor.encode(self.tamper(member, frame))))
        for delivery in overlay.deliveries:
            member.received += [(delivery.sender, *each) for each in delivery.messages if not delivery.retained]
        overlay.dials, overlay.frames, overlay.deliveries = [], [], []
        if overlay.is_busy and not member.has_busy_tick:
            member.has_busy_tick = True
            self._at(BUSY_TICK_S, member, partial(self._busy_tick, member))

    def _dial(self, member: Member, peer: Member) -> None:
        if peer in member.links:
            return
        if not (peer.alive and peer.listens and peer.side == member.side):
            self._at(0.05, member, partial(member.overlay.membership.on_unreachable, peer.id))
            return
        member.links[peer] = peer.links[member] = self.random.uniform(0.002, 0.05)
        for near, far in ((member, peer), (peer, member)):
            self._at(0, near, partial(near.overlay.membership.on_link, far.id, True))


def survivors_of_a_failure(
    nodes: int, messages: int, seed: int, settle_s: float = 2.0
) -> tuple[list[Member], list[tuple[str, str, int]]]:
    """Publish while a fifth of the nodes die, all seeds among them and half of them silently.

    All start at once, and every tenth does not listen. Returns those that are left, and what each should have got.
    """
    network = Network(seed)
    seeds = [network.add()]
    seeds += [network.add(seeds[0]) for _ in range(2)]
    others = [network.add(network.random.choice(seeds), listens=number % 10 > 0) for number in range(nodes - 3)]
    network.run(settle_s)
    network.random.shuffle(others)
    dying, surviving = seeds + others[: nodes // 5 - 3], others[nodes // 5 - 3 :]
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
