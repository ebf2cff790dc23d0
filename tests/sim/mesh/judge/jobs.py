"""The records of jobs, and which faults have touched each of them."""

from __future__ import annotations

import math
from collections import defaultdict
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, NamedTuple

from tests.sim.mesh.judge import faults as kinds
from tests.sim.mesh.judge.faults import APART, DOWN, NEWS_S, Fault, between, hits
from tests.sim.mesh.judge.judge import TIMER_SLACK_S
from tests.sim.mesh.judge.records import CANCELLED, RETURNED, Operation, Run, Script, now, text_of

if TYPE_CHECKING:
    from tests.sim.mesh.program.app import App, Step
    from tests.sim.mesh.program.host import Host
    from tests.sim.mesh.program.program import Program

NO_DATABASE = "loss of the database"
FAILOVER = "failover"
OFF_THE_DATABASE = NO_DATABASE, kinds.CUT, kinds.SUSPEND
UNREACHABLE = "the database of jobs cannot be reached"
SCALE = 32
"""The limits of results, inputs and output are so many times lower than the real ones."""
MAX_FIELDS = 1 << 20
MAX_RESULT = (16 << 20) // SCALE
MAX_INPUTS = (56 << 20) // SCALE
MAX_OUTPUT = (32 << 20) // SCALE
MAX_ERROR = 16_000
DEATHS_UNTIL_ALONE = 3
ALONE_S = 10.0
"""After so many deaths a job starts alone, and for so long not even an ordinary job may join it."""
MAX_DEATHS = 5
"""A job fails with `WorkerDied` after this many workers have died under it. Its last attempt must start alone."""
TRAVEL_S = 2.0
"""Without a fault, news of a job reaches its worker or its store sooner."""
ROLL_CALL_S = 9.0
"""After a start or a takeover, an owner may need so long to hear from all workers."""
EXIT_WAIT_S = 5.0
"""How long the next job of a key waits for code that was interrupted."""
RAISES = "Provoked"
EXITS = "SystemExit"
OVERFLOWS = "ValueError"
RETURNS_JUNK = "TypeError"
TIMES_OUT = "TimeoutError"
POSTPONES = "RetryLater"
GIVES_UP = "DoNotRetry"
KILLS = "WorkerDied"
"""How an attempt goes wrong, named by the type of the error with which its job would fail."""


@dataclass(eq=False)
class Service:
    """How one life serves a class. allowed: names or peer ids. is_outdated: its class lacks a field."""

    concurrency: int
    grace: float
    allowed: list[str] | None = None
    is_outdated: bool = False
    since: float = field(default_factory=now)

    def admits(self, app: App, worker: App) -> bool:
        return self.allowed is None or app.peer_id in (worker.peer_id, *self.allowed) or app.name in self.allowed


class Outcome(NamedTuple):
    """The text of a job that is done is the label of the attempt whose result counts."""

    status: str
    type: str
    text: str


class Job(Operation):
    """A job, and the `submit` that made it. mesh_id: its id in the mesh, once known. kind: the name of its class.

    mishaps: how its first attempts go wrong.
    outcomes: each that anybody has seen, and when first. given_up_at: when its `map` has ended.
    is_abandoned: that `map` has had to cancel it.
    postponement_s: the delay of each `RetryLater` that its task or hook raises.
    hook_postponements: how many runs of its hook raise `RetryLater`. postponed_hooks: those that have done so.
    hook_retries: how often a hook that raises is to be retried. failed_hooks: the runs that have asked for that.
    items: how many each attempt emits. cleanup_s: how long its code goes on after a cancellation.
    child: a job for which its attempts wait first, if their worker can read that one.
    """

    def __init__(self, step: Step, kind: str, script: Script, **options: Any) -> None:
        super().__init__(step, f"job {kind}", script)
        self.kind = kind
        self.options = options
        self.mesh_id: str | None = None
        self.hook = Script()
        self.result_length = 0
        self.items = 0
        self.item_length = 0
        self.cleanup_s = 0.0
        self.hook_kills = self.is_abandoned = False
        self.stored_at = self.given_up_at = math.inf
        self.mishaps: list[str] = []
        self.postponement_s = 0.0
        self.hook_postponements = 0
        self.postponed_hooks: list[Run] = []
        self.hook_retries = 0
        self.failed_hooks: list[Run] = []
        self.after: list[Job] = []
        self.child: Job | None = None
        self.attempts: list[Attempt] = []
        self.outcomes: dict[Outcome, float] = {}
        self.cancels: list[Operation] = []
        self.repeats: list[Operation] = []

    retries = property(lambda self: self.options.get("retries", 0))
    retry_delay = property(lambda self: self.options.get("retry_delay", 0.25))
    timeout = property(lambda self: self.options.get("timeout", math.inf))
    delay = property(lambda self: self.options.get("delay", 0))
    where = property(lambda self: self.options.get("where"))
    key = property(lambda self: self.options.get("key"))
    gpus = property(lambda self: self.options.get("needs", {}).get("gpu", 0))

    @property
    def has_hooks(self) -> bool:
        return self.kind != "Errand"

    @property
    def hooks(self) -> list[Run]:
        return [each for each in self.runs if each.kind == "hook"]

    @property
    def final_at(self) -> float:
        """When it was first seen to have ended."""
        return min(self.outcomes.values(), default=math.inf)

    def backoff(self, failures: int) -> float:
        """Return how long it waits after so many failures, without the jitter."""
        return self.retry_delay * 2 ** (failures - 1)

    def is_meant_for(self, worker: App) -> bool:
        return self.where is None or worker.name in self.where or worker.peer_id in self.where

    def __str__(self) -> str:
        return f"{super().__str__()}, {self.options}" + "".join(f" after {each.id}" for each in self.after)


