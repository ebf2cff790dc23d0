"""Logs a worker's failed and hung attempts.

The store keeps only a job's last error, so the errors before a retry would appear nowhere else. `Worker` passes
its `FailureLog` to each `Attempt`. The log is rate-limited, since a broken task may fail for a whole backlog.
"""

from __future__ import annotations

import logging
import sys
from collections import defaultdict
from functools import partial
from traceback import format_stack

from peercore.base.log_throttle import LogThrottle
from peercore.base.logs import printable
from peercore.mesh.member_list import logger
from peercore.mesh.tasks.attempt import Attempt
from peercore.mesh.tasks.base_task import kind_of

_MAX_LINE_CHARACTERS = 500


class FailureLog:
    """Each task class and type of error has its own throttle, so that a frequent failure hides no rare one."""

    def __init__(self) -> None:
        self._throttles = defaultdict[tuple[str, str], LogThrottle](partial(LogThrottle, 10, 60.0))

    def write(self, attempt: Attempt, error_type: str, text: str, traceback: str) -> None:
        """Log an attempt that has raised an exception, timed out or crashed its child process."""
        kind = kind_of(attempt.demand.route)
        skipped = self._throttles[kind, error_type].admit()
        if skipped is None:
            return
        job_id, _, number = attempt.key
        # Some formatters drop the traceback, so the message itself names the innermost frame.
        frames = [line.strip() for line in traceback.splitlines() if line.startswith('  File "')]
        details = f" ({frames[-1]})" if frames else ""
        if skipped:
            details += f". {skipped} earlier such failures were not logged"
        if isinstance(attempt.retry_advice, float):
            message = "Attempt %d of the %s job %r asks to be retried in %g s%s"
            logger.warning(message, number, kind, job_id, attempt.retry_advice, details)
        else:
            message = "Attempt %d of the %s job %r has failed with %s: %.500r%s"
            _warn_with_traceback(traceback, message, number, kind, job_id, error_type, text, details)

    def write_hang(self, attempt: Attempt, thread_id: int) -> None:
        """Log a synchronous task that has outlasted its timeout, with the place at which it is now."""
        kind = kind_of(attempt.demand.route)
        if self._throttles[kind, "a hang"].admit() is None:
            return
        frame = sys._current_frames().get(thread_id)  # gevent's threads have none
        stack = "".join(["Stack (most recent call last):\n", *format_stack(frame)]) if frame else ""
        message = (
            "The %s job %r is still running after its timeout, and keeps its slot because a thread cannot be "
            "interrupted. Serve the class with processes=True, so that a timeout kills the attempt"
        )
        _warn_with_traceback(stack, message, kind, attempt.key[0])


def _warn_with_traceback(traceback: str, message: str, *arguments: object) -> None:
    """Attach a formatted traceback. ``exc_info`` would need the exception, which may be in a child process."""
    if not logger.isEnabledFor(logging.WARNING):
        return
    path, line_number, function, _ = logger.findCaller()
    record = logger.makeRecord(logger.name, logging.WARNING, path, line_number, message, arguments, None, function)
    # Exception messages may quote remote input. Indented and escaped, it cannot pass for a log entry.
    record.exc_text = "\n".join(f"  {printable(line[:_MAX_LINE_CHARACTERS])}" for line in traceback.splitlines())
    logger.handle(record)
