"""Delivers the letters that a member holds for one receiver, both directly and through hubs.

The receiver and the hubs can be slow, full or offline at any time. `send` should still return soon, and only when its
letter is handled or on some disk. A `Route` therefore delivers in background tasks, and a `send` call only watches its
own letter's progress. `Mail` creates one route for each receiver.

A `send` call goes down these states. It is *settled* when its letter is handled, stored at a hub, or dropped.

========== ======================================== ===============================================================
State      The call waits for                       It moves on
========== ======================================== ===============================================================
queued     the earlier calls to move on             with the next batch, which is offered or stored
unstored   the handler, if no letter is stored      after 3 s without a verdict, after any response other than
                                                    "handled", or if the receiver becomes unreachable
over quota the handler, once no stored one is due   if space is freed; otherwise it raises, at the latest after 8 s
stored     the handler                              when the same 3 s are over, or the letter is skipped
released   a hub to store the letter                after 5 s, or if no hub is accepting; with a disk it returns
diskless   the letters ahead to move on             after 5 s without progress: it withdraws the letter, and raises
========== ======================================== ===============================================================

With ``wait=False``, a call skips the states "unstored" and "stored", provided that the sender or a hub can store it.

There is at most one background task for the receiver, and one for each hub. `_update_tasks` starts and cancels them.

========== ======================================== ===============================================================
Peer is    Its task                                 Next
========== ======================================== ===============================================================
absent     does not exist                           reachable or accepting, when the member list says so
reachable  offers the receiver batches of letters   stalled, after a failure or 3 s without a response
stalled    keeps offering, but no call waits for it reachable, with any response
accepting  gives the hub the letters that it lacks  rejecting, if the hub is full or keeps failing
rejecting  keeps trying, but no call waits for it   accepting, when the hub stores a letter
========== ======================================== ===============================================================
"""

from __future__ import annotations

import asyncio
import itertools
from collections import ChainMap
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any
from weakref import WeakValueDictionary

from peercore.base import clock
from peercore.base.attempts import Attempts
from peercore.base.log_throttle import LogThrottle
from peercore.base.logs import get_logger
from peercore.base.task_group import TaskGroup
from peercore.base.waiting import is_set_within, poll_until
from peercore.mailbox.backlog import Mail as Held
from peercore.mailbox.errors import MailboxError, MailboxFull, NotAllowed
from peercore.mailbox.server import DEFAULT_MAX_BYTES
from peercore.mesh.mail.channel import FAILURES, Channel, error_from, status_of
from peercore.mesh.mail.dispatcher import is_in_handler
from peercore.mesh.mail.letter import Serial
from peercore.mesh.mail.order import Order
from peercore.mesh.mail.outgoing import Outgoing
from peercore.mesh.member_list import REMOVED
from peercore.node.errors import RequestFailed, UnknownPeer

if TYPE_CHECKING:
    from peercore.mesh.hubs import Hubs
    from peercore.mesh.mail.box import Box
    from peercore.mesh.mail.migration import Stored
    from peercore.mesh.mail.store import Store
    from peercore.mesh.member_list import MemberList
    from peercore.node.protocol import Protocol, Timer

logger = get_logger("peercore.mesh")

MAX_CHECKED = 1000  # the maximum number of serials in a "check" request to a hub
_RECEIVER_TIMEOUT_S = 3.0  # after this time without a verdict, letters are copied to the hubs
_HUB_TIMEOUT_S = 5.0  # after this time without a hub's response, `send` relies on the sender's own disk
_MAX_LANES = 1000  # the senders whose letters are offered at once; a letter that is being retried occupies its lane
_HEAD_START_S = 0.2  # how long one lane is waited for before the next one starts
_DRAIN_TIMEOUT_S = 1.0
_FIRST_RETRY_S = 0.1
_MAX_RETRY_S = 3.0
_PERSISTENT_TTL_S = 100 * 365 * 86_400.0  # in effect, letters for a member with a state directory never expire
_EPHEMERAL_TTL_S = 3600.0
_QUIET_FAILURES = 4  # a peer's restart or delayed gossip causes a few failures, which are not worth a warning


