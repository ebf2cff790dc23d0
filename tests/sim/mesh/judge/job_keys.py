"""The rules for jobs that share a key: they run one at a time, and in order of submission.

That the next job does start is judged in `job_deadlines.py`, as for any other job.
"""

from __future__ import annotations

import math
from collections.abc import Iterator

from tests.sim.mesh.judge.attempts import AttemptRules
from tests.sim.mesh.judge.jobs import EXIT_WAIT_S, TRAVEL_S, Attempt, Job, Jobs
from tests.sim.mesh.judge.judge import TIMER_SLACK_S, Finding


class KeyRules:
    def __init__(self, jobs: Jobs, attempts: AttemptRules) -> None:
        self._jobs = jobs
        self._attempts = attempts

    def judge(self, job: Job) -> Iterator[Finding]:
        """Judge whether the other jobs of its key have waited for this one."""
        for other in self._jobs.sharing_key_with(job):
            if other.attempts and not (self._jobs.losses(job) or self._jobs.losses(other)):
                for attempt in job.attempts:
                    yield from self._judge_exclusion(attempt, other)
                if _was_submitted_before(job, other) and not any(each.repeats for each in job.after):
                    yield from self._judge_order(job, other)
                    yield from self._judge_repetition(job, other)

    def _judge_exclusion(self, attempt: Attempt, other: Job) -> Iterator[Finding]:
        for following in (each for each in other.attempts if each.run.begun > attempt.run.begun):
            if not any(self._may_be_given_up(each, following.run.begun) for each in (attempt, following)):
                yield Finding("key-one-at-a-time", attempt.exited_at < following.run.begun, [attempt.job, other])

    def _judge_order(self, earlier: Job, later: Job) -> Iterator[Finding]:
        """Retries count too, since a job keeps its key between its attempts."""
        repeated_at = min((each.begun for each in earlier.repeats), default=math.inf)
        next_begun = later.attempts[0].run.begun
        for attempt in earlier.attempts:
            if attempt.run.begun < repeated_at and not self._may_be_given_up(attempt, next_begun):
                yield Finding("key-order", attempt.run.begun < next_begun, [earlier, later])

    def _judge_repetition(self, earlier: Job, later: Job) -> Iterator[Finding]:
        """A repeated job goes before the later ones that had not been sent to a worker by then."""
        first = later.attempts[0]
        if len(earlier.repeats) != 1 or not (repeat := earlier.repeats[0]).has_succeeded or first.number > 1:
            return
        reruns = [each for each in earlier.attempts if each.run.begun > repeat.begun]
        if not reruns or first.run.begun < repeat.ended + TRAVEL_S:
            return
        span = (repeat.begun, first.run.begun)
        if not any(self._jobs.is_hindered(each.job, each.run.app, *span) for each in (reruns[0], first)):
            yield Finding("key-repeat", reruns[0].run.begun < first.run.begun, [earlier, repeat, later])

    def _may_be_given_up(self, attempt: Attempt, at: float) -> bool:
        """Return whether the key may have been passed on by then, although this attempt had not ended."""
        job = attempt.job
        if self._attempts.may_seem_dead(attempt) or self._attempts.count_rival_owners(job):
            return True
        cancelled_at = min([job.given_up_at, attempt.run.begun + job.timeout, *(each.begun for each in job.cancels)])
        has_waited = at > cancelled_at + EXIT_WAIT_S - TIMER_SLACK_S
        return has_waited and self._jobs.is_hindered(job, attempt.run.app, cancelled_at, at)


def _was_submitted_before(one: Job, other: Job) -> bool:
    """Concurrent calls of one life count in the order in which they began, unless the first has to read its inputs."""
    if one.app is other.app and one.has_succeeded and not one.after:
        return one.begun < other.begun
    return one.stored_at < other.begun
