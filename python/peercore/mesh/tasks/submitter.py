"""The state machine of the jobs that this member owns, from their submission to their hooks.

A job must end with exactly one outcome, although workers crash, reports arrive late, and this member may restart. The
`Submitter` makes every such decision, and reveals an outcome only once it is on disk. New jobs come from `Tasks` and
stored ones from `Recovery`. The `Dispatcher` talks to the workers, and calls `place` and the `on_...` methods.

State    The job is in                         It leaves when
-------  ------------------------------------  --------------
blocked  `unfinished`, with `missing_inputs`   its inputs are done, or one has failed
in line  `unfinished`, and waits in `keys`     it holds its key, if it has one
delayed  `unfinished`, with a pending `timer`  its delay or its backoff is over
queued   `unfinished` and the backlog          a worker offers room for it
running  `unfinished` and `placed`             the attempt ends or is lost
ended    `jobs` only                           its outcome is on disk
final    `jobs` only                           its hook has run, if it has one
settled  the store only                        the store prunes it, or it is repeated

A job in the first five states may also be cancelled, or take on an attempt that a worker turns out to hold. A job in
any state but the last may be lost to another member that shares the store.

An attempt starts before its placement is on disk, which saves a write for each job. The workers make up for that: each
keeps an outcome until it is told to drop it, and it is told so only after the write.
"""

from __future__ import annotations

import asyncio
import itertools
from collections import Counter, deque
from contextlib import suppress
from functools import partial
from typing import Any
from weakref import WeakValueDictionary

from peercore.base import clock, randomness
from peercore.base.log_throttle import LogThrottle
from peercore.mesh.member_list import Member, logger
from peercore.mesh.tasks import authors
from peercore.mesh.tasks.blame import CrashDetector
from peercore.mesh.tasks.dispatcher import Dispatcher
from peercore.mesh.tasks.hooks import Hooks
from peercore.mesh.tasks.host import Host
from peercore.mesh.tasks.job_state import DEATHS_UNTIL_FAILED, FINAL, JobState, OutputLocation, Placement
from peercore.mesh.tasks.keys import Keys
from peercore.mesh.tasks.retry_advice import RetryAdvice
from peercore.mesh.tasks.store import JobStore, Record
from peercore.mesh.tasks.store.takeover import NOBODY
from peercore.mesh.tasks.wire import MAX_INPUTS_BYTES, Emitted, Key, Wire, encode_error, read_error
from peercore.node.errors import NodeClosed
from peercore.node.protocol import Timer

_ROUND_S = 0.25
"""The interval at which non-critical changes, such as progress and placements, are written to the store."""
_ROUNDS_PER_CHECK = 4
_CRASH_VERDICT_WAIT_S = 4.0
"""How long a job is delayed if one more confirmed crash would fail it. Confirming a crash takes three seconds."""
_INPUT_HEADER_BYTES = 5  # the CBOR header of each input, at most
_SUMMARIES_KEPT = 15


