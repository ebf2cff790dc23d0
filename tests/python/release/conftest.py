"""Fixtures of the tests with released members."""

from meshes import meshes  # noqa: F401
