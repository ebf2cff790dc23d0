"""Runs the jobs that share a key one at a time, in order of submission.

Several members may own jobs with the same key, so the store decides which job holds it (store/key_table.py). `Keys`
keeps a *line* for each key that this member's jobs use. One background task writes the changes of all lines in batches,
and reads back their holders. A line is polled while it waits for something that this member would not notice.

A holder lets go of its key in three ways:

- It ends. If its code was interrupted, its owner first waits for the worker to confirm that the code has ended too.
- It has ended, but its owner has crashed. A member that waits for the key then deletes its row.
- It *yields* to an earlier job that was repeated. It does so only before its first attempt or while it awaits an input.
"""

from __future__ import annotations

import asyncio
import heapq
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from itertools import islice

from peercore.base.log_throttle import LogThrottle
from peercore.base.waiting import end_task
from peercore.mesh.member_list import logger
from peercore.mesh.tasks.job_state import JobState
from peercore.mesh.tasks.store import JobStore
from peercore.mesh.tasks.store.key_table import Holder, KeyChanges
from peercore.mesh.tasks.store.schema import MAX_ROWS
from peercore.mesh.tasks.wire import Key, Wire
from peercore.node.protocol import Timer

EXIT_WAIT_S = 5.0
"""How long the next job waits for code that was interrupted."""
_POLL_S = 0.2
_POLL_SHARE = MAX_ROWS // 3
"""A poll reads this many lines of each of three kinds, so that its cost does not grow with the backlog."""
_STUCK_S = 600.0
_STOP_TIMEOUT_S = 1.0


@dataclass(slots=True)
class _Line:
    """This member's part in one key. Dicts serve as ordered sets, so that simulations replay."""

    jobs: dict[str, JobState] = field(default_factory=dict)  # its unfinished jobs, by id
    holder: JobState | None = None  # the one that may start
    exiting: int = 0  # interrupted attempts whose code may still run; meanwhile there is no `holder`
    stored: Holder | None = None  # the holder according to the last read, whoever owns it
    stored_since: float = 0.0  # when that last changed
    # The changes that are yet to be written, by job id. `KeyChanges` describes them.
    entering: dict[str, None] = field(default_factory=dict)
    leaving: dict[str, None] = field(default_factory=dict)
    yielding: dict[str, list[str]] = field(default_factory=dict)

    @property
    def has_changes(self) -> bool:
        return bool(self.entering or self.leaving or self.yielding)


