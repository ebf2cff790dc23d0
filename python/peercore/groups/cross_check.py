"""Holds a peer's changes back while this member compares lists with others.

A member that was away does not know who has lost a role meanwhile. If it took that one's back-dated changes, it would
be their witness to all others.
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
_FRESH_S = 5.0  # for so long after a check, changes that only give roles need none
_SAMPLE = 16  # members that are asked besides the admins, the owners and the targets


class _Held(NamedTuple):
    sender: str
    is_author: bool
    targets: set[str]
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
        self.unheard: set[str] = set()  # a new set for each check, so that responses to earlier requests do not count
        self._replica = replica
        self._contacts = contacts
        self._delivery = delivery
        self._spawn = spawn
        self._held: list[_Held] = []
        self._task: asyncio.Task[None] | None = None
        self._checked_at = float("-inf")

    async def hold(self, sender: str, changes: list[bytes]) -> None:
        """Return when it is the turn of these changes. Raises ValueError."""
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
        """Return when the changes that are held now have had their turn."""
        if self._task is not None:
            await asyncio.wait([self._task])

    def choose_peers(self, targets: set[str]) -> set[str]:
        """Return the members to compare lists with."""
        peers = self._replica.log.recipients
        roles = self._replica.roles
        chosen = {peer for peer in peers if peer in targets or RANK[roles[peer]] >= RANK[ADMIN]}
        return chosen.union(randomness.source.sample(peers, min(len(peers), _SAMPLE)))

    async def _ask(self, targets: set[str]) -> None:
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
        held, self._held, self._task = self._held, [], None
        roles = self._replica.roles
        targets = {target for each in held for target in each.targets}
        # Of two who revoke each other, neither's word counts before a third member's. Between them the first to
        # arrive stays first, or a member could answer its removal by removing its remover.
        held.sort(key=lambda each: each.sender not in roles or (each.is_author and each.sender in targets))
        for each in held:
            each.released.set()
