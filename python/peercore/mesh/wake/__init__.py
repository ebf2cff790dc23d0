"""Waking a member that sleeps, by Web Push (docs/mesh_waking.md)."""
