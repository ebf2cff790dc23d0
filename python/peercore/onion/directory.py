"""Keeps the cards of other nodes, and chooses the relays of a path for `OnionRouter`.

Whoever controls several relays of a path may be able to link its sender and destination. Relays are therefore chosen at
random, with different operators and networks where possible. Cards come from the application, which is trusted, or from
a registry, which is not.
"""

from __future__ import annotations

import contextlib
import random
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from ipaddress import ip_address, ip_network
from itertools import chain
from types import MappingProxyType
from typing import TYPE_CHECKING

from peercore import _core
from peercore.base.clock_offset import check_clock_offset
from peercore.base.url import parse_url, scheme_of
from peercore.node.errors import TooFewRelays, UnknownPeer
from peercore.node.http_peers import EVERYWHERE
from peercore.onion.cards import CARD_LIFETIME_S, PREFIX, RELAY, Card

if TYPE_CHECKING:
    from peercore.registry.distributed import DistributedRegistry
    from peercore.registry.entry import RegistryEntry

MAX_RELAYS = 5
MAX_CARDS = 100_000
_REMOTE = ("tcp", "tls", "relay")
_MAX_DRIFT_S = 1800
"""How far the clock of another node may be ahead before its card is refused."""
_REFRESH_AFTER_S = 5
"""Seconds before the list of relays is read from the registry again."""
_MAX_REFRESH_S = 0.1
"""Time for one refresh; further new cards wait for the next. Signatures are slow, and there may be many."""


