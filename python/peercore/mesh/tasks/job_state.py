"""A job in its submitter's memory, and its conversion to and from the store's `Record`.

`Spec` is the immutable part of a job, and `JobState` adds everything that changes. The `Submitter` makes these
transitions, and the user's `Job` handle reads them:

State    Shown by                       Next
-------  -----------------------------  ----
waiting  `status` "waiting"             running, or ended by a cancellation or a failed input
running  "running", with a `placement`  ended, or waiting after a lost or postponed attempt, or before a retry
ended    a `status` in `FINAL`          final, once the store has the outcome
final    `is_final`                     none: a repetition is a new `JobState`, with a new `generation`

Users never see the state "ended", because a crash would take its outcome back.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import Any, NamedTuple

from peercore import cbor
from peercore.base import clock, randomness
from peercore.base.backoff import backoff_delay
from peercore.mesh.errors import TaskCancelled, TaskFailed
from peercore.mesh.tasks import classes
from peercore.mesh.tasks.base_task import BaseTask, route_of
from peercore.mesh.tasks.room import Demand, read_needs
from peercore.mesh.tasks.store import Record
from peercore.mesh.tasks.store.table import KEYED, TYPED, class_name
from peercore.mesh.tasks.values import Shape, decode_result, encode_items, plain_fields, shape_of
from peercore.mesh.tasks.wire import Key, read_error, read_error_type

FINAL = ("done", "failed", "cancelled")
DEATHS_UNTIL_ALONE = 3
"""After this many worker crashes, a job is a *suspect*, and starts alone on its worker (see blame.py)."""
DEATHS_UNTIL_FAILED = 5
DEFAULT_RETRY_DELAY_S = 0.25
_MAX_BACKOFF_S = 300.0
_VERSION = 1
_LARGE_BYTES = 100_000
_SPEC_FIELDS = 7
"""How many fields of a `Spec` are in the `spec` column. The rest are in `extra`, which old rows lack."""
_HOOK_RESTART = 0
"""An entry of `JobState.deaths` that counts an unfinished restart of the hook. Real attempts are numbered from 1."""


class Spec(NamedTuple):
    """A job's serialized task and the options of `Tasks.submit`. The fields are in stored order, so only append."""

    fields: bytes
    priority: int = 5
    retries: int = 0
    timeout: float | None = None
    needs: dict[str, float] | None = None
    after: Sequence[str] = ()
    has_hooks: bool = False
    signature: list[Any] | None = None  # see authors.py
    trace: str | None = None  # the tracing context of the submission
    has_worker_list: bool | None = None  # `where` was given; a schedule's stored digest includes it
    origin: str | None = None  # the module of its class
    retry_delay: float | None = None  # None stands for the default
    key: str | None = None  # see keys.py

    @property
    def first_retry_delay(self) -> float:
        """The seconds between the first failure and its retry."""
        return DEFAULT_RETRY_DELAY_S if self.retry_delay is None else self.retry_delay

    def encode(self) -> bytes:
        """Return the value of the `spec` column."""
        encode = encode_items if len(self.fields) > _LARGE_BYTES else cbor.encode
        return encode([_VERSION, *self[:_SPEC_FIELDS]])

    def encode_extra(self) -> bytes | None:
        """Return the value of the `extra` column: the remaining fields, or None if all of them are None."""
        extra = self[_SPEC_FIELDS:]
        if self.key is None:  # most jobs set neither of the last two fields
            extra = extra[:-2] if self.retry_delay is None else extra[:-1]
        return None if extra.count(None) == len(extra) else cbor.encode(extra)


class Placement(NamedTuple):
    """Where an attempt runs: the worker's peer id and run, and the attempt's number."""

    peer_id: str
    run: bytes
    attempt: int


class OutputLocation(NamedTuple):
    """Where the items of an attempt are: its `Placement`, and what its worker has reported as `Emitted`."""

    peer_id: str
    run: bytes
    attempt: int
    serial: int
    total: int | None


