"""The letters that a member holds for one receiver, and the tasks that take them there and to hubs.

A call of `send` goes down these states, and returns as soon as it is settled.

========== ======================================== ===============================================================
State      The call waits for                       It goes on
========== ======================================== ===============================================================
queued     the earlier calls to store their letters when it has its turn
unstored   the handler, if no letter is ahead       after 3 s, after any other response, or if the receiver is lost
stored     the handler                              when the same 3 s are over, or the letter is skipped
released   a hub to store the letter                after 5 s, or if no hub is willing; with a folder it returns
diskless   the letters ahead to move on             after 5 s without progress: it withdraws the letter, and raises
========== ======================================== ===============================================================

There is at most one task for each peer. `_advance` starts and ends them.

========== ======================================== ===============================================================
Peer is    Its task                                 Next
========== ======================================== ===============================================================
absent     does not exist                           reachable or willing, when the member list says so
reachable  offers the receiver one letter at a time stalled, after a failure or 3 s without a response
stalled    keeps offering, but no call waits for it reachable, with any response
willing    gives the hub the letters that it lacks  refusing, if the hub is full or keeps failing
refusing   keeps trying, but no call waits for it   willing, when the hub takes a letter
========== ======================================== ===============================================================
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from peercore.base import clock, randomness
from peercore.base.attempts import Attempts
from peercore.base.log_throttle import LogThrottle
from peercore.base.logs import get_logger
from peercore.base.waiting import is_set_within
from peercore.mailbox.backlog import Mail as Held
from peercore.mailbox.errors import REFUSALS, MailboxError, MailboxFull, NotAllowed
from peercore.mailbox.server import DEFAULT_MAX_BYTES, DEFAULT_MAX_MESSAGES
from peercore.mesh.mail.inbox import Inbox, is_in_handler
from peercore.mesh.mail.letter import REQUEST_TYPE, SESSION_BYTES, Serial
from peercore.mesh.mail.order import EPOCH_BYTES, Order
from peercore.mesh.member_list import REMOVED
from peercore.node.errors import NodeError, RequestFailed, UnknownPeer

if TYPE_CHECKING:
    from peercore.mesh.hubs import Hubs
    from peercore.mesh.mail.box import Box
    from peercore.mesh.mail.store import Store
    from peercore.mesh.member_list import MemberList
    from peercore.node.protocol import Protocol

logger = get_logger("peercore.mesh")

MAX_CHECKED = 1000  # serials in one request
_RECEIVER_TIMEOUT_S = 3.0  # then the letter goes to the hubs
_HUB_TIMEOUT_S = 5.0  # then it is only on the sender's disk
_MAX_UNSTORED_BYTES = 256 << 10  # on a slow link a larger letter would become overdue, and travel twice
_DRAIN_TIMEOUT_S = 1.0
_FIRST_RETRY_S, _MAX_RETRY_S = 0.1, 3.0
_LASTING_TTL_S, _PASSING_TTL_S = 100 * 365 * 86_400.0, 3600.0  # for receivers with and without a folder
_QUIET_FAILURES = 4  # a restart of the peer, or news that is still on its way, causes a few
_FAILURES = (NodeError, OSError, asyncio.TimeoutError)


@dataclass(frozen=True)
class Holder:
    """What the routes of one member share."""

    protocol: Protocol
    members: MemberList
    hubs: Hubs
    inbox: Inbox
    store: Store
    has_disk: bool
    finish: Callable[[Coroutine[Any, Any, Held | None]], Awaitable[Held | None]]  # also if the caller is cancelled
    on_stored: Callable[[str], object]


@dataclass
class _Send:
    """A call of `send` that waits."""

    changed: asyncio.Event = field(default_factory=asyncio.Event)
    is_settled: bool = False  # the letter is handled, on a hub's disk, or dropped with `error`
    error: Exception | None = None
    overdue_at: float = 0.0  # when it stops waiting for the receiver alone

    async def wait(self, timeout: float, has_hope: Callable[[], bool]) -> None:
        end = clock.monotonic() + timeout
        while not self.is_settled and has_hope() and (left := end - clock.monotonic()) > 0:
            self.changed.clear()
            await is_set_within(self.changed, left)


class Route:
    """This member's own letters for a receiver, and on a hub those of others too. Without letters it has no task."""

    def __init__(self, holder: Holder, receiver: str, box: Box) -> None:
        self.box = box
        self.serials = map(Serial, itertools.repeat(randomness.token(SESSION_BYTES)), itertools.count())
        self._holder, self._protocol, self._members = holder, holder.protocol, holder.members
        self._receiver, self._own_id = receiver, holder.protocol.node.peer_id
        self._order = Order(box.backlog, self._own_id)
        self.last_due = self._order.last_due
        self._sends: dict[str, _Send] = {}
        self._turn, self._wake = asyncio.Lock(), asyncio.Event()
        self._tasks: dict[str, asyncio.Task[None]] = {}  # by the peer that each talks to
        self._refusals: dict[str, Exception] = {}  # of the hubs for which no send waits
        self._is_stalled = False  # the receiver has not responded to the latest offer
        self._hurried_through = -1  # up to this number, letters are stored without a first offer
        self._last_turn = -1  # the number of the latest own letter that has had its turn
        self._progress = 0  # grows whenever a letter gets further
        self._throttle = LogThrottle(3, 60.0)

    async def send(self, serial: Serial, sealed: bytes) -> None:
        """Send an own letter, and wait until it has got as far as it can. Calls keep their order."""
        message_id = serial.message_id(self._own_id)
        assert message_id not in self._sends, "each call has a serial of its own"
        # The handler of an earlier letter may be waiting for the handler that sends this one.
        may_deadlock = is_in_handler() and (self._turn.locked() or self._order.next() is not None)
        call = self._sends[message_id] = _Send()
        if may_deadlock:
            self._hurried_through = serial.number
            self._notify()
        try:
            held = await self._holder.finish(self._take_turn(call, serial, sealed))
            if held is not None and (removal := self._removal_of(self._own_id)):  # it came during the turn
                self._end(held, removal)
                raise removal
            if held is None or (may_deadlock and self._holder.has_disk and self._is_reachable()):
                return
            await call.wait(call.overdue_at - clock.monotonic(), lambda: self._is_reachable() and not held.is_stuck)
            if not call.is_settled:
                self._release()
                await call.wait(_HUB_TIMEOUT_S, self._has_willing_hub)
            if not self._holder.has_disk:
                await self._wait_or_withdraw(call, held)
            if call.error is not None:
                raise call.error
        finally:
            del self._sends[message_id]

    async def store(self, sender: str, serial: Serial, sealed: bytes) -> Held:
        """Put a letter behind the others. Raises MailboxFull and MailboxError."""
        member = self._members.get(self._receiver)
        ttl = _LASTING_TTL_S if member is not None and member.is_lasting else _PASSING_TTL_S
        quota = DEFAULT_MAX_MESSAGES, DEFAULT_MAX_BYTES
        try:
            held = await self.box.put(sender, serial.message_id(sender), sealed, ttl, quota)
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

    def _removal_of(self, sender: str) -> Exception | None:
        """Return why a sender's letters can never arrive."""
        if self._members.is_removed(sender):
            return (
                NotAllowed(REMOVED) if sender == self._own_id else UnknownPeer("its sender was removed from the mesh")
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
        for call in self._sends.values():
            call.changed.set()

    def _settle(self, held: Held, error: Exception | None = None) -> None:
        self._progress += 1
        if call := self._sends.get(held.id):
            call.is_settled, call.error = True, error
            call.changed.set()

    def _end(self, held: Held, error: Exception | None = None) -> None:
        if error is not None:
            self._warn("is dropped", error)
        elif held.sender != self._own_id:  # the sender asks later, so that it can delete its copy
            self._holder.store.note_handled(held.sender, Serial.of(held.id))
        self.box.end(held, "delivered" if error is None else "dropped")
        self._settle(held, error)

    def _name(self) -> str:
        return self._receiver if (member := self._members.get(self._receiver)) is None else member.name

    def _warn(self, event: str, error: Exception) -> None:
        if self._throttle.admit() is not None:
            logger.warning("Mail for %s %s: %.300r", self._name(), event, error)

    async def _request(self, peer_id: str, *request: Any) -> Any:
        """Ask without a timeout, which no large letter or slow handler would fit. `_advance` ends a futile wait."""
        if peer_id == self._own_id:
            return await self._holder.inbox.receive(peer_id, *request[1:])
        return await self._protocol.node.request(peer_id, REQUEST_TYPE, request, timeout=None)

    # -- own letters

    async def _take_turn(self, call: _Send, serial: Serial, sealed: bytes) -> Held | None:
        """Store a letter, unless the receiver handles it at once."""
        async with self._turn:
            assert serial.number > self._last_turn, "calls take their turns in order"
            self._last_turn = serial.number
            call.overdue_at = clock.monotonic() + _RECEIVER_TIMEOUT_S
            if await self._offer_unstored(call, serial, sealed):
                return None
            try:
                return await self.store(self._own_id, serial, sealed)
            except MailboxFull:  # perhaps of copies that the hubs have delivered since
                hubs = self._hubs()
                for hub in hubs:
                    self._forget(hub)
                self._release()
                if checks := [self._tasks[hub] for hub in hubs if hub in self._tasks]:
                    await asyncio.wait(checks, timeout=_HUB_TIMEOUT_S)
                return await self.store(self._own_id, serial, sealed)

    async def _offer_unstored(self, call: _Send, serial: Serial, sealed: bytes) -> bool:
        """Offer a letter that has none ahead of it, and return whether it was handled. That saves two synced writes."""

        def may_wait() -> bool:
            return self._is_reachable() and serial.number > self._hurried_through

        async def offer() -> None:
            with contextlib.suppress(*_FAILURES):
                match await self._request(self._receiver, "offer", None, sealed):
                    case ["handled", _, *_]:
                        call.is_settled = True
            call.changed.set()

        assert self._turn.locked(), "a later letter could overtake this one"
        if self.box.backlog.mails or len(sealed) > _MAX_UNSTORED_BYTES or not may_wait():
            return False
        task = self._protocol.spawn(offer())
        await call.wait(_RECEIVER_TIMEOUT_S, lambda: may_wait() and not task.done())
        task.cancel()  # the handler runs on, and the receiver will know the stored copy as a repeat
        return call.is_settled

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
                f"neither {self._name()} nor a hub has taken the message, and a Mesh without a folder cannot keep it"
                + ("; if two handlers wait for each other, send from a task of its own" if is_in_handler() else "")
            )

    # -- to the receiver

    async def _keep_offering(self) -> None:
        async for attempt in Attempts(_FIRST_RETRY_S, _MAX_RETRY_S, wake=self._wake):
            try:
                if self.box.backlog.mails and self._order.next() is None:
                    await self._offer(None, None)  # all are skipped, so ask whether the handlers have changed
                while held := self._order.next():
                    if self._members.is_removed(held.sender):
                        self.drop_removed()
                    elif (sealed := await self.box.read(held)) is not None:
                        await self._offer(held, sealed)
                    await self._holder.store.flush()
                    attempt.succeeded()
            except _FAILURES as error:
                self._stall()
                # A member that starts or stops has no handler for the request, and logs any other failure itself.
                has_responded = isinstance(error, RequestFailed)
                if not attempt.failures and not has_responded and self._needs_hub():
                    self._warn("waits, because that member is alive but cannot be reached without a hub", error)
                elif attempt.failures == _QUIET_FAILURES and not has_responded:
                    self._warn("waits", error)
            if not self.box.backlog.mails:
                return

    async def _offer(self, held: Held | None, sealed: bytes | None) -> None:
        timer = self._protocol.call_later(_RECEIVER_TIMEOUT_S, self._stall)
        try:
            response = await self._request(self._receiver, "offer", self._order.skipped_in, sealed)
        finally:
            timer.cancel()
        self._is_stalled = False
        match response:
            case ["handled", _, *_] if held:
                self._end(held)
            case ["refused", str(reason), *_] if held:
                self._end(held, MailboxError(f"{self._name()} has refused the message: {reason[:300]!r}"))
            case ["rewind", _, *_] if self._order.skipped_in is not None:
                self._order.rewind()
            case ["skip", bytes(epoch), *_] if len(epoch) == EPOCH_BYTES:
                if held:
                    self._order.skip(held, epoch)
                    self._release()
                    if call := self._sends.get(held.id):
                        call.changed.set()
            case _:
                raise _refusal(response)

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
            except _FAILURES as error:
                if hub not in self._refusals and (
                    isinstance(error, MailboxFull) or attempt.failures >= _QUIET_FAILURES
                ):
                    self._warn(f"is not taken by the hub {hub}", error)
                    self._refusals[hub] = error
                    self._notify()

    async def _place(self, hub: str, letters: list[Held]) -> None:
        serials = [bytes(Serial.of(held.id)) for held in letters]
        # For a single letter, the response to `put` tells the same, and saves a round trip.
        states = await self._request(hub, "check", self._receiver, serials) if len(letters) > 1 else [["missing"]]
        if type(states) is not list or len(states) != len(letters) or type(states[0]) is not list:
            raise _refusal(states)
        for held, serial, known in zip(letters, serials, states, strict=True):
            state = known
            if _word(state) == "missing":
                if not self._order.waits(held) or (sealed := await self.box.read(held)) is None:
                    continue
                state = await self._request(hub, "put", self._receiver, serial, sealed)
            if _word(state) == "handled":
                self._end(held)
            elif _word(state) != "stored":
                raise _refusal(state)
            self._order.placed(hub, held)
            self._refusals.pop(hub, None)
            self._settle(held)


def _word(response: Any) -> Any:
    return response[0] if type(response) is list and response else None


def _refusal(response: Any) -> NodeError:
    match response:
        case [str(reason), str(text), *_] if reason in REFUSALS:
            return REFUSALS[reason](text[:1000])
    return MailboxError("the member's response is not one of the mail protocol")