class Directory:
    """The cards that a node knows: given to it, or found in a registry.

    `clock` returns seconds since the epoch. `draw` is the random generator that chooses relays.
    """

    def __init__(self, own_id: str, clock: Callable[[], float] = time.time, draw: random.Random | None = None) -> None:
        self._own_id = own_id
        self._clock = clock
        self._draw = draw or random.SystemRandom()
        self._cards: dict[str, Card] = {}
        self._operators: dict[str, str] = {}  # peer id -> who runs it, if the caller said so
        self._read: set[tuple[str, str]] = set()  # (card, endpoint) pairs already verified, whether valid or not
        self._refreshed_at = float("-inf")
        self.registry: DistributedRegistry | None = None

    def learn(self, card: Card, *, trusted: bool = False, operator: str = "") -> None:
        """Keep a card, unless a later one of that node is known.

        Only a `trusted` card may name a Unix socket, since it could point at any socket on this machine. `operator`
        names who runs the node; an empty string keeps the known name. Raises ValueError if the card claims to be valid
        for more than two hours, or if there are too many cards.
        """
        self._keep(card, (*_REMOTE, "unix") if trusted else _REMOTE, replaces_later=False)
        if operator:
            self._operators[card.peer_id] = operator

    def _keep(self, card: Card, schemes: tuple[str, ...], *, replaces_later: bool) -> None:
        # A card may be old, so only one from the future proves an offset.
        if (ahead := card.expires - CARD_LIFETIME_S - self._clock()) > 0:
            check_clock_offset(f"the peer {card.peer_id}", ahead)
        if ahead > _MAX_DRIFT_S:
            raise ValueError(f"the onion card of the peer {card.peer_id} claims to be valid for more than two hours")
        if scheme_of(card.address) not in schemes or not _core.Node.is_address(card.address):
            card = replace(card, address="")
        known = self._cards.get(card.peer_id)
        if known is None and len(self._cards) >= MAX_CARDS:
            self._forget_expired()
        if known is None or known.expires <= card.expires or replaces_later:
            self._cards[card.peer_id] = card

    def find(self, peer_id: str) -> Card:
        """Return the card of a node. Raises UnknownPeer without one that is still valid."""
        if self.registry is not None and (entry := self.registry.get_entry(peer_id)) is not None:
            self._read_entry(entry)
        card = self._cards.get(peer_id)
        if card is None:
            raise UnknownPeer(f"no onion key of the peer {peer_id} is known: give its card to `onion.learn`")
        if card.expires <= self._clock():
            raise UnknownPeer(f"the onion key of the peer {peer_id} has expired: get a new card, or set the clocks")
        return card

    def choose(
        self,
        count: int,
        without: Collection[str],
        suspected: Collection[str] = (),
        weights: Mapping[str, float] = MappingProxyType({}),
    ) -> list[Card]:
        """Return `count` random relays, excluding this node and those in `without`. Raises TooFewRelays.

        A relay's probability is proportional to its weight, which defaults to 1. If there are enough relays, none is
        `suspected`, and they have different operators and networks, or at least different hosts.
        """
        found = self._relays(without)
        if len(found) < count:
            self._refreshed_at = float("-inf")  # others may have come since
            found = self._relays(without)
        if len(found) < count:
            raise TooFewRelays(f"{count} relays are needed, {len(found)} are known")
        good = [card for card in found if card.peer_id not in suspected]
        bad = [card for card in found if card.peer_id in suspected]
        places: set[str] = set()
        # Sort the drawn relays into tiers, best first: 0 is in a new network, 1 shares a network with an earlier relay,
        # and 2 shares a host or an operator. Tiers 3 to 5 are the same for suspected relays.
        apart: list[list[Card]] = [[] for _ in range(6)]
        for card in chain(self._drawn(good, weights), self._drawn(bad, weights)):
            host = _host_of(card.address)
            network = _network_of(host)
            operator = f"operator {self._operators.get(card.peer_id, card.peer_id)}"
            if operator in places or host in places:
                alike = 2
            elif network in places:
                alike = 1
            else:
                alike = 0
            apart[alike + 3 * (card.peer_id in suspected)].append(card)
            places |= {network, host, operator}
            if len(apart[0]) == count:
                break
        return list(chain(*apart))[:count]

    def _drawn(self, cards: list[Card], weights: Mapping[str, float]) -> Iterator[Card]:
        """Remove and yield cards in weighted random order, by rejection sampling. Undrawn cards cost nothing."""
        max_weight = max(weights.values(), default=1.0)
        while cards:
            place = self._draw.randrange(len(cards))
            if self._draw.random() * max(max_weight, 1.0) < weights.get(cards[place].peer_id, 1.0):
                cards[place], cards[-1] = cards[-1], cards[place]
                yield cards.pop()

    def given(self, path: Sequence[str], without: str) -> list[Card]:
        """Return the cards of a path that the caller chose. Raises ValueError for an invalid one, UnknownPeer."""
        if not 1 <= len(path) <= MAX_RELAYS:
            raise ValueError(f"a path has 1 to {MAX_RELAYS} relays, not {len(path)}")
        if len(set(path)) < len(path) or without in path or self._own_id in path:
            raise ValueError("a path must not repeat a relay, or include its destination or this node")
        cards = [self.find(peer_id) for peer_id in path]
        for card in cards:
            if not card.is_relay:
                raise ValueError(f"the peer {card.peer_id} does not forward the onion packets of others")
        return cards

    def _relays(self, without: Collection[str]) -> list[Card]:
        """Return the usable relays, after refreshing them from the registry if that is due."""
        now = self._clock()
        if self.registry is not None and not 0 <= now - self._refreshed_at < _REFRESH_AFTER_S:
            self._refreshed_at = now
            end = time.monotonic() + _MAX_REFRESH_S
            for entry in self.registry.find_by_capability(RELAY):
                if self._read_entry(entry) and time.monotonic() > end:
                    break
        return [
            card
            for card in self._cards.values()
            if card.is_relay and card.expires > now and card.peer_id != self._own_id and card.peer_id not in without
        ]

    def _read_entry(self, entry: RegistryEntry) -> bool:
        """Learn the cards in a registry entry, and return whether any had not been read before."""
        before = len(self._read)
        for text in entry.capabilities:
            if not text.startswith(PREFIX) or (text, entry.endpoint) in self._read:
                continue
            if len(self._read) >= MAX_CARDS:
                self._read.clear()
            self._read.add((text, entry.endpoint))
            with contextlib.suppress(ValueError):  # registry entries are untrusted
                card = Card.read(text)
                if card.peer_id == entry.entity_id:
                    # The newest card wins even if it expires sooner: the node's clock may have been set back.
                    vague = not card.address or any(part in card.address for part in EVERYWHERE)
                    if vague and _core.Node.is_address(entry.endpoint):
                        card = replace(card, address=entry.endpoint)
                    self._keep(card, _REMOTE, replaces_later=True)
        return len(self._read) != before

    def _forget_expired(self) -> None:
        now = self._clock()
        self._cards = {peer_id: card for peer_id, card in self._cards.items() if card.expires > now}
        self._operators = {peer_id: name for peer_id, name in self._operators.items() if peer_id in self._cards}
        if len(self._cards) >= MAX_CARDS:
            raise ValueError(f"{MAX_CARDS} onion cards are known already")


def _host_of(address: str) -> str:
    """Return the host of an address, or the whole address if it has no host."""
    try:
        return parse_url(address).server_name or address
    except ValueError:
        return address


def _network_of(host: str) -> str:
    """Return an IP address's network, as an estimate of who operates it. A host name is returned unchanged.

    The prefix lengths, /16 for IPv4 and /32 for IPv6, are those that Tor uses.
    """
    try:
        address = ip_address(host)
    except ValueError:
        return host
    return str(ip_network((address, 16 if address.version == 4 else 32), strict=False))
