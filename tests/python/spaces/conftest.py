"""Fixtures of the spaces' tests."""

from event_copies import copies  # noqa: F401
from meshes import meshes  # noqa: F401
