"""Fixtures of the mesh's tests."""

from meshes import meshes  # noqa: F401
