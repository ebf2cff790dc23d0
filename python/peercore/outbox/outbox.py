"""The outbox: claims messages from a store, sends them, and records the results.

`Schedule` makes the decisions, and this module runs the tasks that carry them out. `_keep_claiming` fetches messages.
After each change, `_advance` starts a `_deliver` task for every message that may be sent. That task records its own
result, unless it can add a delivery to the schedule's batch, which `_record_batch` records.

Webhooks go to an `HttpSender` instead, which needs no task for a delivery. It *hands over* every other attempt, and a
`_deliver` task continues that attempt from where it is.

`LifeCycle` owns the tasks and the stages of a shutdown, `SendTasks` starts those of the sends, and `Expirer` makes dead
letters of expired messages.
"""

from __future__ import annotations

import asyncio
import contextvars
import functools
import logging
import math
import os
from collections import Counter
from collections.abc import Awaitable, Iterable
from typing import Any

from peercore import _core
from peercore._core import HttpSender, Lease, Outcome, Schedule
from peercore.base import randomness
from peercore.outbox import store_calls
from peercore.outbox.errors import drop_tracebacks
from peercore.outbox.expirer import Expirer
from peercore.outbox.life_cycle import LifeCycle
from peercore.outbox.send_tasks import SendTasks
from peercore.outbox.sender import NotStarted, Sender, SendTimer
from peercore.outbox.settings import Health, Settings
from peercore.outbox.store import ALONE, SUSPECT, Claim, ClaimRequest, LeaseMark, Message, Recall, SendResult, Store

_OUTCOMES = {
    "delivered": Outcome.DONE,
    "dead": Outcome.DONE,
    "retry": Outcome.RETRY,
    "postponed": Outcome.RETRY,
    "lost": Outcome.LOST,
}
_MAX_SENDS_PER_TASK = 32  # bounds how long sends that never wait block the loop
_RECHECK_S = 0.5  # between checks of the messages that wait although a slot is free, as behind a suspect
_MAX_POLL_SPACING_S = 10.0  # slow scans stretch the interval between polls up to this
_FAST_SEND_S = 0.01
"""While sends take less than this, claims may prefetch, and the recipients of a batch wait for each other."""
_MAX_PREFETCH_WAIT_S = 0.25
"""How long a prefetched recipient may wait for a slot. After that, its leases are released for other workers."""
_MAX_BATCH_WAIT_S = 0.005
"""How long a batch waits for more deliveries, because a commit costs more than a fast send. A crash repeats the
deliveries of this period, and `per_recipient` bounds their number."""

_HandedOver = tuple[Lease, Awaitable[Any] | BaseException | None, contextvars.Context | None, float]
"""An attempt's lease, its request if it was begun, the context in which that was, and its age in seconds."""