class Submitter:
    """Owns a member's jobs from one start of the mesh to its stop.

    Attributes
    ----------
    jobs
        Its own jobs that are not settled, except those that hook_queue.py has unloaded.
    unfinished
        Those of them that have no outcome.
    placed
        Those that are running, by the peer id of their worker.
    foreign
        Other members' unfinished jobs. `Recovery` polls them for as long as somebody here refers to them.
    """

    def __init__(self, host: Host, wire: Wire, store: JobStore, counters: Counter[str]) -> None:
        self._host = host
        self._wire = wire
        self.store = store
        self._counters = counters
        self.jobs: dict[str, JobState] = {}
        self.unfinished: set[JobState] = set()
        # Jobs hash by address. Dicts serve as ordered sets wherever jobs are iterated, so that simulations replay.
        self.placed: dict[str, dict[JobState, None]] = {}
        self.foreign: WeakValueDictionary[str, JobState] = WeakValueDictionary()
        self.last_ended: deque[list[Any]] = deque(maxlen=_SUMMARIES_KEPT)
        self._unsaved: dict[JobState, None] = {}  # changes that may be lost, and are saved in the next round
        self.hooks = Hooks(host, self.jobs, self._owns, self._save_hook_count, self._on_settled, store)
        self.blame = CrashDetector(host, self._on_verdict)
        self.keys = Keys(wire, store, self._on_key_change)
        self._numbers = itertools.count(1)
        self._rounds = itertools.count(1)
        prefix = randomness.token(8).hex()
        self.new_ids = (f"{prefix}{each:08x}" for each in itertools.count())  # ascending ids are cheaper to index
        self._timer: Timer | None = None
        self._loss_log_throttle = LogThrottle(10, 60.0)
        self.is_open = True
        self.dispatcher = Dispatcher(self, wire, host.members)
        self._was_removed = host.is_removed()
        self._unwatch = host.members.watch(self._on_member)

    async def stop(self) -> None:
        """Store what is known, and wake all who wait for a job."""
        self.is_open = False
        self._unwatch()
        self.dispatcher.stop()
        self.save_changes()
        self.blame.stop()
        if self.store.is_in_memory:
            self._warn_of_dropped_work()
        self.hooks.cancel()
        try:
            await self.keys.stop()
        finally:
            await self._close_store()

    async def _close_store(self) -> None:
        try:
            await self.store.close()
        finally:
            for job in [*self.jobs.values(), *self.foreign.values()]:
                self._unqueue(job)
                job.notify()

    def _warn_of_dropped_work(self) -> None:
        counts = {"unfinished job": len(self.unfinished), "postponed hook": len(self.hooks.queue)}
        dropped = [f"{count} {noun}{'s' if count > 1 else ''}" for noun, count in counts.items() if count]
        if dropped:
            remedy = "To keep its jobs across a shutdown, give it a state directory or a tasks_url"
            logger.warning("This ephemeral member is shutting down, and drops %s. %s", " and ".join(dropped), remedy)

    def _on_member(self, member: Member) -> None:
        """Wake all waiters when this member is removed from the mesh or readmitted. The jobs stay in the store."""
        if member.peer_id == self._host.node.peer_id and member.is_removed != self._was_removed:
            self._was_removed = member.is_removed
            self.dispatcher.refresh_all()
            for job in [*self.jobs.values(), *self.foreign.values()]:
                job.notify()

    # -- taking jobs on

    def prepare(self, job: JobState, trace: str) -> None:
        """Complete a new job before it is stored: add its signature and its tracing context."""
        if self.store.is_shared:
            job.spec = job.spec._replace(signature=authors.sign(self._host, job.id, job.kind, job.spec.fields))
        if trace:
            job.spec = job.spec._replace(trace=trace)

    def add(self, job: JobState) -> asyncio.Future[Record | None]:
        """Store and run a job. If a stored job has its id already, the future has that one's record."""
        stored = self.store.add(job.record(has_spec=True), job.spec.after)
        stored.add_done_callback(partial(self._on_added, job))  # also if the caller is cancelled at the last moment
        return stored

    def _on_added(self, job: JobState, stored: asyncio.Future[Record | None]) -> None:
        if self.is_open and not stored.cancelled() and not stored.exception() and stored.result() is None:
            self.accept(job)

    def accept(self, job: JobState) -> None:
        """Run a new job that this member has just stored."""
        self._counters["submitted"] += 1
        if job.id not in self.jobs:
            if (seen := self.foreign.get(job.id)) and seen.generation == job.generation:
                # A `get` has overtaken the response to the commit, and its handle has to follow the same object.
                seen.inputs = job.inputs
                seen.cls = job.cls
                job = self.foreign.pop(job.id)
            self.own(job, is_new=True)
            self.await_inputs(job)

    def own(self, job: JobState, *, is_new: bool) -> None:
        """Make a stored job one of `jobs`."""
        assert job.id not in self.jobs or self.jobs[job.id].is_final, "only a final job gives its id to another"
        self.hooks.queue.discard(job.id)
        self.jobs[job.id] = job
        job.number = next(self._numbers)
        job.since = self._wire.loop.time()
        if not job.is_final:
            self.unfinished.add(job)
            if job.spec.key:
                self.keys.add(job.spec.key, job, is_new=is_new)
        if job.placement:
            self.placed.setdefault(job.placement.peer_id, {})[job] = None
        self.dispatcher.activate()
        self._timer = self._timer or self._wire.every(_ROUND_S, self._round)

    def release(self, job: JobState) -> None:
        """Stop working on a job that has ended, or is another member's now."""
        self._unqueue(job)
        self._unplace(job)
        self.unfinished.discard(job)
        self._unsaved.pop(job, None)
        if job.spec.key:
            self.keys.remove(job.spec.key, job)

    def _change_lane(self, job: JobState) -> None:
        """Requeue a job whose requirements have changed, if it is queued, and save it in the next round."""
        self._unsaved[job] = None
        if self.dispatcher.backlog.discard(job):
            self.dispatcher.enqueue(job)

    # -- waiting

    def await_inputs(self, job: JobState) -> None:
        """Queue a job once its inputs are done."""
        job.missing_inputs = len(job.inputs)
        if not job.inputs:
            self._schedule(job)
            return
        listener = partial(self._on_input, job, job.number)
        for dependency in job.inputs:
            if dependency.is_final:
                listener(dependency)
            else:
                dependency.listeners.append(listener)

    def await_repetitions(self, ids: set[str]) -> None:
        """Make waiting jobs wait again for those of their inputs that are being repeated, whose ids are `ids`."""
        for job in self.jobs.values():
            if job.status != "waiting":
                continue
            for index, old in enumerate(job.inputs):
                if old.is_final and old.id in ids and (new := self.jobs.get(old.id)) and not new.is_final:
                    self._unqueue(job)
                    job.inputs = [*job.inputs[:index], new, *job.inputs[index + 1 :]]
                    job.missing_inputs += 1
                    new.listeners.append(partial(self._on_input, job, job.number))

    def _on_input(self, job: JobState, number: int, dependency: JobState) -> None:
        """Handle a notification from one of a job's inputs. `number` is the job's number when it began to wait."""
        if not self.is_open or job.number != number:  # it was lost and taken over again
            return
        if not dependency.is_final:  # it has output, or `_on_member` has woken all waiters
            dependency.listeners.append(partial(self._on_input, job, number))
        elif dependency.status == "done":
            job.missing_inputs -= 1
            self._schedule(job)
        else:
            self.finish(job, "failed", dependency.outcome or b"")

    def _on_key_change(self, job: JobState) -> None:
        self._unqueue(job)
        self._schedule(job)

    def _schedule(self, job: JobState) -> None:
        """Queue a waiting job that has its inputs and its key, either now or when its delay ends."""
        if job.status != "waiting" or job.missing_inputs or job not in self.unfinished:
            return
        if job.spec.key and not self.keys.may_start(job):
            return
        size = 0
        for dependency in job.inputs:
            size += len(dependency.outcome or b"") + _INPUT_HEADER_BYTES
        if size > MAX_INPUTS_BYTES:
            text = f"the inputs take {size} bytes, and the limit is {MAX_INPUTS_BYTES}"
            self.finish(job, "failed", encode_error("ValueError", text))
        elif (delay := job.remaining_delay()) > 0:
            job.timer = self._wire.loop.call_later(delay, self.dispatcher.enqueue, job)
        else:
            self.dispatcher.enqueue(job)

    def _unqueue(self, job: JobState) -> None:
        self.dispatcher.backlog.discard(job)
        if job.timer:
            job.timer.cancel()

    # -- attempts

    def running_at(self, peer_id: str) -> list[JobState]:
        """Return the jobs whose current attempt a worker has."""
        return list(self.placed.get(peer_id, ()))

    def place(self, job: JobState, name: str, placement: Placement) -> None:
        """Note that a worker has the job's current attempt."""
        assert job in self.unfinished, "a job that has ended, or is another member's, gets no attempt"
        self._count_time(job, "wait_ms")
        # An adopted attempt may have been counted already.
        self._counters["attempts"] += placement.attempt > job.attempt
        job.status = "running"
        job.worker = name
        job.placement = placement
        if job.output and job.output[: len(placement)] != placement:
            job.output = None
        job.delay = 0.0
        job.attempt = max(job.attempt, placement.attempt)
        job.started_at = clock.wall()
        self.placed.setdefault(placement.peer_id, {})[job] = None
        self._unsaved[job] = None

    def on_held(self, worker: Member, run: bytes, held: dict[Key, bool]) -> None:
        """Adopt those of a worker's attempts that are still of use, and have it drop the others."""
        self._drop_unknown(worker.peer_id, [key for key in held if key[0] not in self.jobs])
        for key, is_done in held.items():
            if job := self.jobs.get(key[0]):
                if self._adopt_attempt(job, worker, run, key, is_done):
                    self.dispatcher.send(worker.peer_id, "watch", key)
                else:
                    self._drop_when_saved(job, worker.peer_id, key)

    def _drop_unknown(self, peer_id: str, keys: list[Key]) -> None:
        """Have a worker drop attempts of jobs that are not this member's, unless another member needs them."""

        async def drop() -> None:
            with suppress(OSError, NodeClosed):
                records = await self.store.get([key[0] for key in keys], with_spec=False)
                # This member can finish an unowned job, since it reaches the worker that holds its attempt.
                self.store.take([each.id for each in records.values() if each.owner == NOBODY])
                for key in keys:
                    if key[0] not in records or records[key[0]].status in FINAL:
                        self.dispatcher.send(peer_id, "drop", key)

        if keys:
            self._wire.spawn(drop())

    def _adopt_attempt(self, job: JobState, worker: Member, run: bytes, key: Key, is_done: bool) -> bool:
        """Make an attempt that a worker has listed the job's current one. Return False if it should be dropped."""
        _, generation, attempt = key
        is_stale = generation != job.generation or attempt <= job.last_failed
        if job.status in FINAL or is_stale:
            return False
        if (placement := Placement(worker.peer_id, run, attempt)) == job.placement:
            return True
        if job.allowed is not None and job.allowed.isdisjoint((worker.name, worker.peer_id)):
            return False
        self._unqueue(job)
        # The worker was taken for dead, but it still has the attempt.
        job.deaths = [each for each in job.deaths if each != attempt]
        if job.placement:
            # A result beats a later attempt, or a task that blocks each worker's loop would move on for ever.
            if not is_done and attempt <= job.placement.attempt:
                return False
            self._drop_when_saved(job, job.placement.peer_id, job.key())
            self._unplace(job)
        self.place(job, worker.name, placement)
        return True

    def on_report(
        self,
        peer_id: str,
        key: Key,
        progress: float | None,
        status: str,
        outcome: bytes,
        advice: RetryAdvice,
        emitted: Emitted | None,
    ) -> None:
        """Apply a worker's report of progress or of an outcome. Reports of any but the current attempt are ignored."""
        job = self.jobs.get(key[0])
        if not job or not job.placement or job.placement.peer_id != peer_id or job.key() != key:
            return
        job.progress = progress
        if emitted:
            self._set_output(job, OutputLocation(*job.placement, *emitted))
        if job.spec.key and _was_interrupted(status, outcome):
            self._await_exit(job.spec.key, peer_id, key)
        if status == "running":
            self._unsaved[job] = None
        elif status == "done" or (status == "failed" and not _may_retry(job, advice)):
            if status == "done":
                self.dispatcher.workers[peer_id].last_success[job.kind] = (job.since, self._wire.loop.time())
            self.finish(job, status, outcome)
        elif status == "refused":
            # The task has not started, so the next attempt takes the same number.
            job.attempt -= 1
            self.on_lost(job, may_have_died=False)
        else:
            # The job runs again: the task raised `RetryLater`, it failed with retries left, or the worker returned it.
            if isinstance(advice, float):
                job.postpone(advice)
                job.last_failed = key[2]
                self._move_to_back_of_queue(job)
            elif status == "failed":
                job.count_failure(peer_id, key[2], self._wire.loop.time())
            self.on_lost(job, may_have_died=False)
            self._drop_when_saved(job, peer_id, key)

    def _set_output(self, job: JobState, output: OutputLocation) -> None:
        if output != job.output:
            job.output = output
            job.notify()
            if self.store.is_shared and output.total is None:
                self.save(job)  # the readers on other members are waiting for their first item

    def _await_exit(self, job_key: str, peer_id: str, attempt: Key) -> None:
        """Keep a key until the code of an interrupted attempt has ended."""
        self.keys.await_exit(job_key, peer_id, attempt)
        self.dispatcher.send(peer_id, "await", attempt)

    def _move_to_back_of_queue(self, job: JobState) -> None:
        """`RetryLater` has no limit, so a few old jobs that keep raising it would otherwise starve all newer ones."""
        # While an adopted job waits for its inputs, the callbacks that will resume it recognize it by its number.
        if not job.missing_inputs:
            job.number = next(self._numbers)

    def on_lost(self, job: JobState, *, may_have_died: bool) -> None:
        """Requeue a job whose attempt gave no final outcome. `may_have_died` says that the worker may have crashed."""
        placement = job.placement
        self._unplace(job)
        job.status = "waiting"
        job.progress = None
        self._unsaved[job] = None
        if placement and may_have_died:
            self._log_loss(job)
            self.blame.open_case(job, placement)
            if job.suspected_crashes and job.possible_deaths >= DEATHS_UNTIL_FAILED:
                job.postpone(_CRASH_VERDICT_WAIT_S)
        self._schedule(job)

    def _log_loss(self, job: JobState) -> None:
        """Log a lost attempt. Workers log the attempts that fail, but cannot log their own death."""
        if (skipped := self._loss_log_throttle.admit()) is not None:
            cause = f"the worker {job.worker} has stopped, died or been cut off"
            more = f" ({skipped} similar lines were suppressed)" if skipped else ""
            logger.warning("The job %r of the task %s has lost an attempt: %s%s", job.id, job.kind, cause, more)

    def _on_verdict(self, job: JobState) -> None:
        """Fail a job that has crashed too many workers. Otherwise update its lane, which says if it runs alone."""
        if len(job.deaths) >= DEATHS_UNTIL_FAILED:
            text = f"{len(job.deaths)} workers died while running this task"
            if job in self.unfinished:
                logger.error("The job %r of the task %s has failed with WorkerDied: %s", job.id, job.kind, text)
            self.finish(job, "failed", encode_error("WorkerDied", text))
        elif job in self.unfinished:
            self._change_lane(job)

    def _unplace(self, job: JobState) -> None:
        if job.placement:
            self._count_time(job, "run_ms")
            jobs = self.placed[job.placement.peer_id]
            jobs.pop(job, None)
            if not jobs:
                del self.placed[job.placement.peer_id]
            job.placement = None

    def _count_time(self, job: JobState, counter: str) -> None:
        """Add the milliseconds since the job's last transition to a counter, and restart the measurement."""
        since = job.since
        job.since = self._wire.loop.time()
        self._counters[counter] += int(job.since * 1000) - int(since * 1000)

    def _drop_when_saved(self, job: JobState, peer_id: str, key: Key) -> None:
        """Have a worker forget an attempt. The write also shows that no other member has taken the job over."""

        def drop(saved: asyncio.Future[bool]) -> None:
            if saved.result():
                self.dispatcher.send(peer_id, "drop", key)

        self.save(job).add_done_callback(drop)

    # -- outcomes

    def cancel(self, job: JobState) -> None:
        """End a job as cancelled, unless it has ended.

        A job whose result cannot be stored because the disk is full can still be cancelled. While a result is being
        written, this method therefore keeps checking how the write ends.
        """
        outcome = encode_error("TaskCancelled", f"the job {job.id!r} was cancelled")
        if job.status != "done":
            self.finish(job, "cancelled", outcome)
        elif self.is_open and not job.is_final and self.jobs.get(job.id) is job:
            if self.store.lacks_room_for(job.id):
                job.status = "cancelled"
                job.outcome = outcome
                self.save(job)  # it shares its future with the write of the result
            else:
                self._wire.call_later(_ROUND_S, partial(self.cancel, job))

    def finish(self, job: JobState, status: str, outcome: bytes) -> None:
        """End a job, unless it has ended. Nobody learns of it before it is on disk."""
        if job in self.unfinished:
            assert not job.is_final, "a job has one outcome"
            placement = job.placement
            key = job.key()
            if job.spec.key and job.is_resuming and not placement:
                # An attempt may run on a worker that is yet to be found, so only the time limit ends this wait.
                self.keys.await_exit(job.spec.key, NOBODY, key)
            self.release(job)
            job.status = status
            job.outcome = outcome
            job.inputs = ()
            self.save(job).add_done_callback(partial(self._on_finished, job, placement, key))

    def _on_finished(self, job: JobState, placement: Placement | None, key: Key, saved: asyncio.Future[bool]) -> None:
        """Publish a job's outcome after its write, unless the job was taken over or the store was closed."""
        if saved.result():
            assert job not in self.unfinished, "a stored outcome stands"
            job.is_final = True
            self._counters[job.status] += 1
            self.last_ended.appendleft(job.summary())
            if job.spec.key:
                if placement and job.status == "cancelled":
                    self._await_exit(job.spec.key, placement.peer_id, key)
                self.keys.release(job.spec.key, job)
            if placement:
                self.dispatcher.send(placement.peer_id, "drop", key)
            self.settle(job, may_have_begun=False)
            job.notify()

    def settle(self, job: JobState, *, may_have_begun: bool) -> None:
        """Run the hook of a final job, and then leave the job to the store."""
        assert job.is_final, "no hook learns of an outcome before it is on disk"
        if job.spec.has_hooks and self.is_open:
            self.hooks.start(job, may_have_begun)
        elif self.jobs.get(job.id) is job:
            del self.jobs[job.id]

    def _owns(self, job: JobState) -> bool:
        """Return False if the job was taken over or repeated, or this member has stopped."""
        return self.is_open and self.jobs.get(job.id) is job

    def _save_hook_count(self, job: JobState) -> asyncio.Future[bool]:
        if self.jobs.get(job.id) is job:
            return self.save(job)
        saved = self._wire.loop.create_future()
        saved.set_result(False)  # it was lost or repeated
        return saved

    def _on_settled(self, job: JobState) -> None:
        if self._owns(job):
            del self.jobs[job.id]
            self.store.save(job.record(is_settled=True))

    # -- the store

    def save(self, job: JobState) -> asyncio.Future[bool]:
        """As `JobStore.save`."""
        self._unsaved.pop(job, None)
        return self.store.save(job.record(is_settled=job.status in FINAL and not job.spec.has_hooks))

    def save_changes(self) -> None:
        """Store now what would wait for the next round."""
        for job in list(self._unsaved):
            self.save(job)

    def _round(self) -> None:
        """Do the periodic work. The timer stops when no job is unfinished, and `own` starts it again."""
        self.save_changes()
        assert len(self.dispatcher.backlog) <= len(self.unfinished) <= len(self.jobs), "a released job is in no queue"
        if next(self._rounds) % _ROUNDS_PER_CHECK == 0:
            self.blame.check()
            self.dispatcher.check()
            if self._timer and not self.unfinished:
                self._timer.cancel()
                self._timer = None


def _was_interrupted(status: str, outcome: bytes) -> bool:
    """Return whether a worker may have sent this report before the attempt's code has ended."""
    return status == "returned" or (status == "failed" and read_error(outcome)[0] == "TimeoutError")


def _may_retry(job: JobState, advice: RetryAdvice) -> bool:
    if advice is None:
        return job.failures < job.spec.retries
    return advice != "never"
