"""Whom a member contacts without a message to send. While nothing changes, that is nobody."""

from __future__ import annotations

import itertools

from peercore.base import randomness
from peercore.groups.channel import Channel
from peercore.groups.delivery import Contacts
from peercore.groups.presence import Presence
from peercore.groups.replica import Replica

FANOUT = 3


class Gossip:
    """Spreads one group's member list: quickly to a few random members, and surely round the ring of peer ids."""

    def __init__(self, replica: Replica, contacts: Contacts, presence: Presence, channel: Channel) -> None:
        self._replica = replica
        self._contacts = contacts
        self._presence = presence
        self._linked = channel.linked
        self._dial = channel.dial_nowait
        self._turns = itertools.count()
        self._told: dict[str, object] = {}  # successor -> the member list that it was last given, and in which run

    def is_present(self, peer: str) -> bool:
        """Whether a peer has a link, or is known to be living."""
        return peer in self._linked or self._presence.is_living(peer)

    def on_failure(self, peer: str) -> bool:
        """Return whether to repeat a failed exchange. The ring brings the member list to one that comes back."""
        self._told.pop(peer, None)
        can_wait = self._replica.is_member and peer in self._presence.archive.seen and not self.is_present(peer)
        return not can_wait or any(self._replica.log.due(peer))

    def spread(self) -> None:
        """Pass on a change that another member has made."""
        peers = self._peers()
        for peer in randomness.source.sample(peers, min(FANOUT, len(peers))):
            self._contacts.add(peer)

    def on_reachable(self, peer: str) -> None:
        """Act on a peer's new link or record."""
        if self._replica.is_member and peer in self._replica.log.cursors:
            if not self._presence.runs_groups(peer):
                self._contacts.add(peer)  # it may have lost the group
            self._follow_dial_back(peer)

    def tick(self) -> None:
        """Tell new successors, follow dial-backs, and look for one member that would not come back by itself."""
        peers = self._peers()
        presence = self._presence
        self._tell_successors()
        for peer in peers:
            self._follow_dial_back(peer)
        if lost := [peer for peer in peers if not (self.is_present(peer) or presence.is_lasting(peer))]:
            self._dial(lost[next(self._turns) % len(lost)])

    def _peers(self) -> tuple[str, ...]:
        return self._replica.log.recipients if self._replica.is_member else ()

    def _tell_successors(self) -> None:
        """Bring the next members up to date, as far as the first that will do the same."""
        replica, told, self._told = self._replica, self._told, {}
        for peer in filter(self.is_present, sorted(self._peers(), key=lambda peer: (peer < replica.me, peer))):
            runs_groups = self._presence.runs_groups(peer)
            entry = self._presence.members.get(peer)
            self._told[peer] = replica.history.generation, replica.history.heads, runs_groups, entry and entry.run
            if told.get(peer) != self._told[peer]:
                self._contacts.add(peer, retry=True)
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
