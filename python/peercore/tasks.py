"""Work that is spread over a mesh and survives crashes. `Mesh.tasks` submits and serves it.

This module only gives the public classes a short import path. ``peercore.mesh.tasks`` implements them.
"""

from peercore.mesh.errors import EventsPruned, TaskCancelled, TaskFailed
from peercore.mesh.tasks.output.events import JobEvent
from peercore.mesh.tasks.task import Task
from peercore.mesh.tasks.tasks import Job, Tasks

__all__ = ["EventsPruned", "Job", "JobEvent", "Task", "TaskCancelled", "TaskFailed", "Tasks"]
