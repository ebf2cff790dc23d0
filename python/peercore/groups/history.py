"""A group's member list, as a graph of signed changes in which each names the hashes of those before it.

The list is a function of the set of changes alone, so members that have the same set agree. A change is valid if its
author was allowed to make it in the list that its parents give. Of valid changes that did not know of each other:

1. One whose author was removed or demoted meanwhile is void, and so is all that rests on a role that it gave.
   Back-dating a change therefore gains nothing. One who was only demoted still leaves, but that voids nothing.
2. Removals that would void each other all count, so nobody returns by removing their remover.
3. Of several roles for one peer the lowest counts, but an admin cannot undo the making of an owner.
4. If no owner is left, the member who has had the highest remaining role the longest is one.
"""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any

from peercore.groups import records
from peercore.groups.errors import GroupError, NotAMember, NotPermitted
from peercore.identity import Identity, check_peer_id
from peercore.roles import OWNER, RANK, leaves_no_owner, needed_role

MAX_CHANGES = 10_000
MAX_MEMBERS = 1000
MAX_NAME_BYTES = 1000
MAX_PARTING_BATCHES = 4096
_MAX_CHANGE_BYTES = 4096
_MAX_LEAVE_BYTES = 256 << 10
_MAX_HISTORY_BYTES = 32 << 20  # it has to fit into one message
_CACHED_VIEWS = 8


@dataclass(eq=False, slots=True)
class Change:
    """`author` gives `target` a role, or with None removes it."""

    id: bytes
    record: bytes = field(repr=False)
    author: str
    target: str
    role: str | None
    notes: list[bytes]  # of the first change, the name; of a join, the invitation; of a leave, undelivered batches
    old_role: str | None
    author_role: str | None
    basis: Change | None = field(repr=False)  # what gave the author that role
    depth: int
    bit: int  # sets of changes are bit masks
    past: int  # itself and all that it knew of

    def voids(self, other: Change) -> bool:
        """Whether this change of the role of `other`'s author takes the right to it, unknown to each other."""
        if self.past & other.bit or other.past & self.bit:
            return False
        if other.author_role == OWNER and self.is_by_admin:
            return False
        # A leave voids its author's changes, so it takes the role that it gives up. `_counts` still lets anybody go.
        needed = other.old_role if other.is_leave else needed_role(other.old_role, other.role, own=False)
        return RANK[self.role] < RANK[needed]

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
            heir = min(self.roles, key=lambda peer: (-RANK[self.roles[peer]], latest[peer].depth, peer))
            self.roles[heir] = OWNER

    def check(self, author: str, target: str, role: str | None) -> None:
        """Raise NotPermitted unless `author` may make this change."""
        own, old = self.roles.get(author), self.roles.get(target)
        if own is None or (old is None and role is None):
            raise NotAMember(f"{author if own is None else target} is not a member of the group")
        if RANK[own] < RANK[needed := needed_role(old, role, own=author == target)]:
            what = f"remove the {old}" if role is None else f"give the role {role} to the {old or 'peer'}"
            raise NotPermitted(f"it takes the role {needed} to {what} {target}, and {author} has the role {own}")
        if leaves_no_owner(self.roles, target, role):
            raise NotPermitted(f'{target} is the last owner: first add another with role="owner"')


