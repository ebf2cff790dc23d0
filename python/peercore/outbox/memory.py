"""The in-memory store behind `MessageQueue`.

A failed message must hold back the later messages to its recipient, but no others. Entries are therefore kept in
*lanes*, and only the head of a lane is sent. A lane is either leased, or in `_ready`, or waits in `_timers` until its
head is due. The store uses a lock and no event loop, so any thread may add entries.
"""

from __future__ import annotations

import heapq
import threading
from collections import OrderedDict
from collections.abc import Callable, Hashable
from dataclasses import dataclass
from typing import Any

from peercore.base.fork import reset_after_fork
from peercore.outbox.store import Claim, ClaimRequest, LeaseMark, SendResult, Verdict, Watcher


class Entry:
    """A node in the list of a `Lane`. Subclasses carry the message."""

    __slots__ = ("due", "in_flight", "lane", "message_id", "next", "position", "previous", "recipient_id", "removed")

    created_at = None  # a schedule reads these three of every message
    expires_at = None
    next_retry_at = None
    message_id: int
    recipient_id: Hashable  # the key of its lane
    position: int  # in the order of all entries
    due: float | None  # None: at once
    in_flight: bool
    removed: bool
    lane: Lane
    previous: Entry | None
    next: Entry | None


@dataclass(eq=False, slots=True)
class Lane:
    """Entries that are sent one after the other, as a linked list."""

    key: Hashable
    head: Any = None
    tail: Any = None
    owner: object = None  # the holder of the lane's lease, compared by identity
    timer: tuple[float, int, Lane] | None = None  # the lane's item in the heap: (due time, position, lane)


