"""Spreads member list changes to members that their author did not reach.

A member passes each change to a few random peers, which is fast but may miss some. In addition, the members form a ring
sorted by peer id, and each keeps its next online successor up to date, which eventually reaches all. No requests are
sent while nothing changes. `Session` calls this module, which only chooses whom to contact or dial.

`Presence` supplies two facts about a peer. It *is lasting* if it stores its groups in a directory, and so reconnects by
itself after a restart. It *runs groups* if it is live and advertises that it is in at least one group. A member that
restarted without a directory does not, until somebody gives it the member list again.
"""

from __future__ import annotations

import itertools

from peercore.base import randomness
from peercore.groups.channel import Channel
from peercore.groups.delivery import Contacts
from peercore.groups.presence import Presence
from peercore.groups.replica import Replica

FANOUT = 3  # how many random members are contacted at a time


class Gossip:
    """Chooses the members with which one group's member list is synchronized."""

    def __init__(self, replica: Replica, contacts: Contacts, presence: Presence, channel: Channel) -> None:
        self._replica = replica
        self._contacts = contacts
        self._presence = presence
        self._linked = channel.linked
        self._dial = channel.dial_nowait
        self._turns = itertools.count()  # round-robin counter for dialling lost members
        # Successor -> the version of the member list and the successor's state when an exchange was last scheduled.
        # The values are only compared: a new list, or a restart of the successor, causes another exchange.
        self._told: dict[str, object] = {}

    def is_present(self, peer: str) -> bool:
        """Whether a peer has a link, or the membership considers it live."""
        return peer in self._linked or self._presence.is_living(peer)

    def on_failure(self, peer: str) -> bool:
        """Record a failed exchange, and return whether to retry it.

        A known offline peer with no pending messages needs no retry: the ring updates it when it returns.
        """
        self._told.pop(peer, None)  # if it is a successor, the next tick contacts it again
        # The ring covers only peers whose membership record was seen, and a node that has left is not part of it.
        can_wait = self._replica.is_member and peer in self._presence.archive.seen and not self.is_present(peer)
        if not can_wait:
            return True
        return any(self._replica.log.due(peer))  # the ring spreads only the member list, not messages

    def spread(self) -> None:
        """Pass on a change that another member has made."""
        peers = self._peers()
        for peer in randomness.source.sample(peers, min(FANOUT, len(peers))):
            self._contacts.add(peer)

    def on_reachable(self, peer: str) -> None:
        """Act on a peer's new link or record."""
        # While this node is a member, `cursors` has the same peers as the tuple `recipients`, and is faster to search.
        if self._replica.is_member and peer in self._replica.log.cursors:
            if not self._presence.runs_groups(peer):
                self._contacts.add(peer)  # it may have lost the group
            self._follow_dial_back(peer)

    def tick(self) -> None:
        """Update successors, honour dial-back requests, and dial one offline member that cannot reconnect by itself."""
        peers = self._peers()
        presence = self._presence
        self._tell_successors()
        for peer in peers:
            self._follow_dial_back(peer)
        if lost := [peer for peer in peers if not (self.is_present(peer) or presence.is_lasting(peer))]:
            self._dial(lost[next(self._turns) % len(lost)])

    def _peers(self) -> tuple[str, ...]:
        """Return the other members, or none if this node is no longer a member."""
        return self._replica.log.recipients if self._replica.is_member else ()

    def _tell_successors(self) -> None:
        """Update the next online members in the ring, up to the first that runs groups and so continues the chain."""
        replica = self._replica
        told = self._told
        self._told = {}
        for peer in filter(self.is_present, sorted(self._peers(), key=lambda peer: (peer < replica.me, peer))):
            runs_groups = self._presence.runs_groups(peer)
            entry = self._presence.members.get(peer)
            self._told[peer] = replica.history.generation, replica.history.heads, runs_groups, entry and entry.run
            if told.get(peer) != self._told[peer]:
                self._contacts.add(peer, retry=True)
            if runs_groups:
                break

    def _follow_dial_back(self, peer: str) -> None:
        """Dial a peer that has asked for it because it cannot reach this node."""
        if self._presence.members.is_asked_to_dial(peer):
            self._dial(peer, self._dial_forwarders)

    def _dial_forwarders(self) -> None:
        """Link to all live members after a failed dial-back, since the peer may pick any of them as its forwarder.

        A forwarder is a third member that passes requests between two members that cannot reach each other.
        """
        for peer in self._peers():
            if peer not in self._linked and self._presence.is_living(peer):
                self._dial(peer)