@dataclass(eq=False)
class Attempt:
    """A run of `process`. number: its `Task.attempt`. label: what tells its result or error from all others."""

    job: Job
    run: Run
    number: int
    label: str
    mishap: str | None
    progress: float = 0.0
    emitted_at: list[float] = field(default_factory=list)
    cleans_up_until: float = 0.0
    waited_at: float = math.inf

    def item(self, index: int) -> dict[str, Any]:
        return {"attempt": self.label, "index": index, "text": text_of(f"{self.label} {index}", self.job.item_length)}

    @property
    def exited_at(self) -> float:
        """When its code has ended. A cancellation ends `run`, and the cleanup comes after that."""
        return max(self.run.ended, min(self.cleans_up_until, self.run.app.ended_at))

    @property
    def exempt_at(self) -> float:
        """From when isolation does not concern it, because it has waited for a job or has ended."""
        return min(self.waited_at, self.run.ended)

    @property
    def text(self) -> str:
        """The text of the attempt's result or error."""
        return f"{self.label} {text_of(self.label, MAX_RESULT if self.mishap == OVERFLOWS else self.job.result_length)}"

    @property
    def failure(self) -> str | None:
        if self.run.outcome == CANCELLED and self.run.ended > self.run.begun + self.job.timeout - TIMER_SLACK_S:
            return TIMES_OUT
        return self.mishap if self.run.outcome == RETURNED else None

    @property
    def uses_a_retry(self) -> bool:
        return self.failure not in (None, POSTPONES, GIVES_UP)

    @property
    def has_succeeded(self) -> bool:
        return self.run.outcome == RETURNED and not self.mishap

    def __str__(self) -> str:
        return f"attempt {self.number}: {self.run}"


@dataclass(eq=False)
class Wait:
    """A call of `result`. It is no `Operation`, since a job without a worker may rightly outlast a rest."""

    job: Job
    app: App
    handle: Any


