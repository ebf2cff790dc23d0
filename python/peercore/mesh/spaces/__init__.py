"""Spaces: shared state and a signed event log, of which each member has a copy (docs/mesh/spaces.md)."""
