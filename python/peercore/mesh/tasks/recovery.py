"""Resumes stored jobs after a restart or a takeover, and tracks the jobs that other members own.

A job that the store hands to this member (an *adopted* job) cannot simply be queued. A worker may still be running it
or hold its result, even if the store says "waiting". All workers are therefore first asked to list their attempts,
which is the *roll call*.

A `Job` handle or an ``after=`` may also refer to another member's job in a shared store. Such a *foreign* job is
*followed*: its state is polled. It keeps the same `JobState` when it changes owner, so that handles stay valid.

State      The job is in                It leaves when
---------  ---------------------------  --------------
adopted    `_adopted`                   all parts of the mesh have started
roll call  a call of `_resume`          every worker has listed its attempts, or `_ROLL_CALL_S` is over
loading    a call of `_load_inputs`     its inputs are read; from then on it is like a new job
stranded   `placed`, with no session    its worker returns or is known to be gone, or `_ROLL_CALL_S` is over
foreign    `Submitter.foreign`          the store shows it final or lacks it, it is adopted, or nobody refers to it

A stored job that is final skips all of these, and only has its hook run. One with a pending "repeat" request is not
final: it is foreign, even to its owner, until the store hands the request over.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Sequence
from contextlib import suppress
from weakref import WeakValueDictionary

from peercore import cbor
from peercore.base.waiting import poll_until
from peercore.members import Members
from peercore.mesh.member_list import logger
from peercore.mesh.tasks import authors
from peercore.mesh.tasks.classes import CLASSES
from peercore.mesh.tasks.host import Host
from peercore.mesh.tasks.job_state import FINAL, JobState, StoredState
from peercore.mesh.tasks.store import Record
from peercore.mesh.tasks.store.spec_files import LOST_SPEC
from peercore.mesh.tasks.store.table import class_name
from peercore.mesh.tasks.submitter import Submitter
from peercore.mesh.tasks.wire import SECTION, Wire, encode_error
from peercore.node.errors import NodeClosed

_POLL_S = 0.2
_ROLL_CALL_S = 8.0
"""How long stored jobs wait for workers that may hold their attempts. One that only dials needs some seconds."""
_MISSING_POLLS = 75
"""How often another member's job is not found before it fails here. A living owner stores it again sooner."""