class Jobs(list[Job]):
    """All jobs. sharing: the hosts with a `tasks_url`. unaware: those that do not define the class "Bill".

    unsettled: by job id, the status of each such row in the shared store. attempts: those that each life has run.
    """

    def __init__(self, program: Program) -> None:
        super().__init__()
        self.program = program
        self.sharing: set[Host] = set()
        self.unaware: set[Host] = set()
        self.services: dict[tuple[App, str], Service] = {}
        self.attempts: defaultdict[App, list[Attempt]] = defaultdict(list)
        self.waits: list[Wait] = []
        self.unsettled: dict[str, str] = {}
        self._owners: defaultdict[str | None, list[tuple[float, str]]] = defaultdict(list)
        self._failovers: defaultdict[str | None, list[float]] = defaultdict(list)

    def on_row(self, mesh_id: str, owner: str, status: str | None) -> None:
        """Enter a write to the shared store. A settled job has no status."""
        if not (owners := self._owners[mesh_id]) or owners[-1][1] != owner:
            owners.append((now(), owner))
            self.program.world.note(f"the job {mesh_id} belongs to {self.program.latest.get(owner, owner)}")
        if status:
            self.unsettled[mesh_id] = status
        else:
            self.unsettled.pop(mesh_id, None)

    def on_lost_commit(self, mesh_id: str, since: float) -> None:
        self._failovers[mesh_id].append(since)
        self.unsettled.pop(mesh_id, None)

    def is_shared(self, job: Job) -> bool:
        return job.app.host in self.sharing

    def knows(self, app: App, kind: str) -> bool:
        return kind != "Bill" or app.host not in self.unaware

    def can_read(self, app: App, job: Job) -> bool:
        return app.host in self.sharing if self.is_shared(job) else app.peer_id == job.app.peer_id

    def working(self, app: App) -> list[Attempt]:
        return [each for each in self.attempts[app] if each.run.outcome is None]

    def sharing_key_with(self, job: Job) -> list[Job]:
        """Return the other jobs in a job's store that have its key."""
        if job.key is None:
            return []
        return [each for each in self if each.key == job.key and each is not job and self.can_read(each.app, job)]

    def ahead_of(self, job: Job) -> list[Job]:
        """Return the jobs that may get a job's key before it. After a fresh start, a later one may hold the key."""
        return [each for each in self.sharing_key_with(job) if each.begun < job.stored_at or self.fresh_starts(job)]

    # -- owners

    def tenures(self, job: Job) -> list[tuple[float, str]]:
        """Return from when each peer id has owned a job."""
        return self._owners[job.mesh_id] or [(job.begun, job.app.peer_id)]

    def life_of(self, peer_id: str, at: float) -> App | None:
        """Return the life that an owner had begun last by then. There is none for the owner "nobody"."""
        lives = self.program.latest[peer_id].host.lives if peer_id in self.program.latest else []
        return next((app for app in reversed(lives) if app.peer_id == peer_id and app.begun_at < at), None)

    def owners(self, job: Job, since: float, until: float) -> list[App]:
        """Return a life of each member that has owned a job at some time in between."""
        tenures = self.tenures(job)
        ends = [*(at for at, _ in tenures[1:]), math.inf]
        peers = [peer for (at, peer), end in zip(tenures, ends, strict=True) if at < until and since < end]
        return [app for peer in peers if (app := self.life_of(peer, until))]

    def is_given_up(self, job: Job) -> bool:
        return self.tenures(job)[-1][1] == "nobody" and self.unsettled.get(job.mesh_id) == "waiting"

    def has_moved(self, job: Job, since: float = 0.0, until: float = math.inf) -> bool:
        return any(since < at < until for at, _ in self.tenures(job)[1:])

    # -- faults

    def losses(self, job: Job) -> list[float]:
        """Return the time to which each failover or restore has set a job back."""
        if self.is_shared(job):
            return self._failovers[job.mesh_id]
        settled_at = max([job.final_at, *(each.ended for each in job.hooks)]) + TRAVEL_S
        restores = hits(job.app.host, [kinds.RESTORE], job.begun, math.inf)
        return [each.begun for each in restores if each.begun < settled_at or job.repeats]

    def fresh_starts(self, job: Job) -> int:
        """Return how often a job may have begun again, with new retries and a new outcome."""
        return len(self.losses(job)) + sum(not isinstance(each.error, ValueError | KeyError) for each in job.repeats)

    def outcome_of(self, job: Job) -> Outcome | None:
        """Return how a job has ended, if that is known and still stands."""
        return next(iter(job.outcomes)) if job.outcomes and not self.fresh_starts(job) else None

    def store_faults(self, host: Host, since: float, until: float) -> list[Fault]:
        """Return the faults that can have held up a host's writes of jobs."""
        own = OFF_THE_DATABASE if host in self.sharing else (kinds.FULL_DISK, kinds.SLOW_DISK)
        return hits(host, (*own, *kinds.STILL), since - TRAVEL_S, until)

    def is_hindered(self, job: Job, app: App, since: float, until: float) -> bool:
        """Return whether news may have been slow between a life, while it ran, and the job's store."""
        owners = self.owners(job, since, until)
        if not owners or self.has_moved(job, since - ROLL_CALL_S, until):
            return True
        down_since = max(since - ROLL_CALL_S, job.begun - NEWS_S)
        return any(
            owner.removed_at < until
            or self.store_faults(owner.host, since, until)
            or between(owner.host, app.host, since, until, APART)
            or (owner is not app and owner.ended_at < until)
            or (owner.host is not app.host and hits(owner.host, DOWN, down_since, until))
            for owner in owners
        )
