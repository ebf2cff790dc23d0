"""A schedule as the application declares it, and the jobs that are made from it.

`Tasks.schedule` serializes the task once, as a template job. The `Scheduler` copies it for each occurrence. The copy's
id consists of the schedule's id and the due time, so every member derives the same id for the same occurrence.
The copies share a job key, so that a rerun of an old occurrence overlaps neither another rerun nor the current run.
"""

from __future__ import annotations

import hashlib

from peercore import cbor
from peercore.base.options import check_text
from peercore.mesh.member_list import logger
from peercore.mesh.tasks.job_state import JobState
from peercore.mesh.tasks.schedules.timing import Timing, format_time, read_time
from peercore.mesh.tasks.values import Unfit, build_task, plain_fields

_MAX_ID_LENGTH = 175
"""A job's id has at most 200 characters, of which the due time takes up to 25."""
_KEY_PREFIX = "peercore.schedule:"


class Schedule:
    """A timing, and a `template` job that is copied for each occurrence. The template has the schedule's id.

    `digest` is a hash of the task and its options. It shows whether a stored job came from an equal declaration.
    """

    def __init__(self, template: JobState, timing: Timing) -> None:
        check_text(id=template.id)
        if not 0 < len(template.id) <= _MAX_ID_LENGTH or not template.id.isprintable():
            raise ValueError(f"id must have 1 to {_MAX_ID_LENGTH} printable characters, not {template.id!r:.100}")
        self.id = template.id
        self.key = _KEY_PREFIX + template.id
        self.template = template
        self.timing = timing
        self.digest = _digest_of(template)

    def warn_if_replacing(self, earlier: Schedule | None) -> None:
        """Warn if an earlier declaration of this id has another task class, which suggests an accidental clash."""
        if earlier and earlier.template.kind != self.template.kind:
            logger.warning(
                "The schedule %r is declared again, and now runs %s instead of %s. To run both, give each its own id.",
                self.id,
                self.template.kind,
                earlier.template.kind,
            )

    def needs_same_workers(self, job: JobState) -> bool:
        """Return whether a stored job has the class, `needs` and `where` of this declaration.

        A class that no longer takes the job's fields counts as another class, since its workers would refuse the job.
        """
        template = self.template
        assert template.cls is not None
        if (job.kind, job.spec.needs, job.allowed) != (template.kind, template.spec.needs, template.allowed):
            return False
        try:
            build_task(template.cls, job.spec.fields)
        except Exception as error:  # any other error fails the attempt, which frees the key
            return not isinstance(error, Unfit)
        return True

    def job_at(self, due_ms: int, *, has_key: bool) -> JobState:
        """Return a new job for one occurrence."""
        # The template has no key, so that `digest` is the same for every release and every store.
        spec = self.template.spec._replace(key=self.key if has_key else None)
        job = JobState(f"{self.id}@{format_time(due_ms)}", self.template.kind, spec)
        job.cls = self.template.cls
        job.shape = self.template.shape
        job.allowed = self.template.allowed
        return job


def read_occurrence(job_id: str) -> tuple[str, int] | None:
    """Return the schedule's id and the due time in an id of the form that `Schedule.job_at` makes, or else None."""
    schedule_id, _, due_time = job_id.rpartition("@")
    due_ms = read_time(due_time)
    return None if due_ms is None else (schedule_id, due_ms)


def _digest_of(job: JobState) -> str:
    # The options count too, since an outdated `where` or `needs` blocks a job just as a renamed class does.
    # The fields are encoded again, with sorted keys, because the order of a dict may differ between processes.
    spec = job.spec._replace(fields=cbor.encode(plain_fields(job.spec.fields)))
    return hashlib.sha256(cbor.encode([job.kind, job.allowed, *spec])).hexdigest()
