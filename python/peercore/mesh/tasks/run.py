"""What an attempt needs of its job, in the worker's own process as in a child."""

from __future__ import annotations

from contextlib import AbstractContextManager, nullcontext
from typing import NamedTuple

from peercore.base import tracing
from peercore.mesh.tasks.base_task import BaseTask
from peercore.mesh.tasks.values import build_task, decode_result

_NO_SPAN = nullcontext("")


class Run(NamedTuple):
    """`may_convert` says whether the submitter can read a typed result."""

    id: str
    attempt: int
    author: str
    fields: bytes
    inputs: list[bytes]
    may_convert: bool

    def build(self, cls: type[BaseTask]) -> BaseTask:
        """Return the task, which has no `mesh` yet. Raises as `build_task` does."""
        task = build_task(cls, self.fields)
        task.id, task.attempt, task.submitter = self.id, self.attempt, self.author
        task.inputs = [decode_result(each) for each in self.inputs]
        return task


def job_span(operation: str, kind: str, job_id: str, parent: object = None) -> AbstractContextManager[str]:
    """As `tracing.span`, by OpenTelemetry's conventions for messaging. The operation is "send" or "process"."""
    if tracing.provider() is None:
        return _NO_SPAN
    about = {"system": "peercore", "destination.name": kind, "message.id": job_id}
    about |= {"operation.name": operation, "operation.type": operation}
    role = "PRODUCER" if operation == "send" else "CONSUMER"
    return tracing.span(f"{operation} {kind}", role, {f"messaging.{key}": each for key, each in about.items()}, parent)
