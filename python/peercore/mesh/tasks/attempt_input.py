"""The data from which a worker builds the task for one attempt.

The task may run in the worker's own process or in a child process. Both build it from an `AttemptInput`, which holds
only serializable values so that it can be sent to the child.
"""

from __future__ import annotations

from typing import NamedTuple

from peercore.mesh.tasks.base_task import BaseTask
from peercore.mesh.tasks.values import build_task, decode_result


class AttemptInput(NamedTuple):
    """One attempt's data. A child process receives the fields as a list, in this order."""

    id: str  # the job's id
    attempt: int
    author: str  # becomes `Task.submitter`
    fields: bytes  # the task's serialized fields
    inputs: list[bytes]  # the serialized results of the jobs in `after`

    def build(self, cls: type[BaseTask]) -> BaseTask:
        """Return the task, which has no `mesh` yet. Raises as `build_task` does."""
        task = build_task(cls, self.fields)
        task.id = self.id
        task.attempt = self.attempt
        task.submitter = self.author
        task.inputs = [decode_result(each) for each in self.inputs]
        return task
