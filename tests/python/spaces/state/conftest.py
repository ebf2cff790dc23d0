"""Fixtures of the tests of a space's state."""

from space_states import ann, ben, cat, copies  # noqa: F401
