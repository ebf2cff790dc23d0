"""Whom a member contacts without a message to send. While nothing changes, that is nobody."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from typing import TYPE_CHECKING

from peercore.base import randomness
from peercore.node.errors import NodeError

if TYPE_CHECKING:
    from peercore.groups.protocol import Groups
    from peercore.groups.session import Session

FANOUT = 3


class Gossip:
    """Spreads one group's member list: quickly to a few random members, and surely round the ring of peer ids."""

    def __init__(self, host: Groups, session: Session) -> None:
        self._host, self._session, self._presence, self._linked = host, session, host._presence, host._channel.linked
        self._turns = itertools.count()
        self._told: dict[str, object] = {}  # successor -> the member list that it was last given, and in which run

    def is_present(self, peer: str) -> bool:
        """Whether a peer has a link, or is known to be living."""
        return peer in self._linked or self._presence.is_living(peer)

    def on_failure(self, peer: str) -> bool:
        """Return whether to repeat a failed exchange. The ring brings the member list to one that comes back."""
        session = self._session
        self._told.pop(peer, None)
        can_wait = session.is_member and peer in self._presence.last_seen and not self.is_present(peer)
        return not can_wait or any(session.log.due(peer))

    def spread(self) -> None:
        """Pass on a change that another member has made."""
        peers = self._peers()
        for peer in randomness.source.sample(peers, min(FANOUT, len(peers))):
            self._session.contact(peer)

    def on_reachable(self, peer: str) -> None:
        """Act on a peer's new link or record."""
        if self._session.is_member and peer in self._session.log.cursors:
            if not self._presence.runs_groups(peer):
                self._session.contact(peer)  # it may have lost the group
            self._follow_dial_back(peer)

    def tick(self) -> None:
        """Tell new successors, follow dial-backs, and look for one member that would not come back by itself."""
        peers, presence = self._peers(), self._presence
        self._tell_successors()
        for peer in peers:
            self._follow_dial_back(peer)
        if lost := [peer for peer in peers if not (self.is_present(peer) or presence.is_lasting(peer))]:
            self._dial(lost[next(self._turns) % len(lost)])

    def _peers(self) -> tuple[str, ...]:
        return self._session.log.recipients if self._session.is_member else ()

    def _tell_successors(self) -> None:
        """Bring the next members up to date, as far as the first that will do the same."""
        replica, told, self._told = self._session.replica, self._told, {}
        for peer in filter(self.is_present, sorted(self._peers(), key=lambda peer: (peer < replica.me, peer))):
            runs_groups, entry = self._presence.runs_groups(peer), self._presence.members.get(peer)
            self._told[peer] = replica.history.generation, replica.history.heads, runs_groups, entry and entry.run
            if told.get(peer) != self._told[peer]:
                self._session.contact(peer, retry=True)
            if runs_groups:
                break

    def _follow_dial_back(self, peer: str) -> None:
        if self._presence.members.is_asked_to_dial(peer):
            self._dial(peer, self._dial_forwarders)

    def _dial_forwarders(self) -> None:
        """Neither this node nor the asking one can dial the other, and that may pick any member to forward."""
        for peer in self._peers():
            if peer not in self._linked and self._presence.is_living(peer):
                self._dial(peer)

    def _dial(self, peer: str, on_failure: Callable[[], None] = lambda: None) -> None:
        try:
            self._host.if_unreachable(peer, on_failure)
        except NodeError:
            on_failure()