class Outbox:
    """Delivers from a store on the running loop, from its construction until it is stopped.

    One task claims. There is one for each send (or run of sends, with `claim_next`), one for all native sends, one for
    each batch of deliveries, and one for each release or renewal of leases. Only a send or a hook can be cancelled, so
    no lease is left behind.

    Events are counted in `counters`. Use `life` to stop the outbox, and to wait for its end.
    """

    def __init__(self, store: Store, sender: Sender, settings: Settings, counters: Counter[str]) -> None:
        self.life = life = LifeCycle(
            settings.drain_timeout_s, self._log, on_stop=self._on_stop, on_abort=self._on_abort, on_end=self._on_end
        )
        self.loop = life.loop
        self._records_in_batches = settings.record_deliveries is not None
        fast_send_s = _FAST_SEND_S if self._records_in_batches else 0.0
        self.schedule = Schedule(settings.concurrency, settings.per_recipient, settings.in_order, fast_send_s)
        self._store = store
        self._sender = sender
        self._settings = settings
        self._counters = counters
        self._owner_prefix = f"{settings.name}:{os.getpid()}:{randomness.token(16).hex()}/"
        self._claims = 0
        self._scan_s = 0.0  # how long the last scan took
        self._fruitless_s = 0.0  # how much of that it spent passing over recipients that had nothing due
        self._sends = SendTasks(life, self._deliver, self._finished, self._note_deliveries)
        self._batch_due: asyncio.Future[None] | None = None  # set while a task waits to record the schedule's batch
        self._incoming_recalls: list[Recall] = []  # added on any thread, and removed once the schedule has them
        self._idle_waiters: list[asyncio.Future[None]] = []
        self._wakeup: asyncio.Future[None] | None = None
        self._prefetch_timer: asyncio.TimerHandle | None = None
        self._recheck_timer: asyncio.TimerHandle | None = None
        self._calls = store_calls.StoreCalls(counters, self._log, life.aborted)
        self._http: HttpSender | None = None
        self._is_collecting = False  # whether `_collect_responses` runs
        if settings.http_route is not None and self._records_in_batches and settings.send_timeout_s is None:
            self._http = HttpSender(self.schedule, life.context, self._incoming_recalls, store.now, settings.http_route)
        self._watching = True
        store.watch(self._on_store_change)
        self._expirer: Expirer | None = None
        if settings.expiry is not None:
            self._expirer = Expirer(settings.expiry, life, self._calls, counters, settings.on_result, self._advance)
        self._expire_soon()
        periodic = [
            functools.partial(job, interval)
            for job, interval in (
                (self._keep_renewing, settings.lease_s / 3),
                (self._keep_polling, settings.poll_s),
                (self._keep_cleaning, settings.cleanup_s),
            )
            if interval is not None and interval < math.inf
        ]
        life.start(self._keep_claiming, periodic)

    def has_ended(self) -> bool:
        """Return whether the outbox has finished. If its loop was closed first, its leases are left to expire."""
        if self.loop.is_closed():
            self.unwatch()
        return self.life.has_ended or self.loop.is_closed()

    def owns(self, owner: object) -> bool:
        """Return whether a lease's owner is one of this outbox's claims."""
        return isinstance(owner, str) and owner.startswith(self._owner_prefix)

    async def idle(self) -> bool:
        """Wait until nothing is in progress and a new scan finds nothing due; False if it is stopped before."""
        if self.life.is_stopping:
            return False
        self.schedule.end_optional_pauses()
        self._on_store_change(None, False)
        waiter: asyncio.Future[None] = self.loop.create_future()
        self._idle_waiters.append(waiter)
        try:
            await asyncio.wait((waiter, self.life.stopping), return_when=asyncio.FIRST_COMPLETED)
        finally:
            self._idle_waiters.remove(waiter)
        return waiter.done()

    def unwatch(self) -> None:
        """Stop listening to the store. The end does this, unless the loop was closed before."""
        if self._watching:
            self._watching = False
            self._store.unwatch(self._on_store_change)
            if self._expirer is not None:
                self._expirer.close()

    def _on_stop(self) -> None:
        self._sends.spawn_ready()
        self._expire_soon()  # to report the dead letters that the store has made since the last poll
        self._advance()

    def _on_abort(self) -> None:
        for task in self._sends.tasks.values():
            task.cancel()
        if self._http is not None:
            self._http.close()
        if self._expirer is not None:
            self._expirer.cancel_report()

    def _on_end(self) -> None:
        for timer in (self._prefetch_timer, self._recheck_timer):
            if timer is not None:
                timer.cancel()
        self.unwatch()

    def _expire_soon(self) -> None:
        if self._expirer is not None:
            self._expirer.run_soon()

    def _log(self, level: int, text: str, *arguments: Any, exc_info: BaseException | None = None, **extra: Any) -> None:
        name = self._settings.name
        self._settings.logger.log(
            level, f"%s: {text}", name, *arguments, exc_info=exc_info, extra={"worker": name, **extra}
        )

    # -- claiming

    def _on_store_change(self, change: str | Recall | None, online: bool) -> None:
        """Handle a notification from the store, on any thread. `Watcher` explains the arguments."""
        if isinstance(change, Recall):
            self._incoming_recalls.append(change)
            self.life.on_loop(self._recall, change)
        elif asyncio._get_running_loop() is self.loop:  # as after every enqueue, for which `on_loop` costs too much
            self._note_change(change, online)
        else:
            self.life.on_loop(self._note_change, change, online)

    def _recall(self, recall: Recall) -> None:
        self._release_soon(self.schedule.recall(recall))
        self._incoming_recalls.remove(recall)

    def _is_recalled(self, lease: Lease) -> bool:
        """Whether a send must not start. Thread-safe, because `_recall` sets the flag before it removes the entry."""
        for recall in self._incoming_recalls.copy():
            if self.schedule.selects(recall, lease):
                return True
        return lease.recalled

    def _note_change(self, recipient_id: str | None, online: bool) -> None:
        if recipient_id is None:
            self.schedule.rescan()
            if not self.life.is_stopping:
                self._expire_soon()
        elif online:
            self.schedule.came_online(recipient_id)
        elif not self.schedule.changed(recipient_id):  # no claim can name it until its leases end, and `_advance` runs
            return
        self._wake_if_needed()

    async def _keep_claiming(self) -> None:
        failures = 0
        while not self.life.is_stopping:
            if not await self._claim():
                await asyncio.wait([self.life.stopping], timeout=store_calls.backoff_s(failures))
                failures += 1
                continue
            failures = 0
            self._advance()
            # With a large backlog, some retry is always due. Delay retries by ten times the duration of a scan, up to a
            # second, so that they share a scan and other users of the store get their turn.
            late_s = min(10 * self._scan_s, 1.0)
            while not self.life.is_stopping and (delay := self.schedule.sleep_s(self._store.now() - late_s)) != 0.0:
                self._wakeup = self.loop.create_future()
                timer = None if delay is None else self.loop.call_later(delay, self._wake)
                await self._wakeup
                if timer is not None:
                    timer.cancel()

    async def _claim(self) -> bool:
        """Claim what the schedule asks for, if anything. Returns False if the store failed."""
        plan = self.schedule.begin_claim()
        if plan is None:
            return True
        self._claims += 1
        owner = f"{self._owner_prefix}{self._claims}"
        settings = self._settings
        began = self.loop.time()
        now = self._store.now()
        request = ClaimRequest(settings.lease_s, *plan)
        if (claim := await self._calls.attempt("claim messages", self._store.claim(owner, request))) is None:
            self.schedule.claim_failed()
            return False
        if not request.named:
            self._note_scan(request, claim, self.loop.time() - began)
        self._counters["claimed"] += self.schedule.claimed(claim, owner, now + settings.lease_s, now)
        self._counters["corrupt"] += len(claim.corrupt)
        self._limit_prefetch_wait()
        return True

    def _note_scan(self, request: ClaimRequest, claim: Claim, took_s: float) -> None:
        if not request.after:
            self._scan_s = self._fruitless_s = 0.0
        self._scan_s += took_s
        if claim.cursor and not claim.messages:
            self._fruitless_s += took_s

    def _limit_prefetch_wait(self) -> None:
        """Sends can turn slow after a claim. The recipients that wait for them must then be free for other workers."""
        if self._prefetch_timer is not None:
            self._prefetch_timer.cancel()
            self._prefetch_timer = None
        if self._records_in_batches and self.schedule.has_prefetched():
            self._prefetch_timer = self.loop.call_later(_MAX_PREFETCH_WAIT_S, self._release_prefetched)

    def _release_prefetched(self) -> None:
        self._release_soon(self.schedule.withdraw_prefetched())

    def _wake(self) -> None:
        if self._wakeup is not None:
            _resolve(self._wakeup)

    def _wake_if_needed(self) -> None:
        if (
            self._wakeup is not None
            and not self._wakeup.done()
            and (self.life.is_stopping or self.schedule.wants_claim())
        ):
            self._wakeup.set_result(None)

    async def _keep_polling(self, interval: float) -> None:
        while True:
            await asyncio.sleep(interval)
            # A scan visits every recipient that is offline or postponed. Let that take a tenth of the time at most.
            if (extra_s := min(10 * self._fruitless_s, _MAX_POLL_SPACING_S) - interval) > 0:
                await asyncio.sleep(extra_s)
            self.schedule.poll()
            if not self.life.is_stopping:
                self._expire_soon()
            self._advance()

    async def _keep_cleaning(self, interval: float) -> None:
        while True:
            await asyncio.sleep(interval)
            cleaned = await self._calls.attempt("clean up", self._store.cleanup())
            self._counters["cleaned"] += cleaned or 0

    # -- sending

    def _advance(self) -> None:
        """Act on a change of the schedule, without a loop iteration in between."""
        if self.life.is_stopping:
            self._release_soon(self.schedule.drain())
        elif self.schedule.can_start():
            self._start_sends()
        if self._idle_waiters and self.schedule.is_idle() and not (self._expirer and self._expirer.is_running):
            for waiter in self._idle_waiters:
                _resolve(waiter)
        self._wake_if_needed()

    def _start_sends(self) -> None:
        now = self._store.now()
        send, release, expired, cleared, is_waiting = self.schedule.start(now)
        for lease in cleared:  # first, so that this write precedes the marks of the new suspects
            self.life.spawn(self._mark_suspect(lease), self._advance)
        if release:
            self._counters["expired"] += expired
            self._release_soon(release)
        if is_waiting and self._recheck_timer is None:
            self._recheck_timer = self.loop.call_later(_RECHECK_S, self._recheck)
        if self._http is None:
            if self._settings.claim_next is None and not cleared:  # an eager start could overtake the tasks above
                self._sends.start_soon(send)
            else:
                deliver = self._deliver if self._settings.claim_next is None else self._deliver_run
                for lease in send:
                    self._sends.spawn(lease, deliver(lease))
        elif send:
            self._take_over(self._http.start(send, now))
            if not self._is_collecting and self._http.has_attempts():
                self._is_collecting = True
                self.life.spawn(self._collect_responses(self._http), self._advance)

    def _recheck(self) -> None:
        self._recheck_timer = None
        self._advance()

    async def _collect_responses(self, http: HttpSender) -> None:
        """Run while native sends are in flight, and act once on all responses that have come together."""
        try:
            while http.has_attempts():
                await http.wait()
                self._take_over(http.collect(self._may_overlap()))
                self._note_deliveries()
        finally:
            self._is_collecting = False

    def _take_over(self, attempts: Iterable[_HandedOver]) -> None:
        """Continue each attempt that the native sender has handed over in a task."""
        route = self._settings.http_route
        assert route is not None
        for lease, request, context, age_s in attempts:
            rest = None if request is None else Sender(functools.partial(route.finish, request))
            self._sends.spawn(lease, self._deliver(lease, rest, age_s), context)

    def _finished(self, lease: Lease) -> None:
        if not lease.batched:  # else it is finished when its batch is recorded
            self._release_soon(self.schedule.finished(lease, lease.outcome))
            self._advance()

    async def _deliver_run(self, lease: Lease) -> None:
        """Deliver a message, and the recipient's next ones while `claim_next` has any: a task and a claim cost more."""
        claim_next = self._settings.claim_next
        assert claim_next is not None
        await self._deliver(lease)
        task = self._sends.tasks[lease]
        for _ in range(_MAX_SENDS_PER_TASK - 1):
            # A stop from another thread has called `unwatch`, but sets `is_stopping` only in the next loop iteration.
            if self.life.is_stopping or not self._watching or not self.schedule.may_continue(lease):
                return
            if (message := claim_next(lease.owner, lease.message)) is None:
                return
            task.guard()
            self.schedule.continue_with(lease, message)
            self._counters["claimed"] += 1
            await self._deliver(lease)

    async def _deliver(self, lease: Lease, rest: Sender | None = None, age_s: float = 0.0) -> None:
        """Send a message, record the result and report it. `rest` finishes an attempt that began `age_s` ago."""
        began = self.loop.time() - age_s
        if rest is not None:
            result = await self._finish_send(lease, rest)
        elif lease.until <= self._store.now():  # the loop was blocked since this task was made
            return
        elif lease.give_up:
            result = SendResult(_core.WORKER_DIED, final=True)
        else:
            if lease.suspect:
                await self._mark_suspect(lease)
            result = await self._call_sender(lease, self._sender) if self._may_send(lease) else None
        delivered = result is not None and result.error is None
        self.schedule.sent(lease, self.loop.time() - began, delivered)
        if result is None:
            if lease.lost:
                lease.end(Outcome.LOST)
        elif delivered and self._records_in_batches:
            self.schedule.add_to_batch(lease, self._may_overlap())
            if not self._sends.is_starting:  # else once for the whole group
                self._note_deliveries()
        else:
            await self._record(lease, result if delivered else self._judge_failure(lease.message, result))
            drop_tracebacks(result.exception)

    async def _record(self, lease: Lease, result: SendResult) -> None:
        """Record the result of a send by itself, and report it."""
        message = lease.message
        delivered = result.error is None
        operation = "record a delivery" if delivered else "record a failure"
        verdict = await self._calls.retry(operation, lambda: self._store.record(lease.owner, message, result))
        if verdict is None:
            self._warn_of_unrecorded(message, "delivered" if delivered else "tried")
            return
        lease.end(_OUTCOMES[verdict])
        if verdict == "lost":
            self._counters["lost_leases"] += not lease.lost
            return
        self._counters["retried" if verdict == "retry" else verdict] += 1
        self._sends.tasks[lease].cancellable = True
        await self._settings.on_result(message, verdict, result)

    def _warn_of_unrecorded(self, message: Message, what: str) -> None:
        text = "message %s was %s, which could not be recorded: it will be sent again"
        self._log(logging.WARNING, text, message.message_id, what, message_id=message.message_id)

    def _judge_failure(self, message: Message, result: SendResult) -> SendResult:
        """Return the result with its postponement, if it has one, and note what it says about the recipient."""
        if result.exception is not None and not result.final:
            result = result._replace(postpone_s=self._postponement(message, result.exception))
        if self._settings.health is not None:
            self.note_health(message.recipient_id, self._settings.health(result))
        return result

    def note_health(self, recipient_id: str, health: Health) -> None:
        """Take in what a send in progress has shown about its recipient."""
        if health.is_pause_optional and self._idle_waiters:
            health = health._replace(pause_s=0.0)
        self.schedule.note_health(recipient_id, health, self._store.now())
        if health.pause_s:
            self._wake()  # the claiming task has to set its timer for the end of the pause

    def _postponement(self, message: Message, error: BaseException) -> float | None:
        if (decide := self._settings.postponement) is None:
            return None
        try:
            return decide(message, error, self._store.now())
        except Exception as failure:  # the application built `error`, which may lack the attributes of its class
            self._log(logging.ERROR, "cannot inspect a %s; the attempt counts", type(error).__name__, exc_info=failure)
            return None

    def _may_send(self, lease: Lease) -> bool:
        if lease.lost or lease.recalled or self.life.is_aborted:
            return False
        return not (self._incoming_recalls and self._is_recalled(lease))

    async def _finish_send(self, lease: Lease, rest: Sender) -> SendResult | None:
        """Finish an attempt that has begun. Even one that has to be cancelled may have its response already."""
        if lease.lost or self.life.is_aborted:
            self.loop.call_soon(self._sends.tasks[lease].cancel)
        return await self._call_sender(lease, rest)

    async def _call_sender(self, lease: Lease, sender: Sender) -> SendResult | None:
        """Return the result of an attempt, or None if it was cancelled or not begun."""
        is_recalled = functools.partial(self._is_recalled, lease) if sender.in_thread else None
        task = self._sends.tasks[lease]
        timer = None
        if (seconds := self._settings.send_timeout_s) is not None:
            timer = SendTimer(task, seconds, functools.partial(self._is_being_cancelled, lease))
        task.cancellable = True
        try:
            return await sender.attempt(lease.message, None if timer is None else timer.start, is_recalled)
        except NotStarted:
            return None
        except asyncio.CancelledError:
            if timer is None or not timer.has_timed_out:
                return None
            self._counters["timed_out"] += 1
            return SendResult(f"send took longer than {timer.seconds:g} s", timed_out=True)
        except SystemExit:
            lease.end(Outcome.LOST)  # the lease expires as after a crash, so that this death is counted
            raise
        finally:
            task.guard()
            if timer is not None:
                timer.stop()

    def _is_being_cancelled(self, lease: Lease) -> bool:
        return self.life.is_aborted or (lease.lost and self._sends.tasks[lease].cancelling() > 0)

    # -- recording deliveries in batches

    def _may_overlap(self) -> bool:
        """Whether a recipient's next message may be sent before its last delivery is recorded."""
        return not self._calls.failing

    def _note_deliveries(self) -> None:
        """Have the schedule's batch recorded, and use the slots that its deliveries have given up."""
        if not self.schedule.has_batch():
            return
        if (due := self._batch_due) is None:
            due = self._batch_due = self.loop.create_future()
            leases: list[Lease] = []
            self.life.spawn(self._record_batch(due, leases), functools.partial(self._records_ended, leases))
        if not self.life.is_stopping and self.schedule.can_start():
            self._start_sends()  # claims need no attention, because the leases are the same
        if not due.done() and self.schedule.is_batch_urgent():
            due.set_result(None)

    async def _record_batch(self, due: asyncio.Future[None], leases: list[Lease]) -> None:
        """Take the batch into `leases` when it is `due`, and try once to record it."""
        if not due.done():
            timer = self.loop.call_later(_MAX_BATCH_WAIT_S, _resolve, due)
            await due
            timer.cancel()
        self._batch_due = None
        leases += self.schedule.take_batch()
        self._wake_if_needed()  # a claim for these recipients can share the commit
        if not await self._calls.attempt("record a delivery", self._record_deliveries(leases)):
            for lease in leases:  # one message may be the cause of the failure
                alone = [lease]
                self.life.spawn(self._record_alone(alone), functools.partial(self._records_ended, alone))
            leases.clear()

    async def _record_alone(self, alone: list[Lease]) -> None:
        record = functools.partial(self._record_deliveries, alone)
        if self.life.is_aborted or not await self._calls.retry("record a delivery", record):
            self._warn_of_unrecorded(alone[0].message, "delivered")

    async def _record_deliveries(self, leases: list[Lease]) -> bool:
        """Record and finish the leases, and empty the list. Returns True, which tells a success from a failure."""
        assert self._settings.record_deliveries is not None
        await self._settings.record_deliveries(leases)
        self.schedule.recorded(leases)
        self._counters["delivered"] += len(leases)
        leases.clear()
        return True

    def _records_ended(self, unrecorded: list[Lease]) -> None:
        for lease in unrecorded:
            self._release_soon(self.schedule.finished(lease, Outcome.UNSENT))
        self._advance()

    # -- leases

    async def _mark_suspect(self, lease: Lease) -> None:
        """Tell the next worker how a suspect is being sent, in case this process dies."""
        mark: LeaseMark = ALONE if lease.alone else SUSPECT
        owner = lease.owner
        marking = self._store.renew(owner, [lease.message], self._settings.lease_s, mark)
        if (kept := await self._calls.attempt("renew leases", marking)) is not None:
            self.schedule.renewed(owner, [lease], kept, lease.until)  # sets `lost` if need be

    async def _keep_renewing(self, interval: float) -> None:
        failures = 0
        while True:
            await asyncio.sleep(min(interval, store_calls.backoff_s(failures - 1)) if failures else interval)
            failed: list[str] = []
            if groups := _by_owner(self.schedule.active()):
                # All in one loop iteration, so that they share a transaction.
                await asyncio.wait(
                    [self.life.spawn(self._renew(*each, failed), self._advance) for each in groups.items()]
                )
            else:
                self._calls.failing.discard("renew leases")
            failures = failures + 1 if failed else 0

    async def _renew(self, owner: str, leases: list[Lease], failed: list[str]) -> None:
        """Renew the leases of one claim. If the store fails, append `owner` to `failed`."""
        lease_s = self._settings.lease_s
        until = self._store.now() + lease_s
        renewal = self._store.renew(owner, [each.message for each in leases], lease_s)
        if (kept := await self._calls.attempt("renew leases", renewal)) is None:
            failed.append(owner)
            return
        cancel, release, lost = self.schedule.renewed(owner, leases, kept, until)
        self._counters["lost_leases"] += lost
        if not self._sender.in_thread:  # a thread would go on, and its delivery would not be recorded
            for lease in cancel:
                self._cancel_send(lease)
        self._release_soon(release)

    def _cancel_send(self, lease: Lease) -> None:
        if lease in self._sends.tasks:
            self._sends.tasks[lease].cancel()
        elif self._http is not None:
            self._http.interrupt(lease)  # `_finish_send` cancels it

    def _release_soon(self, leases: list[Lease]) -> None:
        if leases:
            self.life.spawn(self._release(leases), self._advance)

    async def _release(self, leases: list[Lease]) -> None:
        for owner, group in _by_owner(leases).items():
            release = functools.partial(self._store.release, owner, [lease.message for lease in group])
            if (count := await self._calls.retry("release leases", release)) is None:
                self._log(logging.WARNING, "%d leases were not released and will run out", len(group), count=len(group))
            self._counters["released"] += count or 0
        self.schedule.released(leases)


def _by_owner(leases: Iterable[Lease]) -> dict[str, list[Lease]]:
    """Group leases by their claim."""
    groups: dict[str, list[Lease]] = {}
    for lease in leases:
        groups.setdefault(lease.owner, []).append(lease)
    return groups


def _resolve(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)
