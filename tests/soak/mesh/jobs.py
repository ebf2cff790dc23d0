"""The ledger's rules for how jobs end, and where. These lines of the journals tell it:

% WAY ID TIME                 an attempt is running on this member, or in its child process
x WAY ID TIME                 the attempt is about to end its child process
# WAY ID TIME OUTCOME [WHY]   the job's hook runs on this member; OUTCOME is `done` or the type of an error
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from itertools import pairwise
from typing import NamedTuple

from tests.soak.mesh.seats import DATABASE, SHARERS
from tests.soak.mesh.ways import Id

RUNNING, CRASHING, ENDED = "%", "x", "#"
DONE, RETRIES = "done", 1
_DEATHS_UNTIL_BLAMED = 5


class _End(NamedTuple):
    at: float
    member: str
    outcome: str
    why: str


class Jobs:
    """is_disturbed: whether any of some members had a fault between two times. kills: the times of all kills."""

    def __init__(self, is_disturbed: Callable[[list[str], float, float], bool]) -> None:
        self.kills: list[float] = []
        self._is_disturbed = is_disturbed
        self._begun: dict[str, float] = {}
        self._crashes: Counter[str] = Counter()
        self._ends: defaultdict[str, list[_End]] = defaultdict(list)

    def begin(self, job: str, at: float) -> None:
        """Enter a call of `submit`."""
        self._begun[job] = at

    def crash(self, job: str) -> None:
        """Enter that an attempt has ended its child process."""
        self._crashes[job] += 1

    def end(self, job: str, member: str, at: float, outcome: str, *why: str) -> None:
        """Enter that a hook has run."""
        self._ends[job].append(_End(at, member, outcome, " ".join(why)))

    def faults(self) -> Iterator[str]:
        """Yield a line for each broken promise."""
        for job, ends in self._ends.items():
            for end in ends:
                kills = sum(self._begun.get(job, end.at) < at < end.at for at in self.kills)
                if not self._may_end(job, end.outcome, kills):
                    causes = f"{kills} kills of members and {self._crashes[job]} crashes of its own"
                    yield f"job {job} has failed with {end.outcome} after {causes}: {end.why}"
            if Id.read(job).sender in SHARERS:
                yield from self._faults_of_sharing(job, sorted(ends))

    def _may_end(self, job: str, outcome: str, kills: int) -> bool:
        if outcome == "WorkerDied":  # no fault keeps a worker silent for five minutes
            return kills >= _DEATHS_UNTIL_BLAMED
        return outcome == DONE or (outcome == "ProcessDied" and self._crashes[job] > RETRIES)

    def _faults_of_sharing(self, job: str, ends: list[_End]) -> Iterator[str]:
        submitter, first = Id.read(job).sender, ends[0]
        may_move = self._is_disturbed([submitter, DATABASE], self._begun.get(job, first.at), first.at)
        if first.member != submitter and not may_move:
            yield f"job {job} was taken over by {first.member}, outside all faults"
        for earlier, later in pairwise(ends):
            if not self._is_disturbed([earlier.member, later.member, DATABASE], earlier.at, later.at):
                yield f"job {job} had its hook run again on {later.member}, outside all faults"

    def totals(self) -> dict[str, int]:
        """Return how much these rules had to judge."""
        firsts = {job: min(ends) for job, ends in self._ends.items()}
        return {
            "jobs_taken_over": sum(end.member != Id.read(job).sender for job, end in firsts.items()),
            "jobs_failed_by_crashes": sum(end.outcome == "ProcessDied" for end in firsts.values()),
            "children_crashed": self._crashes.total(),
        }
