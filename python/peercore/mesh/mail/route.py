"""The letters that a member holds for one receiver, and the tasks that take them there and to hubs.

A call of `send` goes down these states, and returns as soon as it is settled.

========== ======================================== ===============================================================
State      The call waits for                       It goes on
========== ======================================== ===============================================================
queued     the earlier calls to move on             with the next batch, which is offered or stored
unstored   the handler, if no letter is stored      after 3 s without a verdict, after any other response than that
                                                    it is handled, or if the receiver is lost
over quota the handler, once no stored one is due   if room has come; otherwise it raises, at the latest after 8 s
stored     the handler                              when the same 3 s are over, or the letter is skipped
released   a hub to store the letter                after 5 s, or if no hub is willing; with a folder it returns
diskless   the letters ahead to move on             after 5 s without progress: it withdraws the letter, and raises
========== ======================================== ===============================================================

There is at most one task for each peer. `_advance` starts and ends them.

========== ======================================== ===============================================================
Peer is    Its task                                 Next
========== ======================================== ===============================================================
absent     does not exist                           reachable or willing, when the member list says so
reachable  offers the receiver batches of letters   stalled, after a failure or 3 s without a response
stalled    keeps offering, but no call waits for it reachable, with any response
willing    gives the hub the letters that it lacks  refusing, if the hub is full or keeps failing
refusing   keeps trying, but no call waits for it   willing, when the hub takes a letter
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
from peercore.mesh.mail.channel import FAILURES, Channel, refusal_in, word_of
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

MAX_CHECKED = 1000  # serials in one request
_RECEIVER_TIMEOUT_S = 3.0  # without a verdict; then letters go to the hubs
_HUB_TIMEOUT_S = 5.0  # then it is only on the sender's disk
_MAX_LANES = 1000  # the senders whose letters are offered at once; a letter that is being retried occupies its lane
_HEAD_START_S = 0.2  # how long one lane is waited for before the next one starts
_DRAIN_TIMEOUT_S = 1.0
_FIRST_RETRY_S = 0.1
_MAX_RETRY_S = 3.0
_LASTING_TTL_S, _PASSING_TTL_S = 100 * 365 * 86_400.0, 3600.0  # for receivers with and without a folder
_QUIET_FAILURES = 4  # a restart of the peer, or news that is still on its way, causes a few


@dataclass(frozen=True)
class Holder:
    """What the routes of one member share."""

    protocol: Protocol
    members: MemberList
    hubs: Hubs
    channel: Channel
    store: Store
    has_disk: bool
    writes: TaskGroup  # they go on if their caller is cancelled, and a stop waits for them
    on_stored: Callable[[str], object]
    max_backlog: int


@dataclass
class _Send:
    """A call of `send` whose letter is stored."""

    held: Held
    overdue_at: float  # when it stops waiting for the receiver alone
    changed: asyncio.Event = field(default_factory=asyncio.Event)
    is_settled: bool = False  # the letter is handled, on a hub's disk, or dropped with `error`
    error: Exception | None = None

    async def wait(self, timeout: float, has_hope: Callable[[], bool], *, needs_handler: bool = False) -> None:
        end = clock.monotonic() + timeout
        while (needs_handler or not self.is_settled) and has_hope() and (left := end - clock.monotonic()) > 0:
            self.changed.clear()
            await is_set_within(self.changed, left)


class Route:
    """This member's own letters for a receiver, and on a hub those of others too. Without letters it has no task."""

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
        self._sends: WeakValueDictionary[str, _Send] = WeakValueDictionary()  # each lives as long as its call
        self._outgoing = Outgoing(
            holder.protocol, holder.channel, holder.writes, receiver, _RECEIVER_TIMEOUT_S, self._is_clear, self._keep
        )
        self._wake = asyncio.Event()
        self._tasks: dict[str, asyncio.Task[None]] = {}  # by the peer that each talks to
        self._refusals: dict[str, Exception] = {}  # of the hubs for which no send waits
        self._is_stalled = False  # the receiver has not responded to the latest offer
        self._progress = 0  # grows whenever a letter gets further
        self._throttle = LogThrottle(3, 60.0)
        self._has_warned_of_heir = False
        self._offer_over_quota: asyncio.Task[bool] | None = None  # the latest

    def adopt(self, entry: Stored) -> None:
        """Take over a letter that an earlier run has left."""
        self.box.adopt(entry, _PASSING_TTL_S)

    async def send(self, key: bytes, message_type: str, payload: bytes) -> bool:
        """Take an own letter as far as it can get, and return whether it still waits. Calls keep their order."""
        # The handler of an earlier letter may be waiting for the handler that sends this one.
        may_deadlock = is_in_handler() and (bool(self._outgoing) or self._order.next() is not None)
        if call := await self._outgoing.add(key, message_type, payload, self._members.proof, hurries=may_deadlock):
            await self._follow(call, may_deadlock)
        return call is not None and self._order.waits(call.held)

    async def store(self, sender: str, letters: Sequence[tuple[Serial, bytes]]) -> list[Held]:
        """Put the first letters behind the others, as many as fit. Raises MailboxFull and MailboxError for none."""
        member = self._members.get(self._receiver)
        ttl = _LASTING_TTL_S if member is not None and member.is_lasting else _PASSING_TTL_S
        quota = self._holder.max_backlog, DEFAULT_MAX_BYTES
        try:
            held = await self.box.put(sender, [(each.message_id(sender), data) for each, data in letters], ttl, quota)
        except OSError as error:  # its text names the file, which is for the operator only
            self._warn("cannot be stored", error)
            raise MailboxError(f"{self._members.own.name} cannot store the message, and its log says why") from error
        self._advance()
        self._holder.on_stored(self._receiver)
        return held

    async def drain(self) -> None:
        """Wait briefly for the letters that are on their way, such as a second hub's copy or a handler's reply."""
        busy = [task for hub, task in self._tasks.items() if hub != self._receiver and hub not in self._refusals]
        if self._is_reachable() and self._order.next() and self._receiver in self._tasks:
            busy.append(self._tasks[self._receiver])
        if busy:
            await asyncio.wait(busy, timeout=_DRAIN_TIMEOUT_S)

    def refresh(self) -> None:
        """Act on a change of the receiver or of the hubs."""
        self._advance()
        self._notify()

    def on_link_lost(self, peer_id: str) -> None:
        """Ask a hub again what it has. It may be back with a restored folder before anybody takes it for dead."""
        if self._order.has_placed_at(peer_id):
            self._forget(peer_id)
            self._advance()

    def drop_removed(self) -> None:
        """Drop the letters from and to removed members."""
        letters = list(self.box.backlog.mails.values())
        removals = {sender: self._removal_of(sender) for sender in {held.sender for held in letters}}
        for held in letters:
            if removal := removals[held.sender]:
                self._end(held, removal)

    def warn_of_heir(self) -> None:
        """Warn once if the letters are sealed for a run that has gone, and another key has its name."""
        if self._has_warned_of_heir or not self.box.backlog.mails:
            return
        run = self._members.get(self._receiver)
        heir = self._members.get(self.box.name)
        if heir is not None and heir is not run and (run is None or run.status != "alive"):
            self._has_warned_of_heir = True
            text = "Mail for %s is probably lost, because a run with another key has that name now. Messages: %d"
            logger.warning(text, self.box.name, len(self.box.backlog.mails))

    def _removal_of(self, sender: str) -> Exception | None:
        """Return why a sender's letters can never arrive."""
        if self._members.is_removed(sender):
            return (
                NotAllowed(REMOVED) if sender == self._own_id else UnknownPeer("the sender was removed from the mesh")
            )
        if self._members.is_removed(self._receiver):
            return UnknownPeer("the message's receiver was removed from the mesh")
        return None

    def _hubs(self) -> list[str]:
        if self._receiver == self._own_id or not self._protocol.running:
            return []
        return [hub for hub in self._holder.hubs.nearest() if hub != self._receiver]

    def _has_willing_hub(self) -> bool:
        return any(hub not in self._refusals for hub in self._hubs())

    def _needs_hub(self) -> bool:
        member = self._members.get(self._receiver)
        is_unlinked = self._receiver not in (self._own_id, *self._protocol.node.links)
        return member is not None and member.status == "alive" and is_unlinked and not self._hubs()

    def _is_living(self) -> bool:
        if self._members.is_removed(self._own_id):
            return False
        return self._protocol.running and (member := self._members.get(self._receiver)) is not None and member.is_living

    def _is_reachable(self) -> bool:
        return self._is_living() and not self._is_stalled

    def _advance(self) -> None:
        """Start the tasks that have work, and end those whose peer has gone."""
        if not self._is_reachable():  # only a hub can take the letters further now
            self._order.release()
        peers = self._hubs() + [self._receiver] * self._is_living()
        for peer_id in [each for each in self._tasks if each not in peers]:
            self._forget(peer_id)
        for peer_id in peers if self.box.backlog.mails else ():
            if peer_id in self._tasks and not self._tasks[peer_id].done():
                continue
            if peer_id == self._receiver:
                self._is_stalled = False
                self._tasks[peer_id] = self._protocol.spawn(self._keep_offering())
            elif self._order.lacking_at(peer_id):
                self._tasks[peer_id] = self._protocol.spawn(self._keep_placing(peer_id))
        if not self._is_stalled:  # or each new letter would cut the back-off short
            self._wake.set()

    def _forget(self, peer_id: str) -> None:
        if task := self._tasks.pop(peer_id, None):
            task.cancel()
        self._order.forget(peer_id)  # a hub may come back with another disk
        self._refusals.pop(peer_id, None)

    def _release(self) -> None:
        self._order.release()
        self._advance()

    def _notify(self) -> None:
        self._outgoing.notify()
        for call in self._sends.values():
            call.changed.set()

    def _settle(self, held: Held, error: Exception | None = None) -> None:
        self._progress += 1
        if call := self._sends.get(held.id):
            call.is_settled = True
            call.error = error
            call.changed.set()

    def _end(self, held: Held, error: Exception | None = None) -> None:
        if error is None and held.sender != self._own_id:  # the sender asks later, so that it can delete its copy
            self._holder.store.note_handled(held.sender, Serial.of(held.id))
        self.box.end(held, "delivered" if error is None else "dropped", str(error or ""))
        self._settle(held, error)

    def _warn(self, event: str, error: Exception) -> None:
        if self._throttle.admit() is not None:
            logger.warning("Mail for %s %s: %.300r", self.box.name, event, error)

    # -- own letters

    def _is_clear(self) -> bool:
        return not self.box.backlog.mails and self._is_reachable()

    async def _keep(self, letters: list[tuple[Serial, bytes]], overdue_at: list[float]) -> Sequence[_Send | None]:
        if (held := await self._store_or_offer(letters)) is None:
            return [None]
        calls = list(map(_Send, held, overdue_at))
        self._sends.update((call.held.id, call) for call in calls)
        if self._removal_of(self._own_id):  # it has come while they were stored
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
            if len(self.box.backlog.mails) >= count:  # or some room has come, though perhaps too little
                await self._ask_hubs_again()
                return await self.store(self._own_id, letters)

    async def _offer_past_skipped(self, serial: Serial, sealed: bytes) -> bool:
        """Offer a letter for which there is no room, once no stored one is due. Return whether it is handled."""

        def is_only_way() -> bool:
            return self._is_reachable() and 0 < count <= len(backlog.mails)

        async def offer(skipped_in: bytes | None) -> bool:
            """Return whether new handlers have made the stored letters due again."""
            with suppress(*FAILURES):
                items, take = [[bytes(serial), sealed]], lambda _, new: verdicts.extend(new)
                self._on_ending(await self._channel.offer(self._receiver, skipped_in, own_id, items, take), skipped_in)
                return not verdicts
            return False

        if self._offer_over_quota and not self._offer_over_quota.done():  # its handler is late, and holds this one up
            return False
        backlog = self.box.backlog
        own_id = self._own_id
        verdicts = list[Any]()
        count = len(backlog.mails)
        while True:
            await poll_until(lambda: not (is_only_way() and backlog.waiting_from(own_id)))
            if not is_only_way():
                return False
            task = self._offer_over_quota = self._protocol.spawn(offer(self._order.skipped_in))
            await asyncio.wait([task], timeout=_RECEIVER_TIMEOUT_S + _HUB_TIMEOUT_S)
            if not task.done() or task.cancelled() or not task.result():
                return verdicts == [True]
            self._advance()

    async def _ask_hubs_again(self) -> None:
        """Free the quota of the copies that the hubs have delivered since. A receiver in reach tells that itself."""
        if self._is_reachable():
            return
        for hub in (hubs := self._hubs()):
            self._forget(hub)
        self._release()
        if checks := [self._tasks[hub] for hub in hubs if hub in self._tasks]:
            await asyncio.wait(checks, timeout=_HUB_TIMEOUT_S)

    async def _follow(self, call: _Send, may_deadlock: bool) -> None:
        """Wait until a stored letter has got as far as it can."""

        def may_be_handled() -> bool:
            return self._order.waits(held) and self._is_reachable() and not held.is_stuck

        held = call.held
        if not (may_deadlock and self._holder.has_disk and self._is_reachable()):
            # A hub may get the letter sooner, along with one that is skipped.
            await call.wait(call.overdue_at - clock.monotonic(), may_be_handled, needs_handler=True)
            if not call.is_settled:
                if not self._order.is_released(held):
                    self._release()
                await call.wait(_HUB_TIMEOUT_S, self._has_willing_hub)
            if not self._holder.has_disk:
                await self._wait_or_withdraw(call, held)
        if call.error is not None:
            raise call.error

    async def _wait_or_withdraw(self, call: _Send, held: Held) -> None:
        """Wait for as long as the letters ahead move on, since this one has no disk to stay on."""
        assert not self._holder.has_disk
        progress = None
        while progress != self._progress:
            progress = self._progress
            await call.wait(_HUB_TIMEOUT_S, lambda: self._is_living() or self._has_willing_hub())
            if held.is_stuck:
                break
        if not call.is_settled:
            self.box.end(held, "dropped")
            for refusal in self._refusals.values():
                if isinstance(refusal, MailboxFull):
                    raise MailboxFull(str(refusal))
            raise ConnectionError(
                f"neither {self.box.name} nor a hub has taken the message, and a Mesh without a folder cannot keep it"
                + ("; if two handlers wait for each other, send from a task of its own" if is_in_handler() else "")
            )

    # -- to the receiver

    async def _keep_offering(self) -> None:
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
        timer = self._protocol.call_later(_RECEIVER_TIMEOUT_S, self._stall)
        try:
            response = await self._channel.ask_for_handlers(self._receiver, self._order.skipped_in)
        finally:
            timer.cancel()
        self._is_stalled = False
        if word_of(response) != "skip":
            self._on_ending(response or [], self._order.skipped_in)

    async def _offer_due(self, on_success: Callable[[], object]) -> None:
        """Offer each lane's letters, the oldest first. A lane that takes long is not waited for."""
        lanes: dict[str, asyncio.Task[Exception | None]] = {}
        failures: dict[str, Exception] = {}  # of single lanes, as when a handler is cancelled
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
        """Return the failure, if any."""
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

        # The letters and the epoch must be of the same moment, or one that was passed over could be overtaken.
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
        if verdict is True:
            self._end(held)
        elif verdict[0] == "refused":
            self._end(held, MailboxError(f"{self.box.name} has refused the message: {verdict[1][:300]!r}"))
        else:
            self._order.skip(held, verdict[1])
            if not self._order.is_released(held):
                self._release()
            if call := self._sends.get(held.id):
                call.changed.set()

    def _on_ending(self, response: Any, skipped_in: bytes | None) -> None:
        if word_of(response) == "rewind" and skipped_in is not None:
            self._is_stalled = False
            self._order.rewind()
        elif response is not None:
            raise refusal_in(response)

    def _stall(self) -> None:
        self._is_stalled = True
        self.refresh()

    # -- to a hub

    async def _keep_placing(self, hub: str) -> None:
        async for attempt in Attempts(_FIRST_RETRY_S, _MAX_RETRY_S):
            try:
                while letters := self._order.lacking_at(hub)[:MAX_CHECKED]:
                    await self._place(hub, letters)
                    await self._holder.store.flush()
                self._refusals.pop(hub, None)
                return
            except FAILURES as error:
                if hub not in self._refusals and (
                    isinstance(error, MailboxFull) or attempt.failures >= _QUIET_FAILURES
                ):
                    self._warn(f"is not taken by the hub {hub}", error)
                    self._refusals[hub] = error
                    self._notify()

    async def _place(self, hub: str, letters: list[Held]) -> None:
        serials = [bytes(Serial.of(held.id)) for held in letters]
        # For a single letter, the response to `put` tells the same, and saves a round trip.
        states = (
            await self._channel.request(hub, "check", self._receiver, serials) if len(letters) > 1 else [["missing"]]
        )
        if type(states) is not list or len(states) != len(letters) or type(states[0]) is not list:
            raise refusal_in(states)
        for word, pairs in itertools.groupby(zip(letters, states, strict=True), lambda pair: word_of(pair[1])):
            if word == "missing":
                await self._put(hub, [held for held, _ in pairs])
            else:
                for held, state in pairs:
                    self._on_placed(hub, held, state)

    async def _put(self, hub: str, letters: list[Held]) -> None:
        while letters := list(itertools.dropwhile(lambda held: not self._order.waits(held), letters)):
            batch = self._channel.batch_for(hub, letters)
            if read := await self.box.read(batch):
                items = [[bytes(Serial.of(held.id)), sealed] for held, sealed in read]
                states = await self._channel.put(hub, self._receiver, items)
                for (held, _), state in zip(read, states, strict=False):
                    self._on_placed(hub, held, state)
                letters = letters[letters.index(read[len(states) - 1][0]) + 1 :]

    def _on_placed(self, hub: str, held: Held, state: Any) -> None:
        if word_of(state) == "handled":
            self._end(held)
        elif word_of(state) != "stored":
            raise refusal_in(state)
        self._order.placed(hub, held)
        self._refusals.pop(hub, None)
        self._settle(held)
