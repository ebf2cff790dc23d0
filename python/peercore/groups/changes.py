"""Changes of a member list, and the list that a set of them gives.

The list is a function of the set alone, so members that have the same set agree. Of valid changes that did not know of
each other:

1. One whose author was removed or demoted meanwhile is void, and so is all that rests on a role that it gave.
   One who was only demoted still leaves, but that voids nothing. An admission is void if its invitation has ended.
2. Of revocations that would void each other, that of the author who has had its role the longest counts.
3. Of several roles for one peer the lowest counts, but an admin cannot undo the making of an owner.
4. If no owner is left, the member who has had the highest remaining role the longest is one.
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass, field

from peercore.groups import records
from peercore.groups.errors import NotAMember, NotPermitted
from peercore.identity import check_peer_id
from peercore.roles import OWNER, RANK, leaves_no_owner, needed_role
from peercore.signed import id_of

ID_BYTES = 32
_MAX_CHANGE_BYTES = 4096
_MAX_LEAVE_BYTES = 256 << 10


@dataclass(eq=False, slots=True)
class Change:
    """`author` gives `target` a role, or with None removes it. To remove an invitation's id revokes it.

    The fields up to `rests_on` are signed. The others follow from the change's place in a history.
    """

    id: bytes
    record: bytes = field(repr=False)
    author: str
    parents: list[bytes]
    target: str
    role: str | None
    notes: list[bytes]  # of the first change, the name; of a join, the invitation; of a leave, undelivered batches
    group: bytes | None  # None in version 1, which has signed none of these five
    root: bytes | None  # the checkpoint or first change on which it was made
    depth: int  # more than that of every change that it knew of
    replaces: bytes | None  # the change that counted for the target
    rests_on: bytes | None  # the change that counted for the author
    old_role: str | None = None
    author_role: str | None = None
    basis: Change | None = field(default=None, repr=False)  # what gave the author that role
    since: int = 0  # the depth at which the target was admitted
    invitations: bytes = b""  # the ids of those with which it was ever admitted, one after the other
    is_late: bool = False  # a checkpoint was made without it, and stands in for its parents
    bit: int = 1  # sets of changes are bit masks; 1 is the root
    past: int = 1  # itself and all that it knew of

    @classmethod
    def read(cls, record: bytes) -> Change:
        """Return what a record says. Raises ValueError."""
        author, _, content = records.CHANGE.open(record)
        change = cls(id_of(record), record, author, *content)
        change.depth = change.depth or 0
        check_peer_id(change.target)
        limit = (_MAX_LEAVE_BYTES if change.is_leave else _MAX_CHANGE_BYTES) + 34 * len(change.parents)
        if change.role not in RANK or len(record) > limit:
            raise ValueError(f"a change has an unknown role, or more than {limit} bytes")
        return change

    def knows(self, other: Change) -> bool:
        """Whether its author knew of `other`."""
        if self.past & other.bit:
            return True
        are_late = self.is_late and other.is_late and self.depth > other.depth
        return are_late and (self.author == other.author or self.replaces == other.id)

    def voids(self, other: Change) -> bool:
        """Whether this change of the role of `other`'s author takes the right to it, unknown to each other."""
        if self.knows(other) or other.knows(self) or (other.author_role == OWNER and self.is_by_admin):
            return False
        # A leave voids its author's changes, so it takes the role that it gives up. `_counts` still lets anybody go.
        needed = other.old_role if other.is_leave else needed_role(other.old_role, other.role, own=False)
        return RANK[self.role] < RANK[needed]

    def voids_admission(self, other: Change) -> bool:
        """As `voids`, for a change that bars the invitation with which `other` admits a peer."""
        is_beyond_it = other.role == OWNER and self.is_by_admin
        return self.group is not None and not (is_beyond_it or self.knows(other) or other.knows(self))

    @property
    def invitation(self) -> bytes:
        """The id of the invitation with which it admits its target; empty if there is none."""
        is_admission = self.old_role is None and self.role is not None
        return self.notes[0] if is_admission and self.notes and len(self.notes[0]) == ID_BYTES else b""

    @property
    def bars(self) -> list[str]:
        """The peer that needs a new invitation after it, and the invitations that it ends."""
        if not self.is_revocation or self.is_leave:
            return []
        return [self.target, *self.invitations.hex(" ", ID_BYTES).split()]

    @property
    def is_revocation(self) -> bool:
        """Whether it is a removal or a demotion."""
        return self.role is None or RANK[self.role] < RANK[self.old_role]

    @property
    def is_leave(self) -> bool:
        """Whether its author removes itself."""
        return self.role is None and self.author == self.target

    @property
    def is_by_admin(self) -> bool:
        """Whether it is somebody else's change, made without an owner's rights."""
        return self.author_role != OWNER and self.author != self.target