class MemoryStore[E: Entry]:
    """Implements `peercore.outbox.store.Store`, and lets a caller send without an outbox.

    Such a caller uses `lease`, `begin_attempt`, `end_attempt` and `end_lease`, in that order.
    A lease covers a whole lane and never expires. Lanes that are due are served round robin. Thread-safe; hold `lock`
    to combine calls. Only the methods of `Store` notify the watchers: after the others, call `notify`.

    in_order: one lane for each recipient. Otherwise one for each entry, and an entry that failed goes to the back.
    on_result(entry, result, counted): called under the lock for each attempt. For a failed one it returns the seconds
    until the retry, or None to give up.
    """

    def __init__(
        self,
        *,
        in_order: bool,
        clock: Callable[[], float],
        on_result: Callable[[E, SendResult, bool], float | None],
    ) -> None:
        self.now = clock
        self.lock = threading.RLock()  # finalizers may re-enter
        self.waiting: dict[int, E] = {}  # by position, in no order; without those in flight
        self.in_flight = 0
        self.last_position = 0
        self._in_order = in_order
        self._on_result = on_result
        self._lowest = 1  # no waiting entry has a lower position
        self._lanes: dict[Hashable, Lane] = {}
        self._ready: OrderedDict[Lane, None] = OrderedDict()  # due and not leased
        self._timers: list[tuple[float, int, Lane]] = []  # a heap; an item is valid while it is its lane's `timer`
        self._watchers: tuple[Watcher, ...] = ()
        reset_after_fork(self, MemoryStore._leave_sends_to_parent)

    # -- entries

    def put(self, entry: E, recipient_id: Hashable, due: float | None = None) -> None:
        """Append an entry that is due at once, or at `due`."""
        with self.lock:
            self.put_locked(entry, recipient_id, due)

    def put_locked(self, entry: E, recipient_id: Hashable, due: float | None = None) -> None:
        """Do what `put` does, for a caller that holds `lock`."""
        position = self.last_position = self.last_position + 1
        key = recipient_id if self._in_order else position
        if (lane := self._lanes.get(key)) is None:
            lane = self._lanes[key] = Lane(key)
        entry.message_id = position
        entry.position = position
        entry.recipient_id = key
        entry.due = due
        entry.in_flight = False
        entry.removed = False
        entry.lane = lane
        entry.previous = lane.tail
        entry.next = None
        self.waiting[position] = lane.tail = entry
        if entry.previous is not None:
            entry.previous.next = entry
        else:
            lane.head = entry
            self._schedule(lane)

    def remove(self, entry: E) -> None:
        """Take an entry out, whether it waits or is in flight."""
        with self.lock:
            if entry.removed:
                return
            if entry.in_flight:
                entry.in_flight = False
                self.in_flight -= 1
            else:
                del self.waiting[entry.position]
            lane = entry.lane
            previous = entry.previous
            following = entry.next
            entry.removed = True
            entry.previous = None
            entry.next = None
            if following is not None:
                following.previous = previous
            else:
                lane.tail = previous
            if previous is not None:
                previous.next = following
            else:
                lane.head = following
                self._schedule(lane)

    def entries(self) -> list[E]:
        """Return the waiting entries in order."""
        with self.lock:
            return [entry for _, entry in sorted(self.waiting.items())]

    def oldest(self) -> E | None:
        """Return the first waiting entry."""
        with self.lock:
            while self.waiting and self._lowest not in self.waiting:
                self._lowest += 1
            return self.waiting.get(self._lowest)

    def next_retry(self) -> E | None:
        """Return the entry whose back-off ends first, among the lanes that are not leased."""
        with self.lock:
            while self._timers and self._timers[0][2].timer is not self._timers[0]:
                heapq.heappop(self._timers)
            return self._timers[0][2].head if self._timers else None

    def reschedule(self, due_of: Callable[[E], float | None]) -> None:
        """Set the due time of every waiting entry."""
        with self.lock:
            for entry in self.entries():
                entry.due = due_of(entry)
            for lane in list(self._lanes.values()):
                self._schedule(lane)

    # -- leases

    def lease(self, lane: Lane, owner: object) -> bool:
        """Lease a lane, due or not; False if it is leased already."""
        with self.lock:
            if lane.owner is not None:
                return False
            self._ready.pop(lane, None)
            lane.timer = None
            lane.owner = owner
            return True

    def lease_due(self, owner: object, limit: int | None = None) -> list[Lane]:
        """Lease up to `limit` of the lanes that are due."""
        with self.lock:
            now = self.now()
            due = []
            while self._timers and self._timers[0][0] <= now:
                timer = heapq.heappop(self._timers)
                if timer[2].timer is timer:
                    timer[2].timer = None
                    due.append(timer[2])
            for lane in sorted(due, key=lambda lane: lane.head.position):
                self._ready[lane] = None
            lanes: list[Lane] = []
            while self._ready and len(lanes) != limit:
                lane, _ = self._ready.popitem(last=False)
                lane.owner = owner
                lanes.append(lane)
            return lanes

    def begin_attempt(self, lane: Lane, owner: object) -> E | None:
        """Mark the first entry of a lane as in flight; None if there is none, or the lease was lost."""
        with self.lock:
            entry: E | None = lane.head if lane.owner is owner else None
            if entry is not None:
                del self.waiting[entry.position]
                entry.in_flight = True
                self.in_flight += 1
            return entry

    def end_attempt(self, owner: object, entry: E, result: SendResult, *, counted: bool = True) -> Verdict:
        """Record an attempt, and keep the lease."""
        with self.lock:
            delivered = result.error is None
            is_late = entry.lane.owner is not owner or not entry.in_flight
            # After a lost lease, only a delivery counts, and only if the entry is still waiting.
            if is_late and (not delivered or entry.removed or entry.in_flight):
                return "lost"
            delay_s = self._on_result(entry, result, counted)
            if delivered or delay_s is None:
                self.remove(entry)
                return "delivered" if delivered else "dead"
            if not self._in_order:
                entry.position = self.last_position = self.last_position + 1
            entry.due = self.now() + delay_s
            self._put_back(entry)
            return "retry"

    def end_lease(self, lane: Lane, owner: object) -> bool:
        """End a lease; False if it was lost. An entry whose attempt has not ended waits again at its position."""
        with self.lock:
            if lane.owner is not owner:
                return False
            if lane.head is not None:
                self._put_back(lane.head)
            lane.owner = None
            self._schedule(lane)
            return True

    def end_leases(self, is_owner: Callable[[object], bool]) -> None:
        """End every lease of the owners for which `is_owner` holds."""
        with self.lock:
            for lane in list(self._lanes.values()):
                if lane.owner is not None and is_owner(lane.owner):
                    self.end_lease(lane, lane.owner)

    def owners(self) -> set[object]:
        """Return the owners of all leases."""
        with self.lock:
            return {lane.owner for lane in self._lanes.values()} - {None}

    # -- for an outbox

    def watch(self, watcher: Watcher) -> None:
        with self.lock:
            self._watchers += (watcher,)

    def unwatch(self, watcher: Watcher) -> None:
        with self.lock:
            self._watchers = tuple(each for each in self._watchers if each != watcher)

    def notify(self, key: Any = None) -> None:
        """Tell the watchers that a lane may be due; None: any."""
        for watcher in self._watchers:
            watcher(key, False)  # False: this is not a recipient coming online

    async def claim(self, owner: str, request: ClaimRequest) -> Claim:
        with self.lock:
            entries = [self.begin_attempt(lane, owner) for lane in self.lease_due(owner, request.recipients)]
            retry = self.next_retry()
            # `_ready` keeps the position of a scan, so the cursor only has to say whether lanes are left.
            return Claim(entries, "more" if self._ready else "", None if retry is None else retry.due)

    def claim_next(self, owner: str, previous: E) -> E | None:
        """Claim the entry behind `previous`, if it is due and no other lane is."""
        with self.lock:
            lane = previous.lane
            if len(self._ready) != 1 or lane not in self._ready or (self._timers and self._timers[0][0] <= self.now()):
                return None
            self.lease(lane, owner)
            return self.begin_attempt(lane, owner)

    async def renew(self, owner: str, messages: list[Any], lease_s: float, mark: LeaseMark = "") -> list[str]:
        return [entry.message_id for entry in messages if entry.lane.owner is owner]

    async def release(self, owner: str, messages: list[E]) -> int:
        count = sum(self.end_lease(entry.lane, owner) for entry in messages)
        self.notify()
        return count

    async def record(self, owner: str, message: E, result: SendResult) -> Verdict:
        verdict = self.end_attempt(owner, message, result)
        self.end_lease(message.lane, owner)
        if message.lane.head is not None:
            self.notify(message.recipient_id)
        return verdict

    async def cleanup(self) -> int:
        return 0  # entries are removed as they end

    # -- internals

    def _put_back(self, entry: E) -> None:
        """Move an entry that is in flight back to the waiting entries."""
        if entry.in_flight:
            entry.in_flight = False
            self.in_flight -= 1
            self.waiting[entry.position] = entry
            self._lowest = min(self._lowest, entry.position)

    def _schedule(self, lane: Lane) -> None:
        """Make a lane ready, or set its timer, or delete it if it is empty; unless it is leased."""
        if lane.owner is not None:
            return
        head = lane.head
        if head is not None and head.due is None:
            lane.timer = self._ready[lane] = None
            return
        self._ready.pop(lane, None)
        if head is None:
            lane.timer = None
            del self._lanes[lane.key]
        elif lane.timer != (timer := (head.due, head.position, lane)):
            lane.timer = timer
            heapq.heappush(self._timers, timer)

    def _leave_sends_to_parent(self) -> None:
        """Reset the store in a forked child. Entries in flight are dropped, because the parent is sending them."""
        self.lock = threading.RLock()
        self._watchers = ()
        for lane in list(self._lanes.values()):
            if lane.head is not None and lane.head.in_flight:
                self.remove(lane.head)
        self.end_leases(lambda _: True)