class Keys:
    """The keys of a submitter's jobs. It calls `on_change` with a job for which `may_start` has changed."""

    def __init__(self, wire: Wire, store: JobStore, on_change: Callable[[JobState], None]) -> None:
        self._wire = wire
        self._store = store
        self._on_change = on_change
        self._lines: dict[str, _Line] = {}
        self._due: dict[str, None] = {}  # the keys to update now
        self._polled: dict[str, None] = {}  # the keys to update at the next poll
        self._exits: dict[tuple[str, Key], tuple[str, Timer]] = {}  # the key and the timeout, by worker and attempt
        self._updating: asyncio.Task[None] | None = None
        self._timer: Timer | None = None
        self._is_open = True
        self._log_throttle = LogThrottle(1, 60)
        self._stuck_throttle = LogThrottle(1, _STUCK_S)

    async def stop(self) -> None:
        """Release the keys of the jobs that have just ended, unless the store is slow."""
        self._is_open = False
        if self._updating:
            try:
                await asyncio.wait([self._updating], timeout=_STOP_TIMEOUT_S)
            finally:
                await end_task(self._updating)

    def may_start(self, job: JobState) -> bool:
        """Return whether a job holds its key, or has none."""
        key = job.spec.key
        return key is None or (key in self._lines and self._lines[key].holder is job)

    def why_waiting(self, key: str, job: JobState) -> str:
        """Return why a job may not start, for the dashboard."""
        holder = self._lines[key].stored if key in self._lines else None
        if holder and holder.job_id != job.id:
            return f"the job {holder.job_id!r} holds its key {key!r}"
        return f"its key {key!r} is not free yet"

    def add(self, key: str, job: JobState, *, is_new: bool) -> None:
        """Let an unfinished job wait for its key. Only a new job is certain to have a row."""
        line = self._line(key)
        line.jobs[job.id] = job
        if not is_new:
            line.entering[job.id] = None
        if not is_new or line.holder is None:
            self._update_soon(key)

    def remove(self, key: str, job: JobState) -> None:
        """Forget a job that has ended or has another owner. Its row stays until `release`."""
        if (line := self._lines.get(key)) and line.jobs.get(job.id) is job:
            del line.jobs[job.id]
            line.yielding.pop(job.id, None)
            if line.holder is job:
                line.holder = None
            self._polled[key] = None

    def release(self, key: str, job: JobState) -> None:
        """Delete the row of a job whose outcome is on disk."""
        self._line(key).leaving[job.id] = None
        self._update_soon(key)

    def await_exit(self, key: str, peer_id: str, attempt: Key) -> None:
        """Start no job of this key until `on_exit`, or for `EXIT_WAIT_S`."""
        if self._is_open and (peer_id, attempt) not in self._exits:
            line = self._line(key)
            line.exiting += 1
            self._set_holder(line, None)
            timeout = self._wire.call_later(EXIT_WAIT_S, partial(self.on_exit, peer_id, attempt))
            self._exits[peer_id, attempt] = key, timeout

    def on_exit(self, peer_id: str, attempt: Key) -> None:
        """Note that the code of an attempt has ended on a worker."""
        if awaited := self._exits.pop((peer_id, attempt), None):
            key, timeout = awaited
            timeout.cancel()
            self._lines[key].exiting -= 1
            self._update_soon(key)

    def _line(self, key: str) -> _Line:
        if key not in self._lines:
            self._lines[key] = _Line()
        return self._lines[key]

    def _set_holder(self, line: _Line, job: JobState | None) -> None:
        previous = line.holder
        if job is not previous:
            line.holder = job
            for changed in filter(None, (previous, job)):
                self._on_change(changed)

    # -- the store

    def _update_soon(self, key: str) -> None:
        if self._is_open:
            self._due[key] = None
            self._timer = self._timer or self._wire.every(_POLL_S, self._poll)
            if self._updating is None or self._updating.done():
                self._updating = self._wire.spawn(self._update_due())

    def _poll(self) -> None:
        """Update the polled lines. The timer stops when there is no line, and `_update_soon` starts it again."""
        # The lines that have changed last are the likeliest to change again. The others take turns.
        recent = heapq.nlargest(_POLL_SHARE, self._polled, key=lambda key: self._lines[key].stored_since)
        keys = [*recent, *islice(self._polled, _POLL_SHARE)]
        if self._store.is_shared:
            # Another member may repeat an earlier job at any time, so all lines take turns to be checked for that.
            for key in list(islice(self._lines, _POLL_SHARE)):
                line = self._lines[key] = self._lines.pop(key)
                if line.holder and line.holder.status == "waiting":
                    keys.append(key)
        for key in keys:
            self._update_soon(key)
        if self._timer and not self._lines:
            self._timer.cancel()
            self._timer = None

    async def _update_due(self) -> None:
        while keys := list(islice(self._due, MAX_ROWS)):
            for key in keys:
                del self._due[key]
                self._polled.pop(key, None)
            try:
                await self._update({key: self._lines[key] for key in keys})
            except OSError as error:
                self._polled |= dict.fromkeys(keys)
                if self._log_throttle.admit() is not None:
                    logger.warning("Jobs with a key are waiting, because the job store failed: %s", error)

    async def _update(self, lines: dict[str, _Line]) -> None:
        """Write the changes of some lines, and act on their holders. After an error, the changes are still pending."""
        changes = KeyChanges()
        taken = []
        for key, line in lines.items():
            entering, line.entering = line.entering, {}
            leaving: dict[str, None] = {}
            if not line.exiting:
                leaving, line.leaving = line.leaving, {}
            taken.append((line, entering, leaving))
            changes.entering |= dict.fromkeys(entering, key)
            changes.leaving += leaving
            changes.yielding |= line.yielding
        try:
            holders = await self._store.keys.update(list(lines), changes)
        except OSError:
            self._store.keys.check_again()
            for line, entering, leaving in taken:
                line.entering |= entering
                line.leaving |= leaving
            raise
        for key, line in lines.items():
            line.yielding.clear()
            # A change during the write may have outdated the holder. Both it and `on_exit` cause another update.
            if self._is_open and not line.exiting and not line.has_changes:
                self._on_holder(key, line, holders.get(key))

    def _on_holder(self, key: str, line: _Line, holder: Holder | None) -> None:
        """Act on what the store says about a key."""
        if not line.jobs:
            del self._lines[key]
            self._due.pop(key, None)
            self._polled.pop(key, None)
            return
        now = self._wire.loop.time()
        if holder != line.stored:
            line.stored = holder
            line.stored_since = now
        job = line.jobs.get(holder.job_id) if holder else None
        if holder is None:  # the store has lost the rows, or the jobs were added after the read
            line.entering = dict.fromkeys(line.jobs)
        elif holder.has_ended:
            job = None
            # Its owner gets the time to wait for its code.
            if not holder.may_be_running or now >= line.stored_since + EXIT_WAIT_S:
                line.leaving[holder.job_id] = None
                self._update_soon(key)
        elif job is None:
            if now > line.stored_since + _STUCK_S and self._stuck_throttle.admit() is not None:
                message = "Jobs with the key %r have waited for %.0f s for the job %r, which is not this member's"
                logger.warning(message, key, now - line.stored_since, holder.job_id)
        elif job.status == "waiting":
            inputs = _unfinished_inputs_with_key(job)
            if inputs or (holder.is_overtaken and _may_yield(job)):
                line.yielding[job.id] = inputs[:MAX_ROWS]
                job = None
        self._set_holder(line, job)
        if job is None or job.is_resuming or (holder and holder.is_overtaken):
            self._polled[key] = None


def _may_yield(job: JobState) -> bool:
    """Return whether a waiting holder lets an earlier job go first. One that only awaits its retry does not."""
    return not job.is_resuming and (job.missing_inputs > 0 or job.attempt == 0)


def _unfinished_inputs_with_key(job: JobState) -> list[str]:
    """Return the ids of the jobs that a holder waits for, directly or not, and that need its key.

    They are usually earlier jobs. But one that was restored from the archive or after a failover has a later place.
    """
    found: dict[JobState, None] = {}
    pending = list(job.inputs)
    while pending:
        if not (each := pending.pop()).is_final and each not in found:
            found[each] = None
            pending += each.inputs
    return [each.id for each in found if each.spec.key == job.spec.key]
