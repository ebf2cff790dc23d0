"""The addresses of a group's members. Each signs its own, so others can pass them on but not change them."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import NamedTuple

from peercore.groups import records
from peercore.identity import Identity

_MAX_ADDRESSES = 16
_MAX_CARD_BYTES = 8192


class Card(NamedTuple):
    """One member's addresses; none if it only dials out."""

    serial: int
    addresses: list[str]
    record: bytes


class Cards:
    """The newest card of each member. Two members whose `digest` is equal have nothing to tell each other."""

    def __init__(self) -> None:
        self.by_peer: dict[str, Card] = {}
        self.digest = b""

    def records(self) -> list[bytes]:
        """Return all cards as they are sent."""
        return [card.record for _, card in sorted(self.by_peer.items())]

    def set_own(self, identity: Identity, addresses: list[str]) -> bool:
        """Sign a new card unless the present one has these addresses. Returns whether it did."""
        old, addresses = self.by_peer.get(identity.peer_id), addresses[:_MAX_ADDRESSES]
        if old is not None and old.addresses == addresses:
            return False
        serial = old.serial + 1 if old else 0  # a node that has lost its card gets it back, and then outbids it
        return bool(self.merge([records.sign(identity, "card", serial, addresses)], [identity.peer_id]))

    def merge(self, cards: Iterable[bytes], members: Collection[str]) -> list[str]:
        """Take in the cards of members that are newer, and return whose they are. Raises ValueError."""
        known, news = {card.record for card in self.by_peer.values()}, {}
        for record in set(cards) - known:
            peer, (serial, addresses) = records.verify(record, "card", int, [str])
            card, old = Card(serial, addresses, record), self.by_peer.get(peer)
            if peer in members and len(record) <= _MAX_CARD_BYTES and (old is None or card > old):
                news[peer] = card
        if news:
            self._replace(self.by_peer | news)
        return list(news)

    def keep_only(self, members: Collection[str]) -> None:
        """Forget the cards of all others."""
        self._replace({peer: card for peer, card in self.by_peer.items() if peer in members})

    def _replace(self, by_peer: dict[str, Card]) -> None:
        self.by_peer = by_peer
        self.digest = records.digest(b"".join(self.records()))