class History:
    """All changes of one group, from its first record on. Raises ValueError if that is not one."""

    def __init__(self, first: bytes) -> None:
        self.id = records.id_of(first)
        author, (parents, target, role, notes) = _read(first)
        if parents or target != author or role != OWNER or not notes:
            raise ValueError("the first change of a group must name it, and make its author the owner")
        self.name: str = notes[0].decode()
        self.changes = {self.id: Change(self.id, first, author, author, OWNER, notes, None, OWNER, None, 0, 1, 1)}
        self.heads = [self.id]
        self._bytes = len(first)
        self._views = {1: View({author: self.changes[self.id]})}

    @classmethod
    def create(cls, identity: Identity, name: str) -> History:
        """Return the history of a new group."""
        if (size := len(name.encode())) > MAX_NAME_BYTES:
            raise ValueError(f"a group's name may have {MAX_NAME_BYTES} bytes, not {size}")
        return cls(records.sign(identity, "change", [], identity.peer_id, OWNER, [name.encode(), os.urandom(16)]))

    @classmethod
    def of(cls, changes: Sequence[bytes]) -> History:
        """Return the history with these records, in which parents come first. Raises as `add`."""
        history = cls(changes[0])
        for record in changes[1:]:
            history.add(record)
        return history

    @property
    def view(self) -> View:
        """The present member list."""
        return self._view_of((1 << len(self.changes)) - 1)

    def change(self, identity: Identity, target: str, role: str | None, notes: Sequence[bytes] = ()) -> None:
        """Make a change. Raises NotPermitted, or GroupError at a limit."""
        view, author = self.view, identity.peer_id
        view.check(author, target, role)
        if target not in view.roles and len(view.roles) >= MAX_MEMBERS:
            raise GroupError(f"a group may have {MAX_MEMBERS} members: remove one first")
        if target != author and view.roles[author] != view.latest[author].role:
            self.change(identity, author, OWNER)  # or an heir would lose the role by making a second owner
        self.add(records.sign(identity, "change", self.heads, target, role, list(notes)))

    def add(self, record: bytes, *, vouched: bool = True) -> None:
        """Take in a change whose parents are known. Raises ValueError or GroupError if it is not valid.

        vouched: it comes from a member. If not, its author must be one now, or a removed admin could go on forking.
        """
        if (change_id := records.id_of(record)) in self.changes:
            return
        if len(self.changes) >= MAX_CHANGES or self._bytes + len(record) > _MAX_HISTORY_BYTES:
            raise GroupError(f"the member list has had {len(self.changes)} changes, the most it can: make a new group")
        author, (parents, target, role, notes) = _read(record)
        if not parents or not self.knows(parents):
            raise ValueError("a change came before its parents")
        if not vouched and author not in self.view.roles:
            raise NotAMember(f"{author} is not a member of the group")
        past, bit = self.past_of(parents), 1 << len(self.changes)
        view = self._view_of(past)
        view.check(author, target, role)
        depth = 1 + max(self.changes[parent].depth for parent in parents)
        before = view.roles.get(target), view.roles[author], view.latest[author]
        change = Change(change_id, record, author, target, role, notes, *before, depth, bit, past | bit)
        self.changes[change_id] = change
        self._bytes += len(record)
        self.heads = sorted([change_id, *(head for head in self.heads if not self.changes[head].bit & past)])
        self._cache(change.past, View({**view.latest, target: change}))

    def knows(self, ids: Iterable[bytes]) -> bool:
        """Whether it has all of these changes."""
        return all(each in self.changes for each in ids)

    def past_of(self, ids: Iterable[bytes]) -> int:
        """Return the set of these changes and all before them. Unknown ones are left out."""
        past = 0
        for each in ids:
            past |= self.changes[each].past if each in self.changes else 0
        return past

    def missing(self, peer: str, heads: Iterable[bytes]) -> list[bytes]:
        """Return the records that a peer with these heads lacks; for a former member, none after its removal."""
        wanted = ~self.past_of(heads) & ((1 << len(self.changes)) - 1)
        if not wanted:
            return []
        if (latest := self.view.latest.get(peer)) is None:
            if all(change.target != peer for change in self.changes.values()):
                return []
        elif latest.role is None:
            wanted &= sum(each.bit for each in self.changes.values() if each is latest or not each.past & latest.bit)
        return [change.record for change in self.changes.values() if change.bit & wanted]

    def records_from(self, start: int) -> list[tuple[int, bytes]]:
        """Return the records that were added after the first `start`, each with its number."""
        if start == len(self.changes):
            return []
        return list(enumerate(change.record for change in self.changes.values()))[start:]

    def _view_of(self, past: int) -> View:
        if (view := self._views.get(past)) is not None:
            return view
        # Changes that knew of all others apply one after the other. That is also how `add` made the cached views.
        changes = [change for change in self.changes.values() if change.bit & past]
        rest, later = past, []
        while changes and changes[-1].past == rest:
            later.append(changes.pop())
            rest ^= later[-1].bit
        return self._cache(past, View(_merge(changes) | {change.target: change for change in reversed(later)}))

    def _cache(self, past: int, view: View) -> View:
        if len(self._views) >= _CACHED_VIEWS:
            del self._views[next(iter(self._views))]
        self._views[past] = view
        return view


def _read(record: bytes) -> tuple[str, list[Any]]:
    author, content = records.verify(record, "change", [bytes], str, (str, type(None)), [bytes])
    parents, target, role, _ = content
    check_peer_id(target)
    limit = _MAX_LEAVE_BYTES if role is None and target == author else _MAX_CHANGE_BYTES + 34 * len(parents)
    if role not in RANK or len(record) > limit:
        raise ValueError(f"a change has an unknown role, or more than {limit} bytes")
    return author, content


def _merge(changes: list[Change]) -> dict[str, Change]:
    """Return the change that counts for each peer. In `changes`, parents come before their children."""
    revocations: dict[str, list[Change]] = defaultdict(list)
    for change in changes:
        if RANK[change.role] < RANK[change.old_role]:
            revocations[change.target].append(change)
    threats: dict[Change | None, set[Change]] = {None: set()}
    for change in changes:
        direct = {each for each in revocations.get(change.author, ()) if each.voids(change)}
        threats[change] = threats[change.basis] | direct if direct else threats[change.basis]

    undecided = {change for each in revocations.values() for change in each}
    upheld: set[Change] = set()
    while undecided:
        safe = {change for change in undecided if threats[change].isdisjoint(undecided)}
        upheld |= safe or {threat for change in undecided for threat in threats[change] & undecided}
        undecided = {change for change in undecided - upheld if threats[change].isdisjoint(upheld)}

    newest: dict[str, list[Change]] = defaultdict(list)
    for change in changes:
        if change in upheld or _counts(change, threats[change] & upheld):
            newest[change.target] = [*(each for each in newest[change.target] if not each.bit & change.past), change]
    return {peer: _lowest(rivals) for peer, rivals in newest.items()}


def _counts(change: Change, against: set[Change]) -> bool:
    """Whether a change counts in spite of these revocations: only a leave does, and only against a demotion."""
    return all(change.is_leave and each.target == change.author and each.role is not None for each in against)


def _lowest(rivals: list[Change]) -> Change:
    if any(change.role == OWNER for change in rivals):
        rivals = [change for change in rivals if not change.is_by_admin]
    return min(rivals, key=lambda change: (RANK[change.role], change.is_leave, change.id))
