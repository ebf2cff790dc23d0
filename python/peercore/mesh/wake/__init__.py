"""Waking a member that sleeps, by Web Push (docs/how-to/mesh_waking.md)."""
