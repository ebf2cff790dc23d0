"""One run of a DeliveryWorker, on one event loop, from start to stop: performs what `DeliverySchedule` decides.

Tasks of a run: one that claims, one that renews leases, one for each message in flight, one for each batch of leases
that is given back, and the main one, which waits for the end and then clears up. Messages are started from whatever
changed the schedule, without a turn of the loop in between.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import contextvars
import functools
from collections.abc import Callable, Coroutine, Iterable
from typing import TYPE_CHECKING, Any

from peercore.base.logs import get_logger
from peercore.queue.delivery_attempt import Attempts
from peercore.queue.delivery_changes import Changes, GaveUp, pause
from peercore.queue.delivery_outage import retry_delay_s
from peercore.queue.delivery_schedule import DeliverySchedule, Held, Outcome, by_owner
from peercore.queue.delivery_send import DeliveryTask, Sender, spawn
from peercore.queue.delivery_settings import Counters, LeasingQueue, Settings

if TYPE_CHECKING:
    from peercore.queue.handle import Watcher

logger = get_logger("services.persistent_offline_queue")


class DeliverySession:
    """See the module. Made and used on one loop; `on_event`, `request_stop_from_anywhere` and `ended` from any thread.

    owner: name of this run, unique among all processes. Each claim leases under this and a number of its own.
    ended: done when every task of the run is over; its exception is what ended the run unexpectedly.
    """

    def __init__(self, queue: LeasingQueue, sender: Sender, settings: Settings, counters: Counters, owner: str) -> None:
        self.loop = asyncio.get_running_loop()
        self.owner = owner
        self.ended: concurrent.futures.Future[None] = concurrent.futures.Future()
        self.schedule = DeliverySchedule(
            concurrency=settings.concurrency, per_recipient=settings.per_recipient, in_order=settings.in_order
        )
        self._claims = 0
        self._look_s = 0.0  # how long the last look at everybody in the file took
        self._queue = queue
        self._send = sender
        self._settings = settings
        self._counters = counters
        self._context = contextvars.copy_context()
        self._deliveries: set[asyncio.Task[None]] = set()
        self._stopping: asyncio.Future[None] = self.loop.create_future()
        self._hurried: asyncio.Future[None] = self.loop.create_future()
        self._bell: asyncio.Future[None] | None = None
        self._idle: list[asyncio.Future[None]] = []
        self._callback: Watcher | None = None
        self._changes = Changes(settings.name, counters, self.hurry, self._hurried)
        self._attempts = Attempts(queue, sender, settings, counters, self._changes, self._hurried)
        self._drain_timer: asyncio.TimerHandle | None = None
        self._error: BaseException | None = None

    # -- from outside

    def start(self) -> None:
        """Begin. Nothing of it waits."""
        self._callback = self.on_event
        self._queue._watch(self._callback)
        self._spawn(self._run()).add_done_callback(self._ended)

    def abandon(self) -> None:
        """Hear no more news. All there is to do once the loop was closed under the run: its leases run out."""
        callback, self._callback = self._callback, None
        if callback is not None:
            self._queue._unwatch(callback)

    def request_stop(self) -> None:
        """Claim and start nothing more; give what is in flight the grace period."""
        if not self._stopping.done():
            self._stopping.set_result(None)
            if self._settings.drain_timeout is not None:
                self._drain_timer = self.loop.call_later(self._settings.drain_timeout, self.hurry)
            self._ring()

    def request_stop_from_anywhere(self) -> None:
        """`request_stop`, from any thread."""
        self._on_loop(self.request_stop)

    def hurry_from_anywhere(self) -> None:
        """`hurry`, from any thread."""
        self._on_loop(self.hurry)

    def hurry(self) -> None:
        """The grace period is over: cancel what is still being sent."""
        self.request_stop()
        if self._hurried.done():
            return
        self._hurried.set_result(None)
        for held in self.schedule.held():
            self._attempts.cancel(held, Outcome.GIVEN_BACK)

    @property
    def is_stopping(self) -> bool:
        """Whether the run is to end, or has."""
        return self._stopping.done()

    def is_delivering(self, task: asyncio.Task[Any] | None) -> bool:
        """Whether `task` is one of the run's own that `send` and the hooks are called in."""
        return task in self._deliveries

    async def idle(self) -> bool:
        """Wait until nothing is due, by a look into the file that begins now; False when the run ends before."""
        if self.is_stopping:
            return False
        self.schedule.look()
        self._ring()
        waiter: asyncio.Future[None] = self.loop.create_future()
        self._idle.append(waiter)
        try:
            await asyncio.wait((waiter, self._stopping), return_when=asyncio.FIRST_COMPLETED)
        finally:
            self._idle.remove(waiter)
        return waiter.done()

    def on_event(self, recipient_id: str | None, online: bool) -> None:
        """The queue's news: this process has stored messages for a recipient (None: for any), or marked it online."""
        self._on_loop(self._note, recipient_id, online)

    def _on_loop(self, function: Callable[..., None], *arguments: Any) -> None:
        """Call it: now when this is the run's loop, else soon, and not at all when that loop is closed."""
        try:
            here = asyncio.get_running_loop() is self.loop
        except RuntimeError:
            here = False
        if here:
            function(*arguments)
            return
        with contextlib.suppress(RuntimeError):
            self.loop.call_soon_threadsafe(function, *arguments)

    def _note(self, recipient_id: str | None, online: bool) -> None:
        if recipient_id is None:
            self.schedule.look()
        elif online:
            self.schedule.came_online(recipient_id)
        else:
            self.schedule.enqueued(recipient_id)
        self._ring()

    # -- the main task

    async def _run(self) -> None:
        claiming = self._spawn(self._claim_until_stopped())
        helpers = {claiming, self._spawn(self._renew_until_cancelled()), self._spawn(self._poll_until_cancelled())}
        if self._settings.cleanup_interval is not None:
            helpers.add(self._spawn(self._clean_until_cancelled(self._settings.cleanup_interval)))
        for task in helpers:
            task.add_done_callback(self._helper_ended)
        await self._outlast({self._stopping})
        self._give_back_later(self.schedule.drain())
        await self._outlast({claiming})
        self._give_back_later(self.schedule.drain())
        while self._deliveries:
            await self._outlast(self._deliveries)
        for task in helpers:
            task.cancel()
        await self._outlast(helpers)

    def _helper_ended(self, _: asyncio.Task[None]) -> None:
        if not self.is_stopping:
            self.hurry()  # without it delivery would not go on

    def _ended(self, _: asyncio.Task[None]) -> None:
        self.hurry()
        if self._drain_timer is not None:
            self._drain_timer.cancel()
        self.abandon()
        if self._error is None:
            self.ended.set_result(None)
        else:
            self.ended.set_exception(self._error)

    async def _outlast(self, futures: Iterable[asyncio.Future[None]]) -> None:
        """Wait for all of `futures`. Being cancelled only ends the grace period: leases have to be given back."""
        pending = set(futures)
        while pending:
            try:
                _, pending = await asyncio.wait(pending)
            except asyncio.CancelledError:
                self.hurry()
                pending = {future for future in pending if not future.done()}

    def _spawn(self, coroutine: Coroutine[Any, Any, None]) -> DeliveryTask:
        task = spawn(self._context, self.loop, coroutine)
        task.add_done_callback(self._task_ended)
        return task

    def _task_ended(self, task: asyncio.Task[None]) -> None:
        self._deliveries.discard(task)
        error = None if task.cancelled() else task.exception()
        if error is not None:
            logger.error(
                "%s: a task ended unexpectedly",
                self._settings.name,
                exc_info=error,
                extra={"worker": self._settings.name},
            )
            self._error = self._error or error
            self.hurry()

    # -- claiming

    async def _claim_until_stopped(self) -> None:
        failures = 0
        try:
            while not self.is_stopping:
                if not await self._claim_once():
                    failures += 1
                    await pause(retry_delay_s(failures), self._stopping)
                    continue
                failures = 0
                self._advance()
                self._tell_idle()
                await self._until_rung()
        except asyncio.CancelledError:
            self.hurry()

    async def _claim_once(self) -> bool:
        """Claim what the schedule wants, if anything. False when the queue failed."""
        request = self.schedule.begin_claim()
        if request is None:
            return True
        self._claims += 1
        owner = f"{self.owner}/{self._claims}"
        begun, now = self.loop.time(), self._settings.clock()
        try:
            batch = await self._changes.whole(
                self._queue._claim(
                    owner,
                    lease_s=self._settings.lease_seconds,
                    recipients=request.recipients,
                    per_recipient=self._settings.per_recipient,
                    after=request.after,
                    named={recipient_id: mark > 0 for recipient_id, mark in request.news.items()},
                    in_order=self._settings.in_order,
                )
            )
        except Exception as error:
            self.schedule.claim_failed()
            if not self.is_stopping:
                self._changes.failed("claim messages", error)
            return False
        self._changes.worked("claim messages")
        if not request.news:
            self._look_s = self.loop.time() - begun + (self._look_s if request.after else 0.0)
        until = now + self._settings.lease_seconds
        self._counters.claimed += self.schedule.claimed(
            batch.messages,
            owner=owner,
            cursor=batch.cursor,
            next_due=batch.next_due,
            until=until,
            now=now,
            suspects=batch.suspects,
        )
        if batch.corrupt:
            self._counters.corrupt += len(batch.corrupt)
            self.schedule.look()
            for message in batch.messages:  # others of its recipient may have had to make room for them
                self.schedule.enqueued(message.recipient_id)
        return True

    async def _until_rung(self) -> None:
        """Sleep until there is something to claim.

        Where many wait for their retries, one falls due all the time. Those of a while are looked for together: the
        longer a look takes, the later they may be, up to a second, and others get at the file in between.
        """
        late_s = min(10 * self._look_s, 1.0)
        while not self.is_stopping and (delay := self.schedule.sleep_s(self._settings.clock() - late_s)) != 0.0:
            self._bell = self.loop.create_future()
            await asyncio.wait((self._bell,), timeout=delay)

    async def _poll_until_cancelled(self) -> None:
        """Look for what others have changed, however much there is to do for this process's own messages."""
        while True:
            await asyncio.sleep(self._settings.poll_interval)
            self.schedule.poll()
            self._advance()  # a wait for a suspect may have timed out
            self._ring()

    def _ring(self) -> None:
        if self._bell is not None and not self._bell.done() and (self.is_stopping or self.schedule.wants_claim()):
            self._bell.set_result(None)

    def _tell_idle(self) -> None:
        if self._idle and self.schedule.is_idle():
            for waiter in self._idle:
                if not waiter.done():
                    waiter.set_result(None)

    # -- sending

    def _advance(self) -> None:
        """Start what may be sent now."""
        if self.is_stopping:
            self._give_back_later(self.schedule.drain())
            return
        turns = self.schedule.start(self._settings.clock())
        self._counters.expired += turns.expired
        for held in turns.send:
            task = held.task = self._spawn(self._attempts.deliver(held))
            self._deliveries.add(task)
            task.add_done_callback(functools.partial(self._delivered, held))
        self._give_back_later(turns.give_back)

    def _delivered(self, held: Held, _: asyncio.Task[None]) -> None:
        # A task that was cancelled before its first step has no outcome.
        self._give_back_later(self.schedule.finished(held, held.outcome or Outcome.GIVEN_BACK))
        held.task = None
        self._advance()
        self._tell_idle()
        self._ring()

    # -- leases

    async def _renew_until_cancelled(self) -> None:
        """Three times in a lease, and sooner after a failure."""
        usual = self._settings.lease_seconds / 3
        failures = 0
        while True:
            await asyncio.sleep(min(usual, retry_delay_s(failures)) if failures else usual)
            helds = self.schedule.leased()
            if not helds:
                self._changes.moot("renew leases")
            failures = 0 if not helds or await self._renew(helds) else failures + 1

    async def _renew(self, helds: list[Held]) -> bool:
        """Prolong the leases, all in one turn of the loop and so in one transaction. False when the queue failed."""
        failed: list[str] = []
        tasks = [self._spawn(self._renew_of(owner, group, failed)) for owner, group in by_owner(helds).items()]
        self._deliveries.update(tasks)  # they are waited for when this is cancelled
        await asyncio.wait(tasks)
        self._ring()
        return not failed

    async def _renew_of(self, owner: str, helds: list[Held], failed: list[str]) -> None:
        until = self._settings.clock() + self._settings.lease_seconds
        ids = [held.message.message_id for held in helds]
        kept = await self._changes.once("renew leases", self._queue._renew(owner, ids, self._settings.lease_seconds))
        if kept is None:
            failed.append(owner)
            return
        cancel, give_back, lost = self.schedule.renewed(owner, helds, set(kept), until)
        self._counters.lost_leases += lost
        if self._send.is_async:
            for held in cancel:
                self._attempts.cancel(held, Outcome.LOST)
        self._give_back_later(give_back)

    def _give_back_later(self, helds: list[Held]) -> None:
        if helds:
            task = self._spawn(self._give_back(helds))
            self._deliveries.add(task)
            task.add_done_callback(functools.partial(self._returned, helds))

    async def _give_back(self, helds: list[Held]) -> None:
        for owner, group in by_owner(helds).items():
            ids = [held.message.message_id for held in group]
            try:
                released = await self._changes.insist(
                    "release leases", functools.partial(self._queue._release, owner, ids)
                )
                self._counters.released += released  # in two steps: others count while this one waits
            except GaveUp:
                logger.warning(
                    "%s: %d leases were not released and will run out",
                    self._settings.name,
                    len(ids),
                    extra={"worker": self._settings.name, "count": len(ids)},
                )

    def _returned(self, helds: list[Held], task: asyncio.Task[None]) -> None:
        if task.cancelled():  # before its first step
            self._give_back_later(helds)
            return
        self.schedule.returned(helds)
        self._advance()
        self._tell_idle()
        self._ring()

    async def _clean_until_cancelled(self, interval: float) -> None:
        while True:
            await asyncio.sleep(interval)
            cleaned = await self._changes.once("clean up", self._queue.cleanup_expired())
            self._counters.cleaned += cleaned or 0
