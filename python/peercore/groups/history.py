"""A group's member list, stored as a graph of signed changes in which each names its parents by hash.

No server orders the changes, so each member must be able to validate them alone. A change is valid if the member list
that results from its parents allows it. `Replica` exchanges changes with peers, and `changes.merge` resolves conflicts.
The graph's root is the group's first change, until an owner compacts the history into a checkpoint.

- A *late* change is one that a checkpoint missed. It becomes a child of the checkpoint, and is valid if the
  checkpoint's list allows it.
- A *back-dated* change names old parents, to use a role that its author has since lost.
- A *witness* of a change is a member that has lost no role since the change's parents, and so may vouch for it.
- An *heir* is a member that became the owner without a promotion, because no owner was left.

Sets of changes are integer bit masks. Bit 0 is the root, and each inserted change takes the next bit.
"""

from __future__ import annotations

import contextlib
import copy
import itertools
from collections.abc import Iterable, Sequence

from peercore.base import randomness
from peercore.groups import records
from peercore.groups.changes import ID_BYTES, Change, View, merge
from peercore.groups.checkpoint import EVERYBODY, Checkpoint, write_checkpoint
from peercore.groups.errors import GroupError, NotAMember, NotPermitted
from peercore.identity import Identity
from peercore.roles import ADMIN, OWNER, RANK, VIEWER, needed_role
from peercore.signed import id_of

COMPACT_AFTER = 1000
"""The number of changes after which the senior owner makes a checkpoint. Others wait twice as long, to avoid races."""
MAX_CHANGES = 10_000
"""Without a checkpoint, only removals and demotions go beyond this number."""
MAX_MEMBERS = 1000
MAX_NAME_BYTES = 1000
MAX_PARTING_BATCHES = 4096  # undelivered batches that a leave can list
_COMPACT_AFTER_BYTES = 4 << 20
_MAX_POSTPONEMENT = 5  # a checkpoint is no longer postponed at this multiple of the compaction thresholds
_MAX_HISTORY_BYTES = 32 << 20  # it has to fit into one message
_MAX_DEPTH_STEP = 1 << 32  # limits jumps in depth, so that a peer cannot exhaust the 64-bit range
_MAX_VOID_CHANGES = 64  # per message, because each costs a merge
_MAX_INVITATIONS = 16  # remembered per peer
_CACHED_VIEWS = 8


class BackDated(NotPermitted):
    """A peer has sent a change whose author has lost the right to it, and cannot vouch for it."""

    def __init__(self, change: Change) -> None:
        super().__init__(f"{change.author} has lost the role with which it has made a change")
        self.change = change.id


