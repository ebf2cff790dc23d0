"""`Mesh.members`: one view of who belongs to the mesh and who is running.

The roster knows names and permissions, and the membership knows liveness and what each node advertises. `MemberList`
watches both, and merges them into one `Member` object for each member, which it updates in place. The application and
the other parts of the mesh look members up here, and `watch` for changes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from peercore.base import clock
from peercore.base.logs import get_logger
from peercore.members import Entry, Members
from peercore.mesh.access import Access
from peercore.mesh.statements import Admission

logger = get_logger("peercore.mesh")

# Sections of a member's record.
SECTION = "mesh"
PRESENCE = "presence"


REMOVED = "this member was removed from the mesh"
_PENALTY = 0.7
"""Each failure multiplies a member's score by this factor. Two in close succession make the score low."""
_LOW_SCORE = 0.6
_RECOVERY_HALF_LIFE_S = 60.0


@dataclass
class Member:
    """What this member knows about one member of the mesh. The objects in ``mesh.members`` follow later changes.

    Attributes
    ----------
    name, peer_id, public_key, is_admin
        The member's identity and rights, which signatures prove.
    status
        ``"alive"`` while the member responds, and ``"suspect"`` after it has missed a probe. ``"dead"`` means that it
        has crashed or stays silent. ``"left"`` means that it has stopped in good order, was removed, or has not been
        seen running.
    region, labels, presence, is_hub
        What the member states about itself.
    is_lasting
        Whether the member has a folder. Such a member stays listed while it is away.
    is_removed
        Whether the member was removed, or its admission has become void.
    version
        The release of peercore that the member runs, or ran last. It is None if that is unknown.
    """

    name: str
    peer_id: str
    public_key: bytes = field(repr=False)
    status: str = "left"
    region: str | None = None
    labels: dict[str, Any] = field(default_factory=dict)
    is_admin: bool = False
    is_hub: bool = False
    is_lasting: bool = True
    is_removed: bool = False
    presence: dict[str, Any] = field(default_factory=dict)
    _entry: Entry | None = field(default=None, repr=False, compare=False)
    # How far the score was below 1 after the last failure, and the `clock.uptime` of that failure.
    _deficit: tuple[float, float] = field(default=(0.0, 0.0), repr=False, compare=False)
    version: str | None = None

    @property
    def is_living(self) -> bool:
        """Whether the member's status is ``"alive"`` or ``"suspect"``."""
        return self.status in ("alive", "suspect")

    @property
    def rtt(self) -> float | None:
        """The round-trip time to the member in seconds, or None if no link has measured it."""
        return self._entry.rtt if self._entry else None

    @property
    def score(self) -> float:
        """How reliable the member has been, from 0 to 1. Invalid data and lost calls lower it, and time restores it."""
        deficit, since = self._deficit
        if not deficit:
            return 1.0
        decay: float = 0.5 ** ((clock.uptime() - since) / _RECOVERY_HALF_LIFE_S)
        return 1.0 - deficit * decay

    @property
    def has_low_score(self) -> bool:
        """Whether the score is below 0.6. Calls then prefer other providers."""
        return self.score < _LOW_SCORE