class Recovery:
    """Implements the store's `Owner` callbacks for a `Submitter`, and looks jobs up for `Tasks`."""

    def __init__(self, submitter: Submitter, host: Host, wire: Wire) -> None:
        self._submitter = submitter
        self._host = host
        self._wire = wire
        self._store = submitter.store
        self._dispatcher = submitter.dispatcher
        self._foreign = submitter.foreign
        # Each job's `number` at its adoption. If it differs later, the job was lost and adopted again in between.
        self._adopted: dict[JobState, int] = {}
        self._final: WeakValueDictionary[tuple[str, bytes], JobState] = WeakValueDictionary()  # by id and state
        self._polling: asyncio.Task[None] | None = None

    def knows(self, kind: str) -> bool:
        """Return whether the class is defined in this process."""
        return class_name(kind) in CLASSES

    def is_living(self, peer_id: str) -> bool:
        """Return whether a peer is a living member."""
        if peer_id == self._host.node.peer_id:
            return not self._host.is_removed()
        return peer_id in self._host.members and self._host.members[peer_id].is_living

    def adopt(self, records: list[Record]) -> None:
        """Resume stored jobs that this member owns, and carry out their "cancel" and "repeat" requests."""
        for record in records:
            try:
                if _is_to_repeat(record):
                    self._repeat(record)
                elif record.id not in self._submitter.jobs and not record.is_settled:
                    # A `Job` handle may refer to the foreign state, so the same object goes on. That of an ended job
                    # is left to `_poll`, because a reload does not say whether the job is to be repeated.
                    followed = None if record.status in FINAL else self._foreign.pop(record.id, None)
                    job = followed or JobState.read(record)
                    job.load(record)
                    self._take(job, record)
            except ValueError as error:
                logger.error("A job is left in the store, because %s", error)
            if record.request == "cancel" and record.id in self._submitter.jobs:
                self._submitter.cancel(self._submitter.jobs[record.id])
        if repeated := {each.id for each in records if _is_to_repeat(each)}:
            self._submitter.await_repetitions(repeated)

    def lose(self, ids: Collection[str]) -> None:
        """Stop scheduling jobs that this member no longer owns, and follow them as foreign jobs."""
        for job_id in ids:
            self._submitter.hooks.queue.discard(job_id)
            if job := self._submitter.jobs.pop(job_id, None):
                self._submitter.release(job)
                self._follow(job)

    def recall(self, job_id: str) -> tuple[Record, Sequence[str]] | None:
        """Return one of this member's jobs with its spec, and the ids of its inputs."""
        job = self._submitter.jobs.get(job_id)
        return (job.record(has_spec=True), job.spec.after) if job else None

    async def find(self, ids: Sequence[str]) -> dict[str, JobState]:
        """Return those of the jobs that exist. Raises OSError."""
        found = {each: self._submitter.jobs[each] for each in ids if each in self._submitter.jobs}
        records = await self._store.get([each for each in ids if each not in found or found[each].is_final])
        return found | {each.id: self.state_of(each) for each in records.values()}

    async def latest(self, jobs: list[JobState]) -> list[JobState]:
        """Return the jobs, with each one that has been repeated replaced by its new generation. Raises OSError."""
        found = await self.find([each.id for each in jobs if each.is_final])
        latest = []
        for old in jobs:
            new = found.get(old.id, old)
            is_unchanged = new.is_final and new.generation == old.generation
            latest.append(old if is_unchanged else new)
        return latest

    def state_of(self, record: Record) -> JobState:
        """Return the `JobState` for a record. An existing object is reused, so that all handles see the same state."""
        own = self._submitter.jobs.get(record.id)
        if own and not (own.is_final and _is_to_repeat(record)):
            return own
        known = self._foreign.get(record.id)
        record = _as_followed(record)
        if known or record.status not in FINAL:
            return known or self._follow(JobState.read(record))
        # Many jobs may have this one as an input, and should share one copy of its result.
        key = (record.id, record.state)
        job = self._final.get(key)
        if job is None:
            job = self._final[key] = JobState.read(record)
        return job

    def _repeat(self, record: Record) -> None:
        """Start a new generation of a final job. Do nothing if it has been restarted already."""
        old = JobState.read(record)
        if self._submitter.jobs.get(old.id, old).is_final:
            fresh = JobState(old.id, old.kind, old.spec)
            job = self._foreign.pop(old.id, None) or fresh
            job.load(fresh.record())
            job.spec = old.spec
            job.allowed = old.allowed
            job.shape = old.shape
            self._take(job, record)
            self._submitter.save(job)

    def _take(self, job: JobState, record: Record) -> None:
        """Give a stored job to the submitter. Run its hook if it is final, and otherwise leave it to `_resume`."""
        job.foreign_author = authors.foreign_author(self._host, job.spec.signature, record.is_taken)
        job.inputs = ()
        job.missing_inputs = 1  # so that nothing queues it before `_resume` does
        self._submitter.own(job, is_new=False)
        if record.spec == LOST_SPEC:
            self._submitter.finish(job, "failed", encode_error("LookupError", "the file with the job's fields is lost"))
            self._submitter.save(job)  # also one that had ended is settled, since no hook can run
        if job.is_final:
            if not job.spec.has_hooks:  # a member that does not know the class has cancelled it, and left it unsettled
                self._submitter.save(job)
            self._submitter.settle(job, may_have_begun=True)
            job.notify()
            return
        if job.output:
            job.notify()  # a reader may have followed the job, and missed this output
        if not self._adopted:
            self._wire.spawn(self._resume())
        self._adopted[job] = job.number

    async def _resume(self) -> None:
        """Queue adopted jobs once the workers have listed what they hold, since the store may not know of that."""
        await poll_until(self._host.is_running)
        jobs = self._adopted
        self._adopted = {}
        clock = self._wire.loop.time
        self._dispatcher.call_roll()  # earlier lists were not compared with these jobs
        deadline = clock() + _ROLL_CALL_S
        await asyncio.sleep(_POLL_S)
        await poll_until(self._have_workers_reported, _ROLL_CALL_S, _POLL_S)
        with suppress(NodeClosed):
            inputs: WeakValueDictionary[str, JobState] = WeakValueDictionary()  # so that each input is read once
            for job, number in jobs.items():
                await self._load_inputs(job, number, inputs)
        # A job that is stored as running on an absent worker waits until that worker returns or is given up.
        while jobs := {job: number for job, number in jobs.items() if job.number == number and self._is_stranded(job)}:
            for job in jobs:
                self._check_absent_worker(job, has_timed_out=clock() > deadline)
            await asyncio.sleep(_POLL_S)

    def _have_workers_reported(self) -> bool:
        """Return whether the roll call is complete.

        A worker without an address seems dead until it dials this member, so it is waited for too.
        """
        silent = (each for each in Members.of(self._host.node).all() if each.status == "dead" and not each.is_gone)
        may_yet_dial = any(SECTION in each.sections and not each.addresses for each in silent)
        return not may_yet_dial and all(each.is_ready for each in self._dispatcher.workers.values())

    def _is_stranded(self, job: JobState) -> bool:
        return job.placement is not None and job.placement.peer_id not in self._dispatcher.workers

    def _check_absent_worker(self, job: JobState, has_timed_out: bool) -> None:
        """Count a stranded job's attempt as lost if its worker is not expected to return."""
        if job.placement and self._submitter.is_open:
            entry = Members.of(self._host.node).get(job.placement.peer_id)
            is_removed = self._host.is_removed() or self._host.members.is_removed(job.placement.peer_id)
            if is_removed or has_timed_out or (entry and entry.is_gone):
                self._submitter.on_lost(job, may_have_died=True)

    async def _load_inputs(self, job: JobState, number: int, read: WeakValueDictionary[str, JobState]) -> None:
        """Load a job's inputs, retrying during an outage, and let the job wait for them. `read` caches inputs."""
        while job in self._submitter.unfinished:
            try:
                inputs = {each: cached for each in job.spec.after if (cached := read.get(each))}
                inputs |= await self.find([each for each in job.spec.after if each not in inputs])
                read.update(inputs)
                if job.number != number:  # it was adopted again, and a later `_resume` has it
                    return
                job.inputs = [inputs[each] for each in job.spec.after]
            except NodeClosed:
                raise
            except OSError:
                await asyncio.sleep(_POLL_S)
            except (KeyError, ValueError) as error:
                self._submitter.finish(job, "failed", encode_error("LookupError", f"an input is lost: {error}"))
            else:
                self._submitter.await_inputs(job)
                return

    def _follow(self, job: JobState) -> JobState:
        if not job.is_final and self._submitter.is_open:
            self._foreign[job.id] = job
            if self._polling is None or self._polling.done():
                self._polling = self._wire.spawn(self._poll())
        return job

    async def _poll(self) -> None:
        """Refresh the foreign jobs from the store for as long as there are any."""
        misses: dict[str, int] = {}
        while self._foreign:
            await asyncio.sleep(_POLL_S)
            with suppress(OSError, NodeClosed):
                ids = list(self._foreign)
                records = await self._store.get(ids, with_spec=False)
                for record in records.values():
                    self._update(record)
                misses = {each: misses.get(each, 0) + 1 for each in ids if each not in records}
                for job_id in [each for each, count in misses.items() if count >= _MISSING_POLLS]:
                    self._fail_missing(job_id)

    def _fail_missing(self, job_id: str) -> None:
        """Fail a foreign job whose row has disappeared, in memory only, so that its waiters do not hang."""
        if job := self._foreign.pop(job_id, None):
            job.outcome = encode_error("LookupError", f"the store has lost the job {job_id!r}")
            job.status = "failed"
            job.is_final = True
            job.notify()

    def _update(self, record: Record) -> None:
        if job := self._foreign.get(record.id):
            output = job.output
            job.load(_as_followed(record))
            job.placement = None  # only the owner follows attempts
            if job.is_final:
                self._foreign.pop(job.id, None)
            if job.is_final or job.output != output:
                job.notify()


def _is_to_repeat(record: Record) -> bool:
    return record.request == "repeat" and record.status in FINAL


def _as_followed(record: Record) -> Record:
    """Return a record as handles should see it: a job with a pending "repeat" request is waiting."""
    if not _is_to_repeat(record):
        return record
    state = StoredState.decode(record.state)._replace(output=None)
    return record._replace(status="waiting", state=cbor.encode(state), outcome=None, progress=None)