class History:
    """One group's changes since its root. Raises ValueError if `first` is not a valid first change."""

    def __init__(self, first: bytes, checkpoint: Checkpoint | None = None) -> None:
        start = Change.read(first)
        if start.parents or start.depth or start.target != start.author or start.role != OWNER or not start.notes:
            raise ValueError("the first change of a group must name it, and make its author the owner")
        self.id = start.id
        self.first = first
        self.name = start.notes[0].decode()
        self.root = checkpoint or Checkpoint(self.id, first, start.author, 0, View({start.author: start}), {}, {}, [])
        self.changes: dict[bytes, Change] = {}  # after the root; parents come first
        self.heads = [self.root.id]
        self.depth = self.root.depth
        self.lineage = object()  # shared by copies, whose `records` have a common prefix; lets `Saver` append
        self._bytes = 0
        self._views: dict[int, View] = {}  # cached member lists, by mask of changes

    @classmethod
    def create(cls, identity: Identity, name: str) -> History:
        """Return the history of a new group."""
        if (size := len(name.encode())) > MAX_NAME_BYTES:
            raise ValueError(f"a group's name may have at most {MAX_NAME_BYTES} bytes, not {size}")
        notes = [name.encode(), randomness.token(16)]
        return cls(records.CHANGE.sign(identity, [], identity.peer_id, OWNER, notes, b"", b"", 0, b"", b""))

    @classmethod
    def of(cls, all_records: Sequence[bytes]) -> History:
        """Rebuild a history from the result of `records`. Raises the same errors as `add`."""
        if not all_records:
            raise ValueError("the group has no first change")
        checkpoint, changes = _split(id_of(all_records[0]), all_records)
        history = cls(all_records[0], checkpoint)
        for record in changes:
            history.add(record)
        return history

    def records(self) -> list[bytes]:
        """Return the first change, the checkpoint if there is one, and the changes."""
        return [*self._start(), *(change.record for change in self.changes.values())]

    def copy(self) -> History:
        """Return a history that can be changed without changing this one."""
        other = copy.copy(self)
        other.changes = dict(self.changes)
        other._views = dict(self._views)
        return other

    @property
    def view(self) -> View:
        """The present member list."""
        return self._view_of((2 << len(self.changes)) - 1)  # the mask of the root and all changes

    @property
    def generation(self) -> bytes:
        """The root's depth and id, as comparable bytes. The greater generation wins."""
        return self.root.depth.to_bytes(8, "big") + self.root.id

    # -- changes

    def change(self, identity: Identity, target: str, role: str | None, notes: Sequence[bytes] = ()) -> None:
        """Sign and add a change by this node. Raises NotPermitted, or GroupError at a limit."""
        view = self.view
        author = identity.peer_id
        view.check(author, target, role)
        if role is not None and target not in view.roles and len(view.roles) >= MAX_MEMBERS:
            raise GroupError(f"a group may have at most {MAX_MEMBERS} members: remove one first")
        is_full = len(self.changes) >= MAX_CHANGES or self._bytes >= _MAX_HISTORY_BYTES
        if is_full and RANK[role] >= max(RANK[view.roles.get(target)], 1):  # neither a removal nor a demotion
            raise GroupError(f"the member list has had {len(self.changes)} changes: an owner must run to compact them")
        if target != author and view.roles[author] != view.latest[author].role:
            self.change(identity, author, OWNER)  # or an heir would lose the role by making a second owner
        replaces = view.latest[target].id if target in view.latest else b""
        place = self.id, self.root.id, self.depth + 1, replaces, self.view.latest[author].id
        self.add(records.CHANGE.sign(identity, self.heads, str(target), role, list(notes), *place))

    def add(self, record: bytes) -> None:
        """Add a change whose parents are known. Raises ValueError or GroupError if it is not valid."""
        if not self.knows([id_of(record)]):
            self._insert(*self._place(record))

    def add_from(self, sender: str, changes: Iterable[bytes]) -> None:
        """Like `add`, for changes that a peer has sent. Also raises BackDated.

        A back-dated change looks like a concurrent one. If its author has since lost the role, it is accepted only from
        a witness, which thereby attests that it had the change first, or from a member if the change is void anyway.
        """
        roles = self.view.roles
        void_changes = 0
        for record in changes:
            if self.knows([id_of(record)]):
                continue
            change, view = self._place(record)
            if not _is_witness(sender, view, roles):
                roles = self.view.roles
                if RANK[roles.get(change.author)] < RANK[VIEWER if change.is_leave else change.author_role]:
                    # Apply the change to a copy, to see whether it would alter any role.
                    trial = self.copy()
                    void_changes += 1
                    trial._insert(change, view)
                    has_room = void_changes <= _MAX_VOID_CHANGES and len(self.changes) < MAX_CHANGES
                    if sender not in roles or not has_room or trial.view.roles != roles:
                        raise BackDated(change)
            self._insert(change, view)

    def preview(self, sender: str, offered: Sequence[bytes]) -> tuple[set[str], set[str]]:
        """Inspect a peer's records without adding them, for `CrossCheck`. Raises ValueError.

        Returns the authors of the new records, and the peers that they remove or demote. Both sets are empty if no
        admin or owner is involved. A checkpoint may hide a removal, so it counts as one.
        """
        roles: dict[str, str | None] = dict(self.view.roles)
        root = None
        if offered and id_of(offered[0]) == self.id:
            root, offered = _split(self.id, offered)
        authors = set()
        targets = set()
        is_newer = root is not None and (root.depth, root.id) > (self.root.depth, self.root.id)
        if root and is_newer and (guarantor := self._guarantor(root, sender)):
            authors.add(guarantor)
            targets = {EVERYBODY, *(peer for peer in roles if RANK[root.view.roles.get(peer)] < RANK[roles[peer]])}
        for change in (Change.read(each) for each in offered if not self.knows([id_of(each)])):
            if authors or RANK[roles.get(change.author)] >= RANK[ADMIN]:
                authors.add(change.author)
                if change.role is None or RANK[change.role] < RANK[roles.get(change.target)]:
                    targets.add(change.target)
                roles[change.target] = change.role
        return authors, targets

    def without(self, refused: bytes, me: str, refuser: str) -> History:
        """Return the history without a change that `refuser` rejected as back-dated, and without its descendants.

        Nothing is dropped unless `refuser` is a witness and this member was revoked concurrently with the change.
        """
        if (change := self.changes.get(refused)) is None:
            return self
        revocations = (each for each in self.changes.values() if each.target == me and each.is_revocation)
        if all(each.knows(change) or change.knows(each) for each in revocations):
            return self
        if not _is_witness(refuser, self._view_of(change.past ^ change.bit), self.view.roles):
            return self
        return History.of([*self._start(), *(e.record for e in self.changes.values() if not e.past & change.bit)])

    def _place(self, record: bytes) -> tuple[Change, View]:
        """Validate a change and fill in its derived fields. Return it with the member list that it applies to."""
        change = Change.read(record)
        if change.group not in (None, self.id):
            raise ValueError("the change belongs to another group")
        change.is_late = change.root not in (None, self.root.id)
        if change.is_late:
            view = self._check_late(change)
        else:
            if not change.parents or not self.knows(change.parents):
                raise ValueError("a change came before its parents")
            depths = [self.changes[each].depth for each in change.parents if each in self.changes]
            depth = 1 + max([self.root.depth, *depths])
            if change.group is not None and change.depth != depth:
                raise ValueError(f"a change has the depth {change.depth}, not {depth}")
            change.depth = depth
            change.past = self.past_of(change.parents)
            view = self._view_of(change.past)
            view.check(change.author, change.target, change.role)
        change.old_role = view.roles.get(change.target)
        change.author_role = view.roles[change.author]
        change.basis = view.latest[change.author]
        if not change.is_revocation and change.past.bit_count() > MAX_CHANGES + 1:
            raise GroupError(f"a change that gives a role follows more than {MAX_CHANGES} others")
        if change.is_late and change.invitation and change.invitation.hex() in self.root.barred:
            raise NotPermitted(f"the change did not know that the invitation of {change.target} had ended")
        if change.old_role is not None:
            change.since = view.latest[change.target].since
        elif change.role is not None:
            change.since = change.depth
        change.invitations = view.latest[change.target].invitations if change.target in view.latest else b""
        if change.invitation not in change.invitations:
            change.invitations = (change.invitations + change.invitation)[-_MAX_INVITATIONS * ID_BYTES :]
        change.bit = 2 << len(self.changes)
        change.past |= change.bit
        return change, view

    def _check_late(self, change: Change) -> View:
        """Validate a change that was made on another root, and return the member list that it applies to."""
        view = self.root.view
        author = change.author
        needed = needed_role(view.roles.get(change.target), change.role, own=author == change.target)
        basis = self.changes.get(change.rests_on or b"")
        if RANK[view.roles.get(author)] < RANK[needed] and basis is not None and basis.is_late:
            change.past = basis.past  # the checkpoint has missed the author's role too
            view = self._view_of(change.past)
        if self.root.id == self.id or author not in view.roles:
            raise NotAMember(f"{author} is not a member at the checkpoint")
        seen = max(self.root.seen.get(author, 0), view.latest[author].since)
        if not seen < change.depth < self.depth + _MAX_DEPTH_STEP:
            raise ValueError("the checkpoint has included the change already")
        view.check(author, change.target, change.role)
        last = view.latest.get(change.target)
        undoes = last is not None and last.is_revocation and RANK[change.role] > RANK[last.role]
        if last is not None and undoes and last.author != author and last.id != change.replaces:
            raise NotPermitted(f"the change did not know that {change.target} had lost its role")
        return view

    def _insert(self, change: Change, view: View) -> None:
        """Add a change that `_place` has validated. It replaces the heads that are its ancestors."""
        others = [head for head in self.heads if head in self.changes and not self.changes[head].bit & change.past]
        self.changes[change.id] = change
        self.heads = sorted([change.id, *others])
        self.depth = max(self.depth, change.depth)
        self._bytes += len(change.record)
        self._cache(change.past, View({**view.latest, change.target: change}))

    def barred(self, known: Iterable[bytes] = ()) -> set[str]:
        """Return the peers and invitations revoked since the root, except by the heads `known` or their ancestors."""
        past = self.past_of(known)
        return {name for each in self.changes.values() if not each.bit & past for name in each.bars}

    # -- checkpoints

    def compacted(self, identity: Identity) -> History:
        """Return a history with a new checkpoint if this node should make one now, and otherwise this history."""
        load = max(len(self.changes) // COMPACT_AFTER, self._bytes // _COMPACT_AFTER_BYTES)
        is_owner = self.view.roles.get(identity.peer_id) == OWNER
        if not (load and is_owner and (load > 1 or self.view.senior() == identity.peer_id)):
            return self
        # Members that disagree on the owners refuse each other's checkpoints, and need the changes to settle that.
        recent = itertools.islice(reversed(self.changes.values()), COMPACT_AFTER)
        if load < _MAX_POSTPONEMENT and any(each.old_role == OWNER and each.is_revocation for each in recent):
            return self
        return self._with_checkpoint(identity, self.depth + 1)

    def rebased(
        self, identity: Identity, sender: str, offered: Sequence[bytes], *, is_trusted: bool = False
    ) -> tuple[History, Sequence[bytes]]:
        """Choose between the local root and the one in a peer's records. Return the history and the changes to add.

        The deeper checkpoint wins if an owner made it. With `is_trusted`, the sender need not prove that.
        """
        if not offered or id_of(offered[0]) != self.id:
            return self, offered
        root, changes = _split(self.id, offered)
        if (self.id if root is None else root.id) == self.root.id:
            return self, changes
        if root is None or (root.depth, root.id) < (self.root.depth, self.root.id):
            return self, []
        is_near = root.depth < self.depth + _MAX_DEPTH_STEP
        if is_trusted or (is_near and self._guarantor(root, sender)):
            history = History(self.first, root)
            history._carry_over(self.view)
            return history, changes
        # The checkpoint is rejected, but members that missed its author's demotion may have accepted it. An owner
        # brings them back by making a deeper one.
        view = self.view
        me = identity.peer_id
        is_owner = view.roles.get(me) == root.view.roles.get(me) == OWNER
        if is_near and is_owner and sender in view.roles and root.author in view.latest:
            return self._with_checkpoint(identity, max(self.depth, root.depth) + 1), []
        return self, []

    def is_credible(self) -> bool:
        """Whether the promotions lead from the founder to the root's author, for a node that knows nothing else."""
        if Change.read(self.first).group is None:  # a checkpoint lists no promotions of version 1
            return True
        return self.root.author in History(self.first)._owners_after(self.root.promotions)

    def _guarantor(self, root: Checkpoint, sender: str) -> str | None:
        """Return the owner who vouches for a checkpoint, or None.

        No promotion proves an heir. So an owner that has resigned may vouch for it, by sending the checkpoint.
        """
        owners = self._owners_after(root.promotions)
        if root.author in owners:
            return root.author
        if sender not in owners or sender not in root.view.latest:
            return None
        last = Change.read(root.view.latest[sender].record)  # with the depth that its author has signed
        is_new = last.group == self.id and last.depth > self._seen().get(sender, 0)
        return sender if is_new and last.author == sender and last.role != OWNER else None

    def _owners_after(self, promotions: list[Change]) -> set[str]:
        """Return the current owners, plus those whom they promoted in changes that this history has not seen."""
        view = self.view
        seen = self._seen()
        owners = {peer for peer, role in view.roles.items() if role == OWNER}
        for change in promotions:
            known = [view.latest[peer].depth for peer in (change.author, change.target) if peer in view.latest]
            if change.author in owners and change.depth > max([seen.get(change.author, 0), *known]):
                owners.add(change.target)
        return owners

    def _carry_over(self, view: View) -> None:
        """Add the changes that were in effect in the previous history's `view`, but that the checkpoint missed."""
        # The id settles ties, which the order of a set would leave to the objects' addresses.
        for change in sorted(_with_bases(view.latest.values()), key=lambda change: (change.depth, change.id)):
            if change.depth > self.root.seen.get(change.author, 0):
                with contextlib.suppress(ValueError, GroupError):
                    self.add(change.record)

    def _with_checkpoint(self, identity: Identity, depth: int) -> History:
        """Return a new history whose root is this node's checkpoint of the current list."""
        view = self.view
        chain = _with_bases(view.latest[peer] for peer, role in view.roles.items() if role == OWNER)
        new = [each for each in self.changes.values() if each in chain and each.role == OWNER and each.group]
        # Members show the checkpoint to the peers in `barred`, so those whose admission is void learn of that from it.
        # The depth 0 ends none of their tokens.
        overruled = {each.target: 0 for each in self.changes.values() if each.role and each.target not in view.latest}
        barred = overruled | self.root.barred | dict.fromkeys(self.barred(), depth)
        record = write_checkpoint(identity, self.id, depth, view, self._seen(), barred, [*self.root.promotions, *new])
        return History(self.first, Checkpoint.read(record, self.id))

    def has_changes_by(self, member: str) -> bool:
        """Whether a member has ever changed the list."""
        return member in self._seen()

    def _seen(self) -> dict[str, int]:
        """Return the depth of each author's latest change."""
        seen = dict(self.root.seen)
        for change in self.changes.values():
            seen[change.author] = max(seen.get(change.author, 0), change.depth)
        return seen

    def _start(self) -> list[bytes]:
        """Return the records that precede the changes: the first change, and the checkpoint if there is one."""
        return [self.first] if self.root.id == self.id else [self.first, self.root.record]

    # -- sets of changes

    def knows(self, ids: Iterable[bytes]) -> bool:
        """Whether it has all of these changes."""
        return all(each in self.changes or each == self.root.id for each in ids)

    def past_of(self, ids: Iterable[bytes]) -> int:
        """Return the mask of these changes and their ancestors. Unknown ids are ignored."""
        past = 1
        for each in ids:
            past |= self.changes[each].past if each in self.changes else 0
        return past

    def missing(self, peer: str, generation: bytes, heads: Iterable[bytes], *, was_listed: bool = False) -> list[bytes]:
        """Return the records that a peer with these heads lacks; for a former member, no change after its removal.

        `was_listed` means that the peer is no stranger, although this history may have no trace of it.
        """
        if generation > self.generation:
            return []
        start = [] if generation == self.generation else self._start()

        # A peer on an older root needs every change. Any other needs those that its heads do not cover.
        wanted = ~(1 if start else self.past_of(heads)) & ((2 << len(self.changes)) - 1)
        if not wanted and not start:
            return []
        if (latest := self.view.latest.get(peer)) is None:
            if all(change.target != peer for change in self.changes.values()):
                if peer in self.root.barred:
                    return start
                if not was_listed:
                    return []
        elif latest.role is None:
            wanted &= sum(each.bit for each in self.changes.values() if each is latest or not each.past & latest.bit)
        return [*start, *(change.record for change in self.changes.values() if change.bit & wanted)]

    def _view_of(self, past: int) -> View:
        """Return the member list that results from the changes in the mask `past`."""
        if (view := self._views.get(past)) is not None:
            return view
        # Trailing changes that descend from all earlier ones conflict with nothing, so they are applied in order
        # without a merge. That is also how `_insert` made the cached views.
        changes = [change for change in self.changes.values() if change.bit & past]
        rest = past
        later = []
        while changes and changes[-1].past == rest:
            later.append(changes.pop())
            rest ^= later[-1].bit
        latest = self.root.view.latest | merge(changes) | {change.target: change for change in reversed(later)}
        return self._cache(past, View(latest))

    def _cache(self, past: int, view: View) -> View:
        if len(self._views) >= _CACHED_VIEWS:
            del self._views[next(iter(self._views))]
        self._views[past] = view
        return view


def _is_witness(peer: str, then: View, roles: dict[str, str]) -> bool:
    """Whether a peer is a member whose role is no lower than in the earlier list `then`."""
    return peer in roles and RANK[roles[peer]] >= RANK[then.roles.get(peer)]


def _with_bases(changes: Iterable[Change | None]) -> set[Change]:
    """Return these changes, and those that gave their authors the right to them."""
    found: set[Change] = set()
    for change in changes:
        while change is not None and change not in found:
            found.add(change)
            change = change.basis
    return found


def _split(group: bytes, all_records: Sequence[bytes]) -> tuple[Checkpoint | None, Sequence[bytes]]:
    """Return the checkpoint in what `History.records` has returned, and the changes."""
    if len(all_records) > 1 and records.CHECKPOINT.is_kind_of(all_records[1]):
        return Checkpoint.read(all_records[1], group), all_records[2:]
    return None, all_records[1:]
