"""Which letter goes where next. No loop, no clock, no store.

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
    """One holder's view of its letters for one receiver. `own_id` is the holder's peer id."""

    def __init__(self, backlog: Backlog, own_id: str) -> None:
        self.skipped_in: bytes | None = None  # the receiver's epoch, if letters were passed over for want of a handler
        self._backlog = backlog
        self._own_id = own_id
        self._skipped: set[int] = set()  # the numbers of those letters
        self._released = 0  # own letters up to this number go to hubs
        self._placed: dict[str, int] = {}  # each hub has them up to this number

    def next(self, busy: Container[str] = ()) -> Mail | None:
        """Return the letter to offer to the receiver, but none of a lane whose offer is under way."""
        return self._backlog.next(_NOW, busy)

    def due_from(self, sender: str, lane: str) -> Iterable[Mail]:
        """Return the letters of a lane that are to be offered, in order, as far as they are of one sender."""
        return itertools.takewhile(lambda mail: mail.sender == sender, self._backlog.waiting_from(lane))

    def waits(self, mail: Mail) -> bool:
        """Return whether a letter is still held."""
        return self._backlog.mails.get(mail.id) is mail

    def skip(self, mail: Mail, epoch: bytes) -> None:
        """Pass over a letter that has no handler, until `rewind`."""
        if self.skipped_in not in (None, epoch):  # the offers of two senders have met different handlers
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
        """Return the newest letter, up to the number `through`, that the handlers of `epoch` have yet to be offered."""
        skipped = self._skipped if epoch in (None, self.skipped_in) else set()
        due = (mail for mail in reversed(self._backlog.mails.values()) if mail.number not in skipped)
        return next((mail for mail in due if through is None or mail.number <= through), None)

    def release(self) -> None:
        """Let all own letters so far go to hubs."""
        if self._backlog.mails:
            self._released = max(self._released, next(reversed(self._backlog.mails.values())).number)

    def is_released(self, mail: Mail) -> bool:
        """Return whether `release` has covered a letter."""
        return mail.number <= self._released

    def lacking_at(self, hub: str) -> list[Mail]:
        """Return the letters to give to a hub, each after the one before it is `placed` or has ended."""
        placed = self._placed.get(hub, 0)
        if placed >= self._released:
            return []
        newer = itertools.takewhile(lambda mail: mail.number > placed, reversed(self._backlog.mails.values()))
        return [mail for mail in newer if mail.sender == self._own_id and mail.number <= self._released][::-1]

    def placed(self, hub: str, mail: Mail) -> None:
        """Note that a hub has a letter on its disk."""
        assert mail.sender == self._own_id, "a hub takes a letter only from its sender"
        assert self._placed.get(hub, 0) < mail.number <= self._released, "a hub gets released letters, in order"
        self._placed[hub] = mail.number

    def has_placed_at(self, hub: str) -> bool:
        """Return whether a hub is taken to have a letter that still waits."""
        return any(
            mail.number <= self._placed.get(hub, 0) for mail in itertools.islice(self._backlog.mails.values(), 1)
        )

    def forget(self, hub: str) -> None:
        """Assume nothing about what a hub has."""
        self._placed.pop(hub, None)
