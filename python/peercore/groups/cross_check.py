"""Delays incoming changes to the member list until this member has compared lists with other members.

A removed admin can back-date a change, by signing it with parents from before the removal. A member that was offline
does not know of the removal. It would accept the change, and then vouch for it to everyone else. `Session` therefore
calls `hold` before it merges changes, which gives the removal a chance to arrive first.
"""

from __future__ import annotations

import asyncio
from typing import NamedTuple

from peercore.base import clock, randomness
from peercore.groups.delivery import Contacts, Delivery
from peercore.groups.replica import Replica
from peercore.groups.saving import Spawn
from peercore.roles import ADMIN, RANK

_TIMEOUT_S = 1.5  # less than the author of a change waits for the members
_FRESH_S = 5.0  # for this long after a check, changes that only grant roles need no new check
_SAMPLE = 16  # members that are asked besides the admins, the owners and the targets


class _Held(NamedTuple):
    """The changes from one request or response, waiting for a check to end."""

    sender: str
    is_author: bool  # the sender made some of the changes itself
    targets: set[str]  # the peers that the changes remove or demote
    released: asyncio.Event


class CrossCheck:
    """The checks of one group. All changes that arrive during a check wait for the same one.

    ========  ===================================  ==========================================================
    State     Begins when                          An admin's or owner's changes
    ========  ===================================  ==========================================================
    idle      it is made, or `_FRESH_S` is over    start a check
    checking  changes start a check                wait until each member asked has responded or failed
    fresh     a check ends                         start a check if they take a role away, and otherwise pass
    ========  ===================================  ==========================================================
    """

    def __init__(self, replica: Replica, contacts: Contacts, delivery: Delivery, spawn: Spawn) -> None:
        # The members yet to respond; `Session` removes them. Each check has a new set, so that responses to earlier
        # requests do not count.
        self.unheard: set[str] = set()
        self._replica = replica
        self._contacts = contacts
        self._delivery = delivery
        self._spawn = spawn
        self._held: list[_Held] = []
        self._task: asyncio.Task[None] | None = None
        self._checked_at = float("-inf")

    async def hold(self, sender: str, changes: list[bytes]) -> None:
        """Wait until these changes may be merged, starting a check if necessary. Raises ValueError."""
        authors, targets = self._replica.history.preview(sender, changes)
        if not authors or not self._delivery.is_open:
            return
        if self._task is None:
            assert not self._held, "only the end of a check releases changes"
            if not targets and clock.uptime() - self._checked_at < _FRESH_S:
                return
            self._task = self._spawn(self._ask(targets))
            self._task.add_done_callback(self._release)
        self._held.append(held := _Held(sender, sender in authors, targets, asyncio.Event()))
        self.unheard.discard(sender)
        self._delivery.notify()
        await held.released.wait()

    async def wait(self) -> None:
        """Wait for the running check, if there is one."""
        if self._task is not None:
            await asyncio.wait([self._task])

    def choose_peers(self, targets: set[str]) -> set[str]:
        """Return the members to compare lists with."""
        peers = self._replica.log.recipients
        roles = self._replica.roles
        chosen = {peer for peer in peers if peer in targets or RANK[roles[peer]] >= RANK[ADMIN]}
        return chosen.union(randomness.source.sample(peers, min(len(peers), _SAMPLE)))

    async def _ask(self, targets: set[str]) -> None:
        """Contact the chosen members, and wait until each has responded or failed, or the timeout expires."""
        contacts = self._contacts
        self.unheard = self.choose_peers(targets) - {held.sender for held in self._held}
        for peer in self.unheard:
            contacts.add(peer, news=True)
        failures = {contacts[peer]: contacts[peer].failures for peer in self.unheard}

        def is_done() -> bool:
            waiting = (each for each in failures if each.peer in self.unheard and contacts.get(each.peer) is each)
            return all(each.failures > failures[each] for each in waiting)

        await self._delivery.until(is_done, _TIMEOUT_S)
        self._checked_at = clock.uptime()

    def _release(self, _: asyncio.Task[None]) -> None:
        """Wake the callers of `hold`, in the order in which their changes should be merged."""
        held = self._held
        self._held = []
        self._task = None
        roles = self._replica.roles
        targets = {target for each in held for target in each.targets}
        # Non-members, and authors who are being revoked themselves, go last, so a third member is believed before two
        # who revoke each other. The sort is stable: otherwise a member could answer its removal by removing its
        # remover.
        held.sort(key=lambda each: each.sender not in roles or (each.is_author and each.sender in targets))
        for each in held:
            each.released.set()
