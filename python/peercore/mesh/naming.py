"""Who gets a name that several claim, whatever the order of arrival (docs/internals/formats/mesh.md, "Names")."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from peercore.mesh.names import with_peer_id
from peercore.mesh.statements import Admission, TicketNote

_Rank = tuple[object, ...]


class _Claim(NamedTuple):
    """A lower rank is stronger."""

    holder: str | bytes  # a peer id, or the ticket whose runs share the name
    rank: _Rank
    old_rank: _Rank | None  # if 0.7.0 has signed it
    generation: int
    serial: int
    is_on_ticket: bool

    def beats(self, other: _Claim) -> bool:
        if self.old_rank is None or other.old_rank is None:
            return self.rank < other.rank
        return self.old_rank < other.old_rank


class _Ghost(NamedTuple):
    """The claim of one who has had a name. It gets the name no more, but keeps weaker claims from moving up."""

    claim: _Claim
    until: int  # how many statements were known when it ended

    def blocks(self, other: _Claim) -> bool:
        if other.old_rank is None:
            is_handed_on = other.is_on_ticket and other.generation > self.claim.generation
        else:  # 0.7.0 counts no generations
            is_handed_on = other.is_on_ticket and other.serial >= self.until
        return not is_handed_on and other.holder != self.claim.holder and self.claim.beats(other)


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
        # Most names have one claimant, so a `_Claim` is worked out only for a clash.
        self._members: dict[str, dict[str, Admission]] = {}
        self._removed: dict[str, list[tuple[Admission, int]]] = {}
        self._tickets: dict[str, dict[bytes, TicketNote]] = {}
        self._suffixed: dict[str, str] = {}  # each name with a suffix that was given here -> the name without it

    def add_member(self, admission: Admission) -> set[str]:
        """Enter a member's claim, in place of an earlier one of that member."""
        peer_id = admission.peer_id
        changed = set()
        for name in [name for name, each in self._members.items() if peer_id in each] if peer_id in self.names else ():
            del self._members[name][peer_id]
            changed |= self._settle(name)
        self._members.setdefault(admission.name, {})[peer_id] = admission
        if admission.name in self._suffixed:
            changed |= self._settle(self._suffixed.pop(admission.name))
        return changed | self._settle(admission.name)

    def add_removed(self, admission: Admission, serial: int) -> set[str]:
        """Enter the claim of a member that had its name until a removal with this serial."""
        self._removed.setdefault(admission.name, []).append((admission, serial))
        return self._settle(admission.name)

    def add_note(self, note: TicketNote) -> set[str]:
        """Enter the claim that a ticket's runs keep while none of them is there."""
        if note.name is None or note.generation is None:
            return set()
        self._tickets.setdefault(note.name, {})[note.ticket] = note
        return self._settle(note.name)

    def next_generation(self, name: str, holder: str | bytes) -> int:
        """Return the generation with which a new claim takes a name over from all that are known."""
        claims = [*map(self._claim, self._members.get(name, {}).values()), *(each.claim for each in self._ghosts(name))]
        return max((each.generation + 1 for each in claims if each.holder != holder), default=0)

    def name_of_absent(self, admission: Admission) -> str:
        """Return the name of a member without a folder that was forgotten. It takes no name from anybody."""
        own = self._claim(admission)
        name = admission.name
        claims = [*map(self._claim, self._members.get(name, {}).values()), *(each.claim for each in self._ghosts(name))]
        rivals = [each for each in claims if each.holder != own.holder]
        if own.is_on_ticket:  # then it had the name by right, whoever has got it since
            rivals = [each for each in rivals if each.generation == own.generation and each.beats(own)]
        return with_peer_id(name, admission.peer_id) if rivals else name

    def _settle(self, name: str) -> set[str]:
        members = self._members.get(name, {})
        if not members or (len(members) == 1 and name not in self._removed and name not in self._tickets):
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
        ghosts = self._ghosts(name)
        free = [each for each in claims if not any(ghost.blocks(each) for ghost in ghosts)]
        # The two orders differ, so the old claims first settle it among themselves.
        old = sorted((each for each in free if each.old_rank is not None), key=lambda each: each.old_rank or ())
        finalists = [*old[:1], *(each for each in free if each.old_rank is None)]
        return min(finalists, key=lambda each: each.rank).holder if finalists else None

    def _with_suffix(self, name: str, peer_id: str, given: Iterable[str]) -> str:
        if self._members.get(suffixed := with_peer_id(name, peer_id)) or suffixed in given:
            return peer_id
        self._suffixed[suffixed] = name
        return suffixed

    def _ghosts(self, name: str) -> list[_Ghost]:
        ghosts = [_Ghost(self._claim(each), serial) for each, serial in self._removed.get(name, ())]
        for note in self._tickets.get(name, {}).values():
            generation = note.generation or 0
            rank = True, False, False, True, -generation, note.author != self._founder, note.serial, note.ticket
            ghosts.append(_Ghost(_Claim(note.ticket, rank, None, generation, note.serial, True), note.serial))
        return ghosts

    def _claim(self, admission: Admission) -> _Claim:
        old_rank = old_rank_of(admission, self._founder) if admission.generation is None else None
        generation = admission.generation or 0
        holder = admission.holder
        rank: _Rank = ()
        if admission.invitation is not None:
            kind = not admission.is_admin, not admission.is_on_ticket, admission.invitation.uses is None
            last = (
                admission.author != self._founder,
                admission.serial,
                holder if type(holder) is bytes else admission.id,
            )
            rank = *kind, not admission.is_lasting, -generation, *last
        return _Claim(holder, rank, old_rank, generation, admission.serial, admission.is_on_ticket)


def old_rank_of(admission: Admission, founder: str) -> _Rank:
    """Return a key by which the claim that 0.7.0 takes for the strongest sorts first."""
    if (invitation := admission.invitation) is None:
        return ()
    kind = invitation.uses is None, not admission.is_lasting, admission.author != founder, not admission.is_on_ticket
    return *kind, admission.serial, admission.id
