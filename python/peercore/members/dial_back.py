"""Reaches a member that cannot be dialled, by asking it to dial this node.

A member behind a NAT, or without a listener, still receives gossip. This node therefore lists it in the ``dial``
section of its own record, and the member dials when it finds itself there. `DialBack` implements both sides. The driver
passes it events, and `Members.find_addresses` tells it which peers the node is trying to reach.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable
from contextlib import suppress

from peercore.base import clock
from peercore.members.records import Entry
from peercore.members.view import View
from peercore.node.errors import NodeError
from peercore.node.protocol import Protocol

SECTION = "dial"
ASK_AFTER_S = 1.5
"""A dial to a member behind a NAT gets no response at all, so its failure is not waited for."""

_SEARCH_S = 5.0  # when a search is forgotten; the node repeats an active one at least every two seconds
_REQUEST_S = 10.0  # how long a request stays in the record
_DIGITS = 8  # how much of a peer id a request has; a collision only costs a needless link
_MAX_REQUESTS = 1000


class DialBack:
    """The requests of one run. Each is gossiped to all members, so the background dials of an idle node cause none.

    `linked` has the peers with a link. ``publish(section)`` sets the section, or removes it if it is empty.
    """

    def __init__(
        self, protocol: Protocol, view: View, linked: set[str], publish: Callable[[dict[str, int]], None]
    ) -> None:
        self._protocol = protocol
        self._view = view
        self._linked = linked
        self._set_section = publish
        self._searching_since: dict[str, float] = {}
        self._requests: dict[str, tuple[int, float]] = {}  # peer id -> the request's serial number and expiry
        self._unanswered: set[str] = set()  # the peers that were asked and have not linked since
        self._numbers = itertools.count()

    def ask(self, peer_id: str) -> bool:
        """See `Members.ask_to_dial`."""
        if peer_id in self._unanswered or len(self._requests) >= _MAX_REQUESTS or not self.lacks_link(peer_id):
            return False
        self._requests[peer_id] = next(self._numbers), clock.monotonic() + _REQUEST_S
        self._unanswered.add(peer_id)
        self._publish()
        return bool(self._view.own.addresses)

    def lacks_link(self, peer_id: str) -> bool:
        """Return whether a peer is a living member with which this node could have a link, but has none."""
        entry = self._view.entries.get(peer_id)
        return bool(entry and entry.is_living and peer_id not in self._linked and not self._view.core.newer_run())

    def is_asked_by(self, peer_id: str) -> bool:
        """See `Members.is_asked_to_dial`."""
        entry = self._view.entries.get(peer_id)
        requests = entry.sections.get(SECTION) if entry else None
        return type(requests) is dict and self._view.own.peer_id[:_DIGITS] in requests and self.lacks_link(peer_id)

    def on_entry(self, entry: Entry) -> None:
        """Dial a member that asks for it."""
        if entry.status == "alive" and entry.addresses and self.is_asked_by(entry.peer_id):
            self._protocol.learn_addresses(entry.peer_id, entry.addresses)
            with suppress(NodeError):
                self._protocol.if_unreachable(entry.peer_id, lambda: None)  # this starts the dial

    def on_search(self, peer_id: str) -> None:
        """Ask a member that the node has been dialling for a while, with messages waiting all the time."""
        # Without a neighbour the request would reach nobody, until the way is open again and it is needless.
        can_ask = self._view.own.addresses and self._view.neighbours
        if not (can_ask and self._protocol.node.get_stats()["waiting_bytes"]):
            self._searching_since.pop(peer_id, None)
        elif clock.monotonic() >= self._searching_since.setdefault(peer_id, clock.monotonic()) + ASK_AFTER_S:
            self.ask(peer_id)

    def on_link(self, peer_id: str) -> None:
        """Allow a new request after a link has opened or closed. The old one just expires, which saves a record."""
        self._unanswered.discard(peer_id)
        self._searching_since.pop(peer_id, None)

    def tick(self) -> None:
        """Withdraw old requests, and forget old searches."""
        now = clock.monotonic()
        if any(end <= now for _, end in self._requests.values()):
            self._requests = {peer_id: (number, end) for peer_id, (number, end) in self._requests.items() if end > now}
            self._unanswered.intersection_update(self._requests)
            self._publish()
        self._searching_since = {
            peer_id: since for peer_id, since in self._searching_since.items() if now < since + _SEARCH_S
        }

    def _publish(self) -> None:
        assert len(self._requests) <= _MAX_REQUESTS
        assert self._unanswered <= self._requests.keys(), "or a peer could never be asked again"
        # The number makes a repeated request a new record, on which the peer acts again.
        with suppress(ValueError):  # other sections fill the record
            self._set_section({peer_id[:_DIGITS]: number for peer_id, (number, _) in self._requests.items()})
