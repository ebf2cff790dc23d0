"""Work that is spread over a mesh and survives crashes. `Mesh.tasks` submits and serves it."""

from peercore.mesh.errors import TaskCancelled, TaskFailed
from peercore.mesh.tasks.task import Task
from peercore.mesh.tasks.tasks import Job, Tasks

__all__ = ["Job", "Task", "TaskCancelled", "TaskFailed", "Tasks"]
