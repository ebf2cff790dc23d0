"""Decides which letter a `Route` sends next, to the receiver and to each hub. It does no I/O and reads no clock.

Letters reach a receiver over several paths, and must still be handled in order. One invariant ensures that.

A sender keeps each letter until it is handled, and gives a hub a letter only after all earlier ones that it keeps. So
whoever holds a letter also holds every earlier one that is not handled yet. Each holder offers a sender's letters in
order, and the receiver ignores repeats. The receiver therefore never sees a gap, and never waits for a lost hub.

A letter has one state towards the receiver. A holder's own letter has another towards each hub.

======== ======== ================================== ===============================================
Towards  State    The letter                         Next
======== ======== ================================== ===============================================
receiver due      is offered when it is the oldest   skipped, by `skip`; or it leaves the backlog
receiver skipped  had no handler in `skipped_in`     due, by `rewind`
hub      kept     may still be handled without a hub lacking, by `release`
hub      lacking  is to be given to the hub          placed, by `placed`
hub      placed   is on the hub's disk               lacking, by `forget`
======== ======== ================================== ===============================================
"""

from __future__ import annotations

import itertools
from collections.abc import Container, Iterable

from peercore.mailbox.backlog import Backlog, Mail

EPOCH_BYTES = 8
_NOW = 0.0  # the backlog's clock stands still, since only a new handler makes a skipped letter due again


class Order:
    """The delivery state of one holder's letters for one receiver. `own_id` is the holder's peer id.

    A `Mail` is a letter's entry in the backlog. Its `number` grows in the order in which the letters were stored.
    """

    def __init__(self, backlog: Backlog, own_id: str) -> None:
        self.skipped_in: bytes | None = None  # the receiver's epoch when it skipped letters, or None if none is skipped
        self._backlog = backlog
        self._own_id = own_id
        self._skipped: set[int] = set()  # the numbers of those letters
        self._released_through = 0  # own letters up to this number go to hubs
        self._placed_through: dict[str, int] = {}  # by hub: the number up to which it has stored the own letters

    def next(self, busy: Container[str] = ()) -> Mail | None:
        """Return the letter to offer to the receiver, but none of a lane whose offer is under way."""
        return self._backlog.next(_NOW, busy)

    def due_from(self, sender: str, lane: str) -> Iterable[Mail]:
        """Return a lane's due letters in order, up to the first of another sender. A batch has only one sender."""
        return itertools.takewhile(lambda mail: mail.sender == sender, self._backlog.waiting_from(lane))

    def waits(self, mail: Mail) -> bool:
        """Return whether a letter is still held."""
        return self._backlog.mails.get(mail.id) is mail

    def skip(self, mail: Mail, epoch: bytes) -> None:
        """Pass over a letter that has no handler, until `rewind`."""
        if self.skipped_in not in (None, epoch):  # the epoch has changed between the offers of two lanes
            self.rewind()
        # It may have expired, or a hub may have delivered it, during the offer.
        if self.waits(mail) and mail.number not in self._skipped:
            self._backlog.failed(mail, _NOW, has_handler=False)
            self.skipped_in = epoch
            self._skipped.add(mail.number)

    def rewind(self) -> None:
        """Begin again with the oldest letter, because the receiver's handlers have changed."""
        self._backlog.rewind()
        self.skipped_in = None
        self._skipped.clear()

    def last_due(self, epoch: bytes | None = None, through: int | None = None) -> Mail | None:
        """Return the newest due letter whose number is at most `through`.

        Skipped letters count as due if the receiver's `epoch` is given, and differs from the one that skipped them.
        """
        skipped = self._skipped if epoch in (None, self.skipped_in) else set()
        due = (mail for mail in reversed(self._backlog.mails.values()) if mail.number not in skipped)
        return next((mail for mail in due if through is None or mail.number <= through), None)

    def release(self) -> None:
        """Let all own letters so far go to hubs."""
        if self._backlog.mails:
            self._released_through = max(self._released_through, next(reversed(self._backlog.mails.values())).number)

    def is_released(self, mail: Mail) -> bool:
        """Return whether `release` has covered a letter."""
        return mail.number <= self._released_through

    def lacking_at(self, hub: str) -> list[Mail]:
        """Return this member's released letters that a hub lacks, oldest first. They must be stored in that order."""
        placed = self._placed_through.get(hub, 0)
        if placed >= self._released_through:
            return []
        newer = itertools.takewhile(lambda mail: mail.number > placed, reversed(self._backlog.mails.values()))
        return [mail for mail in newer if mail.sender == self._own_id and mail.number <= self._released_through][::-1]

    def placed(self, hub: str, mail: Mail) -> None:
        """Note that a hub has a letter on its disk."""
        assert mail.sender == self._own_id, "a hub takes a letter only from its sender"
        assert self._placed_through.get(hub, 0) < mail.number <= self._released_through, (
            "a hub gets released letters, in order"
        )
        self._placed_through[hub] = mail.number

    def has_placed_at(self, hub: str) -> bool:
        """Return whether a hub is believed to have a letter that still waits. Checking the oldest one is enough."""
        oldest = next(iter(self._backlog.mails.values()), None)
        return oldest is not None and oldest.number <= self._placed_through.get(hub, 0)

    def forget(self, hub: str) -> None:
        """Assume nothing about what a hub has."""
        self._placed_through.pop(hub, None)