@dataclass(frozen=True)
class Holder:
    """What the routes of one member share."""

    protocol: Protocol
    members: MemberList
    hubs: Hubs
    channel: Channel
    store: Store
    has_disk: bool
    writes: TaskGroup  # tasks that survive their caller's cancellation, and for which a shutdown waits
    on_stored: Callable[[str], object]  # is called with the receiver's peer id
    max_backlog: int  # the maximum number of stored letters for one receiver


@dataclass
class _PendingSend:
    """A call of `send` whose letter is stored."""

    held: Held
    overdue_at: float  # when the call stops waiting for the receiver, and turns to the hubs
    changed: asyncio.Event = field(default_factory=asyncio.Event)
    is_settled: bool = False  # the letter is handled, on a hub's disk, or dropped with `error`
    error: Exception | None = None

    async def wait(self, timeout: float, may_succeed: Callable[[], bool], *, needs_handler: bool = False) -> None:
        """Wait until the call is settled, `may_succeed` returns False, or the timeout.

        With `needs_handler`, being settled does not end the wait, because a hub's copy is not enough.
        """
        end = clock.monotonic() + timeout
        while (needs_handler or not self.is_settled) and may_succeed() and (left := end - clock.monotonic()) > 0:
            self.changed.clear()
            await is_set_within(self.changed, left)


