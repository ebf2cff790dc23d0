"""Fixtures of the tests of tasks."""

from meshes import meshes  # noqa: F401
from task_steps import team  # noqa: F401