class View:
    """The member list after some changes. latest: the change that counts for each peer, removals included."""

    def __init__(self, latest: dict[str, Change]) -> None:
        self.latest = latest
        self.roles = {peer: change.role for peer, change in latest.items() if change.role is not None}
        if self.roles and OWNER not in self.roles.values():
            self.roles[self.senior()] = OWNER

    def senior(self) -> str:
        """Return the member who has had the highest role the longest."""
        return min(self.roles, key=lambda peer: (-RANK[self.roles[peer]], self.latest[peer].depth, peer))

    def check(self, author: str, target: str, role: str | None) -> None:
        """Raise NotPermitted unless `author` may make this change."""
        own = self.roles.get(author)
        old = self.roles.get(target)
        if own is None:
            raise NotAMember(f"{author} is not a member of the group")
        if RANK[own] < RANK[needed := needed_role(old, role, own=author == target)]:
            what = f"give the role {role} to the {old or 'peer'}" if role else f"remove the {old or 'invitation'}"
            raise NotPermitted(f"it takes the role {needed} to {what} {target}, and {author} has the role {own}")
        if leaves_no_owner(self.roles, target, role):
            raise NotPermitted(f'{target} is the last owner: first add another with role="owner"')


def merge(changes: list[Change]) -> dict[str, Change]:
    """Return the change that counts for each peer."""
    changes = sorted(changes, key=lambda change: (change.depth, change.id))
    revocations: dict[str, list[Change]] = defaultdict(list)
    barred_by: dict[str, list[Change]] = defaultdict(list)
    for change in changes:
        if change.is_revocation:
            revocations[change.target].append(change)
            for name in change.bars:
                barred_by[name].append(change)
    threats: dict[Change | None, set[Change]] = defaultdict(set)
    for change in changes:
        direct = {each for each in revocations.get(change.author, ()) if each.voids(change)}
        direct.update(each for each in barred_by.get(change.invitation.hex(), ()) if each.voids_admission(change))
        threats[change] = threats[change.basis] | direct if direct else threats[change.basis]

    undecided = {change for each in revocations.values() for change in each}
    upheld: set[Change] = set()
    while undecided:
        safe = {change for change in undecided if threats[change].isdisjoint(undecided)}
        upheld |= safe or _winners(undecided, threats)
        undecided = {change for change in undecided - upheld if threats[change].isdisjoint(upheld)}

    newest: dict[str, list[Change]] = defaultdict(list)
    for change in changes:
        if change in upheld or _counts(change, threats[change] & upheld):
            newest[change.target] = [*(each for each in newest[change.target] if not change.knows(each)), change]
    return {peer: _lowest(rivals) for peer, rivals in newest.items()}


def _winners(undecided: set[Change], threats: dict[Change | None, set[Change]]) -> set[Change]:
    """Return what counts of revocations of which each is threatened by another."""
    rivals = {threat for change in undecided for threat in threats[change] & undecided}
    if all(change.group is None for change in rivals):
        return rivals  # the rule of version 1, whose lists must stay as they were

    def precedence(change: Change) -> tuple[bool, int, int, bytes]:
        assert change.basis is not None
        return change.author == change.target, -RANK[change.author_role], change.basis.depth, change.id

    return {min(rivals, key=precedence)}


def _counts(change: Change, against: set[Change]) -> bool:
    """Whether a change counts in spite of these revocations: only a leave does, and only against a demotion."""
    return all(change.is_leave and each.target == change.author and each.role is not None for each in against)


def _lowest(rivals: list[Change]) -> Change:
    if any(change.role == OWNER for change in rivals):
        rivals = [change for change in rivals if not change.is_by_admin]
    return min(rivals, key=lambda change: (RANK[change.role], change.is_leave, change.id))
