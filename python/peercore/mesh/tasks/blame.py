"""Detects poison jobs, which crash the workers that run them.

A job whose worker disappears is queued again without using up a retry, so a poison job could crash workers forever. But
workers also disappear in deployments and partitions, which must not count against the job. The submitter therefore
opens a *case* for each lost attempt, and this module decides it once there is evidence:

Verdict   Evidence
--------  --------
died      this member saw the run alive, and then saw its process end without leaving, or silent for `SILENCE_S`
died      the worker's next run reports that this run did not shut down gracefully (see `exits.RunMarker`)
innocent  the worker left, was removed, is back in the same run, or reports no crash; or no evidence comes

The job is queued again while its case is open. After three deaths it is a *suspect*, and the fifth fails it. A suspect
starts only on an idle worker, which it then *isolates*, so that the jobs that have died with it are blamed no further.

An isolation must not keep out a job that the suspect waits for. It ends when the attempt waits for a job (see
job_waits.py). Other kinds of waiting cannot be seen, so it also admits ordinary jobs after `ALONE_S`, and other
suspects after `APART_S`. Likewise, an ordinary job may be waiting for a suspect, so a suspect that has found no idle
worker for `APART_S` starts on a busy one.

A poison job may therefore still take with it a suspect that starts after it. So suspects start newest first after three
deaths, and oldest first after four, whatever their priorities. Of any two, each goes first once, and can finish.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import NamedTuple
from weakref import WeakSet

from peercore.base import clock
from peercore.members import Entry, Members
from peercore.mesh.tasks.host import Host
from peercore.mesh.tasks.job_state import JobState, Placement
from peercore.mesh.tasks.wire import SECTION, read_section

SILENCE_S = 300.0
ALONE_S = 10.0
APART_S = 3600.0


class _Case(NamedTuple):
    """A lost attempt whose worker may have crashed."""

    job: JobState
    placement: Placement
    entry: Entry | None  # the worker's membership entry, if this member has seen it alive
    since: float


class CrashDetector:
    """Updates `JobState.deaths` and `JobState.suspected_crashes`, and calls `on_verdict` when it closes a case."""

    def __init__(self, host: Host, on_verdict: Callable[[JobState], None]) -> None:
        self._host = host
        self._membership = Members.of(host.node)
        self._on_verdict = on_verdict
        self._cases: dict[str, list[_Case]] = {}  # by the worker's peer id
        self._seen_alive = WeakSet(each for each in self._membership.all() if each.is_living)
        self.stop = self._membership.watch(self._on_entry)  # calling it unsubscribes

    def open_case(self, job: JobState, placement: Placement) -> None:
        """Begin to look for evidence on a lost attempt."""
        entry = self._membership.get(placement.peer_id)
        case = _Case(job, placement, entry if entry in self._seen_alive else None, clock.monotonic())
        job.suspected_crashes += 1
        if (has_died := self._judge(case)) is None:
            self._cases.setdefault(placement.peer_id, []).append(case)
        else:
            self._close(case, has_died)

    def on_return(self, peer_id: str, crashed: Collection[bytes]) -> None:
        """Close the cases of a worker that has said which of its runs have crashed."""
        self._decide(peer_id, lambda case: case.placement.run in crashed)

    def check(self) -> None:
        """Close the cases whose time is up."""
        for peer_id in list(self._cases):
            self._decide(peer_id, self._judge)

    def _on_entry(self, entry: Entry) -> None:
        if entry.is_living:
            self._seen_alive.add(entry)
        self._decide(entry.peer_id, self._judge)

    def _decide(self, peer_id: str, judge: Callable[[_Case], bool | None]) -> None:
        """Close those of a worker's cases for which `judge` returns a verdict, and keep the others."""
        for case in self._cases.pop(peer_id, ()):
            if (has_died := judge(case)) is None:
                self._cases.setdefault(peer_id, []).append(case)
            else:
                self._close(case, has_died)

    def _judge(self, case: _Case) -> bool | None:
        """Return whether the worker has died, or None if it is too early to tell."""
        _, placement, entry, since = case
        # To a removed member all workers seem to die.
        if case.job.is_final or self._host.is_removed() or self._host.members.is_removed(placement.peer_id):
            return False
        has_timed_out = clock.monotonic() - since > SILENCE_S
        # The entry is evidence only while it describes the run that had the attempt.
        if entry and not entry.is_living and read_section(entry.sections.get(SECTION))[0] == placement.run:
            if entry.status == "left":
                return False
            # `is_gone` means that the process is known to have ended, and is not merely unreachable.
            if entry.is_gone or has_timed_out:
                return True
        return False if has_timed_out else None

    def _close(self, case: _Case, has_died: bool) -> None:
        case.job.suspected_crashes -= 1
        if has_died:
            case.job.deaths = [*case.job.deaths, case.placement.attempt]
        self._on_verdict(case.job)