class Route:
    """Delivers this member's letters for one receiver, and on a hub those of others too. It has no task when empty."""

    def __init__(self, holder: Holder, receiver: str, box: Box) -> None:
        self.box = box
        self._holder = holder
        self._protocol = holder.protocol
        self._members = holder.members
        self._channel = holder.channel
        self._receiver = receiver
        self._own_id = holder.protocol.node.peer_id
        self._order = Order(box.backlog, self._own_id)
        self.last_due = self._order.last_due
        self._sends: WeakValueDictionary[str, _PendingSend] = WeakValueDictionary()  # each lives as long as its call
        self._outgoing = Outgoing(
            holder.protocol,
            holder.channel,
            holder.writes,
            receiver,
            _RECEIVER_TIMEOUT_S,
            self._can_offer_directly,
            self._store_own,
        )
        self._wake = asyncio.Event()  # ends the backoff of the task that offers letters
        self._tasks: dict[str, asyncio.Task[None]] = {}  # by the peer that each talks to
        self._hub_errors: dict[str, Exception] = {}  # the error of each rejecting hub; `send` does not wait for these
        self._is_stalled = False  # the receiver has not responded to the latest offer
        self._progress = 0  # counts the letters that were settled
        self._throttle = LogThrottle(3, 60.0)
        self._has_warned_of_reuse = False
        self._offer_over_quota: asyncio.Task[bool] | None = None  # the latest offer of `_offer_past_skipped`

    def adopt(self, entry: Stored) -> None:
        """Take over a letter that an earlier run has left."""
        self.box.adopt(entry, _EPHEMERAL_TTL_S)

    async def send(self, key: bytes, message_type: str, payload: bytes, *, wait: bool) -> bool:
        """Send a letter of this member, and return whether it is still undelivered. Calls keep their order."""
        # The handler of an earlier letter may be waiting for the handler that sends this one.
        may_deadlock = is_in_handler() and (bool(self._outgoing) or self._order.next() is not None)
        prefers_disk = not wait and (self._holder.has_disk or self._has_accepting_hub())
        call = await self._outgoing.add(
            key, message_type, payload, self._members.proof, store_at_once=may_deadlock, prefers_disk=prefers_disk
        )
        if call:  # the letter was stored
            await (self._await_disk(call) if prefers_disk else self._await_delivery(call, may_deadlock))
            if call.error is not None:
                raise call.error
        return call is not None and self._order.waits(call.held)

    async def store(self, sender: str, letters: Sequence[tuple[Serial, bytes]]) -> list[Held]:
        """Store as many of the first letters as fit, and return them. Raises MailboxFull or MailboxError if none is."""
        member = self._members.get(self._receiver)
        ttl = _PERSISTENT_TTL_S if member is not None and member.is_lasting else _EPHEMERAL_TTL_S
        quota = self._holder.max_backlog, DEFAULT_MAX_BYTES
        try:
            held = await self.box.put(sender, [(each.message_id(sender), data) for each, data in letters], ttl, quota)
        except OSError as error:  # its text names the file, which is for the operator only
            self._warn("cannot be stored", error)
            raise MailboxError(
                f"{self._members.own.name} cannot store the message: see its log for the cause"
            ) from error
        self._update_tasks()
        self._holder.on_stored(self._receiver)
        return held

    async def drain(self) -> None:
        """Wait briefly for the letters that are on their way, such as a second hub's copy or a handler's reply."""
        busy = [task for hub, task in self._tasks.items() if hub != self._receiver and hub not in self._hub_errors]
        if self._is_reachable() and self._order.next() and self._receiver in self._tasks:
            busy.append(self._tasks[self._receiver])
        if busy:
            await asyncio.wait(busy, timeout=_DRAIN_TIMEOUT_S)

    def refresh(self) -> None:
        """Act on a change of the receiver or of the hubs."""
        self._update_tasks()
        self._notify()

    def on_link_lost(self, peer_id: str) -> None:
        """Check again what a hub has stored. It may come back from a backup before anybody declares it dead."""
        if self._order.has_placed_at(peer_id):
            self._forget(peer_id)
            self._update_tasks()

    def drop_removed(self) -> None:
        """Drop the letters from and to removed members."""
        letters = list(self.box.backlog.mails.values())
        removals = {sender: self._removal_error(sender) for sender in {held.sender for held in letters}}
        for held in letters:
            if removal := removals[held.sender]:
                self._remove_letter(held, removal)

    def warn_if_name_reused(self) -> None:
        """Warn once if the letters are sealed for an ephemeral member that has gone, and a new key has its name."""
        if self._has_warned_of_reuse or not self.box.backlog.mails:
            return
        receiver = self._members.get(self._receiver)
        name_owner = self._members.get(self.box.name)
        if name_owner is not None and name_owner is not receiver and (receiver is None or receiver.status != "alive"):
            self._has_warned_of_reuse = True
            text = "Mail for %s is probably lost, because a process with another key has that name now. Messages: %d"
            logger.warning(text, self.box.name, len(self.box.backlog.mails))

    def _removal_error(self, sender: str) -> Exception | None:
        """Return the error for a sender's letters if the sender or the receiver was removed from the mesh."""
        if self._members.is_removed(sender):
            if sender == self._own_id:
                return NotAllowed(REMOVED)
            return UnknownPeer("the sender was removed from the mesh")
        if self._members.is_removed(self._receiver):
            return UnknownPeer("the message's receiver was removed from the mesh")
        return None

    def _hubs(self) -> list[str]:
        """Return the peer ids of the hubs that should get copies of this member's letters."""
        if self._receiver == self._own_id or not self._protocol.running:
            return []
        return [hub for hub in self._holder.hubs.nearest() if hub != self._receiver]

    def _has_accepting_hub(self) -> bool:
        return any(hub not in self._hub_errors for hub in self._hubs())

    def _needs_hub(self) -> bool:
        """Return whether the receiver is alive, but there is neither a link to it nor a hub."""
        member = self._members.get(self._receiver)
        is_unlinked = self._receiver not in (self._own_id, *self._protocol.node.links)
        return member is not None and member.status == "alive" and is_unlinked and not self._hubs()

    def _is_receiver_live(self) -> bool:
        """Return whether the receiver is listed as live, and this member is in a state to send to it."""
        if self._members.is_removed(self._own_id):
            return False
        return self._protocol.running and (member := self._members.get(self._receiver)) is not None and member.is_living

    def _is_reachable(self) -> bool:
        return self._is_receiver_live() and not self._is_stalled

    def _update_tasks(self) -> None:
        """Start the tasks that have work, and end those whose peer has gone."""
        if not self._is_reachable():  # only a hub can take the letters further now
            self._order.release()

        peers = self._hubs()
        if self._is_receiver_live():
            peers.append(self._receiver)
        for peer_id in [each for each in self._tasks if each not in peers]:
            self._forget(peer_id)

        for peer_id in peers if self.box.backlog.mails else ():
            if peer_id in self._tasks and not self._tasks[peer_id].done():
                continue
            if peer_id == self._receiver:
                self._is_stalled = False
                self._tasks[peer_id] = self._protocol.spawn(self._keep_offering())
            elif self._order.lacking_at(peer_id):
                self._tasks[peer_id] = self._protocol.spawn(self._keep_copying(peer_id))
        if not self._is_stalled:  # or each new letter would cut the back-off short
            self._wake.set()

    def _forget(self, peer_id: str) -> None:
        """Cancel a peer's task, and forget what it has stored or rejected."""
        if task := self._tasks.pop(peer_id, None):
            task.cancel()
        self._order.forget(peer_id)  # a hub may come back with another disk
        self._hub_errors.pop(peer_id, None)

    def _release_to_hubs(self) -> None:
        """Start copying all of this member's stored letters to the hubs."""
        self._order.release()
        self._update_tasks()

    def _notify(self) -> None:
        """Make all waiting `send` calls check their conditions again."""
        self._outgoing.notify()
        for call in self._sends.values():
            call.changed.set()

    def _settle(self, held: Held, error: Exception | None = None) -> None:
        """Give the outcome to the `send` call that waits for a letter, if there is one."""
        self._progress += 1
        if call := self._sends.get(held.id):
            call.is_settled = True
            call.error = error
            call.changed.set()

    def _remove_letter(self, held: Held, error: Exception | None = None) -> None:
        """Remove a letter that was delivered, or that is dropped because of `error`."""
        if error is None and held.sender != self._own_id:  # the sender asks later, so that it can delete its copy
            self._holder.store.note_handled(held.sender, Serial.of(held.id))
        self.box.end(held, "delivered" if error is None else "dropped", str(error or ""))
        self._settle(held, error)

    def _warn(self, event: str, error: Exception) -> None:
        if self._throttle.admit() is not None:
            logger.warning("Mail for %s %s: %.300r", self.box.name, event, error)

    # -- own letters

    def _can_offer_directly(self) -> bool:
        """Return whether a new letter may be offered without being stored. It must not overtake a stored one."""
        return not self.box.backlog.mails and self._is_reachable()

    async def _store_own(
        self, letters: list[tuple[Serial, bytes]], overdue_at: list[float]
    ) -> Sequence[_PendingSend | None]:
        """Store letters for `Outgoing`. Return their calls, or ``[None]`` if the first was handled."""
        if (held := await self._store_or_offer(letters)) is None:
            return [None]
        calls = list(map(_PendingSend, held, overdue_at, strict=False))
        self._sends.update((call.held.id, call) for call in calls)
        if self._removal_error(self._own_id):  # the removal happened during the write
            self.drop_removed()
        return calls

    async def _store_or_offer(self, letters: list[tuple[Serial, bytes]]) -> list[Held] | None:
        """Store the first own letters. Return None if there is no room, and the first is handled instead."""
        while True:
            with suppress(MailboxFull):
                return await self.store(self._own_id, letters)
            count = len(self.box.backlog.mails)
            if await self._offer_past_skipped(*letters[0]):
                return None
            if len(self.box.backlog.mails) >= count:  # no space was freed meanwhile, so this is the last try
                await self._ask_hubs_again()
                return await self.store(self._own_id, letters)

    async def _offer_past_skipped(self, serial: Serial, sealed: bytes) -> bool:
        """Offer a letter that exceeds the quota without storing it, and return whether it was handled.

        Otherwise a box full of skipped letters would block the types that do have a handler. To keep the order, the
        offer waits until none of this member's stored letters is due. It is given up as soon as space is freed.
        """

        def is_full_but_reachable() -> bool:
            return self._is_reachable() and 0 < count <= len(backlog.mails)

        def collect(_: int, new: list[Any]) -> None:
            verdicts.extend(new)

        async def offer(skipped_in: bytes | None) -> bool:
            """Return whether new handlers have made the stored letters due again."""
            with suppress(*FAILURES):
                items = [[bytes(serial), sealed]]
                ending = await self._channel.offer(self._receiver, skipped_in, own_id, items, collect)
                self._on_ending(ending, skipped_in)
                return not verdicts
            return False

        # The handler of the previous such letter is still running, and this one would only queue behind it.
        if self._offer_over_quota and not self._offer_over_quota.done():
            return False
        backlog = self.box.backlog
        own_id = self._own_id
        verdicts = list[Any]()
        count = len(backlog.mails)
        while True:
            await poll_until(lambda: not (is_full_but_reachable() and backlog.waiting_from(own_id)))
            if not is_full_but_reachable():
                return False
            task = self._offer_over_quota = self._protocol.spawn(offer(self._order.skipped_in))
            await asyncio.wait([task], timeout=_RECEIVER_TIMEOUT_S + _HUB_TIMEOUT_S)
            was_rewound = task.done() and not task.cancelled() and task.result()
            if not was_rewound:
                return verdicts == [True]
            self._update_tasks()

    async def _ask_hubs_again(self) -> None:
        """Free quota by asking the hubs which letters they have delivered. A reachable receiver reports that itself."""
        if self._is_reachable():
            return
        for hub in (hubs := self._hubs()):
            self._forget(hub)
        self._release_to_hubs()
        if checks := [self._tasks[hub] for hub in hubs if hub in self._tasks]:
            await asyncio.wait(checks, timeout=_HUB_TIMEOUT_S)

    async def _await_delivery(self, call: _PendingSend, may_deadlock: bool) -> None:
        """Wait for the receiver to handle a stored letter, and failing that for a hub to store it."""
        if may_deadlock and self._holder.has_disk and self._is_reachable():
            return
        await self._await_handler(call)
        if not call.is_settled:
            if not self._order.is_released(call.held):
                self._release_to_hubs()
            await call.wait(_HUB_TIMEOUT_S, self._has_accepting_hub)
        if not self._holder.has_disk:
            await self._wait_or_withdraw(call, call.held)

    async def _await_disk(self, call: _PendingSend) -> None:
        """Wait until a stored letter is on this member's disk or a hub's, and failing that for the receiver."""
        if not self._order.is_released(call.held):  # even a sender with a disk may exit before the handler's turn
            self._release_to_hubs()
        if self._holder.has_disk:
            return
        await call.wait(_HUB_TIMEOUT_S, self._has_accepting_hub)
        if not call.is_settled:
            await self._await_handler(call)
            await self._wait_or_withdraw(call, call.held)

    async def _await_handler(self, call: _PendingSend) -> None:
        def may_be_handled() -> bool:
            return self._order.waits(call.held) and self._is_reachable() and not call.held.is_stuck

        # A hub may get the letter early, along with a later one. That must not end the wait for the handler.
        await call.wait(call.overdue_at - clock.monotonic(), may_be_handled, needs_handler=True)

    async def _wait_or_withdraw(self, call: _PendingSend, held: Held) -> None:
        """Wait while the letters ahead make progress, and then drop the letter and raise if nobody has accepted it.

        An ephemeral sender has no disk, so it must not report success for a letter that is only in its memory.
        """
        assert not self._holder.has_disk
        progress = None
        while progress != self._progress:
            progress = self._progress
            await call.wait(_HUB_TIMEOUT_S, lambda: self._is_receiver_live() or self._has_accepting_hub())
            if held.is_stuck:
                break
        if not call.is_settled:
            self.box.end(held, "dropped")
            for refusal in self._hub_errors.values():
                if isinstance(refusal, MailboxFull):
                    raise MailboxFull(str(refusal))
            raise ConnectionError(
                f"neither {self.box.name} nor a hub has accepted the message, and an ephemeral member cannot store it"
                + ("; if two handlers wait for each other, send from a separate task" if is_in_handler() else "")
            )

    # -- to the receiver

    async def _keep_offering(self) -> None:
        """Offer letters to the receiver until the box is empty, with exponential backoff."""
        async for attempt in Attempts(_FIRST_RETRY_S, _MAX_RETRY_S, wake=self._wake):
            try:
                if self.box.backlog.mails and self._order.next() is None:  # all are skipped
                    await self._ask_for_handlers()
                await self._offer_due(attempt.succeeded)
            except FAILURES as error:
                self._stall()
                # A member that starts or stops has no handler for the request, and logs any other failure itself.
                has_responded = isinstance(error, RequestFailed)
                if not attempt.failures and not has_responded and self._needs_hub():
                    self._warn("waits, because that member is alive but cannot be reached without a hub", error)
                elif attempt.failures == _QUIET_FAILURES and not has_responded:
                    self._warn("waits", error)
            if not self.box.backlog.mails:
                return

    async def _ask_for_handlers(self) -> None:
        """Ask whether the receiver's epoch has changed, and if so make the skipped letters due again."""
        timer = self._protocol.call_later(_RECEIVER_TIMEOUT_S, self._stall)
        try:
            response = await self._channel.ask_for_handlers(self._receiver, self._order.skipped_in)
        finally:
            timer.cancel()
        self._is_stalled = False
        if status_of(response) != "skip":
            self._on_ending(response or [], self._order.skipped_in)

    async def _offer_due(self, on_success: Callable[[], object]) -> None:
        """Offer all due letters, the oldest first, with at most one batch of each lane in flight.

        A slow lane delays the next one only by `_HEAD_START_S`. An error that the receiver reports pauses just that
        lane, and is raised when the others are done. Any other error is raised at once.
        """
        lanes: dict[str, asyncio.Task[Exception | None]] = {}
        failures: dict[str, Exception] = {}  # the paused lanes, for example after a handler was cancelled
        asked_at = clock.monotonic()
        failed_at = 0.0
        try:
            while (held := self._order.next(ChainMap[str, Any](lanes, failures))) or lanes:
                if held and len(lanes) < _MAX_LANES:
                    lanes[held.lane] = self._protocol.spawn(self._offer_batch(held.sender, held.lane))
                elif self._order.skipped_in is not None and clock.monotonic() > asked_at + _MAX_RETRY_S:
                    await self._ask_for_handlers()
                    asked_at = clock.monotonic()

                await asyncio.wait(lanes.values(), timeout=_HEAD_START_S, return_when=asyncio.FIRST_COMPLETED)
                for lane in [lane for lane, task in lanes.items() if task.done()]:
                    if (error := lanes.pop(lane).result()) is None:
                        on_success()
                    elif isinstance(error, RequestFailed):
                        failures[lane] = error
                        failed_at = clock.monotonic()
                    else:
                        raise error
                if failures and lanes and clock.monotonic() > failed_at + _MAX_RETRY_S:
                    failures.clear()  # the other lanes may be busy with retries for hours
            if failures:
                raise failures.popitem()[1]
        finally:
            for task in lanes.values():
                task.cancel()

    async def _offer_batch(self, sender: str, lane: str) -> Exception | None:
        """Offer a lane's next batch, and apply the verdicts. A failure is returned, not raised."""
        if self._members.is_removed(sender):
            self.drop_removed()
            return None
        timer: Timer | None = None

        def on_verdicts(start: int, verdicts: list[Any]) -> None:
            self._is_stalled = False
            restart_timer()
            for (held, _), verdict in zip(letters[start:], verdicts, strict=False):
                self._on_verdict(held, verdict)

        def restart_timer() -> None:
            nonlocal timer
            if timer is not None:
                timer.cancel()
            # Another sender's slow handler is no reason for own calls to stop waiting.
            timer = self._protocol.call_later(_RECEIVER_TIMEOUT_S, self._stall) if sender == self._own_id else None

        # The letters and the epoch must be read with no await between them, or a skipped letter could be overtaken.
        due = self._channel.batch_for(self._receiver, self._order.due_from(sender, lane))
        skipped_in = self._order.skipped_in
        try:
            if letters := await self.box.read(due):
                restart_timer()
                items = [[bytes(Serial.of(held.id)), sealed] for held, sealed in letters]
                ending = await self._channel.offer(self._receiver, skipped_in, sender, items, on_verdicts)
                self._on_ending(ending, skipped_in or self._order.skipped_in)
        except FAILURES as error:
            return error
        finally:
            if timer is not None:
                timer.cancel()
        await self._holder.store.flush()
        return None

    def _on_verdict(self, held: Held, verdict: Any) -> None:
        """Remove a handled or refused letter. A skipped one stays, and may wait long, so the hubs get copies."""
        if verdict is True:
            self._remove_letter(held)
        elif verdict[0] == "refused":
            self._remove_letter(held, MailboxError(f"{self.box.name} has refused the message: {verdict[1][:300]!r}"))
        else:
            self._order.skip(held, verdict[1])
            if not self._order.is_released(held):
                self._release_to_hubs()
            if call := self._sends.get(held.id):
                call.changed.set()

    def _on_ending(self, response: Any, skipped_in: bytes | None) -> None:
        """Act on the response that has ended a batch early, if any: rewind, or raise its error."""
        if status_of(response) == "rewind" and skipped_in is not None:
            self._is_stalled = False
            self._order.rewind()
        elif response is not None:
            raise error_from(response)

    def _stall(self) -> None:
        """Treat the receiver as unresponsive, so that `send` calls turn to the hubs."""
        self._is_stalled = True
        self.refresh()

    # -- to a hub

    async def _keep_copying(self, hub: str) -> None:
        """Copy the released letters to a hub until it has all of them, with exponential backoff."""
        async for attempt in Attempts(_FIRST_RETRY_S, _MAX_RETRY_S):
            try:
                while letters := self._order.lacking_at(hub)[:MAX_CHECKED]:
                    await self._copy_to_hub(hub, letters)
                    await self._holder.store.flush()
                self._hub_errors.pop(hub, None)
                return
            except FAILURES as error:
                is_rejecting = isinstance(error, MailboxFull) or attempt.failures >= _QUIET_FAILURES
                if is_rejecting and hub not in self._hub_errors:
                    self._warn(f"was not accepted by the hub {hub}", error)
                    self._hub_errors[hub] = error
                    self._notify()

    async def _copy_to_hub(self, hub: str, letters: list[Held]) -> None:
        """Ask a hub which of these letters it is missing, and upload those in order."""
        serials = [bytes(Serial.of(held.id)) for held in letters]
        if len(letters) > 1:
            states = await self._channel.request(hub, "check", self._receiver, serials)
        else:
            states = [["missing"]]  # the response to "put" tells the same, which saves a round trip
        if type(states) is not list or len(states) != len(letters) or type(states[0]) is not list:
            raise error_from(states)

        for status, pairs in itertools.groupby(zip(letters, states, strict=True), lambda pair: status_of(pair[1])):
            if status == "missing":
                await self._upload(hub, [held for held, _ in pairs])
            else:
                for held, state in pairs:
                    self._on_hub_response(hub, held, state)

    async def _upload(self, hub: str, letters: list[Held]) -> None:
        """Upload letters to a hub in batches, omitting those that have left the box meanwhile."""
        while letters := list(itertools.dropwhile(lambda held: not self._order.waits(held), letters)):
            batch = self._channel.batch_for(hub, letters)
            if read := await self.box.read(batch):
                items = [[bytes(Serial.of(held.id)), sealed] for held, sealed in read]
                states = await self._channel.put(hub, self._receiver, items)
                for (held, _), state in zip(read, states, strict=False):
                    self._on_hub_response(hub, held, state)
                # The hub may respond to only the first part of a batch.
                last_answered, _ = read[len(states) - 1]
                letters = letters[letters.index(last_answered) + 1 :]

    def _on_hub_response(self, hub: str, held: Held, state: Any) -> None:
        """Record that a hub has stored or already delivered a letter. Any other response raises its error."""
        if status_of(state) == "handled":
            self._remove_letter(held)
        elif status_of(state) != "stored":
            raise error_from(state)
        self._order.placed(hub, held)
        self._hub_errors.pop(hub, None)
        self._settle(held)
