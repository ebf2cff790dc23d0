"""Collects admissions from other members before an admin removes a member or revokes a ticket.

A removal lists the admissions made through that member or ticket that stay valid, and voids all others. An admin with
an outdated roster would thus expel legitimate members by accident. `Participant` therefore first runs a *survey*: it
syncs its roster with the admins, hubs and linked members, and asks them for the admissions of ephemeral members, which
`roster_sync.py` does not replicate. The `may_` methods tell it whether a survey is needed.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any

from peercore.base import clock
from peercore.members import Members
from peercore.mesh.folder import Folder
from peercore.mesh.member_list import MemberList, logger
from peercore.mesh.roster import Roster
from peercore.mesh.roster_sync import RosterSync
from peercore.mesh.statements import Admission, KnownTicket
from peercore.mesh.visitors import stored_visitors
from peercore.node.errors import NodeError
from peercore.node.message import Message
from peercore.node.node import Node
from peercore.node.protocol import Protocol
from peercore.signed import fields

_SURVEY = "peercore.mesh.2.survey"
_FIRST_S = 30.0
"""How long to wait for the first member."""
_OTHERS_S = 10.0
"""How long to wait for the other live members after that."""
_POLL_S = 0.02
_RETRY_S = 1.0
_ANY_MEMBERS = 3  # how many ordinary members are asked if no admin, hub or linked member is live
_MAX_ADMISSIONS = 5000  # about 4 MB
_BATCH = 64  # how many admissions are verified before yielding to the event loop


class Survey(Protocol):
    """Compares lists with the linked members and with those that can admit, and responds to the surveys of others."""

    def __init__(self, node: Node, roster: Roster, members: MemberList, folder: Folder, sync: RosterSync) -> None:
        super().__init__(node)
        self._roster = roster
        self._members = members
        self._folder = folder
        self._sync = sync
        self._membership = Members.of(node)
        self.claim(_SURVEY, self._on_survey)

    def may_have_admitted(self, peer_id: str) -> bool:
        """Return whether a member is an admin, or is or was a hub."""
        member = self._members.get(peer_id)
        has_admitted = (each.author == peer_id for each in self._roster.admissions())
        return bool(member and (member.is_admin or member.is_hub)) or any(has_admitted)

    async def may_be_redeemed_elsewhere(self, invitation: KnownTicket) -> bool:
        """Return whether another member may have admitted somebody with a ticket, without this one knowing."""
        own_id = self._members.own.peer_id
        if self._roster.is_revoked(invitation):
            return False
        if invitation.uses is None:
            if invitation.inviter != own_id:
                return True
            # Any hub redeems a reusable ticket, and a member whose record is unknown may be a hub.
            others = (each for each in self._members.values() if each.peer_id != own_id)
            may_admit = (each.is_hub or not self._membership.get(each.peer_id) for each in others)
            return any(may_admit) or any(is_hub for _, is_hub in await self._stored_visitors())

        # Only its inviter redeems a counted ticket.
        users = {each.peer_id for each in self._roster.admissions() if invitation.id in each.sources}
        return invitation.inviter != own_id and len(users) < invitation.uses

    def may_have_runs(self, invitation: KnownTicket) -> bool:
        """Return whether ephemeral members may have used a ticket. A hub may still hold their mail."""
        note = self._roster.notes.get((invitation.inviter, invitation.id))
        return not self._roster.is_revoked(invitation) and (invitation.uses is None or bool(note and note.count))

    async def own_admissions(self) -> list[Admission]:
        """Return the admissions of ephemeral members that this member has in memory or on disk."""
        known = [each for each in self._roster.admissions() if each.id not in self._roster.shared]
        stored = (
            each
            for proof, _ in await self._stored_visitors()
            for each in proof
            if each.id not in self._roster.statements
        )
        return [*{each.id: each for each in stored}.values(), *known]

    async def _stored_visitors(self) -> list[tuple[list[Admission], bool]]:
        with suppress(OSError):  # a removal must work on a bad disk too
            return list((await stored_visitors(self._folder)).values())
        return []

    async def ask_hubs(self, target: str | None) -> list[Admission]:
        """Return the ephemeral admissions that the live hubs know. Unlike `run`, this succeeds if none responds."""
        hubs = [each.peer_id for each in self._members.values() if each.is_hub and each.is_living]
        asking = [self.spawn(self._ask(each, is_trusted=each != target)) for each in hubs if each != self.node.peer_id]
        try:
            done = (await asyncio.wait(asking, timeout=_OTHERS_S))[0] if asking else set()
            return [each for task in done if not task.cancelled() for each in task.result()]
        finally:
            for task in asking:
                task.cancel()

    async def run(self, target: str | None, *, force: bool) -> list[Admission]:
        """Bring the roster up to date, and return the ephemeral admissions that the other members know.

        `target` is about to be removed, so its roster is synced, but it is not trusted to add ephemeral admissions.
        Raises ConnectionError if no other member was reached since the start, unless `force` is set.
        """
        asking: dict[str, asyncio.Task[list[Admission]]] = {}
        end = clock.monotonic() + (_OTHERS_S if force else _FIRST_S)
        is_reached = False
        try:
            while self.running and clock.monotonic() < end:
                for peer_id in self._worth_asking() - asking.keys():
                    asking[peer_id] = self.spawn(self._ask(peer_id, is_trusted=peer_id != target))
                if not is_reached and any(task.done() and self._is_other_member(each) for each, task in asking.items()):
                    end = min(end, clock.monotonic() + _OTHERS_S)
                    is_reached = True

                is_awaited = any(not task.done() and self._is_living(each) for each, task in asking.items())
                if not is_awaited and (is_reached or force or not self._may_reach_anybody()):
                    break
                await asyncio.sleep(_POLL_S)
            reached = {each: task.result() for each, task in asking.items() if task.done() and not task.cancelled()}
        finally:
            for task in asking.values():
                task.cancel()

        if not (is_reached or force or self._sync.has_been_in_step):
            raise ConnectionError(
                "this member has reached no other member since it started, so its member list may be out of date. "
                "Members that have joined through that member or ticket in the meantime would be removed too. "
                "Try again when another member is reachable, or override this check with force=True (--force)"
            )

        # Warn of unreached members that may have admitted somebody, since those that responded may be outdated too.
        unreached = (each for each in self._members.values() if each.peer_id not in reached)
        others = (each for each in unreached if self._is_other_member(each.peer_id))
        missed = [each.name for each in others if (each.is_hub or each.peer_id == target) and each.status != "left"]
        if missed or not is_reached:
            who = f"Not reached: {', '.join(missed)}" if is_reached else "No other member was reached"
            logger.warning(
                "%s. Any members that joined through that member or ticket without this member's knowledge are "
                "removed too.",
                who,
            )
        return [each for found in reached.values() for each in found]

    def _worth_asking(self) -> set[str]:
        """Return the live admins, hubs and linked members, or a few other live members if there are none."""
        living = [each.peer_id for each in self._membership.all() if each.is_living]
        members = [each for peer_id in living if (each := self._members.get(peer_id))]
        linked = self.node.links
        best = {each.peer_id for each in members if each.is_admin or each.is_hub or each.peer_id in linked}
        if not any(map(self._is_other_member, best)):
            best.update(sorted(each.peer_id for each in members if self._is_other_member(each.peer_id))[:_ANY_MEMBERS])
        return best

    def _is_other_member(self, peer_id: str) -> bool:
        """Return False for a delegate's own member, which is asked too, but shares the same state directory."""
        return peer_id != self._members.own.peer_id

    def _is_living(self, peer_id: str) -> bool:
        return (entry := self._membership.get(peer_id)) is not None and entry.is_living

    def _may_reach_anybody(self) -> bool:
        """Return whether any other member's process may still be running."""
        entries = (
            self._membership.get(each.peer_id) for each in self._members.values() if self._is_other_member(each.peer_id)
        )
        return any(entry is None or not entry.is_gone for entry in entries)

    async def _ask(self, peer_id: str, *, is_trusted: bool) -> list[Admission]:
        """Sync with one member and return its ephemeral admissions. This retries until it is cancelled."""
        while True:
            with suppress(NodeError, OSError, ValueError):
                await self._sync.reconcile(peer_id)
                if not is_trusted:
                    return []
                response = await self.node.request(peer_id, _SURVEY, None, timeout=_FIRST_S)
                was_in_step, records = fields(response, bool, [bytes])
                self._sync.has_been_in_step |= was_in_step
                return await self._read_ephemeral_admissions(records[:_MAX_ADMISSIONS])
            await asyncio.sleep(_RETRY_S)

    async def _read_ephemeral_admissions(self, records: list[bytes]) -> list[Admission]:
        found: list[Admission] = []
        for start in range(0, len(records), _BATCH):
            statements = self._roster.read_leniently(records[start : start + _BATCH])[0]
            found += [each for each in statements if isinstance(each, Admission)]
            await asyncio.sleep(0)
        return [each for each in found if not (each.is_lasting or each.is_admin)]

    async def _on_survey(self, message: Message) -> list[Any]:
        """Respond with whether this member has synced with another and, to admins only, with `own_admissions`."""
        asker = self._members.acting(message.sender)
        records = [each.record for each in await self.own_admissions()] if asker and asker.is_admin else []
        return [self._sync.has_been_in_step, records[-_MAX_ADMISSIONS:]]