class StoredState(NamedTuple):
    """The list in the `state` column, in stored order. `JobState` describes the fields.

    `output` is omitted if it is None.
    """

    generation: int
    failures: int
    last_failed: int
    deaths: Sequence[int]
    delay: float
    due_at: float
    allowed: list[str] | None
    placement: Sequence[Any] | None  # the fields of a `Placement`
    output: Sequence[Any] | None = None  # the fields of an `OutputLocation`

    @classmethod
    def decode(cls, stored: bytes) -> StoredState:
        """Read the column, and skip the fields of a later release. Raises ValueError."""
        values = cbor.decode(stored)
        expected = cls._fields.index("output")
        if len(values) < expected:
            raise ValueError(f"expected a state of {expected} fields, got {len(values)}")
        return cls(*values[: len(cls._fields)])


class JobState:
    """One job. The defaults are class attributes, so that a waiting job takes little memory."""

    # These are stored.
    status = "waiting"
    outcome: bytes | None = None
    attempt = 0  # the highest attempt number so far
    worker: str | None = None  # the name of the latest attempt's worker
    progress: float | None = None
    failures = 0  # how many retries are used up
    last_failed = 0  # the last attempt that failed or was postponed, so that a duplicate report has no effect
    deaths: Sequence[int] = ()  # the attempts whose workers have died
    delay = 0.0  # the length of the current delay or backoff, in seconds
    due_at = 0.0  # when that delay ends, in Unix time
    allowed: frozenset[str] | None = None  # the names or peer ids of the eligible workers; None allows all
    placement: Placement | None = None
    output: OutputLocation | None = None  # set if the latest attempt has emitted an item

    # These last for one run of the submitter.
    number = 0  # its position in the queue; it gets a new one when it is adopted, and after a `RetryLater`
    is_final = False  # the outcome is on disk
    cls: type[BaseTask] | None = None  # if it was submitted in this run
    shape = Shape()
    refusal_rank = 0.0  # orders the jobs whose typed values a worker has rejected; 0 for all others
    foreign_author: str | None = None  # a peer id or `authors.UNKNOWN`, if the job was taken over
    failed_on: Sequence[str] = ()  # where it has failed, the latest last: peer ids, or a name from the store
    last_failure = (-math.inf, -math.inf)  # when that attempt was placed and reported, by the loop's clock
    avoided: frozenset[str] = frozenset()  # the workers that do not get the retry for now (see retries.py)
    avoids_until: float | None = None  # set when the retry is due
    suspected_crashes = 0  # lost attempts whose workers may have died
    inputs: Sequence[JobState] = ()
    missing_inputs = 0  # how many inputs are not done; the job is queued only at 0
    timer: asyncio.TimerHandle | None = None  # queues the job when its delay ends
    since = 0.0  # when it began to wait or to run, by the loop's clock
    blocked_since: float | None = None  # when it first needed a claim (see backlog.py)
    starts_alone = False  # whether the attempt that the backlog has last chosen isolates its worker
    started_at: float | None = None  # when the latest attempt was placed, in Unix time

    def __init__(self, job_id: str, kind: str, spec: Spec) -> None:
        self.id = job_id
        self.kind = kind
        self.spec = spec
        self.generation = int.from_bytes(randomness.token(4), "big")  # tells it from an earlier job with its id
        self.listeners: list[Callable[[JobState], object]] = []
        self.submitted_at = clock.wall()

    @classmethod
    def read(cls, record: Record) -> JobState:
        """Return a stored job. Raises ValueError."""
        try:
            version, *spec = cbor.decode(record.spec)
            if version != _VERSION:
                raise ValueError(f"it has format {version}, and this release reads {_VERSION}")
            spec = [*spec[:_SPEC_FIELDS], *(cbor.decode(record.extra) if record.extra else ())]
            job = cls(record.id, class_name(record.kind), Spec(*spec[: len(Spec._fields)]))
            job.load(record)
            job.submitted_at = float(record.submitted_at)
            job.shape = shape_of(job.spec.fields, record.kind.endswith(TYPED))
        except (TypeError, ValueError) as error:
            raise ValueError(f"the job {record.id!r} cannot be read: {error}") from None
        return job

    def load(self, record: Record) -> None:
        """Overwrite the stored, mutable attributes with those of a record."""
        self.status = record.status
        self.outcome = record.outcome
        self.attempt = record.attempt
        self.worker = record.worker
        self.progress = record.progress
        self.is_final = record.status in FINAL

        state = StoredState.decode(record.state)
        self.generation = state.generation
        self.failures = state.failures
        self.last_failed = state.last_failed
        self.deaths = state.deaths
        self.delay = state.delay
        self.due_at = state.due_at
        self.allowed = None if state.allowed is None else frozenset(state.allowed)
        # A job that was cancelled on behalf of a gone owner still has the state from when it was running.
        placement = None if self.is_final else state.placement
        self.placement = Placement(*placement[: len(Placement._fields)]) if placement else None
        self.output = OutputLocation(*state.output[: len(OutputLocation._fields)]) if state.output else None

        # `failed_on` is not stored, but the record names the worker of the latest attempt.
        has_latest_attempt_failed = self.failures and self.attempt == self.last_failed
        if self.worker and has_latest_attempt_failed:
            self.failed_on = (self.worker,)

    def count_failure(self, peer_id: str, attempt: int, now: float) -> None:
        """Use up a retry, which will wait for its backoff and prefer another worker."""
        first_delay = self.spec.first_retry_delay
        self.postpone(backoff_delay(self.failures, first_delay, max(first_delay, _MAX_BACKOFF_S), jitter=0.2))
        self.failures += 1
        self.last_failed = attempt
        self.last_failure = (self.since, now)
        self.avoids_until = None
        self.failed_on = (*(each for each in self.failed_on if each != peer_id), peer_id)

    def record(self, *, has_spec: bool = False, is_settled: bool = False) -> Record:
        """Return the job as a row for the store. Only an insert needs `has_spec`, since the spec never changes."""
        # This runs several times per job, so it builds the fields of a `StoredState` as a plain tuple. Calling a class
        # with keywords builds a dict, which `__new__` avoids.
        state = (
            self.generation,
            self.failures,
            self.last_failed,
            self.deaths,
            self.delay,
            self.due_at,
            None if self.allowed is None else sorted(self.allowed),
            self.placement,
        )
        kind = self.kind if self.spec.key is None else self.kind + KEYED
        return Record.__new__(
            Record,
            id=self.id,
            kind=kind + TYPED if self.shape.is_typed else kind,
            spec=self.spec.encode() if has_spec else b"",
            extra=self.spec.encode_extra() if has_spec else None,
            status=self.status,
            state=cbor.encode((*state, self.output) if self.output else state),
            outcome=self.outcome,
            attempt=self.attempt,
            worker=self.worker,
            progress=self.progress,
            is_settled=is_settled,
            key=self.spec.key,
        )

    @property
    def hook_restarts(self) -> int:
        """How many starts of the job's hook, apart from the first, have not finished (see hooks.py)."""
        return self.deaths.count(_HOOK_RESTART)

    @hook_restarts.setter
    def hook_restarts(self, count: int) -> None:
        attempts = [each for each in self.deaths if each != _HOOK_RESTART]
        self.deaths = attempts + [_HOOK_RESTART] * count

    def summary(self, why_waiting: str = "") -> list[Any]:
        """Return the job's row for the dashboard. Every member may read it, so it has no fields or error messages.

        For a final job, call this as the job ends, because the current time is reported as its end.
        """
        worker = self.worker or ""
        percent = round(100 * (self.progress or 0))
        ended_at = clock.wall() if self.is_final else None
        cause = read_error_type(self.outcome) if self.status == "failed" else why_waiting
        return [self.id, self.kind, self.status, worker, percent, self.submitted_at, self.started_at, ended_at, cause]

    @property
    def is_resuming(self) -> bool:
        """Whether it was adopted, and `Recovery` has yet to learn if a worker is running it."""
        return bool(self.missing_inputs) and not self.inputs

    @property
    def possible_deaths(self) -> int:
        """How many workers have died under it, or may have."""
        return len(self.deaths) + self.suspected_crashes

    def demand(self) -> Demand:
        """Return the capacity that the job's next attempt occupies on a worker."""
        needs = read_needs(self.spec.needs) if self.spec.needs else ()
        return _demand(self.kind, needs, self.possible_deaths >= DEATHS_UNTIL_ALONE)

    def rank(self) -> tuple[int, int]:
        """Return the job's order in the backlog, lowest first. The second value is its `number`, or minus that.

        Suspects go before all other jobs, in the order that blame.py explains.
        """
        deaths = self.possible_deaths
        if deaths < DEATHS_UNTIL_ALONE:
            return self.spec.priority, self.number
        return (-2, -self.number) if deaths == DEATHS_UNTIL_ALONE else (-1, self.number)

    def size(self) -> int:
        """Return the bytes of its fields and inputs."""
        size = len(self.spec.fields)
        return size + sum(len(each.outcome or b"") for each in self.inputs) if self.inputs else size

    def key(self) -> Key:
        """Return the key that identifies the job's current attempt."""
        return self.id, self.generation, self.placement.attempt if self.placement else self.attempt

    def postpone(self, delay: float) -> None:
        """Let it start no sooner than in `delay` seconds."""
        self.delay = delay
        self.due_at = clock.wall() + delay

    def remaining_delay(self) -> float:
        """Return the seconds until it may start. A clock that was set back adds no more than the delay itself."""
        return self.delay and min(self.delay, self.due_at - clock.wall())

    async def changed(self) -> None:
        """Wait for `notify`."""
        woken = asyncio.get_running_loop().create_future()

        def wake(_: JobState) -> None:
            if not woken.done():
                woken.set_result(None)

        self.listeners.append(wake)
        try:
            await woken
        finally:
            if wake in self.listeners:
                self.listeners.remove(wake)

    def notify(self) -> None:
        """Call the listeners once: the job is final or has a new `output`, or the submitter stops or is removed."""
        listeners = self.listeners
        self.listeners = []
        for listener in listeners:
            listener(self)

    def find_class(self) -> type[BaseTask] | None:
        """Return its class, if this process has it."""
        return self.cls or classes.find(self.kind, self.spec.origin)

    def result(self) -> Any:
        """Return the result of a job that is done. Raises TypeError if that does not fit its annotation."""
        return decode_result(self.outcome or b"", self.find_class())

    def error(self) -> TaskFailed:
        """Return the error of a job that has failed or was cancelled."""
        error_class = TaskCancelled if self.status == "cancelled" else TaskFailed
        return error_class(*read_error(self.outcome or b""))


@lru_cache(maxsize=256)
def _demand(kind: str, needs: tuple[tuple[str, float], ...], is_alone: bool) -> Demand:
    return Demand(route_of(kind), needs, is_alone)


def key_of(record: Record) -> str | None:
    """Return the ``key=`` of a stored job. Raises ValueError."""
    return JobState.read(record).spec.key if KEYED in record.kind else None


def describe(record: Record) -> dict[str, Any]:
    """Return what the command line shows of a job: fields, options, and `result` or `error`. Raises ValueError."""
    job = JobState.read(record)
    details: dict[str, Any] = {
        "kind": record.kind.replace(KEYED, ""),
        "fields": plain_fields(job.spec.fields),
        "priority": job.spec.priority,
        "retries": job.spec.retries,
        "timeout": job.spec.timeout,
        "needs": job.spec.needs,
        "after": job.spec.after,
        "retry_delay": job.spec.first_retry_delay,
    }
    if job.spec.key is not None:
        details["key"] = job.spec.key
    if job.status == "done":
        details["result"] = decode_result(job.outcome or b"")
    elif job.outcome:
        details["error"] = dict(zip(("type", "text", "traceback"), read_error(job.outcome), strict=True))
    return details
