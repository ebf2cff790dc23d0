"""Tells a worker that one of its attempts has begun to wait for another job.

A job that is suspected of crashing workers runs in isolation (see blame.py). If it waited for a job that needs the same
worker, or if the job that it waited for had to run in isolation there, both would stall. So from its first wait, an
attempt neither isolates its worker nor keeps an isolated job from starting. It keeps its slot and its labels.

The attempt is found through the context, which its asyncio tasks, its thread and the calls of a `SyncMesh` inherit.
"""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar

ON_JOB_WAIT: ContextVar[Callable[[], None]] = ContextVar("peercore.tasks.on_job_wait")
"""Set for each attempt. The function may be called often, from any thread, and after the attempt has ended."""


def report_job_wait() -> None:
    """Report that the running code waits for an unfinished job. Outside an attempt, this does nothing."""
    if on_job_wait := ON_JOB_WAIT.get(None):
        on_job_wait()
