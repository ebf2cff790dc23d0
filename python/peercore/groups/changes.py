"""Changes to a member list, and the rules that resolve conflicts between them.

Admins can change the list concurrently, for example by removing each other. `merge`, which `History` calls, computes
the list from the set of changes alone, so members with the same set agree regardless of arrival order.

Two changes are concurrent if neither author knew of the other change. A revocation is a removal or demotion, and a void
change stays in the history without effect. These rules apply to valid, concurrent changes:

1. A change is void if its author was concurrently removed or demoted, and so is everything that depends on a role that
   it granted. A member that was only demoted can still leave, but that leave voids nothing. An admission is void if its
   invitation was revoked.
2. If revocations would void each other, the author with the higher role wins, then the one who has held it longest.
3. If a peer is given several roles, the lowest wins, but an admin cannot undo a promotion to owner.
4. If no owner is left, the member who has held the highest remaining role the longest becomes the owner.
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
    """One change: `author` gives `target` a role, or removes it if `role` is None.

    If `target` is the id of an invitation, removing it revokes the invitation. The fields up to `rests_on` come from
    the signed record. `History` derives the others when it places the change in the graph.
    """

    id: bytes
    record: bytes = field(repr=False)
    author: str
    parents: list[bytes]
    target: str
    role: str | None
    notes: list[bytes]  # the group's name (first change), the invitation (join), or undelivered batch ids (leave)
    group: bytes | None  # None in format version 1, which lacks this field and the next four
    root: bytes | None  # the checkpoint or first change on which it was made
    depth: int  # greater than the depth of every ancestor
    replaces: bytes | None  # the id of the change that was in effect for the target
    rests_on: bytes | None  # the id of the change that was in effect for the author
    old_role: str | None = None  # the target's role before this change
    author_role: str | None = None
    basis: Change | None = field(default=None, repr=False)  # the change that granted `author_role`
    since: int = 0  # the depth at which the target was admitted
    invitations: bytes = b""  # the concatenated ids of the invitations with which the target has joined
    is_late: bool = False  # a checkpoint was made without it, and stands in for its parents
    bit: int = 1  # this change's bit in the masks that represent sets of changes; 1 is the root
    past: int = 1  # the mask of this change and all its ancestors

    @classmethod
    def read(cls, record: bytes) -> Change:
        """Verify and parse a signed record. Raises ValueError."""
        author, _, content = records.CHANGE.open(record)
        change = cls(id_of(record), record, author, *content)
        change.depth = change.depth or 0
        check_peer_id(change.target)

        # A parent's id takes 34 bytes in CBOR: a 2-byte header and the hash.
        limit = (_MAX_LEAVE_BYTES if change.is_leave else _MAX_CHANGE_BYTES) + 34 * len(change.parents)
        if change.role not in RANK or len(record) > limit:
            raise ValueError(f"a change has an unknown role, or more than {limit} bytes")
        return change

    def knows(self, other: Change) -> bool:
        """Whether its author knew of `other`."""
        if self.past & other.bit:
            return True

        # Late changes have lost their parent links to a checkpoint, so their order is inferred from signed fields.
        are_late = self.is_late and other.is_late and self.depth > other.depth
        return are_late and (self.author == other.author or self.replaces == other.id)

    def voids(self, other: Change) -> bool:
        """Whether this change, which targets the author of `other`, concurrently revokes the role `other` needs."""
        if self.knows(other) or other.knows(self) or (other.author_role == OWNER and self.is_by_admin):
            return False
        # A leave can void its author's other changes, so it is treated as needing the role that it gives up. `_counts`
        # still lets a demoted member leave.
        needed = other.old_role if other.is_leave else needed_role(other.old_role, other.role, own=False)
        return RANK[self.role] < RANK[needed]

    def voids_admission(self, other: Change) -> bool:
        """Like `voids`, for a change that revokes the invitation with which `other` admits a peer."""
        exceeds_authority = other.role == OWNER and self.is_by_admin
        return self.group is not None and not (exceeds_authority or self.knows(other) or other.knows(self))

    @property
    def invitation(self) -> bytes:
        """The id of the invitation with which it admits its target; empty if there is none."""
        is_admission = self.old_role is None and self.role is not None
        return self.notes[0] if is_admission and self.notes and len(self.notes[0]) == ID_BYTES else b""

    @property
    def bars(self) -> list[str]:
        """The peer that needs a new invitation after this change, and the hex ids of the invitations it revokes."""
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
        """Whether the author is not an owner, and targets someone other than itself."""
        return self.author_role != OWNER and self.author != self.target


class View:
    """The member list that results from a set of changes.

    `latest` maps each peer to the change in effect for it, including removals. `roles` has only current members.
    """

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
            raise NotPermitted(f"the role {needed} is required to {what} {target}, and {author} has the role {own}")
        if leaves_no_owner(self.roles, target, role):
            raise NotPermitted(f'{target} is the last owner: first add another with role="owner"')


def merge(changes: list[Change]) -> dict[str, Change]:
    """Apply the module's rules, and return the change in effect for each peer."""
    changes = sorted(changes, key=lambda change: (change.depth, change.id))
    revocations: dict[str, list[Change]] = defaultdict(list)
    barred_by: dict[str, list[Change]] = defaultdict(list)
    for change in changes:
        if change.is_revocation:
            revocations[change.target].append(change)
            for name in change.bars:
                barred_by[name].append(change)

    # Rule 1: a change's threats are the revocations that would void it or the change that gave its author's role.
    threats: dict[Change | None, set[Change]] = defaultdict(set)
    for change in changes:
        direct = {each for each in revocations.get(change.author, ()) if each.voids(change)}
        direct.update(each for each in barred_by.get(change.invitation.hex(), ()) if each.voids_admission(change))
        threats[change] = threats[change.basis] | direct if direct else threats[change.basis]

    # Revocations can be void themselves. Uphold those that no undecided one threatens, discard what they void, and
    # repeat. If all are threatened, they form a cycle, which rule 2 breaks.
    undecided = {change for each in revocations.values() for change in each}
    upheld: set[Change] = set()
    while undecided:
        safe = {change for change in undecided if threats[change].isdisjoint(undecided)}
        upheld |= safe or _winners(undecided, threats)
        undecided = {change for change in undecided - upheld if threats[change].isdisjoint(upheld)}

    # Keep each target's surviving changes that no descendant supersedes. Rule 3 chooses among them.
    newest: dict[str, list[Change]] = defaultdict(list)
    for change in changes:
        if change in upheld or _counts(change, threats[change] & upheld):
            newest[change.target] = [*(each for each in newest[change.target] if not change.knows(each)), change]
    return {peer: _lowest(rivals) for peer, rivals in newest.items()}


def _winners(undecided: set[Change], threats: dict[Change | None, set[Change]]) -> set[Change]:
    """Return the revocations to uphold when each undecided one is threatened by another."""
    rivals = {threat for change in undecided for threat in threats[change] & undecided}
    if all(change.group is None for change in rivals):
        return rivals  # the rule of version 1, whose lists must stay as they were

    def precedence(change: Change) -> tuple[bool, int, int, bytes]:
        assert change.basis is not None
        return change.author == change.target, -RANK[change.author_role], change.basis.depth, change.id

    return {min(rivals, key=precedence)}


def _counts(change: Change, against: set[Change]) -> bool:
    """Whether a change survives the revocations in `against`: there are none, or they only demote a leaving member."""
    return all(change.is_leave and each.target == change.author and each.role is not None for each in against)


def _lowest(rivals: list[Change]) -> Change:
    """Choose among concurrent changes for one peer, by rule 3."""
    if any(change.role == OWNER for change in rivals):
        rivals = [change for change in rivals if not change.is_by_admin]
    return min(rivals, key=lambda change: (RANK[change.role], change.is_leave, change.id))
