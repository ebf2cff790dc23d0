"""Resolves conflicts between members that were admitted under the same name.

Partitioned admins can give out one name twice. Permissions are granted by name, so all members must pick the same
winner, in whatever order they learn of the *claims*. Claims are ranked, and the losers get a suffix from their peer id.

A removed member leaves a tombstone, so that a loser does not inherit its name and permissions. To reuse the name, an
admin puts it on a ticket, whose admission then has a higher *generation*. Claims that 0.7.0 signed keep that release's
ranking among themselves. Only `Roster` changes a `Naming`. See docs/internals/formats/mesh.md, "Names".
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from peercore.mesh.names import with_peer_id
from peercore.mesh.statements import Admission, TicketNote

_Rank = tuple[object, ...]


class _Claim(NamedTuple):
    """A claim to a name. The lower rank wins. The last three fields are those of `Admission`."""

    holder: str | bytes  # a peer id, or the ticket whose runs share the name
    rank: _Rank
    old_rank: _Rank | None  # the rank by 0.7.0's rules; None unless that release signed the admission
    generation: int
    serial: int
    is_on_ticket: bool

    def beats(self, other: _Claim) -> bool:
        if self.old_rank is None or other.old_rank is None:
            return self.rank < other.rank
        return self.old_rank < other.old_rank


class _Tombstone(NamedTuple):
    """The claim of a former owner of a name. It cannot win, but keeps weaker claims from winning."""

    claim: _Claim
    until: int  # how many statements were known when it ended

    def blocks(self, other: _Claim) -> bool:
        if other.old_rank is None:
            is_reassigned = other.is_on_ticket and other.generation > self.claim.generation
        else:  # 0.7.0 counts no generations
            is_reassigned = other.is_on_ticket and other.serial >= self.until
        return not is_reassigned and other.holder != self.claim.holder and self.claim.beats(other)


class Naming:
    """The names of a roster's members. A method that changes claims returns the peers that it has named or renamed.

    Attributes
    ----------
    names
        By peer id. Only the runs of one ticket share a name.
    """

    def __init__(self, founder: str) -> None:
        self.names: dict[str, str] = {}
        self._founder = founder
        # These three are keyed by the claimed name. Most names have one claimant, so a `_Claim` is computed only when
        # there is a conflict.
        self._members: dict[str, dict[str, Admission]] = {}
        self._removed: dict[str, list[tuple[Admission, int]]] = {}  # each with the serial of its removal
        self._tickets: dict[str, dict[bytes, TicketNote]] = {}
        self._suffixed: dict[str, str] = {}  # each name with a suffix that was given here -> the name without it

    def add_member(self, admission: Admission) -> set[str]:
        """Enter a member's claim, in place of an earlier one of that member."""
        peer_id = admission.peer_id
        changed = set()
        if peer_id in self.names:
            earlier_names = [name for name, claimants in self._members.items() if peer_id in claimants]
            for name in earlier_names:
                del self._members[name][peer_id]
                changed |= self._assign(name)

        self._members.setdefault(admission.name, {})[peer_id] = admission
        if admission.name in self._suffixed:  # the loser of another conflict has this name, and must give it up
            changed |= self._assign(self._suffixed.pop(admission.name))
        return changed | self._assign(admission.name)

    def add_removed(self, admission: Admission, serial: int) -> set[str]:
        """Enter the claim of a member that had its name until a removal with this serial."""
        self._removed.setdefault(admission.name, []).append((admission, serial))
        return self._assign(admission.name)

    def add_note(self, note: TicketNote) -> set[str]:
        """Enter a ticket's claim, which protects the name of its ephemeral members while none of them runs."""
        if note.name is None or note.generation is None:
            return set()
        self._tickets.setdefault(note.name, {})[note.ticket] = note
        return self._assign(note.name)

    def next_generation(self, name: str, holder: str | bytes) -> int:
        """Return the generation with which a new claim takes a name over from all known claims."""
        return max((each.generation + 1 for each in self._all_claims(name) if each.holder != holder), default=0)

    def name_of_absent(self, admission: Admission) -> str:
        """Return the name of a member without a folder that was forgotten. It takes no name from anybody."""
        own = self._claim(admission)
        name = admission.name
        rivals = [each for each in self._all_claims(name) if each.holder != own.holder]
        if own.is_on_ticket:  # then it had the name by right, whoever has got it since
            rivals = [each for each in rivals if each.generation == own.generation and each.beats(own)]
        return with_peer_id(name, admission.peer_id) if rivals else name

    def _all_claims(self, name: str) -> list[_Claim]:
        current = [self._claim(admission) for admission in self._members.get(name, {}).values()]
        return current + [tombstone.claim for tombstone in self._tombstones(name)]

    def _assign(self, name: str) -> set[str]:
        """Give `name` to the winner among its claimants, and a suffixed name to each of the others."""
        members = self._members.get(name, {})
        is_uncontested = len(members) == 1 and name not in self._removed and name not in self._tickets
        if not members or is_uncontested:
            names = dict.fromkeys(members, name)
        else:
            claims = {peer_id: self._claim(each) for peer_id, each in sorted(members.items())}
            winner = self._winner(name, claims.values())
            names = {}
            for peer_id, claim in claims.items():
                names[peer_id] = name if claim.holder == winner else self._with_suffix(name, peer_id, names.values())
        changed = {peer_id for peer_id, each in names.items() if self.names.get(peer_id) != each}
        self.names.update(names)
        return changed

    def _winner(self, name: str, claims: Iterable[_Claim]) -> str | bytes | None:
        """Return the holder of the strongest claim, or None if tombstones block all claims."""
        tombstones = self._tombstones(name)
        free = [each for each in claims if not any(tombstone.blocks(each) for tombstone in tombstones)]
        # The two orders differ, so the old claims first settle it among themselves.
        old = sorted((each for each in free if each.old_rank is not None), key=lambda each: each.old_rank or ())
        finalists = [*old[:1], *(each for each in free if each.old_rank is None)]
        return min(finalists, key=lambda each: each.rank).holder if finalists else None

    def _with_suffix(self, name: str, peer_id: str, given: Iterable[str]) -> str:
        """Return a loser's name. If even the suffixed name is taken, that is its whole peer id."""
        if self._members.get(suffixed := with_peer_id(name, peer_id)) or suffixed in given:
            return peer_id
        self._suffixed[suffixed] = name
        return suffixed

    def _tombstones(self, name: str) -> list[_Tombstone]:
        tombstones = [_Tombstone(self._claim(each), serial) for each, serial in self._removed.get(name, ())]
        for note in self._tickets.get(name, {}).values():
            generation = note.generation or 0
            # As `_claim` ranks an ephemeral member that is no admin, and is named on a counted ticket.
            rank = True, False, False, True, -generation, note.author != self._founder, note.serial, note.ticket
            claim = _Claim(note.ticket, rank, None, generation, note.serial, is_on_ticket=True)
            tombstones.append(_Tombstone(claim, until=note.serial))
        return tombstones

    def _claim(self, admission: Admission) -> _Claim:
        old_rank = old_rank_of(admission, self._founder) if admission.generation is None else None
        generation = admission.generation or 0
        holder = admission.holder
        rank: _Rank = ()  # the founder's, which sorts before all others
        if admission.invitation is not None:
            # The first difference decides, and False wins.
            rank = (
                not admission.is_admin,
                not admission.is_on_ticket,
                admission.invitation.uses is None,
                not admission.is_lasting,
                -generation,
                admission.author != self._founder,
                admission.serial,
                holder if type(holder) is bytes else admission.id,
            )
        return _Claim(holder, rank, old_rank, generation, admission.serial, admission.is_on_ticket)


def old_rank_of(admission: Admission, founder: str) -> _Rank:
    """Return an admission's rank by the rules of 0.7.0. The strongest claim sorts first."""
    if (invitation := admission.invitation) is None:
        return ()
    kind = invitation.uses is None, not admission.is_lasting, admission.author != founder, not admission.is_on_ticket
    return *kind, admission.serial, admission.id
