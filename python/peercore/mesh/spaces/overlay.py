"""The topology of a space: which links carry news, which carry only digests, and which are unused.

A few holders all send news to each other, but that does not scale. Many holders form a tree instead. It is the same
tree for all authors, so that an event does not arrive by a shorter path before the earlier events that it depends on.
Each holder computes its position from the peer ids alone, and one that joins or leaves affects only those next to it.
Digests also go round the ring of sorted ids, and so repair what a broken tree has lost.

Each end of a link tells the other its *wish*: the level of traffic that it wants. The higher wish applies in both
directions, so a child only has to ask its parent for news. `Partners` dials the holders that `choose` returns, and
`Exchange` sends to the `receivers`. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Collection, Set

NOTHING, DIGESTS, NEWS = range(3)  # the wishes, as sent on the wire; each level includes the lower ones
FEW = 7  # with more other holders than this, they form a tree
_SUCCESSORS = 2  # how many of the next reachable holders in the ring are dialled
_MAX_TRIED = 16  # limits the unreachable holders before them that are dialled again
_FAN_OUT = 4  # a parent's id is near its child's id divided by this, which gives it about this many children


class Overlay:
    """One holder's wishes, and those of its partners.

    Attributes
    ----------
    partners
        The linked peers that hold the space. `Exchange.set_partner` changes this set in place, and removes the wish of
        a partner that has gone.
    their_wishes
        Each partner's last wish. One that has told none yet gets news.
    """

    def __init__(self, own_id: str) -> None:
        self.partners: set[str] = set()
        self.their_wishes: dict[str, int] = {}
        self.is_tree = False
        self._own_id = own_id
        self._own_wishes: dict[str, int] = {}

    def choose(self, holders: Collection[str], unreachable: Collection[str]) -> set[str]:
        """Return the holders to dial: all while they are few, else a parent and the next ones in the ring."""
        if len(holders) <= FEW:
            return set(holders)
        ring = sorted(holders, key=lambda each: (each < self._own_id, each))  # starts just after this holder
        successors = [each for each in ring if each not in unreachable][:_SUCCESSORS]
        # Those that are passed over are tried again, since they may be the only way to the other side of a partition.
        end = ring.index(successors[-1]) if len(successors) == _SUCCESSORS else len(ring)

        parents = self._parents_among(holders)
        reachable_parents = [each for each in parents if each not in unreachable]
        return {*ring[: min(end, _MAX_TRIED)], *successors, *parents[:1], *reachable_parents[:1]}

    def arrange(self, holders: Collection[str], compared: Set[str]) -> list[str]:
        """Wish for news from a parent and for digests from `compared`. Return the partners whose wish has changed.

        `compared` has the peers to compare digests with. `Partners` passes those that it dials and the membership's
        neighbours, or all partners while one that it dials is unreachable.
        """
        before = {each: self._wish_for(each) for each in self.partners}
        self.is_tree = len(holders) > FEW
        # A holder with no lower partner is a root, and asks its lowest partner for news. That is its child anyway,
        # unless the root cannot be dialled. Two holders that choose each other share one link, which is no cycle.
        # Choosing the lowest partner rules out longer cycles.
        parents = self._parents_among(self.partners) or sorted(self.partners)
        self._own_wishes = dict.fromkeys(compared, DIGESTS) | dict.fromkeys(parents[:1], NEWS)
        return [each for each, wish in before.items() if wish != self._wish_for(each)]

    def _wish_for(self, peer_id: str) -> int:
        """Return what this holder wants the link to a peer to carry."""
        return self._own_wishes.get(peer_id, NOTHING) if self.is_tree else NEWS

    def wishes_to_tell(self, peer_id: str) -> tuple[int, int | None]:
        """Return this holder's wish, and what it knows of the peer's, which a restart on either side may have lost."""
        return self._wish_for(peer_id), self.their_wishes.get(peer_id)

    def take_wishes(self, peer_id: str, told: list[object]) -> bool:
        """Store a peer's `wishes_to_tell`, and return whether its idea of this holder's wish is out of date.

        If so, `Exchange` replies with digests, which carry the wish. Without a tree the wish is `NEWS`, and this
        returns False. An empty or invalid `told` is ignored.
        """
        match told:
            case [int(wish), known, *_] if NOTHING <= wish <= NEWS:
                self.their_wishes[peer_id] = wish
                return self.is_tree and known != self._wish_for(peer_id)
        return False

    def carries(self, peer_id: str, traffic: int) -> bool:
        """Return whether a peer is a partner whose link carries `DIGESTS` or `NEWS`."""
        if peer_id not in self.partners:
            return False
        return max(self.their_wishes.get(peer_id, NEWS), self._wish_for(peer_id)) >= traffic

    def receivers(self, traffic: int) -> set[str]:
        """Return the partners that get `DIGESTS` or `NEWS`."""
        return {each for each in self.partners if self.carries(each, traffic)} if self.is_tree else self.partners

    def are_branches(self, peer_ids: Set[str]) -> bool:
        """Return whether these partners pass news along the tree, so that nobody gets it from two of them.

        A partner that has told no wish yet may forward to everybody. `Exchange` then lists in each message who has
        been sent it already, as it does without a tree.
        """
        return self.is_tree and peer_ids <= self.their_wishes.keys()

    def _parents_among(self, peer_ids: Collection[str]) -> list[str]:
        """Return the possible parents, the best first. As in a heap, they have lower ids, so no circle can form."""
        ideal_id = int(self._own_id, 16) // _FAN_OUT
        lower_ids = (peer_id for peer_id in peer_ids if peer_id < self._own_id)
        return sorted(lower_ids, key=lambda peer_id: abs(int(peer_id, 16) - ideal_id))