class MemberList(Mapping[str, Member]):
    """The members by name, this one included. A peer id works as a key too.

    Attributes
    ----------
    own, proof
        This member, and the records that prove its membership. They are set at the start.
    """

    own: Member
    proof: list[bytes]

    def __init__(self, access: Access, members: Members) -> None:
        self._access = access
        self._roster = access.roster
        self._members = members
        self._by_id: dict[str, Member] = {}
        self._by_name: dict[str, Member] = {}
        self._runs: dict[str, dict[str, Member]] = {}  # by name and peer id, since ephemeral members may share a name
        self._own_id: str | None = None
        self._watchers: list[Callable[[Member], object]] = []
        self._roster.watchers.append(self._on_roster)
        members.watch(lambda entry: self.refresh(entry.peer_id))
        members.on_invalid = self.lower_score

    def __getitem__(self, key: str) -> Member:
        return self._by_id.get(key) or self._by_name[key]

    def __iter__(self) -> Iterator[str]:
        return iter(sorted(self._by_name))

    def __len__(self) -> int:
        return len(self._by_name)

    def __repr__(self) -> str:
        return f"<members: {', '.join(f'{name} ({each.status})' for name, each in self.items())}>"

    @property
    def mesh_id(self) -> bytes:
        """The id of their mesh, which is empty until this member has joined."""
        return self._roster.mesh_id

    def acting(self, peer_id: str) -> Member | None:
        """Return the member that a linked peer is, or is a delegate of."""
        peer_id = self._access.member_behind(peer_id)
        if (member := self._by_id.get(peer_id)) is None and (admission := self._roster.members.get(peer_id)):
            return self._describe(admission, None)  # it has no folder, and its record is still on its way
        return member

    def is_removed(self, peer_id: str) -> bool:
        """Return whether a peer was removed, or its admission has become void."""
        return self._roster.is_removed(peer_id)

    def is_past_run(self, member: Member) -> bool:
        """Return whether a member has left, and its ticket hands its name on to a run with another key.

        :meta private:
        """
        admission = self._roster.members.get(member.peer_id) if member.status == "left" else None
        if admission is None or admission.invitation is None or member is self.own:
            return False
        return admission.holder != member.peer_id and admission.invitation.uses != 1

    def had_member(self, key: str) -> bool:
        """Return whether a name or peer id is that of a removed member."""
        return any(map(self.is_removed, (key, *self.admitted_as(key))))

    def admitted_as(self, name: str) -> list[str]:
        """Return the peer ids of all that have joined under a name, also if they were removed or forgotten."""
        names = self._roster.names
        return [each.peer_id for each in self._roster.admissions() if names.get(each.peer_id, each.name) == name]

    def name_in(self, peer_id: str, proof: object) -> str | None:
        """Return the name of a member that may have been forgotten, or None if its proof does not hold."""
        try:
            return self._access.name_in(peer_id, proof)
        except ValueError:
            return None

    def watch(self, callback: Callable[[Member], object]) -> Callable[[], None]:
        """Have `callback` called with each member that changes or goes. Return a function that ends this."""
        self._watchers.append(callback)
        return partial(self._watchers.remove, callback)

    def lower_score(self, peer_id: str) -> None:
        """Count invalid data or a lost call against a peer."""
        if member := self.acting(peer_id):
            member._deficit = 1.0 - member.score * _PENALTY, clock.uptime()

    def set_own(self, proof: list[Admission]) -> None:
        """Set `own` and `proof` during the start. `list_the_rest` must follow."""
        self._own_id = None
        self.proof = [each.record for each in proof]
        for peer_id in [proof[-1].peer_id, *self._by_id]:
            self.refresh(peer_id)
        self.own = self._by_id.get(proof[-1].peer_id) or self._describe(proof[-1], None)
        self._own_id = self.own.peer_id

    def list_the_rest(self) -> None:
        """Add the members that have no saved record. Call it after loading the records, to build each member once."""
        for peer_id in [each for each in self._roster.members if each not in self._by_id]:
            self.refresh(peer_id)

    def refresh(self, peer_id: str, is_removal: bool = False) -> None:
        """Bring one member up to date, and tell the watchers if it has changed."""
        admission = self._roster.members.get(peer_id)
        entry = self._entry_of(peer_id)
        known = self._by_id.get(peer_id)

        # An ephemeral member is listed only while it has a record. An admin stays listed, because its tickets remain
        # valid, and the founder must be able to see and remove it.
        if admission is None or not (admission.is_lasting or admission.is_admin or entry):
            if known:
                del self._by_id[peer_id]
                self._index(known.name, peer_id, None)
                known.is_removed = (is_removal and admission is None) or self.is_removed(peer_id)
                if known.is_living or known.is_removed:
                    known.status = "left"
                self._notify(known)
            return

        updated = self._describe(admission, entry)
        has_changed = updated != known if known else entry is not None  # a newcomer is reported when it is seen running
        if known is None and peer_id == self._own_id:  # a removal has become void, and programs hold `own`
            known = self.own
            has_changed = True
        elif known and known.name != updated.name:
            self._index(known.name, peer_id, None)

        member = self._by_id[peer_id] = known or updated
        if known:
            vars(known).update(vars(updated), _deficit=known._deficit)  # in place, since programs hold the object
        self._index(member.name, peer_id, member)
        if has_changed:
            self._notify(member)

    def _on_roster(self, changed: set[str], is_removal: bool) -> None:
        if self._own_id is None:  # the start is about to list all members
            return
        for peer_id in changed:
            self.refresh(peer_id, is_removal)

    def _index(self, name: str, peer_id: str, member: Member | None) -> None:
        """Add a member under a name, or delete it with None. A shared name leads to its latest run, live if any is."""
        runs = self._runs.setdefault(name, {})
        if member is None:
            del runs[peer_id]
        else:
            runs[peer_id] = member
        if len(runs) == 1:
            (self._by_name[name],) = runs.values()
        elif self._own_id in runs:  # news of an earlier run may come late, and say that it is alive
            self._by_name[name] = runs[self._own_id]
        elif runs:
            self._by_name[name] = max(
                reversed(runs.values()), key=lambda each: (each.status == "alive", each.is_living)
            )
        else:
            del self._runs[name], self._by_name[name]

    def _entry_of(self, peer_id: str) -> Entry | None:
        if not self._members.running:
            return None
        entry = self._members.own if peer_id == self._members.own.peer_id else self._members.get(peer_id)
        return None if entry is None or entry.is_forgotten else entry

    def _describe(self, admission: Admission, entry: Entry | None) -> Member:
        """Build a `Member`. The record's sections are untrusted, so values of the wrong type are ignored."""
        name = self._roster.names.get(admission.peer_id, admission.name)
        member = Member(name, admission.peer_id, admission.public_key, _entry=entry)
        member.is_admin = admission.is_admin
        member.is_lasting = admission.is_lasting
        member.is_removed = self.is_removed(admission.peer_id)
        if entry is not None:
            member.status = entry.status
            member.is_hub = entry.sections.get("hub") is True
            if type(about := entry.sections.get(SECTION)) is dict:
                region = about.get("region")
                labels = about.get("labels")
                version = about.get("version")
                if type(labels) is dict and (region is None or type(region) is str):
                    member.region = region
                    member.labels = labels
                member.version = version if type(version) is str else None
            if type(presence := entry.sections.get(PRESENCE)) is dict:
                member.presence = presence
        return member

    def _notify(self, member: Member) -> None:
        for watcher in list(self._watchers):
            try:
                watcher(member)
            except Exception:
                logger.exception("A callback failed for the member %s", member.name)
